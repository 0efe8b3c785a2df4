//! A tower layer around all gRPC services. Before a request reaches its service, the layer checks the caller's
//! credentials and the client's version. Afterwards it rewrites errors from generated code to match Temporal's, turns a
//! panic into an Internal error, and compresses the response.

use std::task::{Context, Poll};

use everstep_base::panics;
use futures::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use proto::temporal::api::errordetails::v1::PermissionDeniedFailure;
use statemachine::Reject;
use statemachine::reject::code;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Layer, Service};

use super::authorization::Authorization;
use super::errors::ApiError;
use super::{compression, memory, versions};

/// Begins the paths of Temporal's own RPCs.
pub(super) const TEMPORAL_PREFIX: &str = "/temporal.api.";
/// Error messages of the generated stubs and of tonic's decoder.
const STUB_MESSAGE: &str = "Not yet implemented";
const TOO_LARGE: &str = "Error, decoded message length too large";
const TOO_LARGE_DECOMPRESSED: &str = "Error decompressing: size limit";

/// The RPCs of Temporal's worker versioning 0.1 and 0.2, which are deprecated and disabled by default in a Temporal
/// server, each with its error message.
const SWITCHED_OFF: [(&str, &str); 5] = [
    ("UpdateWorkerBuildIdCompatibility", VERSION_SETS),
    ("GetWorkerBuildIdCompatibility", VERSION_SETS),
    ("GetWorkerTaskReachability", VERSION_SETS),
    ("UpdateWorkerVersioningRules", VERSION_RULES),
    ("GetWorkerVersioningRules", VERSION_RULES),
];
const VERSION_SETS: &str = "Worker versioning v0.1 (Version Set-based, deprecated) is disabled on this namespace.";
const VERSION_RULES: &str = "Worker versioning v0.2 (Rules-based, deprecated) is disabled on this namespace.";

#[derive(Clone)]
pub struct InterceptorLayer {
    pub authorization: Authorization,
}

impl<S> Layer<S> for InterceptorLayer {
    type Service = Interceptor<S>;

    fn layer(&self, inner: S) -> Interceptor<S> {
        Interceptor { inner, authorization: self.authorization.clone() }
    }
}

#[derive(Clone)]
pub struct Interceptor<S> {
    inner: S,
    authorization: Authorization,
}

impl<S> Service<Request<Body>> for Interceptor<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let refusal = match self.authorization.admit(&mut request) {
            Ok(()) => return forward(&mut self.inner, request),
            Err(refusal) => refusal,
        };
        let authorization = self.authorization.clone();
        // Only the instance that `poll_ready` was called on is ready, so it takes this request and leaves a clone
        // behind.
        let next = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, next);
        Box::pin(async move {
            match authorization.decide(request, refusal).await {
                Ok(request) => forward(&mut inner, request).await,
                Err(error) => Ok(Status::from(error).into_http()),
            }
        })
    }
}

/// Passes the request to the inner service, unless the client's version or the RPC is not supported.
fn forward<S>(inner: &mut S, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, S::Error>>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    let path = request.uri().path().to_owned();
    if let Err(refused) = admit(&path, request.headers()) {
        let response = Status::from(ApiError::from(refused)).into_http();
        return Box::pin(async move { Ok(response) });
    }
    let compresses = compression::is_wanted(request.headers());
    let called = inner.call(request);
    Box::pin(async move {
        let response = rewritten(&path, panics::answer_internal(called).await?);
        Ok(memory::hold_until_sent(if compresses { compression::compress(response) } else { response }))
    })
}

fn admit(path: &str, headers: &HeaderMap) -> Result<(), Reject> {
    if !path.starts_with(TEMPORAL_PREFIX) {
        return Ok(());
    }
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    versions::check(versions::Client {
        name: header("client-name"),
        version: header("client-version"),
        supported_server_versions: header("supported-server-versions"),
    })?;
    match SWITCHED_OFF.iter().find(|(method, _)| *method == method_of(path)) {
        Some((_, why)) => Err(Reject::with_detail(code::PERMISSION_DENIED, *why, &PermissionDeniedFailure::default())),
        None => Ok(()),
    }
}

/// Replaces an error from tonic or the generated stubs with the error that a Temporal server returns in that case.
fn rewritten(path: &str, response: Response<Body>) -> Response<Body> {
    if !response.headers().contains_key(Status::GRPC_STATUS) {
        return response;
    }
    let Some(status) = Status::from_header_map(response.headers()) else { return response };
    let method = method_of(path);
    match status.code() {
        Code::Unimplemented if status.message() == STUB_MESSAGE => {
            Status::unimplemented(format!("{method} is not implemented by this server")).into_http()
        }
        Code::Unimplemented if status.message().is_empty() => {
            let service = path.trim_start_matches('/').rsplit_once('/').map_or(path, |(service, _)| service);
            Status::unimplemented(format!("unknown method {method} for service {service}")).into_http()
        }
        // Temporal's clients recognise an oversized request by the error text that gRPC for Go uses.
        Code::OutOfRange if status.message().starts_with(TOO_LARGE) => {
            let mut sizes = status.message().split(|letter: char| !letter.is_ascii_digit()).filter(|n| !n.is_empty());
            let (found, max) = (sizes.next().unwrap_or("?"), sizes.next().unwrap_or("?"));
            let message = format!("grpc: received message larger than max ({found} vs. {max})");
            Status::resource_exhausted(message).into_http()
        }
        _ if status.message().starts_with(TOO_LARGE_DECOMPRESSED) => {
            Status::resource_exhausted("grpc: received message after decompression larger than max").into_http()
        }
        _ => response,
    }
}

pub(super) fn method_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(path: &str, status: Status) -> Status {
        let response = rewritten(path, status.into_http());
        Status::from_header_map(response.headers()).expect("still a refusal")
    }

    #[tokio::test]
    async fn a_panic_in_a_handler_returns_internal() {
        let mut handler =
            tower::service_fn(async |_: Request<Body>| -> Result<Response<Body>, ()> { panic!("a secret") });
        let response = forward(&mut handler, Request::new(Body::empty())).await.expect("an answer");
        let status = Status::from_header_map(response.headers()).expect("a status");
        assert!(status.code() == Code::Internal && !status.message().contains("secret"), "{status}");
    }

    #[test]
    fn an_unimplemented_method_is_named() {
        let path = "/temporal.api.workflowservice.v1.WorkflowService/CreateSchedule";
        let status = after(path, Status::unimplemented(STUB_MESSAGE));
        assert_eq!(status.message(), "CreateSchedule is not implemented by this server");
        let status = after(path, Status::unimplemented("for a reason"));
        assert_eq!(status.message(), "for a reason");
    }

    #[test]
    fn unknown_methods_are_named_as_grpc_does() {
        let status = after("/some.Service/Method", Status::unimplemented(""));
        assert_eq!(status.message(), "unknown method Method for service some.Service");
    }

    #[test]
    fn a_request_that_is_too_large_gets_the_text_of_grpc_for_go() {
        let text = "Error, decoded message length too large: found 5000000 bytes, the limit is: 4194304 bytes";
        let status = after("/a.B/C", Status::out_of_range(text));
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert_eq!(status.message(), "grpc: received message larger than max (5000000 vs. 4194304)");
    }

    #[test]
    fn old_versioning_is_denied() {
        let path = "/temporal.api.workflowservice.v1.WorkflowService/GetWorkerVersioningRules";
        let refused = admit(path, &HeaderMap::new()).expect_err("off");
        assert_eq!(refused.code(), code::PERMISSION_DENIED);
    }
}
