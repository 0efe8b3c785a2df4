//! Form that creates and changes schedules: the usual options as fields, and all of them as JSON.

use axum::Extension;
use axum::extract::Path;
use axum::response::Response;
use everstep_base::proto_json;
use maud::{Markup, html};
use proto::temporal::api::schedule::v1::schedule_action::Action;
use proto::temporal::api::schedule::v1::{IntervalSpec, Schedule, ScheduleSpec};
use proto::temporal::api::workflow::v1::NewWorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{
    CreateScheduleRequest, DescribeScheduleRequest, DescribeScheduleResponse, UpdateScheduleRequest,
};
use statemachine::time::timestamp;
use tonic::{Code, Status};

use super::{cron, schedule_link, times};
use crate::User;
use crate::api::Api;
use crate::format;
use crate::input::{self, Fields};
use crate::link::Link;
use crate::notice::done;
use crate::page::{Page, Tab};
use crate::pages::error::{ErrorPage, explained};
use crate::pages::forms::{arguments_area, check_box, choice, hidden, request_id, submit, text_area, text_field};
use crate::pages::start_fields::StartFields;

const OVERLAPS: [(&str, &str); 6] = [
    ("1", "Skip the new one"),
    ("2", "Start one when the other ends"),
    ("3", "Start all, one after the other"),
    ("4", "Cancel the running one"),
    ("5", "Terminate the running one"),
    ("6", "Run them at the same time"),
];

pub(crate) async fn new(Path(namespace): Path<String>) -> Page {
    let body = html! {
        h1 { "Create a schedule" }
        (form(&namespace, "", &Schedule::default(), &[]))
    };
    Page::of(&namespace, Tab::Schedules, "Create a schedule", body)
}

pub(crate) async fn edit(
    Extension(api): User,
    Path((namespace, id)): Path<(String, String)>,
) -> Result<Page, ErrorPage> {
    let answer = stored(&api, &namespace, &id).await?;
    let body = html! {
        h1 { "Edit " (id) }
        (form(&namespace, &id, &answer.schedule.unwrap_or_default(), &answer.conflict_token))
    };
    Ok(Page::of(&namespace, Tab::Schedules, &id, body))
}

/// Renders the form that edits a schedule, or that creates one if `id` is empty.
fn form(namespace: &str, id: &str, schedule: &Schedule, token: &[u8]) -> Markup {
    let to: Link = if id.is_empty() {
        Tab::Schedules.link(namespace).page("new")
    } else {
        schedule_link(namespace, id).then("edit")
    };
    let (spec, policies) = (schedule.spec.clone().unwrap_or_default(), schedule.policies.unwrap_or_default());
    let (state, workflow) = (schedule.state.clone().unwrap_or_default(), workflow_of(schedule));
    let intervals = spec.interval.iter().map(|interval| {
        let offset = interval.phase.filter(|phase| phase.seconds > 0 || phase.nanos > 0);
        let offset = offset.map(|offset| format!(" offset {}", input::duration_text(Some(&offset))));
        format!("{}{}", input::duration_text(interval.interval.as_ref()), offset.unwrap_or_default())
    });
    let head = html! {
        (request_id()) (hidden("token", &hex::encode(token))) (hidden("schedule", id))
        @if id.is_empty() { (text_field("Schedule id", "id", "", "daily-report")) }
    };
    let buttons = html! { p.buttons { (submit(if id.is_empty() { "Create" } else { "Save" })) } };
    html! {
        form #schedule.fields method="post" action=(to) data-preview=(Tab::Schedules.link(namespace).page("preview")) {
            (head)
            h2 { "Times" }
            (text_area("Cron", "cron", &cron::lines(&spec).join("\n"), "0 9 * * MON-FRI, one in each line"))
            (text_area("Intervals", "intervals", &intervals.collect::<Vec<_>>().join("\n"), "1h, or 24h offset 30m, one in each line"))
            (text_field("Time zone", "zone", &spec.timezone_name, "UTC, or Europe/Berlin"))
            div #preview.waits aria-live="polite" hidden {}
            (text_field("Not before (UTC)", "start", &format::time(spec.start_time.as_ref()), "2026-03-01 09:00"))
            (text_field("Not after (UTC)", "end", &format::time(spec.end_time.as_ref()), "2026-03-01 09:00"))
            (text_field("Jitter", "jitter", &input::duration_text(spec.jitter.as_ref()), "random delay, at most this"))
            h2 { "Workflow" }
            (text_field("Type", "type", &workflow.workflow_type.clone().unwrap_or_default().name, "as the worker names it"))
            (text_field("Workflow id", "workflow", &workflow.workflow_id, "the schedule's id, if empty; each start adds its time"))
            (text_field("Task queue", "queue", &workflow.task_queue.clone().unwrap_or_default().name, "the worker's"))
            (arguments_area(workflow.input.as_ref()))
            (text_field("Execution timeout", "timeout", &input::duration_text(workflow.workflow_execution_timeout.as_ref()), "none, or 24h"))
            h2 { "Policies" }
            (choice("If the last workflow still runs", "overlap", &OVERLAPS, &policies.overlap_policy.max(1).to_string()))
            (text_field("Catch up after a downtime", "catchup", &input::duration_text(policies.catchup_window.as_ref()), "365d; starts missed for longer are skipped"))
            (check_box("Pause after a failure", "pause_on_failure", policies.pause_on_failure))
            (check_box("Paused", "paused", state.paused))
            (text_field("Notes", "notes", &state.notes, ""))
            (text_field("Starts left", "remaining", &if state.limited_actions { state.remaining_actions.to_string() } else { String::new() }, "no limit"))
            @if !id.is_empty() { (check_box("Save my edits even if the schedule has changed meanwhile", "anyway", false)) }
            (buttons)
        }
        details #as-json {
            summary { "All options, as JSON" }
            form #json.fields method="post" action=(to) {
                (head) (hidden("as_json", "true"))
                (text_area("Schedule", "json", &format!("{:#}", proto_json::to_json(schedule)), ""))
                (buttons)
            }
        }
    }
}

fn workflow_of(schedule: &Schedule) -> NewWorkflowExecutionInfo {
    match schedule.action.clone().and_then(|action| action.action) {
        Some(Action::StartWorkflow(workflow)) => workflow,
        None => NewWorkflowExecutionInfo::default(),
    }
}

/// Applies the fields that the user has edited to a schedule.
fn changed(mut schedule: Schedule, fields: &Fields) -> Result<Schedule, Status> {
    if fields.is_set("as_json") {
        let read = |text: &str| {
            proto_json::from_json(text).map_err(|error| Status::invalid_argument(format!("JSON: {error}")))
        };
        fields.update("json", &mut schedule, read)?;
        return Ok(schedule);
    }
    change_times(schedule.spec.get_or_insert_default(), fields)?;
    let mut workflow = workflow_of(&schedule);
    let shared = StartFields {
        workflow_type: &mut workflow.workflow_type,
        task_queue: &mut workflow.task_queue,
        input: &mut workflow.input,
        execution_timeout: &mut workflow.workflow_execution_timeout,
    };
    shared.update(fields)?;
    fields.update("workflow", &mut workflow.workflow_id, |id| Ok(id.into()))?;
    if workflow.workflow_id.is_empty() {
        workflow.workflow_id = if fields.is_set("id") { fields.get("id").into() } else { fields.value("schedule") };
    }
    schedule.action.get_or_insert_default().action = Some(Action::StartWorkflow(workflow));

    let is_checked = |text: &str| Ok(!text.is_empty());
    let policies = schedule.policies.get_or_insert_default();
    fields.update("overlap", &mut policies.overlap_policy, |policy| Ok(policy.parse().unwrap_or_default()))?;
    fields.update("catchup", &mut policies.catchup_window, |text| input::duration("Catch up", text))?;
    fields.update("pause_on_failure", &mut policies.pause_on_failure, is_checked)?;
    let state = schedule.state.get_or_insert_default();
    fields.update("notes", &mut state.notes, |notes| Ok(notes.into()))?;
    fields.update("paused", &mut state.paused, is_checked)?;
    if let Some(text) = fields.edited("remaining") {
        let not_a_number =
            |_| Status::invalid_argument(format!("Starts left: {text:?} is not a whole number of 0 or more"));
        state.limited_actions = !text.is_empty();
        state.remaining_actions = if text.is_empty() { 0 } else { text.parse::<u32>().map_err(not_a_number)?.into() };
    }
    Ok(schedule)
}

fn change_times(spec: &mut ScheduleSpec, fields: &Fields) -> Result<(), Status> {
    let interval = |line: &str| {
        let (every, offset) = line.split_once("offset").unwrap_or((line, ""));
        Ok(IntervalSpec {
            interval: input::duration("Intervals", every)?,
            phase: input::duration("Intervals", offset)?,
        })
    };
    if let Some(text) = fields.edited("cron") {
        cron::replace(spec, text).map_err(Status::invalid_argument)?;
    }
    if let Some(zone) = fields.edited("zone") {
        (spec.timezone_name, spec.timezone_data) = (zone.into(), Default::default());
    }
    fields.update("intervals", &mut spec.interval, |text| {
        text.lines().filter(|line| !line.trim().is_empty()).map(interval).collect()
    })?;
    fields.update("start", &mut spec.start_time, |text| input::time("Not before", text))?;
    fields.update("end", &mut spec.end_time, |text| input::time("Not after", text))?;
    if let (Some(start), Some(end), Some(_)) =
        (spec.start_time, spec.end_time, fields.edited("start").or(fields.edited("end")))
        && end.seconds < start.seconds
    {
        return Err(Status::invalid_argument("Not after: this is earlier than \"Not before\""));
    }
    fields.update("jitter", &mut spec.jitter, |text| input::duration("Jitter", text))
}

/// Previews the start times of the schedule that is being edited, without saving it.
pub(crate) async fn preview(Extension(api): User, Path(namespace): Path<String>, body: String) -> Page {
    let fields = Fields::parse(&body);
    let previewed = async {
        let mut spec = match fields.value("schedule") {
            id if id.is_empty() => ScheduleSpec::default(),
            id => stored(&api, &namespace, &id).await?.schedule.and_then(|schedule| schedule.spec).unwrap_or_default(),
        };
        change_times(&mut spec, &fields)?;
        api.preview(&namespace, spec).await
    };
    Page::fragment(match previewed.await {
        Ok((spec, next)) => times(&spec, &next.into_iter().map(timestamp).collect::<Vec<_>>()),
        Err(status) => html! { p.red { (explained(&status)) } },
    })
}

async fn stored(api: &Api, namespace: &str, id: &str) -> Result<DescribeScheduleResponse, Status> {
    let request = DescribeScheduleRequest { namespace: namespace.into(), schedule_id: id.into() };
    api.describe_schedule(request).await
}

pub(crate) async fn create(
    Extension(api): User,
    Path(namespace): Path<String>,
    body: String,
) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let schedule_id = fields.require("id", "Schedule id")?.to_owned();
    let request = CreateScheduleRequest {
        namespace: namespace.clone(),
        schedule_id: schedule_id.clone(),
        schedule: Some(changed(Schedule::default(), &fields)?),
        identity: api.identity(),
        request_id: fields.request_id(),
        ..Default::default()
    };
    api.create_schedule(request).await?;
    Ok(done("Schedule created.", &schedule_link(&namespace, &schedule_id)))
}

pub(crate) async fn change(
    Extension(api): User,
    Path((namespace, id)): Path<(String, String)>,
    body: String,
) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let before = stored(&api, &namespace, &id).await?;
    let request = UpdateScheduleRequest {
        namespace: namespace.clone(),
        schedule_id: id.clone(),
        schedule: Some(changed(before.schedule.unwrap_or_default(), &fields)?),
        // Send the conflict token from when the form was opened, so that a concurrent change is not overwritten, unless
        // the user has chosen to save anyway.
        conflict_token: if fields.is_set("anyway") {
            before.conflict_token
        } else {
            hex::decode(fields.get("token")).unwrap_or_default().into()
        },
        identity: api.identity(),
        request_id: fields.request_id(),
        ..Default::default()
    };
    api.update_schedule(request).await.map_err(|status| match (status.code(), status.message()) {
        (Code::FailedPrecondition, "mismatched conflict token") => Status::aborted(
            "Nothing was saved: somebody has changed, paused or resumed this schedule since this form was opened, or it has used one of its limited starts. To save only the fields that you have edited, tick the box above \"Save\".",
        ),
        _ => status,
    })?;
    Ok(done("Schedule saved.", &schedule_link(&namespace, &id)))
}
