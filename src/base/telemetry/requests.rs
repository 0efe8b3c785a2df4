//! Counts and times API requests, as a tower layer around the tonic server. The API sets a request's namespace only after finding
//! it, so that unregistered names never become labels.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, LazyLock, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use axum::http::{Extensions, HeaderMap, Request, Response};
use metrics::{Counter, Gauge, Histogram};
use parking_lot::RwLock;
use prost::Message;
use prost_types::FileDescriptorSet;
use tonic::Code;
use tower::{Layer, Service};

use super::tasks;
use super::traces::CallTrace;

const UNKNOWN: &str = "_unknown_";
const SERVICE: &str = "frontend";

/// Maps `/package.Service/Method` to `Method`, for every method that clients can call.
static OPERATIONS: LazyLock<BTreeMap<String, &'static str>> = LazyLock::new(operations);

fn operations() -> BTreeMap<String, &'static str> {
    let set = FileDescriptorSet::decode(proto::PUBLIC_DESCRIPTORS).expect("our own build encodes it");
    let mut operations = BTreeMap::new();
    for file in &set.file {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let name: &'static str = Box::leak(method.name().to_string().into_boxed_str());
                operations.insert(path, name);
            }
        }
    }
    operations
}

/// Holds the namespace of a request for its metrics, once the API has found it.
#[derive(Clone, Default)]
struct NamespaceSlot(Arc<Slot>);

#[derive(Default)]
struct Slot {
    meters: Option<(Arc<Meters>, &'static str)>,
    namespace: OnceLock<Arc<str>>,
    /// The operation's label, if that is not the method's name.
    operation: OnceLock<&'static str>,
    /// Counts the request as pending until the slot is dropped, which also happens when the client goes away.
    meter: OnceLock<Arc<Meter>>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.meter.get().into_iter().for_each(|meter| meter.pending.decrement(1.0));
    }
}

impl NamespaceSlot {
    fn operation_or(&self, method: &'static str) -> &'static str {
        self.0.operation.get().copied().unwrap_or(method)
    }
}

/// Sets the operation label of a request. Call it before [`name_namespace`].
pub fn name_operation(extensions: &Extensions, operation: &'static str) {
    if let Some(slot) = extensions.get::<NamespaceSlot>() {
        slot.0.operation.get_or_init(|| operation);
    }
}

/// Sets the namespace label of a request. Call it only for a namespace that exists.
pub fn name_namespace(extensions: &Extensions, namespace: &str) {
    if let Some(slot) = extensions.get::<NamespaceSlot>() {
        let namespace = slot.0.namespace.get_or_init(|| namespace.into());
        if let Some((meters, operation)) = &slot.0.meters {
            slot.0.meter.get_or_init(|| {
                let meter = meters.of(slot.operation_or(operation), namespace);
                meter.pending.increment(1.0);
                meter
            });
        }
    }
}

/// Counts and times a request that does not pass through [`MetricsLayer`].
pub struct Timed {
    operation: &'static str,
    slot: NamespaceSlot,
    started: Instant,
}

impl Timed {
    /// Returns `None` if the request is measured already.
    pub fn begin(operation: &'static str, extensions: &mut Extensions) -> Option<Self> {
        extensions.get::<NamespaceSlot>().is_none().then(|| Self {
            operation,
            slot: extensions.get_or_insert_default::<NamespaceSlot>().clone(),
            started: Instant::now(),
        })
    }

    pub fn end(self, code: Code) {
        record(
            self.slot.operation_or(self.operation),
            self.slot.0.namespace.get(),
            self.started,
            code,
            &HeaderMap::new(),
        );
    }
}

#[derive(Clone, Default)]
pub struct MetricsLayer {
    meters: Arc<Meters>,
}

/// Cached metric handles for successful requests, by operation and namespace. The map is bounded, because only
/// existing operations and namespaces are added.
#[derive(Default)]
struct Meters {
    known: RwLock<HashMap<Called, Arc<Meter>>>,
}

/// The operation and namespace labels of a request.
type Called = (&'static str, Arc<str>);

struct Meter {
    requests: Counter,
    latency: Histogram,
    pending: Gauge,
}

impl Meters {
    fn of(&self, operation: &'static str, namespace: &Arc<str>) -> Arc<Meter> {
        let key = (operation, namespace.clone());
        if let Some(known) = self.known.read().get(&key) {
            return known.clone();
        }
        tasks::begin(namespace);
        let labels = labels(operation, Arc::clone(namespace).into());
        metrics::counter!("service_errors", labels.iter()).increment(0);
        let meter = Arc::new(Meter {
            requests: metrics::counter!("service_requests", labels.iter()),
            latency: metrics::histogram!("service_latency", labels.iter()),
            pending: metrics::gauge!("service_pending_requests", labels.iter()),
        });
        self.known.write().entry(key).or_insert(meter).clone()
    }
}

fn labels(operation: &'static str, namespace: metrics::SharedString) -> [metrics::Label; 3] {
    [
        metrics::Label::from_static_parts("operation", operation),
        tasks::namespace_label(namespace),
        metrics::Label::from_static_parts("service_name", SERVICE),
    ]
}

impl<S> Layer<S> for MetricsLayer {
    type Service = MetricsService<S>;

    fn layer(&self, inner: S) -> MetricsService<S> {
        MetricsService { inner, meters: self.meters.clone() }
    }
}

#[derive(Clone)]
pub struct MetricsService<S> {
    inner: S,
    meters: Arc<Meters>,
}

impl<S, RequestBody, ResponseBody> Service<Request<RequestBody>> for MetricsService<S>
where
    S: Service<Request<RequestBody>, Response = Response<ResponseBody>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Measured<S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<RequestBody>) -> Self::Future {
        let operation = OPERATIONS.get(request.uri().path()).copied().unwrap_or(UNKNOWN);
        let slot = NamespaceSlot(Arc::new(Slot {
            meters: Some((self.meters.clone(), operation)),
            namespace: OnceLock::new(),
            operation: OnceLock::new(),
            meter: OnceLock::new(),
        }));
        request.extensions_mut().insert(slot.clone());
        let started = Instant::now();
        let trace = CallTrace::begin(operation, request.headers());
        Measured { operation, slot, started, trace, inner: Box::pin(self.inner.call(request)) }
    }
}

pub struct Measured<F> {
    operation: &'static str,
    slot: NamespaceSlot,
    started: Instant,
    trace: Option<CallTrace>,
    inner: Pin<Box<F>>,
}

impl<F, Body, E> Future for Measured<F>
where
    F: Future<Output = Result<Response<Body>, E>>,
{
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = &mut *self;
        let polled = match &this.trace {
            Some(trace) => trace.within(|| this.inner.as_mut().poll(context)),
            None => this.inner.as_mut().poll(context),
        };
        let result = ready!(polled);
        let code = result.as_ref().map_or(Code::Internal, |response| status(response.headers()));
        if let Some(trace) = &self.trace {
            trace.end(self.slot.0.namespace.get().map(|namespace| &**namespace), code);
        }
        match self.slot.0.meter.get() {
            Some(meter) if code == Code::Ok => {
                meter.requests.increment(1);
                meter.latency.record(self.started.elapsed().as_secs_f64());
            }
            _ => record(
                self.slot.operation_or(self.operation),
                self.slot.0.namespace.get(),
                self.started,
                code,
                result.as_ref().map_or(&HeaderMap::new(), Response::headers),
            ),
        }
        Poll::Ready(result)
    }
}

/// Returns a response's gRPC status code. Only a handler's error puts the status in the headers, so a response without
/// that header counts as a success.
fn status(headers: &HeaderMap) -> Code {
    headers.get("grpc-status").map_or(Code::Ok, |value| Code::from_bytes(value.as_bytes()))
}

fn record(operation: &'static str, namespace: Option<&Arc<str>>, started: Instant, code: Code, headers: &HeaderMap) {
    let namespace: metrics::SharedString = match namespace {
        Some(name) => Arc::clone(name).into(),
        None => UNKNOWN.into(),
    };
    let labels = labels(operation, namespace);
    metrics::counter!("service_requests", labels.iter()).increment(1);
    metrics::histogram!("service_latency", labels.iter()).record(started.elapsed().as_secs_f64());
    if code == Code::Ok {
        return;
    }
    let header = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("Unspecified").to_owned();
    let (cause, scope) = (header("x-resource-exhausted-cause"), header("x-resource-exhausted-scope"));
    metrics::counter!("service_errors", labels.iter()).increment(is_outage(code, &scope).into());
    let with =
        |more: Vec<(&'static str, String)>| Vec::from_iter(labels.iter().cloned().chain(more.iter().map(Into::into)));
    if let Some(name) = error_counter(code, operation) {
        let limit = (code == Code::ResourceExhausted)
            .then(|| vec![("resource_exhausted_cause", cause), ("resource_exhausted_scope", scope)]);
        metrics::counter!(name, with(limit.unwrap_or_default())).increment(1);
    }
    let kind = detailed_type(headers).unwrap_or_else(|| error_type(code).into());
    metrics::counter!("service_error_with_type", with(vec![("error_type", format!("serviceerror_{kind}"))]))
        .increment(1);
}

/// Returns whether an error is the server's failure, and not its answer to what the caller did.
fn is_outage(code: Code, scope_of_limit: &str) -> bool {
    use Code::*;
    match code {
        Unknown | DeadlineExceeded | Aborted | Unimplemented | Internal | Unavailable | DataLoss => true,
        ResourceExhausted => scope_of_limit == "System",
        Ok | Cancelled | InvalidArgument | NotFound | AlreadyExists | PermissionDenied | FailedPrecondition
        | OutOfRange | Unauthenticated => false,
    }
}

/// Returns Temporal's name of the type of an error with details, such as `NamespaceNotFound`.
fn detailed_type(headers: &HeaderMap) -> Option<String> {
    let status = proto::google::rpc::Status::decode(tonic::Status::from_header_map(headers)?.details()).ok()?;
    Some(status.details.first()?.type_url.rsplit('.').next()?.strip_suffix("Failure")?.into())
}

/// Returns Temporal's counter for this kind of error, if there is one.
fn error_counter(code: Code, operation: &str) -> Option<&'static str> {
    match code {
        Code::InvalidArgument if operation == "QueryWorkflow" => Some("service_errors_query_failed"),
        Code::InvalidArgument => Some("service_errors_invalid_argument"),
        Code::NotFound => Some("service_errors_entity_not_found"),
        Code::AlreadyExists if operation == "RegisterNamespace" => Some("service_errors_namespace_already_exists"),
        Code::AlreadyExists => Some("service_errors_execution_already_started"),
        Code::ResourceExhausted => Some("service_errors_resource_exhausted"),
        Code::DeadlineExceeded => Some("service_errors_context_timeout"),
        Code::PermissionDenied | Code::Unauthenticated => Some("service_errors_unauthorized"),
        Code::Unavailable => Some("service_errors_unavailable"),
        Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::FailedPrecondition
        | Code::Aborted
        | Code::OutOfRange
        | Code::Unimplemented
        | Code::Internal
        | Code::DataLoss => None,
    }
}

/// Returns Temporal's name of the type of an error without details.
fn error_type(code: Code) -> &'static str {
    match code {
        Code::AlreadyExists => "AlreadyExists",
        Code::Ok => "Ok",
        Code::Cancelled => "Canceled",
        Code::Unknown => "Unknown",
        Code::InvalidArgument => "InvalidArgument",
        Code::DeadlineExceeded => "DeadlineExceeded",
        Code::NotFound => "NotFound",
        Code::PermissionDenied => "PermissionDenied",
        Code::ResourceExhausted => "ResourceExhausted",
        Code::FailedPrecondition => "FailedPrecondition",
        Code::Aborted => "Aborted",
        Code::OutOfRange => "OutOfRange",
        Code::Unimplemented => "Unimplemented",
        Code::Internal => "Internal",
        Code::Unavailable => "Unavailable",
        Code::DataLoss => "DataLoss",
        Code::Unauthenticated => "Unauthenticated",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_public_method_has_a_name() {
        let path = "/temporal.api.workflowservice.v1.WorkflowService/StartWorkflowExecution";
        assert_eq!(OPERATIONS.get(path), Some(&"StartWorkflowExecution"));
        assert_eq!(OPERATIONS.get("/grpc.health.v1.Health/Check"), Some(&"Check"));
        assert!(!OPERATIONS.contains_key("/anything/else"));
    }

    #[test]
    fn the_status_is_in_the_headers_of_an_error() {
        let mut headers = HeaderMap::new();
        assert_eq!(status(&headers), Code::Ok);
        headers.insert("grpc-status", "5".parse().expect("a header value"));
        assert_eq!(status(&headers), Code::NotFound);
    }
}
