//! Counts and times API requests, as a tower layer around the tonic server. The API sets a request's namespace only after finding
//! it, so that unregistered names never become labels.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, LazyLock, OnceLock};
use std::task::{ready, Context, Poll};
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
struct NamespaceSlot(Arc<OnceLock<Arc<str>>>);

/// Sets the namespace label of a request. Call it only for a namespace that exists.
pub fn name_namespace(extensions: &Extensions, namespace: &str) {
    if let Some(slot) = extensions.get::<NamespaceSlot>() {
        slot.0.get_or_init(|| namespace.into());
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
        record(self.operation, self.slot.0.get(), self.started, code);
    }
}

#[derive(Clone, Default)]
pub struct MetricsLayer {
    meters: Arc<Meters>,
}

/// Cached metric handles for successful requests, by operation and namespace. The maps are bounded, because only
/// existing operations and namespaces are added.
#[derive(Default)]
struct Meters {
    known: RwLock<HashMap<Called, Arc<Meter>>>,
    pending: RwLock<HashMap<&'static str, Gauge>>,
}

/// The operation and namespace labels of a request.
type Called = (&'static str, Arc<str>);

struct Meter {
    requests: Counter,
    latency: Histogram,
    outcome: Option<Counter>,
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
            outcome: tasks::outcome_counter(operation).map(|name| metrics::counter!(name, labels.iter())),
        });
        self.known.write().entry(key).or_insert(meter).clone()
    }

    fn pending(&self, operation: &'static str) -> Gauge {
        if let Some(known) = self.pending.read().get(operation) {
            return known.clone();
        }
        let gauge = metrics::gauge!("service_pending_requests", "operation" => operation, "service_name" => SERVICE);
        self.pending.write().entry(operation).or_insert(gauge).clone()
    }
}

fn labels(operation: &'static str, namespace: metrics::SharedString) -> [metrics::Label; 3] {
    [
        metrics::Label::from_static_parts("operation", operation),
        metrics::Label::new("namespace", namespace),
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
        let slot = NamespaceSlot::default();
        request.extensions_mut().insert(slot.clone());
        let pending = Pending::new(operation, self.meters.pending(operation));
        let (meters, started) = (self.meters.clone(), Instant::now());
        let trace = CallTrace::begin(operation, request.headers());
        Measured { pending, meters, slot, started, trace, inner: Box::pin(self.inner.call(request)) }
    }
}

/// Counts a request as pending until dropped, which also happens when the client goes away.
struct Pending {
    operation: &'static str,
    gauge: Gauge,
}

impl Pending {
    fn new(operation: &'static str, gauge: Gauge) -> Self {
        gauge.increment(1.0);
        Self { operation, gauge }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.gauge.decrement(1.0);
    }
}

pub struct Measured<F> {
    pending: Pending,
    meters: Arc<Meters>,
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
            trace.end(self.slot.0.get().map(|namespace| &**namespace), code);
        }
        match self.slot.0.get() {
            Some(namespace) if code == Code::Ok => {
                let meter = self.meters.of(self.pending.operation, namespace);
                meter.requests.increment(1);
                meter.latency.record(self.started.elapsed().as_secs_f64());
                meter.outcome.iter().for_each(|outcome| outcome.increment(1));
            }
            namespace => record(self.pending.operation, namespace, self.started, code),
        }
        Poll::Ready(result)
    }
}

/// Returns a response's gRPC status code. Only a handler's error puts the status in the headers, so a response without
/// that header counts as a success.
fn status(headers: &HeaderMap) -> Code {
    headers.get("grpc-status").map_or(Code::Ok, |value| Code::from_bytes(value.as_bytes()))
}

fn record(operation: &'static str, namespace: Option<&Arc<str>>, started: Instant, code: Code) {
    let namespace: metrics::SharedString = match namespace {
        Some(name) => Arc::clone(name).into(),
        None => UNKNOWN.into(),
    };
    let labels = labels(operation, namespace);
    metrics::counter!("service_requests", labels.iter()).increment(1);
    metrics::histogram!("service_latency", labels.iter()).record(started.elapsed().as_secs_f64());
    if code == Code::Ok {
        if let Some(name) = tasks::outcome_counter(operation) {
            metrics::counter!(name, labels.iter()).increment(1);
        }
    } else {
        metrics::counter!("service_errors", labels.iter()).increment(1);
        if let Some(name) = error_counter(code, operation) {
            metrics::counter!(name, labels.iter()).increment(1);
        }
        let kind = metrics::Label::from_static_parts("error_type", error_type(code, operation));
        let labels: Vec<_> = labels.into_iter().chain([kind]).collect();
        metrics::counter!("service_error_with_type", labels).increment(1);
    }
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

/// Returns Temporal's name of the error type.
fn error_type(code: Code, operation: &str) -> &'static str {
    match code {
        Code::InvalidArgument if operation == "QueryWorkflow" => "QueryFailed",
        Code::AlreadyExists if operation == "RegisterNamespace" => "NamespaceAlreadyExists",
        Code::AlreadyExists => "WorkflowExecutionAlreadyStarted",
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
