//! One schedule: when it starts what, its latest starts, and what can be done with it.

use axum::extract::Path;
use axum::response::Response;
use axum::Extension;
use maud::{html, Markup};
use proto::temporal::api::schedule::v1::{
    BackfillRequest, ScheduleActionResult, ScheduleInfo, SchedulePatch, TriggerImmediatelyRequest,
};
use proto::temporal::api::workflowservice::v1::{DeleteScheduleRequest, DescribeScheduleRequest, PatchScheduleRequest};
use tonic::Status;

use super::{schedule_link, state_label};
use crate::web::api::Api;
use crate::web::frame::{done, Page, Tab};
use crate::web::input::{self, Fields};
use crate::web::pages::error::ErrorPage;
use crate::web::pages::parts::{action, button, data, fact, text_field, time, workflow_link};
use crate::web::pages::quarantine;
use crate::web::User;
use statemachine::quarantine::SubjectKind;

pub(in crate::web) async fn page(
    Extension(api): User,
    Path((namespace, id)): Path<(String, String)>,
) -> Result<Page, ErrorPage> {
    let request = DescribeScheduleRequest { namespace: namespace.clone(), schedule_id: id.clone() };
    let answer = api.describe_schedule(request).await?;
    let (schedule, info) = (answer.schedule.unwrap_or_default(), answer.info.unwrap_or_default());
    let state = schedule.state.unwrap_or_default();
    let quarantined = quarantine::note(&api, SubjectKind::Schedule, &namespace, &id).await?;
    let body = html! {
        h1 { (id) " " (state_label(state.paused)) }
        (quarantined)
        (actions(&api, &namespace, &id, state.paused))
        dl {
            (fact("Notes", &state.notes))
            (fact("Created", time(info.create_time.as_ref())))
            (fact("Changed", time(info.update_time.as_ref())))
            (counts(&info))
            @if state.limited_actions { (fact("Starts left", state.remaining_actions)) }
        }
        h2 { "Next starts" }
        @if info.future_action_times.is_empty() { p.soft { "None." } }
        ol.times { @for at in &info.future_action_times { li { (time(Some(at))) } } }
        (latest(&namespace, &info.recent_actions))
        h2 { "Times" }
        @if let Some(spec) = &schedule.spec { (data(spec)) }
        h2 { "Workflow" }
        @if let Some(action) = &schedule.action { (data(action)) }
        h2 { "Policies" }
        @if let Some(policies) = &schedule.policies { (data(policies)) }
    };
    Ok(Page::of(&namespace, Tab::Schedules, &id, body).live())
}

fn actions(api: &Api, namespace: &str, id: &str, is_paused: bool) -> Markup {
    let link = schedule_link(namespace, id);
    html! {
        @if api.may("PatchSchedule", namespace) {
            div.tools {
                a.button href=(link.clone().then("edit")) { "Edit" }
                @if is_paused { (button("Continue", &link, &[("change", "unpause")])) }
                @else {
                    (action("pause", "Pause", &link, html! { input type="hidden" name="change" value="pause"; (text_field("Reason", "reason", "", "why")) }))
                }
                (button("Start now", &link, &[("change", "trigger")]))
                (action("backfill", "Backfill", &link, html! {
                    p { "Starts workflows for times in the past." }
                    input type="hidden" name="change" value="backfill";
                    (text_field("From (UTC)", "from", "", "2026-03-01 09:00"))
                    (text_field("To (UTC)", "to", "", "2026-03-01 18:00"))
                }))
                (action("delete", "Delete", &link, html! { p { "Its workflows stay." } input type="hidden" name="change" value="delete"; }))
            }
        }
    }
}

fn counts(info: &ScheduleInfo) -> Markup {
    let counts = [
        ("Workflows started", info.action_count),
        ("Skipped because one was running", info.overlap_skipped),
        ("Skipped because they were due too long ago", info.missed_catchup_window),
        ("Dropped because too many waited", info.buffer_dropped),
        ("Waiting", info.buffer_size),
    ];
    html! { @for (name, count) in counts { @if count > 0 { (fact(name, count)) } } }
}

fn latest(namespace: &str, actions: &[ScheduleActionResult]) -> Markup {
    html! {
        @if !actions.is_empty() {
            h2 { "Latest starts" }
            div.scroll { table {
                thead { tr { th { "Due" } th { "Started" } th { "Workflow" } } }
                tbody { @for action in actions.iter().rev() {
                    tr {
                        td.time { (time(action.schedule_time.as_ref())) }
                        td.time { (time(action.actual_time.as_ref())) }
                        td.id { @if let Some(run) = &action.start_workflow_result {
                            a href=(workflow_link(namespace, &run.workflow_id, &run.run_id)) { (run.workflow_id) }
                        } }
                    }
                } }
            } }
        }
    }
}

pub(in crate::web) async fn act(
    Extension(api): User,
    Path((namespace, id)): Path<(String, String)>,
    body: String,
) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let reason = || match fields.get("reason") {
        "" => format!("in the web pages, by {}", api.identity()),
        reason => reason.to_owned(),
    };
    let (patch, notice) = match fields.get("change") {
        "pause" => (SchedulePatch { pause: reason(), ..Default::default() }, "Paused"),
        "unpause" => (SchedulePatch { unpause: reason(), ..Default::default() }, "It continues"),
        "trigger" => {
            let trigger_immediately = Some(TriggerImmediatelyRequest::default());
            (SchedulePatch { trigger_immediately, ..Default::default() }, "Started")
        }
        "backfill" => {
            let missing = |name| move || Status::invalid_argument(format!("{name}: missing"));
            let start_time = input::time("From", fields.get("from"))?.ok_or_else(missing("From"))?;
            let end_time = input::time("To", fields.get("to"))?.ok_or_else(missing("To"))?;
            let request =
                BackfillRequest { start_time: Some(start_time), end_time: Some(end_time), ..Default::default() };
            (SchedulePatch { backfill_request: vec![request], ..Default::default() }, "Backfill started")
        }
        "delete" => {
            let request =
                DeleteScheduleRequest { namespace: namespace.clone(), schedule_id: id, identity: api.identity() };
            api.delete_schedule(request).await?;
            return Ok(done("Deleted", &Tab::Schedules.link(&namespace)));
        }
        other => return Err(Status::invalid_argument(format!("There is no change {other:?}.")).into()),
    };
    let request = PatchScheduleRequest {
        namespace: namespace.clone(),
        schedule_id: id.clone(),
        patch: Some(patch),
        identity: api.identity(),
        request_id: fields.request_id(),
    };
    api.patch_schedule(request).await?;
    Ok(done(notice, &schedule_link(&namespace, &id)))
}
