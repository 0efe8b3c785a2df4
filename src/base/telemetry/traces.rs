//! OpenTelemetry traces of requests, sent to a collector over OTLP. In a request that is not traced, each step costs
//! only a thread-local lookup.
//!
//! A trace has one span for the request, and a child span for each step: waiting for a task, a read barrier, a
//! proposal, and the proposal's replication on the leader. The trace id travels to other nodes with the proposal.

use std::future::Future;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use axum::http::HeaderMap;
use futures::future::Either;
use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator};
use opentelemetry::trace::{FutureExt, SpanKind, TraceContextExt, Tracer, TracerProvider};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::tonic_types::transport::ClientTlsConfig;
use opentelemetry_otlp::{SpanExporter, WithExportConfig, WithTonicConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider, SpanData, SpanExporter as Export};
use tonic::Code;

use super::throttle::Throttle;
use crate::config::Traces;
use crate::version;

const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Shortest time between two warnings about lost spans.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Header of W3C Trace Context.
const TRACE_PARENT: &str = "traceparent";

static TRACER: OnceLock<SdkTracer> = OnceLock::new();

/// Sends the traces of this process.
pub struct Exporter(SdkTracerProvider);

impl Exporter {
    /// Starts tracing, if a collector is configured. Called in a runtime, once per process.
    pub fn start(settings: &Traces, node: u64) -> anyhow::Result<Option<Self>> {
        let Some(endpoint) = &settings.endpoint else { return Ok(None) };
        let exporter = Reported::new(endpoint)?;
        let resource = Resource::builder().with_service_name("everstep").with_attributes([
            KeyValue::new("service.instance.id", node.to_string()),
            KeyValue::new("service.version", version::VERSION),
        ]);
        let ratio = Sampler::TraceIdRatioBased(1.0 / f64::from(settings.one_in));
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_sampler(Sampler::ParentBased(Box::new(ratio)))
            .with_resource(resource.build())
            .build();
        TRACER.get_or_init(|| provider.tracer("everstep"));
        Ok(Some(Self(provider)))
    }

    /// Flushes the remaining spans to the collector. Blocks for at most `time_limit`.
    pub fn stop(&self, time_limit: Duration) {
        if let Err(error) = self.0.shutdown_with_timeout(time_limit) {
            tracing::warn!(%error, "the last traces were not sent");
        }
    }
}

/// Checks the settings as [`Exporter::start`] would, without connecting. Must be called inside a tokio runtime.
pub fn check(settings: &Traces) -> anyhow::Result<()> {
    settings.endpoint.as_deref().map(Reported::new).transpose().map(drop)
}

/// Sends spans to the collector, and reports those that do not arrive.
struct Reported {
    exporter: SpanExporter,
    warnings: Throttle,
    /// True from a logged export failure until the next successful export.
    has_warned: AtomicBool,
}

impl Reported {
    fn new(endpoint: &str) -> anyhow::Result<Self> {
        let builder = SpanExporter::builder().with_tonic().with_endpoint(endpoint).with_timeout(SEND_TIMEOUT);
        let builder = match endpoint.starts_with("https://") {
            true => builder.with_tls_config(ClientTlsConfig::new().with_native_roots()),
            false => builder,
        };
        let exporter = builder.build().context("traces.endpoint")?;
        Ok(Self { exporter, warnings: Throttle::new(WARNING_INTERVAL), has_warned: AtomicBool::new(false) })
    }
}

impl Export for Reported {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len() as u64;
        let sent = self.exporter.export(batch).await;
        match &sent {
            Ok(()) if self.has_warned.swap(false, Ordering::Relaxed) => tracing::info!("traces are sent again"),
            Ok(()) => {}
            Err(error) => {
                metrics::counter!("everstep_trace_spans_lost").increment(spans);
                if let Some(left_out) = self.warnings.admit("") {
                    self.has_warned.store(true, Ordering::Relaxed);
                    tracing::warn!(%error, left_out, "cannot send traces: traces.endpoint must take OTLP over gRPC");
                }
            }
        }
        sent
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.exporter.force_flush()
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

impl std::fmt::Debug for Reported {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.exporter.fmt(formatter)
    }
}

/// The trace of one request. The request's span ends when this is dropped.
#[derive(Clone)]
pub struct CallTrace(Context);

impl CallTrace {
    /// Begins a request's span. Returns `None` unless the client traces the request or this node samples it.
    pub fn begin(operation: &'static str, headers: &HeaderMap) -> Option<Self> {
        let tracer = TRACER.get()?;
        let parent = TraceContextPropagator::new().extract_with_context(&Context::new(), &Headers(headers));
        let span = tracer.span_builder(operation).with_kind(SpanKind::Server).start_with_context(tracer, &parent);
        let context = parent.with_span(span);
        context.span().is_recording().then_some(Self(context))
    }

    /// Runs a closure with this request's trace as the current context.
    pub fn within<T>(&self, piece: impl FnOnce() -> T) -> T {
        let _attached = self.0.clone().attach();
        piece()
    }

    pub fn end(&self, namespace: Option<&str>, code: Code) {
        let span = self.0.span();
        span.set_attribute(KeyValue::new("rpc.system", "grpc"));
        span.set_attribute(KeyValue::new("rpc.grpc.status_code", i64::from(code as i32)));
        if let Some(namespace) = namespace {
            span.set_attribute(KeyValue::new("temporal.namespace", namespace.to_owned()));
        }
        if code != Code::Ok {
            span.set_status(opentelemetry::trace::Status::error(format!("{code:?}")));
        }
        span.end();
    }
}

/// Runs a step of the current request in a child span, if the request is traced.
pub fn step<F: Future>(
    name: &'static str,
    attributes: impl FnOnce() -> Vec<KeyValue>,
    work: F,
) -> impl Future<Output = F::Output> {
    match TRACER.get().and_then(|tracer| child(tracer, name, attributes)) {
        Some(context) => Either::Left(work.with_context(context)),
        None => Either::Right(work),
    }
}

fn child(tracer: &SdkTracer, name: &'static str, attributes: impl FnOnce() -> Vec<KeyValue>) -> Option<Context> {
    let parent = Context::current();
    if !parent.span().span_context().is_sampled() {
        return None;
    }
    let span = tracer.span_builder(name).with_attributes(attributes()).start_with_context(tracer, &parent);
    Some(parent.with_span(span))
}

/// Returns the current span's W3C `traceparent`, to send to another node. Empty if the request is not traced.
pub fn current_parent() -> String {
    let context = Context::current();
    let mut parent = TraceParent::default();
    if TRACER.get().is_some() && context.span().span_context().is_sampled() {
        TraceContextPropagator::new().inject_context(&context, &mut parent);
    }
    parent.0
}

/// Runs `work` as part of a trace that another node began. `parent` is that node's `traceparent`.
pub fn continued<F: Future>(parent: String, work: F) -> impl Future<Output = F::Output> {
    match parent.is_empty() || TRACER.get().is_none() {
        true => Either::Right(work),
        false => {
            let parent = TraceContextPropagator::new().extract_with_context(&Context::new(), &TraceParent(parent));
            Either::Left(work.with_context(parent))
        }
    }
}

struct Headers<'h>(&'h HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(|name| name.as_str()).collect()
    }
}

/// Value of the header `traceparent`.
#[derive(Default)]
struct TraceParent(String);

impl Extractor for TraceParent {
    fn get(&self, key: &str) -> Option<&str> {
        (key == TRACE_PARENT).then_some(&self.0)
    }

    fn keys(&self) -> Vec<&str> {
        vec![TRACE_PARENT]
    }
}

impl Injector for TraceParent {
    fn set(&mut self, key: &str, value: String) {
        if key == TRACE_PARENT {
            self.0 = value;
        }
    }
}
