//! `…/reset`: resets a run to before one of its steps, after showing the user which steps will run again.

use std::collections::BTreeSet;

use axum::Extension;
use axum::extract::{Path, Query};
use axum::response::Response;
use everstep_reads::describe::LatestRun;
use maud::{Markup, html};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::{EventType, ResetReapplyExcludeType as Exclude};
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::workflowservice::v1::ResetWorkflowExecutionRequest;
use serde::Deserialize;
use tonic::Status;

use super::Run;
use super::steps::{Kind, Outcome, Step, steps};
use crate::User;
use crate::api::Api;
use crate::input::Fields;
use crate::link::Link;
use crate::notice::done;
use crate::page::{Page, Tab};
use crate::pages::error::ErrorPage;
use crate::pages::forms::{check_box, confirmation, hidden, question, reason_field, submit_drastic};
use crate::pages::parts::{label, short_list, workflow_link};
use crate::pages::{chain, payloads};

/// Number of events that are read at a time.
const WINDOW: i64 = 1000;
/// Maximum number of steps in each list of the reset dialog.
const NAMED_MAX: usize = 12;
/// Maximum number of children that the dialog looks up.
const CHILDREN_MAX: usize = 100;

#[derive(Deserialize)]
pub(crate) struct Before {
    /// Id of the first event of the step to reset before. Without it, the page asks the user to choose a step.
    before: Option<u32>,
}

pub(super) fn link(run: &Run, before: i64) -> Link {
    run.link().then("reset").with("before", &before.to_string())
}

pub(crate) async fn form(
    Extension(api): User,
    Path(run): Path<Run>,
    Query(Before { before }): Query<Before>,
) -> Result<Page, ErrorPage> {
    let last = run.describe(&api).await?.in_cluster("reset")?.info.history_length;
    let Some(before) = before else {
        let events = run.events(&api, last - WINDOW + 1..=last).await?;
        return Ok(question(&run.namespace, Tab::Workflows, "Reset to where?", choices(&run, last, &steps(&events))));
    };
    let point = point(&api, &run, i64::from(before).min(last), last).await?;
    // Also read events before the reset point, to find activities that were still open there and will run again.
    let events = run.events(&api, point - WINDOW..=point + WINDOW).await?;
    let after = events.iter().filter(|event| event.event_id > point);
    let before = steps(events.iter().filter(|event| event.event_id < point));
    let (open, waited_for): (Vec<_>, Vec<_>) = before
        .into_iter()
        .filter(|step| matches!(step.kind, Kind::Activity | Kind::Child) && step.outcome == Outcome::Open)
        .partition(|step| step.kind == Kind::Activity);
    let (messages, work): (Vec<_>, Vec<_>) = open
        .into_iter()
        .chain(
            steps(after).into_iter().filter(|step| !matches!(step.kind, Kind::Marker | Kind::FailedTask | Kind::Reset)),
        )
        .partition(|step| matches!(step.kind, Kind::Signal | Kind::Update));
    let (latest, in_the_way) = tokio::try_join!(run.latest(&api), running_children(&api, &run.namespace, &work))?;
    let fields = html! {
        @if let Some(latest) = &latest {
            (hidden("latest", &latest.run_id)) (latest.warning(&run.namespace, &run.id))
            @if latest.is_later { (check_box("Reset this earlier run all the same", "despite_later", false)) }
        }
        p { "A new run keeps the history before event " (point) " and goes on from there. If a run of this workflow id is open, it is terminated." }
        @if work.is_empty() { p { "No activity, timer or child workflow came after that." } } @else {
            p { b { "These steps will run again" } ", if the code takes the same way:" }
            (list(&work))
        }
        @if last > point + WINDOW { p { b { "So will all steps of the " (last - point - WINDOW) " events after these." } } }
        @if !in_the_way.is_empty() {
            p.red { b { "These children are still running" } ", and the reset does not end them. Unless you terminate them first, the new run fails to start a child with the same id:" }
            (short_list(&in_the_way, NAMED_MAX, |[namespace, id, run]| html! { a href=(workflow_link(namespace, id, run)) { (id) } }))
        }
        @if !waited_for.is_empty() { p { "These had begun before, and are not started again:" } (list(&waited_for)) }
        @if !messages.is_empty() { p { "These are delivered again:" } (list(&messages)) }
        (check_box("Leave out the signals and updates that came later", "without_messages", false))
        (hidden("event", &point.to_string()))
        (reason_field())
    };
    let form = confirmation(&run.link().then("change").then("reset"), fields, submit_drastic("Reset this workflow"));
    Ok(question(&run.namespace, Tab::Workflows, "Reset this workflow?", form))
}

/// Returns the namespace, workflow id and run id of the children among the steps whose ids are in use. That includes a child that could not
/// start, because an earlier reset has left its predecessor running.
async fn running_children(api: &Api, own_namespace: &str, steps: &[Step<'_>]) -> Result<Vec<[String; 3]>, Status> {
    let unfinished = steps.iter().filter(|step| matches!(step.outcome, Outcome::Open | Outcome::Failed));
    let ids = unfinished.filter_map(|step| match &step.first.attributes {
        Some(Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(child)) => {
            let namespace = if child.namespace.is_empty() { own_namespace } else { &child.namespace };
            Some([namespace.to_owned(), child.workflow_id.clone()])
        }
        _ => None,
    });
    let mut running = Vec::new();
    for [namespace, id] in BTreeSet::from_iter(ids.take(CHILDREN_MAX)) {
        let execution = WorkflowExecution { workflow_id: id.clone(), run_id: String::new() };
        if !api.may("DescribeWorkflowExecution", &namespace) {
            running.push([namespace, id, String::new()]);
        } else if let Some(open) =
            chain::latest(api, &namespace, &execution).await?.filter(|it| it.info.close_time.is_none())
        {
            running.push([namespace, id, open.run_id]);
        }
    }
    Ok(running)
}

fn summary(step: &Step<'_>) -> Markup {
    html! { @if step.summary().is_some() { " " span.soft { (payloads::summary(step.summary())) } } }
}

fn choices(run: &Run, last: i64, steps: &[Step<'_>]) -> Markup {
    html! {
        ul.choices {
            li { a href=(link(run, last)) data-dialog { "The last workflow task" } }
            @for step in steps.iter().rev().filter(|step| step.kind != Kind::Reset).take(NAMED_MAX) {
                li {
                    a href=(link(run, step.first.event_id)) data-dialog { "Before " (step.kind.name().to_lowercase()) " " (step.name) }
                    (summary(step))
                    @if matches!(step.outcome, Outcome::Failed | Outcome::TimedOut) { " " (label("red", "Failed")) }
                }
            }
            li { a href=(link(run, 1)) data-dialog { "The beginning" } }
        }
        @if steps.len() > NAMED_MAX { p { "The " a href=(run.link().then("timeline")) { "timeline" } " has all steps." } }
    }
}

fn list(steps: &[Step<'_>]) -> Markup {
    short_list(steps, NAMED_MAX, |step| html! { span.soft { (step.kind.name()) } " " (step.name) (summary(step)) })
}

/// Finds the reset point for an event: the last event up to `event` that ends a workflow task, or else the first such
/// event after it.
async fn point(api: &Api, run: &Run, event: i64, last: i64) -> Result<i64, Status> {
    let ends = [EventType::WorkflowTaskCompleted, EventType::WorkflowTaskFailed, EventType::WorkflowTaskTimedOut];
    let end = |event: &HistoryEvent| ends.contains(&event.event_type()).then_some(event.event_id);
    for to in (1..=event).rev().step_by(WINDOW as usize) {
        if let Some(found) = run.events(api, to - WINDOW + 1..=to).await?.iter().rev().find_map(end) {
            return Ok(found);
        }
    }
    for from in (event + 1..=last).step_by(WINDOW as usize) {
        if let Some(found) = run.events(api, from..=from + WINDOW - 1).await?.iter().find_map(end) {
            return Ok(found);
        }
    }
    Err(Status::failed_precondition("No workflow task of this run has ended, so there is nothing to go back to."))
}

pub(super) async fn reset(api: &Api, run: &Run, fields: &Fields) -> Result<Response, Status> {
    let event = fields.require("event", "Event")?;
    let event = event.parse().map_err(|_| Status::invalid_argument(format!("Event: {event:?} is not an event id")))?;
    let excluded = [Exclude::Signal, Exclude::Update].into_iter().filter(|_| fields.is_set("without_messages"));
    let request = ResetWorkflowExecutionRequest {
        namespace: run.namespace.clone(),
        workflow_execution: Some(run.execution()),
        reason: fields.get("reason").into(),
        workflow_task_finish_event_id: event,
        request_id: fields.request_id(),
        reset_reapply_exclude_types: excluded.map(i32::from).collect(),
        identity: api.identity(),
        ..Default::default()
    };
    let latest = fields.value("latest");
    if !latest.is_empty() && latest != run.run && !fields.is_set("despite_later") {
        return Err(Status::failed_precondition(
            "Nothing was reset: the workflow has a later run. Tick the box to reset this one.",
        ));
    }
    let mut request = api.workflow_request(request)?;
    request.extensions_mut().insert(LatestRun(latest));
    let new = api.services.workflows.reset_workflow_execution(request).await?.into_inner();
    Ok(done("The workflow is reset. This is its new run.", &run.link_to_run(&new.run_id)))
}
