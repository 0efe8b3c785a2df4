//! `/namespaces/{namespace}/activities`: list of standalone activities, and a page for each run.

use axum::Extension;
use axum::extract::{Path, Query};
use axum::response::Response;
use maud::{Markup, html};
use proto::temporal::api::activity::v1::ActivityExecutionListInfo;
use proto::temporal::api::activity::v1::activity_execution_outcome::Value as Outcome;
use proto::temporal::api::enums::v1::{ActivityExecutionStatus as Status, PendingActivityState, TaskQueueType};
use proto::temporal::api::workflowservice::v1::{
    DescribeActivityExecutionRequest, ListActivityExecutionsRequest, RequestCancelActivityExecutionRequest,
    TerminateActivityExecutionRequest,
};
use statemachine::quarantine::SubjectKind;

use super::error::ErrorPage;
use super::forms::{drastic, hidden, reason_field};
use super::parts::{PAGE_SIZE, PageOf, copyable, detail, heading, label, next_page, taken, task_queue_link, time};
use super::task_queues::current_workers;
use crate::User;
use crate::format::pascal;
use crate::input::Fields;
use crate::link::Link;
use crate::notice::done;
use crate::page::{Page, Tab};
use crate::pages::{payloads, quarantine};

pub(super) fn activity_link(namespace: &str, id: &str, run: &str) -> Link {
    Tab::Activities.link(namespace).then(id).then(run)
}

pub(crate) async fn list(
    Extension(api): User,
    Path(namespace): Path<String>,
    Query(page): Query<PageOf>,
) -> Result<Page, ErrorPage> {
    let request = ListActivityExecutionsRequest {
        namespace: namespace.clone(),
        page_size: PAGE_SIZE,
        next_page_token: page.token(),
        ..Default::default()
    };
    let answer = api.list_activity_executions(request).await?;
    let body = html! {
        h1 { "Standalone activities" }
        @if answer.executions.is_empty() { p.soft { "None." } } @else {
            div.scroll tabindex="0" { table.list {
                thead { tr { th { "Status" } th { "Activity" } th { "Type" } th { "Task queue" } th { "Scheduled" } th { "Duration" } } }
                tbody { @for activity in &answer.executions { (row(&namespace, activity)) } }
            } }
        }
        (next_page(&Tab::Activities.link(&namespace), &answer.next_page_token))
    };
    Ok(Page::of(&namespace, Tab::Activities, "Activities", body).live())
}

fn row(namespace: &str, activity: &ActivityExecutionListInfo) -> Markup {
    html! {
        tr id={ "run-" (activity.run_id) } {
            td { (status_label(activity.status())) }
            td.id { a href=(activity_link(namespace, &activity.activity_id, &activity.run_id)) { (activity.activity_id) } }
            td { (activity.activity_type.as_ref().map_or("", |kind| &kind.name)) }
            td { a href=(task_queue_link(namespace, &activity.task_queue)) { (activity.task_queue) } }
            td.time { (time(activity.schedule_time.as_ref())) }
            td.time { (taken(activity.schedule_time.as_ref(), activity.close_time.as_ref())) }
        }
    }
}

fn status_label(status: Status) -> Markup {
    let colour = match status {
        Status::Running => "blue",
        Status::Completed => "green",
        Status::Failed => "red",
        Status::TimedOut | Status::Terminated => "orange",
        _ => "grey",
    };
    label(colour, pascal(status.as_str_name(), "ACTIVITY_EXECUTION_STATUS_"))
}

pub(crate) async fn one(
    Extension(api): User,
    Path((namespace, id, run)): Path<(String, String, String)>,
) -> Result<Page, ErrorPage> {
    let request = DescribeActivityExecutionRequest {
        namespace: namespace.clone(),
        activity_id: id.clone(),
        run_id: run.clone(),
        include_input: true,
        include_outcome: true,
        include_last_failure: true,
        include_heartbeat_details: true,
        ..Default::default()
    };
    let answer = api.describe_activity_execution(request).await?;
    let info = answer.info.unwrap_or_default();
    let link = activity_link(&namespace, &id, &run);
    let is_waiting = info.status() == Status::Running && info.run_state() == PendingActivityState::Scheduled;
    let workers = current_workers(&api, &namespace, &info.task_queue, TaskQueueType::Activity);
    let lacks_workers = is_waiting && workers.await.is_some_and(|workers| workers.recent == 0);
    let quarantined = quarantine::note(&api, SubjectKind::Activity, &namespace, &id).await?;
    let body = html! {
        (heading(html! { (status_label(info.status())) " " (copyable(&id)) }, html! {
            @if info.status() == Status::Running && api.may("TerminateActivityExecution", &namespace) {
                (drastic("cancel", "Request cancellation", "Cancel this activity", &link, html! { (hidden("change", "cancel")) (reason_field()) }))
                (drastic("terminate", "Terminate", "Terminate this activity", &link, reason_field()))
            }
        }))
        (quarantined)
        @if lacks_workers { p.note { "No worker has polled its task queue in the last minute." } }
        dl {
            (detail("Type", info.activity_type.as_ref().map_or("", |kind| &kind.name)))
            (detail("Run", &info.run_id))
            (detail("Task queue", html! { a href=(task_queue_link(&namespace, &info.task_queue)) { (info.task_queue) } }))
            (detail("Scheduled", time(info.schedule_time.as_ref())))
            (detail("Closed", time(info.close_time.as_ref())))
            (detail("Attempt", info.attempt))
            (detail("Next attempt", time(info.next_attempt_schedule_time.as_ref())))
            (detail("Last failure", info.last_failure.as_ref().map(payloads::cause).unwrap_or_default()))
            (detail("Last worker", &info.last_worker_identity))
        }
        h2 { "Input" }
        (payloads::payloads(answer.input.as_ref(), None))
        @match answer.outcome.and_then(|outcome| outcome.value) {
            Some(Outcome::Result(result)) => { h2 { "Result" } (payloads::payloads(Some(&result), None)) }
            Some(Outcome::Failure(failure)) => { h2 { "Failure" } (payloads::failure(&failure)) }
            None => {}
        }
    };
    Ok(Page::of(&namespace, Tab::Activities, &id, body).live())
}

pub(crate) async fn change(
    Extension(api): User,
    Path((namespace, id, run)): Path<(String, String, String)>,
    body: String,
) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let (activity_id, run_id, identity) = (id.clone(), run.clone(), api.identity());
    let (request_id, reason) = (fields.request_id(), fields.get("reason").to_owned());
    let target = namespace.clone();
    let notice = if fields.get("change") == "cancel" {
        let request = RequestCancelActivityExecutionRequest {
            namespace: target,
            activity_id,
            run_id,
            identity,
            request_id,
            reason,
        };
        api.request_cancel_activity_execution(request).await?;
        "Cancellation requested."
    } else {
        let request =
            TerminateActivityExecutionRequest { namespace: target, activity_id, run_id, identity, request_id, reason };
        api.terminate_activity_execution(request).await?;
        "The activity is terminated."
    };
    Ok(done(notice, &activity_link(&namespace, &id, &run)))
}
