//! A schedule's page: its start times, workflow, recent runs and actions.

use std::time::Duration;

use axum::Extension;
use axum::extract::Path;
use axum::response::Response;
use maud::{Markup, html};
use proto::temporal::api::schedule::v1::schedule_action::Action;
use proto::temporal::api::schedule::v1::{
    ScheduleActionResult, ScheduleInfo, SchedulePatch, ScheduleState, TriggerImmediatelyRequest,
};
use proto::temporal::api::workflowservice::v1::{DeleteScheduleRequest, DescribeScheduleRequest, PatchScheduleRequest};
use statemachine::quarantine::SubjectKind;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::pause_many::notes_after_pause;
use super::{schedule_link, state_label, times};
use crate::User;
use crate::api::Api;
use crate::input::Fields;
use crate::notice::done;
use crate::page::{Page, Tab};
use crate::pages::error::ErrorPage;
use crate::pages::forms::{action, dialog, drastic, hidden, id_of, menu, opener, reason_field, submit, text_field};
use crate::pages::parts::{
    copyable, detail, heading, quoted, status_label, task_queue_link, time, workflow_link, workflows_link,
};
use crate::pages::{payloads, quarantine};

/// How long the notice of a trigger waits to learn what became of it.
const TRIGGER_WAIT: Duration = Duration::from_secs(2);

pub(crate) async fn page(
    Extension(api): User,
    Path((namespace, id)): Path<(String, String)>,
) -> Result<Page, ErrorPage> {
    let request = DescribeScheduleRequest { namespace: namespace.clone(), schedule_id: id.clone() };
    let answer = api.describe_schedule(request).await?;
    let (schedule, info) = (answer.schedule.unwrap_or_default(), answer.info.unwrap_or_default());
    let state = schedule.state.clone().unwrap_or_default();
    let workflow = schedule
        .action
        .as_ref()
        .and_then(|action| action.action.as_ref())
        .map(|Action::StartWorkflow(workflow)| workflow);
    let quarantined = quarantine::note(&api, SubjectKind::Schedule, &namespace, &id).await?;
    let next = if state.paused { &[] } else { info.future_action_times.as_slice() };
    let body = html! {
        (heading(html! { (state_label(state.paused, next)) " " (copyable(&id)) }, actions(&api, &namespace, &id, &state)))
        (quarantined)
        section #times-of-schedule.waits aria-label="Times" {
            @if state.paused { p { b { "Paused" } @if !state.notes.is_empty() { ": " (state.notes) } } }
            (times(&schedule.spec.clone().unwrap_or_default(), next))
        }
        (latest(&namespace, &id, &info.recent_actions))
        div #details.columns {
            section {
                h2 { "Details" }
                dl {
                    @if let Some(workflow) = workflow {
                        @let queue = workflow.task_queue.as_ref().map_or("", |queue| &queue.name);
                        (detail("Workflow type", workflow.workflow_type.as_ref().map_or("", |kind| &kind.name)))
                        (detail("Workflow id", &workflow.workflow_id))
                        (detail("Task queue", html! { a href=(task_queue_link(&namespace, queue)) { (queue) } }))
                    }
                    (detail("Notes", &state.notes))
                    (detail("Created", time(info.create_time.as_ref())))
                    (detail("Changed", time(info.update_time.as_ref())))
                    (counts(&info))
                    @if state.limited_actions { (detail("Starts left", state.remaining_actions)) }
                }
            }
            section { h2 { "Input" } (payloads::payloads(workflow.and_then(|workflow| workflow.input.as_ref()), None)) }
        }
        details #options { summary { "All options" } (payloads::message(&schedule)) }
    };
    Ok(Page::of(&namespace, Tab::Schedules, &id, body).live())
}

fn actions(api: &Api, namespace: &str, id: &str, state: &ScheduleState) -> Markup {
    let link = schedule_link(namespace, id);
    html! {
        @if api.may("PatchSchedule", namespace) {
            a #edit.button.main href=(link.clone().then("edit")) { "Edit" }
            @if state.paused {
                (action("unpause", "Resume", &link, html! {
                    p { "It was paused with these notes: " b { (state.notes) } }
                    (hidden("change", "unpause")) (hidden("notes", notes_after_pause(&state.notes))) (reason_field())
                }))
            } @else {
                (action("pause", "Pause", &link, html! { (hidden("change", "pause")) (text_field("Reason", "reason", "", "replaces the notes")) }))
            }
            (menu(html! {
                (action("trigger", "Trigger", &link, html! { p { "Starts its workflow once, now. The overlap policy applies." } (hidden("change", "trigger")) }))
                (opener("backfill", "Backfill", false))
                (dialog("backfill", "Backfill", &link.clone().then("backfill"), html! {
                    p { "Starts workflows for times in the past." }
                    (text_field("From (UTC)", "from", "", "2026-03-01 09:00"))
                    (text_field("To (UTC)", "to", "", "2026-03-01 18:00"))
                }, submit("Count the starts")))
                (drastic("delete", "Delete", "Delete this schedule", &link, html! { p { "Its workflows stay." } (hidden("change", "delete")) }))
            }))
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
    html! { @for (name, count) in counts { @if count > 0 { (detail(name, count)) } } }
}

fn latest(namespace: &str, id: &str, actions: &[ScheduleActionResult]) -> Markup {
    html! {
        @if !actions.is_empty() {
            h2 { "Recent runs" }
            div #recent.scroll tabindex="0" { table.stacked {
                thead { tr { th { "Status" } th { "Due" } th { "Started" } th { "Workflow" } } }
                tbody { @for action in actions.iter().rev() {
                    tr id=(id_of(&[&format!("{:?}", action.start_workflow_result)])) {
                        td { (status_label(action.start_workflow_status)) }
                        td.time { (time(action.schedule_time.as_ref())) }
                        td.time { (time(action.actual_time.as_ref())) }
                        td.id { @if let Some(run) = &action.start_workflow_result {
                            a href=(workflow_link(namespace, &run.workflow_id, &run.run_id)) { (run.workflow_id) }
                        } }
                    }
                } }
            } }
            p.more { a href=(workflows_link(namespace).with("query", &format!("TemporalScheduledById = {}", quoted(id)))) { "All its workflows" } }
        }
    }
}

async fn info(api: &Api, namespace: &str, id: &str) -> Result<ScheduleInfo, Status> {
    let request = DescribeScheduleRequest { namespace: namespace.into(), schedule_id: id.into() };
    Ok(api.describe_schedule(request).await?.info.unwrap_or_default())
}

/// Triggers a schedule, and says what its overlap policy has made of that.
async fn trigger(api: &Api, request: PatchScheduleRequest) -> Result<&'static str, Status> {
    let before = info(api, &request.namespace, &request.schedule_id).await?;
    api.patch_schedule(request.clone()).await?;
    let deadline = Instant::now() + TRIGGER_WAIT;
    loop {
        let now = info(api, &request.namespace, &request.schedule_id).await?;
        return Ok(match Instant::now() < deadline {
            _ if now.overlap_skipped > before.overlap_skipped => {
                "Nothing was started: a workflow of the schedule is running, and its overlap policy skips new ones."
            }
            _ if now.buffer_dropped > before.buffer_dropped => "Nothing was started: too many starts are waiting.",
            _ if now.action_count > before.action_count => "The schedule has started its workflow.",
            true => {
                sleep(TRIGGER_WAIT / 20).await;
                continue;
            }
            false if now.buffer_size > 0 => {
                "The schedule is triggered. Its start waits for the workflow that is running."
            }
            false => "The schedule is triggered.",
        });
    }
}

pub(crate) async fn act(
    Extension(api): User,
    Path((namespace, id)): Path<(String, String)>,
    body: String,
) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let reason_or =
        |otherwise: String| if fields.is_set("reason") { fields.get("reason").to_owned() } else { otherwise };
    let (patch, notice) = match fields.get("change") {
        "pause" => {
            let pause = reason_or(format!("Paused by {}", api.identity()));
            (SchedulePatch { pause, ..Default::default() }, Some("The schedule is paused."))
        }
        "unpause" => {
            let unpause = reason_or(fields.values("notes").next().unwrap_or_else(|| notes_after_pause("").into()));
            (SchedulePatch { unpause, ..Default::default() }, Some("The schedule is resumed."))
        }
        "trigger" => {
            let trigger_immediately = Some(TriggerImmediatelyRequest::default());
            (SchedulePatch { trigger_immediately, ..Default::default() }, None)
        }
        "delete" => {
            let request =
                DeleteScheduleRequest { namespace: namespace.clone(), schedule_id: id, identity: api.identity() };
            fields.unless_done_before(Code::NotFound, api.delete_schedule(request).await)?;
            return Ok(done("The schedule is deleted.", &Tab::Schedules.link(&namespace)));
        }
        other => return Err(Status::invalid_argument(format!("There is no change {other:?}.")).into()),
    };
    let request = PatchScheduleRequest {
        namespace: namespace.clone(),
        schedule_id: id.clone(),
        patch: Some(patch),
        identity: api.identity(),
        request_id: if notice.is_none() { fields.request_id() } else { Fields::new_request_id() },
    };
    let notice = match notice {
        Some(notice) => api.patch_schedule(request).await.map(|_| notice)?,
        None => trigger(&api, request).await?,
    };
    Ok(done(notice, &schedule_link(&namespace, &id)))
}
