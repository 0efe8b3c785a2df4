//! `/namespaces/{namespace}/activities`: list of standalone activities, and a page for each run.

use axum::extract::{Path, Query};
use axum::response::Response;
use axum::Extension;
use maud::{html, Markup};
use proto::temporal::api::activity::v1::ActivityExecutionListInfo;
use proto::temporal::api::enums::v1::ActivityExecutionStatus as Status;
use proto::temporal::api::workflowservice::v1::{
    DescribeActivityExecutionRequest, ListActivityExecutionsRequest, RequestCancelActivityExecutionRequest,
    TerminateActivityExecutionRequest,
};

use super::error::ErrorPage;
use super::parts::{
    action, button, data, fact, label, older, taken, task_queue_link, text_field, time, PageOf, PAGE_SIZE,
};
use crate::web::format::pascal;
use crate::web::frame::{done, Page, Tab};
use crate::web::input::Fields;
use crate::web::link::Link;
use crate::web::pages::quarantine;
use crate::web::User;
use statemachine::quarantine::SubjectKind;

fn activity_link(namespace: &str, id: &str, run: &str) -> Link {
    Tab::Activities.link(namespace).then(id).then(run)
}

pub(in crate::web) async fn list(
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
        h1.above { "Activities outside workflows" }
        @if answer.executions.is_empty() { p.soft { "None." } } @else {
            div.scroll { table.list {
                thead { tr { th { "Status" } th { "Activity" } th { "Type" } th { "Task queue" } th { "Scheduled" } th { "Duration" } } }
                tbody { @for activity in &answer.executions { (row(&namespace, activity)) } }
            } }
        }
        (older(&Tab::Activities.link(&namespace), &answer.next_page_token))
    };
    Ok(Page::of(&namespace, Tab::Activities, "Activities", body).live())
}

fn row(namespace: &str, activity: &ActivityExecutionListInfo) -> Markup {
    html! {
        tr {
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

pub(in crate::web) async fn one(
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
    let quarantined = quarantine::note(&api, SubjectKind::Activity, &namespace, &id).await?;
    let body = html! {
        h1 { (id) " " (status_label(info.status())) }
        (quarantined)
        @if info.status() == Status::Running && api.may("TerminateActivityExecution", &namespace) {
            div.tools {
                (button("Request cancellation", &link, &[("change", "cancel")]))
                (action("terminate", "Terminate", &link, text_field("Reason", "reason", "", "why")))
            }
        }
        dl {
            (fact("Type", info.activity_type.as_ref().map_or("", |kind| &kind.name)))
            (fact("Run", &info.run_id))
            (fact("Task queue", html! { a href=(task_queue_link(&namespace, &info.task_queue)) { (info.task_queue) } }))
            (fact("Scheduled", time(info.schedule_time.as_ref())))
            (fact("Closed", time(info.close_time.as_ref())))
            (fact("Attempt", info.attempt))
            (fact("Next attempt", time(info.next_attempt_schedule_time.as_ref())))
            (fact("Last failure", info.last_failure.as_ref().map_or("", |failure| &failure.message)))
            (fact("Last worker", &info.last_worker_identity))
        }
        @if let Some(input) = &answer.input { h2 { "Input" } (data(input)) }
        @if let Some(outcome) = &answer.outcome { h2 { "Outcome" } (data(outcome)) }
    };
    Ok(Page::of(&namespace, Tab::Activities, &id, body).live())
}

pub(in crate::web) async fn change(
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
        "Cancellation requested"
    } else {
        let request =
            TerminateActivityExecutionRequest { namespace: target, activity_id, run_id, identity, request_id, reason };
        api.terminate_activity_execution(request).await?;
        "Terminated"
    };
    Ok(done(notice, &activity_link(&namespace, &id, &run)))
}
