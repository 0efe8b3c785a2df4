//! `/namespaces/{namespace}/batches`: list of batch operations, and a page for each of them.

use axum::extract::{Path, Query};
use axum::response::Response;
use axum::Extension;
use maud::{html, Markup};
use proto::temporal::api::enums::v1::{BatchOperationState as JobState, BatchOperationType};
use proto::temporal::api::workflowservice::v1::{
    DescribeBatchOperationRequest, ListBatchOperationsRequest, StopBatchOperationRequest,
};

use super::error::ErrorPage;
use super::parts::{action, fact, label, older, taken, text_field, time, PageOf, PAGE_SIZE};
use crate::web::format::pascal;
use crate::web::frame::{done, Page, Tab};
use crate::web::input::Fields;
use crate::web::link::Link;
use crate::web::pages::quarantine;
use crate::web::User;
use statemachine::quarantine::SubjectKind;

fn batch_link(namespace: &str, job: &str) -> Link {
    Tab::Batches.link(namespace).then(job)
}

pub(in crate::web) async fn list(
    Extension(api): User,
    Path(namespace): Path<String>,
    Query(page): Query<PageOf>,
) -> Result<Page, ErrorPage> {
    let (page_size, next_page_token) = (PAGE_SIZE, page.token());
    let request = ListBatchOperationsRequest { namespace: namespace.clone(), page_size, next_page_token };
    let answer = api.list_batch_operations(request).await?;
    let body = html! {
        h1.above { "Batch operations" }
        p.soft { "Select workflows in their list to change many of them." }
        @if answer.operation_info.is_empty() { p.soft { "No batch operations." } } @else {
            div.scroll { table {
                thead { tr { th { "State" } th { "Job" } th { "Operation" } th { "Started" } th { "Duration" } } }
                tbody { @for job in &answer.operation_info {
                    tr {
                        td { (state_label(job.state())) }
                        td.id { a href=(batch_link(&namespace, &job.job_id)) { (job.job_id) } }
                        td { (operation_name(job.operation_type)) }
                        td.time { (time(job.start_time.as_ref())) }
                        td.time { (taken(job.start_time.as_ref(), job.close_time.as_ref())) }
                    }
                } }
            } }
        }
        (older(&Tab::Batches.link(&namespace), &answer.next_page_token))
    };
    Ok(Page::of(&namespace, Tab::Batches, "Batch operations", body).live())
}

fn operation_name(kind: i32) -> String {
    pascal(BatchOperationType::try_from(kind).unwrap_or_default().as_str_name(), "BATCH_OPERATION_TYPE_")
}

fn state_label(state: JobState) -> Markup {
    let colour = match state {
        JobState::Running => "blue",
        JobState::Completed => "green",
        JobState::Failed => "red",
        JobState::Unspecified => "grey",
    };
    label(colour, pascal(state.as_str_name(), "BATCH_OPERATION_STATE_"))
}

pub(in crate::web) async fn one(
    Extension(api): User,
    Path((namespace, job)): Path<(String, String)>,
) -> Result<Page, ErrorPage> {
    let request = DescribeBatchOperationRequest { namespace: namespace.clone(), job_id: job.clone() };
    let answer = api.describe_batch_operation(request).await?;
    let quarantined = quarantine::note(&api, SubjectKind::Batch, &namespace, &job).await?;
    let (total, ended) =
        (answer.total_operation_count, answer.complete_operation_count + answer.failure_operation_count);
    let body = html! {
        h1 { (job) " " (state_label(answer.state())) }
        (quarantined)
        @if answer.state() == JobState::Running {
            p { progress max=(total.max(1)) value=(ended) aria-label="Progress" {} " " (ended) " of " (total) }
            @if api.may("StopBatchOperation", &namespace) {
                div.tools { (action("stop", "Stop", &batch_link(&namespace, &job), text_field("Reason", "reason", "", "why"))) }
            }
        }
        dl {
            (fact("Operation", operation_name(answer.operation_type)))
            (fact("Reason", &answer.reason))
            (fact("Query", &answer.query))
            (fact("By", &answer.identity))
            (fact("Started", time(answer.start_time.as_ref())))
            (fact("Ended", time(answer.close_time.as_ref())))
            (fact("Workflows", total))
            (fact("Done", answer.complete_operation_count))
            (fact("Failed", answer.failure_operation_count))
        }
    };
    Ok(Page::of(&namespace, Tab::Batches, &job, body).live())
}

pub(in crate::web) async fn stop(
    Extension(api): User,
    Path((namespace, job)): Path<(String, String)>,
    body: String,
) -> Result<Response, ErrorPage> {
    let reason = Fields::parse(&body).get("reason").to_owned();
    let reason = if reason.is_empty() { "stopped in the web pages".into() } else { reason };
    let (job_id, identity) = (job.clone(), api.identity());
    api.stop_batch_operation(StopBatchOperationRequest { namespace: namespace.clone(), job_id, reason, identity })
        .await?;
    Ok(done("Stopped", &batch_link(&namespace, &job)))
}
