//! `/namespaces/{namespace}/batches`: list of batch operations, and a page for each of them.

use axum::Extension;
use axum::extract::{Path, Query};
use axum::response::Response;
use maud::{Markup, html};
use proto::everstep::batch::v1::Job;
use proto::temporal::api::enums::v1::{BatchOperationState as JobState, BatchOperationType};
use proto::temporal::api::workflowservice::v1::{
    DescribeBatchOperationRequest, ListBatchOperationsRequest, StartBatchOperationRequest, StopBatchOperationRequest,
};
use statemachine::batch::type_of;
use statemachine::quarantine::SubjectKind;

use super::activities::activity_link;
use super::error::ErrorPage;
use super::forms::{action, id_of, reason_field};
use super::parts::{
    PAGE_SIZE, PageOf, copyable, detail, heading, label, next_page, taken, time, workflow_link, workflows_link,
};
use crate::User;
use crate::format::pascal;
use crate::input::Fields;
use crate::link::Link;
use crate::notice::done;
use crate::page::{Page, Tab};
use crate::pages::quarantine;

/// Maximum number of target workflows listed on a batch operation's page.
const NAMED_MAX: usize = 20;

fn batch_link(namespace: &str, job: &str) -> Link {
    Tab::Batches.link(namespace).then(job)
}

pub(crate) async fn list(
    Extension(api): User,
    Path(namespace): Path<String>,
    Query(page): Query<PageOf>,
) -> Result<Page, ErrorPage> {
    let (page_size, next_page_token) = (PAGE_SIZE, page.token());
    let request = ListBatchOperationsRequest { namespace: namespace.clone(), page_size, next_page_token };
    let answer = api.list_batch_operations(request).await?;
    let body = html! {
        h1 { "Batch operations" }
        p.soft { "Select workflows in their list to change many of them." }
        @if answer.operation_info.is_empty() { p.soft { "No batch operations." } } @else {
            div.scroll tabindex="0" { table {
                thead { tr { th { "State" } th { "Job" } th { "Started" } th { "Duration" } } }
                tbody { @for job in &answer.operation_info {
                    tr id=(id_of(&[&job.job_id])) {
                        td { (state_label(job.state())) }
                        td.id { a href=(batch_link(&namespace, &job.job_id)) { (job.job_id) } }
                        td.time { (time(job.start_time.as_ref())) }
                        td.time { (taken(job.start_time.as_ref(), job.close_time.as_ref())) }
                    }
                } }
            } }
        }
        (next_page(&Tab::Batches.link(&namespace), &answer.next_page_token))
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

fn outcome_label(job: &Job) -> Markup {
    match job.state() {
        JobState::Completed if job.failed > 0 && job.done == 0 => label("red", "All failed"),
        JobState::Completed if job.failed > 0 => label("orange", format!("Completed, {} failed", job.failed)),
        JobState::Failed if !job.stop_call.is_empty() => label("orange", "Stopped"),
        state => state_label(state),
    }
}

fn failures(namespace: &str, job: &Job, request: &StartBatchOperationRequest) -> Markup {
    use BatchOperationType::{CancelActivity, DeleteActivity, TerminateActivity};
    let link = match type_of(request.operation.as_ref()) {
        CancelActivity | TerminateActivity | DeleteActivity => activity_link,
        _ => workflow_link,
    };
    html! { @if !job.failures.is_empty() {
        h2 { @if job.failed > job.failures.len() as i64 { "The latest " (job.failures.len()) " failures" } @else { "Failures" } }
        table #failures.stacked { tbody { @for failure in job.failures.iter().rev() { tr {
            td.id { a href=(link(namespace, &failure.workflow_id, &failure.run_id)) { (failure.workflow_id) } }
            td.id.red { (failure.message) }
        } } } }
    } }
}

/// Names the first of the `count` targets that a stopped job has not begun: those that it had read, and the rest of its list.
fn unreached(job: &Job, request: &StartBatchOperationRequest, count: i64) -> Markup {
    #[expect(deprecated, reason = "clients still send the older field")]
    let listed = request.executions.iter().map(|run| &run.workflow_id);
    let unread = listed.chain(request.target_executions.iter().map(|one| &one.business_id)).skip(job.read as usize);
    let ids = Vec::from_iter(job.unreached.iter().map(|target| &target.workflow_id).chain(unread).take(NAMED_MAX));
    html! { @if !ids.is_empty() {
        h2 { "Never reached" }
        ul #unreached { @for id in &ids { li.id { (id) } } @if count > ids.len() as i64 { li { "and " (count - ids.len() as i64) " more" } } }
    } }
}

pub(crate) async fn one(
    Extension(api): User,
    Path((namespace, job)): Path<(String, String)>,
) -> Result<Page, ErrorPage> {
    let request = DescribeBatchOperationRequest { namespace: namespace.clone(), job_id: job.clone() };
    let (answer, (row, started)) =
        tokio::try_join!(api.describe_batch_operation(request.clone()), api.batch_job(request))?;
    let quarantined = quarantine::note(&api, SubjectKind::Batch, &namespace, &job).await?;
    let (total, ended) =
        (answer.total_operation_count.max(row.beginning.unwrap_or_default().total), row.done + row.failed);
    let body = html! {
        (heading(html! { (outcome_label(&row)) " " (copyable(&job)) }, html! {
            @if answer.state() == JobState::Running && api.may("StopBatchOperation", &namespace) {
                (action("stop", "Stop", &batch_link(&namespace, &job), reason_field()))
            }
        }))
        (quarantined)
        @if !row.stop_reason.is_empty() { p.note { (row.stop_reason) } }
        @if answer.state() == JobState::Running {
            p { progress max=(total.max(1)) value=(ended) aria-label="Progress" {} " " (ended) " of " (total) }
        }
        dl {
            (detail("Operation", operation_name(answer.operation_type)))
            (detail("Reason", &answer.reason))
            (detail("Applies to", targets(&namespace, &started)))
            (detail("By", &answer.identity))
            (detail("Started", time(answer.start_time.as_ref())))
            (detail("Ended", time(answer.close_time.as_ref())))
            (detail("Total", total))
            (detail("Done", row.done))
            (detail("Failed", row.failed))
            @match row.state() {
                JobState::Failed => (detail("Never reached", total - ended)),
                JobState::Completed if total > ended => (detail("Left out, because they no longer matched", total - ended)),
                _ => {}
            }
        }
        (failures(&namespace, &row, &started))
        @if row.state() == JobState::Failed { (unreached(&row, &started, total - ended)) }
    };
    Ok(Page::of(&namespace, Tab::Batches, &job, body).live())
}

/// Shows a batch operation's targets: its query, or the first few workflows of its explicit list.
fn targets(namespace: &str, request: &StartBatchOperationRequest) -> Markup {
    #[expect(deprecated, reason = "clients still send the older field")]
    let (query, named) = (&request.visibility_query, &request.executions);
    html! {
        @if !query.is_empty() { a href=(workflows_link(namespace).with("query", query)) { code { (query) } } }
        @for run in named.iter().take(NAMED_MAX) { div { a href=(workflow_link(namespace, &run.workflow_id, &run.run_id)) { (run.workflow_id) } } }
        @for one in request.target_executions.iter().take(NAMED_MAX) { div { (one.business_id) } }
        @if named.len().max(request.target_executions.len()) > NAMED_MAX { "and others" }
    }
}

pub(crate) async fn stop(
    Extension(api): User,
    Path((namespace, job)): Path<(String, String)>,
    body: String,
) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let reason = if fields.is_set("reason") { fields.get("reason") } else { "stopped in the web UI" }.to_owned();
    let (job_id, identity) = (job.clone(), api.identity());
    let request = StopBatchOperationRequest { namespace: namespace.clone(), job_id, reason, identity };
    fields.unless_done_before(tonic::Code::NotFound, api.stop_batch_operation(request).await)?;
    Ok(done("The batch operation has ended.", &batch_link(&namespace, &job)))
}
