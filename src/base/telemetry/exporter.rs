//! Serves the Prometheus endpoint.

use std::sync::OnceLock;
use std::time::Duration;

use anyhow::anyhow;
use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::catalog::{self, Kind, Metric, Series};
use super::process;
use crate::listener::Listener;
use crate::periodic;

static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();
/// The per-task-queue series, already rendered in Prometheus' text format.
static QUEUES: Mutex<String> = Mutex::new(String::new());
/// Interval at which collected samples are moved into the histograms' buckets.
const UPKEEP: Duration = Duration::from_secs(5);
const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Starts collecting metrics and serves `/metrics` until `stop`. Metrics recorded before are lost.
pub fn serve(listener: Listener, stop: CancellationToken) -> anyhow::Result<()> {
    let handle = install()?;
    let upkeep = tokio::spawn(keep_up(handle.clone(), stop.clone()));
    let app = Router::new().route("/metrics", get(move || std::future::ready(render(&handle))));
    tokio::spawn(async move {
        let ended = axum::serve(listener, app).with_graceful_shutdown(stop.cancelled_owned()).await;
        if let Err(error) = ended {
            tracing::error!(%error, "the metrics endpoint stopped");
        }
        upkeep.abort();
    });
    Ok(())
}

/// Replaces all per-task-queue series with those that `record` sets. They use a temporary recorder, because the global
/// recorder cannot remove the series of queues that are gone.
pub fn replace_queues(record: impl FnOnce()) {
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        catalog::ALL.iter().for_each(describe);
        record();
    });
    *QUEUES.lock() = recorder.handle().render();
}

fn install() -> anyhow::Result<PrometheusHandle> {
    if let Some(handle) = HANDLE.get() {
        return Ok(handle.clone());
    }
    let mut builder = PrometheusBuilder::new();
    for metric in catalog::ALL.iter().filter(|metric| metric.kind == Kind::Histogram) {
        builder = builder.set_buckets_for_metric(Matcher::Full(metric.name.into()), catalog::buckets(metric.unit))?;
    }
    let handle = builder.install_recorder().map_err(|error| anyhow!("metrics are already set up: {error}"))?;
    catalog::ALL.iter().for_each(describe);
    catalog::ALL.iter().for_each(begin);
    process::started();
    Ok(HANDLE.get_or_init(|| handle).clone())
}

fn describe(metric: &Metric) {
    match metric.kind {
        Kind::Counter => metrics::describe_counter!(metric.name, metric.unit, metric.help),
        Kind::Gauge => metrics::describe_gauge!(metric.name, metric.unit, metric.help),
        Kind::Histogram => metrics::describe_histogram!(metric.name, metric.unit, metric.help),
    }
}

fn begin(metric: &Metric) {
    match metric.series {
        Series::Later => {}
        Series::One => metrics::counter!(metric.name).increment(0),
        Series::Each(label, values) => {
            values.iter().for_each(|value| metrics::counter!(metric.name, label => *value).increment(0));
        }
    }
}

/// Returns the response to a Prometheus scrape, so that another port can serve the metrics too. Returns `None` until
/// [`serve`] has been called.
pub fn response() -> Option<Response> {
    HANDLE.get().map(render)
}

fn render(handle: &PrometheusHandle) -> Response {
    ([(CONTENT_TYPE, TEXT_FORMAT)], super::tasks::scrape(|| page(handle))).into_response()
}

fn page(handle: &PrometheusHandle) -> String {
    let process = process::measure();
    let queues = QUEUES.lock();
    format!("{}{process}{queues}", handle.render())
}

async fn keep_up(handle: PrometheusHandle, stop: CancellationToken) {
    while stop.run_until_cancelled(periodic::wait(UPKEEP)).await.is_some() {
        handle.run_upkeep();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the recorder that all tests of this process share.
    fn handle() -> PrometheusHandle {
        static INSTALLED: OnceLock<PrometheusHandle> = OnceLock::new();
        INSTALLED.get_or_init(|| install().expect("the first recorder of this process")).clone()
    }

    #[test]
    fn temporals_names_stay_as_they_are() {
        let handle = handle();
        metrics::counter!("service_requests", "operation" => "StartWorkflowExecution").increment(1);
        metrics::histogram!("service_latency", "operation" => "StartWorkflowExecution").record(0.003);
        let text = handle.render();
        assert!(text.contains("service_requests{operation=\"StartWorkflowExecution\"} 1"), "{text}");
        assert!(text.contains("service_latency_bucket{operation=\"StartWorkflowExecution\",le=\"0.005\"} 1"), "{text}");
        assert!(text.contains("# HELP service_requests Requests received."), "{text}");
    }

    #[test]
    fn counters_exist_before_their_first_event() {
        let text = page(&handle());
        for series in [
            "everstep_raft_elections_total ",
            "everstep_callback_requests{outcome=\"failed\"} ",
            "# TYPE process_cpu_seconds_total counter\nprocess_cpu_seconds_total ",
        ] {
            assert!(text.contains(series), "{series} is not in {text}");
        }
    }

    #[test]
    fn a_queue_without_a_backlog_has_no_series() {
        let handle = handle();
        let render = |queue: &'static str| {
            replace_queues(|| metrics::gauge!("approximate_backlog_count", "taskqueue" => queue).set(3.0));
            page(&handle)
        };
        let text = render("orders");
        assert!(text.contains("approximate_backlog_count{taskqueue=\"orders\"} 3"), "{text}");
        assert!(text.contains("# HELP approximate_backlog_count Tasks waiting for a worker."), "{text}");
        assert!(!render("payments").contains("orders"));
    }
}
