//! `/namespaces/{namespace}/workers`: lists the workers that send worker heartbeats.

use axum::Extension;
use axum::extract::{Path, Query};
use everstep_base::clock::now;
use maud::html;
use proto::temporal::api::enums::v1::WorkerStatus;
use proto::temporal::api::worker::v1::WorkerHeartbeat;
use proto::temporal::api::workflowservice::v1::ListWorkersRequest;
use statemachine::time::{nanos_of_timestamp, nanos_or_zero};
use statemachine::trouble::workers::report_patience;

use super::error::ErrorPage;
use super::parts::{PAGE_SIZE, PageOf, label, next_page, task_queue_link, time};
use crate::User;
use crate::format::pascal;
use crate::page::{Page, Tab};

pub(crate) async fn list(
    Extension(api): User,
    Path(namespace): Path<String>,
    Query(page): Query<PageOf>,
) -> Result<Page, ErrorPage> {
    let request = ListWorkersRequest {
        namespace: namespace.clone(),
        page_size: PAGE_SIZE,
        next_page_token: page.token(),
        ..Default::default()
    };
    let answer = api.list_workers(request).await?;
    #[expect(deprecated, reason = "only the long form has the times")]
    let heartbeats = answer.workers_info.iter().filter_map(|info| info.worker_heartbeat.as_ref());
    let silent = Vec::from_iter(heartbeats.filter(|last| is_silent(last)).map(|last| last.worker_instance_key.clone()));
    let body = html! {
        h1 { "Workers" }
        p.soft { "Workers of older SDKs do not report. The page of a task queue has everybody who polls it." }
        @if answer.workers.is_empty() { p.soft { "None." } } @else {
            div.scroll tabindex="0" { table.list {
                thead { tr { th { "State" } th { "Worker" } th { "Task queue" } th { "SDK" } th { "Host" } th { "Started" } } }
                tbody { @for worker in &answer.workers {
                    tr {
                        td { @if silent.contains(&worker.worker_instance_key) { (label("red", "Silent")) } @else { (label("blue", pascal(worker.status().as_str_name(), "WORKER_STATUS_"))) } }
                        td.id { (worker.worker_identity) }
                        td { a href=(task_queue_link(&namespace, &worker.task_queue)) { (worker.task_queue) } }
                        td { (worker.sdk_name) " " (worker.sdk_version) }
                        td { (worker.host_name) }
                        td.time { (time(worker.start_time.as_ref())) }
                    }
                } }
            } }
        }
        (next_page(&Tab::Workers.link(&namespace), &answer.next_page_token))
    };
    Ok(Page::of(&namespace, Tab::Workers, "Workers", body).live())
}

/// Returns whether a worker has missed its next report.
fn is_silent(last: &WorkerHeartbeat) -> bool {
    let patience = report_patience(nanos_or_zero(last.elapsed_since_last_heartbeat.as_ref()));
    last.status() == WorkerStatus::Running
        && last.heartbeat_time.is_some_and(|time| now() - nanos_of_timestamp(&time) > patience)
}
