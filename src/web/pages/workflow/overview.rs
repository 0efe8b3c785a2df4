//! A run's overview page: what it is waiting for, its timeline, input and result, details and related workflows.

use axum::Extension;
use axum::extract::Path;
use maud::{Markup, html};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::common::v1::link::Variant;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{HistoryEvent, WorkflowExecutionStartedEventAttributes};
use statemachine::quarantine::SubjectKind;

use super::steps::{is_of_message, is_routine};
use super::{Described, Run, View, activities, history, relations, timeline, waiting};
use crate::page::{Page, Tab};
use crate::pages::error::ErrorPage;
use crate::pages::parts::{copyable, detail, taken, task_queue_link, time, workflow_link};
use crate::pages::{payloads, quarantine};
use crate::{User, format};

/// The overview's timeline is drawn from the last `LATEST` events, and the last `LATEST_LISTED` events are listed.
pub(super) const LATEST: i64 = 400;
/// If those are nearly all messages, as when an agent streams its answer, steps are looked for in this many events.
const SEARCHED: i64 = 5000;
const LATEST_LISTED: usize = 6;

pub(crate) async fn page(Extension(api): User, Path(run): Path<Run>) -> Result<Page, ErrorPage> {
    let (described, pending, first, quarantined) = tokio::try_join!(
        run.describe(&api),
        api.pending(run.describe_request()),
        run.events(&api, 1..=1),
        quarantine::note(&api, SubjectKind::Workflow, &run.namespace, &run.id)
    )?;
    let info = &described.info;
    let latest = run.events(&api, info.history_length - LATEST + 1..=info.history_length).await?;
    let is_work = |event: &HistoryEvent| !is_routine(event) && !is_of_message(event);
    let mut earlier = pending.first_events.clone();
    if latest.iter().filter(|event| is_work(event)).count() < latest.len() / 10 {
        earlier.extend(
            run.events_where(&api, info.history_length - SEARCHED..=info.history_length - LATEST, is_work).await?,
        );
    }
    let callers = first.first().map(callers).unwrap_or_default();
    let started = started(first);
    let (state, relations) = tokio::join!(
        waiting::sentences(&api, &run, &described, &pending, &started, &latest),
        relations::show(&api, &run, info)
    );
    let metadata = described.rest.execution_config.as_ref().and_then(|config| config.user_metadata.as_ref());
    let about = metadata.and_then(|metadata| metadata.details.as_ref());
    let body = html! {
        (quarantined)
        (waiting::state(&state))
        (activities::pending(&api, &run, &described))
        @if about.is_some() { section #about { h2 { "About this workflow" } div.markdown { (payloads::details(about)) } } }
        // JavaScript queries a worker for the workflow's current details and puts them here.
        div #metadata data-keep data-load=[described.is_open().then(|| run.link().then("metadata"))] {}
        (timeline::latest(&api, &run, &described, &earlier, &latest))
        div #payloads.columns {
            section { h2 { "Input" } (payloads::payloads(started.input.as_ref(), Some(&run.link_to_event(1)))) }
            section { h2 { "Result" } (result(&run, &described, latest.last())) }
        }
        div #details.columns {
            section { h2 { "Details" } dl { (details(&run, &described, &started)) (callers) } }
            section {
                (payloads::named("Search attributes", info.search_attributes.as_ref().map(|all| &all.indexed_fields)))
                (payloads::named("Memo", info.memo.as_ref().map(|memo| &memo.fields)))
            }
        }
        section #relations { (relations) }
        section #latest {
            h2 { "Latest events" }
            @for event in latest.iter().rev().take(LATEST_LISTED) { (history::row(Some(&run), event, info.start_time.as_ref())) }
            p.more { a href=(run.link().then("history")) { "All " (format::counted(info.history_length, "event")) } }
        }
    };
    Ok(run.page(&api, &described, View::Overview, body).live())
}

pub(super) fn started(first: Vec<HistoryEvent>) -> Box<WorkflowExecutionStartedEventAttributes> {
    match first.into_iter().next().and_then(|event| event.attributes) {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) => started,
        _ => Box::default(),
    }
}

/// Shows a closed run's result, failure or cancellation details.
fn result(run: &Run, described: &Described, last: Option<&HistoryEvent>) -> Markup {
    let whole = run.link_to_event(described.info.history_length);
    match last.and_then(|event| event.attributes.as_ref()) {
        _ if described.is_open() => html! { p.soft { "Not yet." } },
        Some(Attributes::WorkflowExecutionCompletedEventAttributes(event)) => {
            payloads::payloads(event.result.as_ref(), Some(&whole))
        }
        Some(Attributes::WorkflowExecutionFailedEventAttributes(event)) => {
            event.failure.as_ref().map(payloads::failure).unwrap_or_default()
        }
        Some(Attributes::WorkflowExecutionCanceledEventAttributes(event)) => {
            payloads::payloads(event.details.as_ref(), Some(&whole))
        }
        _ => payloads::payloads(None, None),
    }
}

fn details(run: &Run, described: &Described, started: &WorkflowExecutionStartedEventAttributes) -> Markup {
    let (info, config) = (&described.info, described.rest.execution_config.clone().unwrap_or_default());
    let timeout = |timeout: Option<prost_types::Duration>| {
        format::duration(timeout.filter(|timeout| timeout.seconds > 0).as_ref())
    };
    let relative = |execution: Option<&WorkflowExecution>| {
        html! {
            @if let Some(other) = execution.filter(|other| other.workflow_id != run.id) {
                a href=(workflow_link(&run.namespace, &other.workflow_id, &other.run_id)) { (other.workflow_id) }
            }
        }
    };
    let previous = &started.continued_execution_run_id;
    html! {
        (detail("Run id", copyable(&run.run)))
        (detail("Task queue", html! { a href=(task_queue_link(&run.namespace, &info.task_queue)) { (info.task_queue) } }))
        (detail("Version", version_of(&run.namespace, described)))
        (detail("Started", time(info.start_time.as_ref())))
        (detail("Closed", time(info.close_time.as_ref())))
        (detail("Duration", taken(info.start_time.as_ref(), info.close_time.as_ref())))
        (detail("Run timeout", timeout(config.workflow_run_timeout)))
        (detail("Execution timeout", timeout(config.workflow_execution_timeout)))
        (detail("Cron schedule", &started.cron_schedule))
        (detail("History", format!("{}, {}", format::counted(info.history_length, "event"), format::bytes(info.history_size_bytes))))
        @if !previous.is_empty() { (detail("Previous run", html! { a href=(run.link_to_run(previous)) { (previous) } })) }
        (detail("Parent", relative(info.parent_execution.as_ref())))
        (detail("Root", relative(info.root_execution.as_ref())))
    }
}

/// Shows the run's worker deployment version and behavior, which its search attributes have with any override.
fn version_of(namespace: &str, described: &Described) -> Markup {
    let attribute = |name| {
        described
            .info
            .search_attributes
            .as_ref()?
            .indexed_fields
            .get(name)
            .map(crate::decode::value)?
            .as_str()
            .map(String::from)
    };
    let version = attribute("TemporalWorkerDeploymentVersion").unwrap_or_default();
    html! { @if let Some((name, _)) = version.split_once(':') {
        a href=(Tab::Deployments.link(namespace).then(name)) { (version) }
        " " span.soft { (attribute("TemporalWorkflowVersioningBehavior").unwrap_or_default()) }
    } }
}

/// Links to the workflow whose Nexus operation has started the run.
fn callers(first: &HistoryEvent) -> Markup {
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) = &first.attributes else { return html! {} };
    let mut links = first.links.iter().chain(started.completion_callbacks.iter().flat_map(|callback| &callback.links));
    let caller =
        links.find_map(|link| if let Some(Variant::WorkflowEvent(to)) = &link.variant { Some(to) } else { None });
    html! { @if let Some(to) = caller {
        (detail("Caller", html! { a href=(workflow_link(&to.namespace, &to.workflow_id, &to.run_id)) { (to.workflow_id) } }))
    } }
}
