//! Reads what no description has from the workflow with which Temporal runs a schedule.

use everstep_base::client::MIGRATION_CLIENT;
use proto::Message;
use proto::everstep::migration::v1::LastOutcome;
use proto::temporal::api::common::v1::{Payloads, WorkflowExecution};
use proto::temporal::api::enums::v1::{
    EventType, ScheduleOverlapPolicy as Policy, TimeoutType, WorkflowTaskFailedCause as Cause,
};
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{HistoryEvent, WorkflowExecutionSignaledEventAttributes as Signaled};
use proto::temporal::api::schedule::v1::{BackfillRequest, ScheduleInfo, SchedulePatch};
use proto::temporal::server::api::adminservice::v1::{StartScheduleArgs, WatchWorkflowResponse};
use statemachine::time::{MILLISECOND, SECOND};

use super::{LAG_MAX, Span};
use crate::server::Failed;
use crate::{Server, runs, time_of};

const ID_PREFIX: &str = "temporal-sys-scheduler:";
pub const WORKFLOW_TYPE: &str = "temporal-sys-scheduler-workflow";
/// Maximum number of the workflow's runs that are read.
pub const RUNS_MAX: usize = 20;

pub fn run_of(id: &str, run_id: String) -> WorkflowExecution {
    WorkflowExecution { workflow_id: format!("{ID_PREFIX}{id}"), run_id }
}

pub fn schedule_of(run: &WorkflowExecution) -> Option<String> {
    run.workflow_id.strip_prefix(ID_PREFIX).map(String::from)
}

/// Returns whether Temporal runs the schedule without that workflow, on its CHASM scheduler. That one has no history, and does not
/// ignore a repeated request.
pub async fn is_chasm(server: &Server, id: &str) -> Result<bool, Failed> {
    if server.is_everstep() {
        return Ok(false);
    }
    let workflow = match runs::describe(server, &run_of(id, String::new())).await {
        Err(failed) if failed.is_about_item() => return Ok(false),
        described => described?.filter(|run| runs::is_open(&run.info)),
    };
    // Another workflow may reserve the id.
    Ok(workflow.and_then(|run| run.info.r#type).is_none_or(|kind| kind.name != WORKFLOW_TYPE))
}

pub fn lets_wait(policy: Policy) -> bool {
    !matches!(policy, Policy::Unspecified | Policy::Skip | Policy::AllowAll)
}

/// Returns whether the waiting actions may be others than the schedule's times since its last action. Actions start in
/// order, so that takes a request that is later than the time of the running one.
pub async fn may_have_other_actions(
    source: &Server,
    id: &str,
    info: &ScheduleInfo,
    policy: Policy,
) -> Result<bool, Failed> {
    let is_running =
        |run: &WorkflowExecution| info.running_workflows.iter().any(|it| it.workflow_id == run.workflow_id);
    let mut actions = info.recent_actions.iter();
    let running = match lets_wait(policy) {
        true => actions.find(|action| action.start_workflow_result.as_ref().is_some_and(is_running)),
        false => actions.next_back(),
    };
    let since = running.map_or(0, |action| time_of(action.schedule_time));
    let waits = |own: Policy| lets_wait(if own == Policy::Unspecified { policy } else { own });
    let Some(events) = events_since(source, id, since, |_| false).await? else { return Ok(true) };
    let mut changed = since;
    for (time, signal, patch) in events.iter().filter_map(request) {
        let is_own = signal.identity == MIGRATION_CLIENT;
        let backfills = patch.backfill_request.iter().map(BackfillRequest::overlap_policy);
        let added = Vec::from_iter(backfills.chain(patch.trigger_immediately.map(|it| it.overlap_policy())));
        if !is_own && added.iter().copied().any(waits) {
            return Ok(true);
        }
        if lets_wait(policy)
            && (signal.signal_name == "update" || !is_own && (!added.is_empty() || !patch.unpause.is_empty()))
        {
            changed = changed.max(time);
        }
    }
    // Timers show the times of an earlier spec. The first one is that of the running action.
    let timers =
        events.iter().filter(|it| it.event_type() == EventType::TimerFired && time_of(it.event_time) < changed);
    let is_initial_backfill = time_of(info.create_time) > since + SECOND;
    Ok(is_initial_backfill || timers.count() > 1 || !super::times(source, id, since, changed).await?.is_empty())
}

/// Returns whether a client has triggered or backfilled the schedule after a time, or `None` if the workflow cannot be read.
pub async fn was_given_actions(server: &Server, id: &str, since: i64) -> Result<Option<bool>, Failed> {
    Ok(senders_of_actions(server, id, since).await?.map(|senders| !senders.is_empty()))
}

/// Likewise returns the identities of those clients.
pub async fn senders_of_actions(server: &Server, id: &str, since: i64) -> Result<Option<Vec<String>>, Failed> {
    let Some(patches) = patches_of_users(server, id, since).await? else { return Ok(None) };
    Ok(Some(patches.into_iter().filter(|(_, patch)| adds_actions(patch)).map(|(sender, _)| sender).collect()))
}

/// Returns the patches that clients have sent after a time, each with its sender's identity.
async fn patches_of_users(
    server: &Server,
    id: &str,
    since: i64,
) -> Result<Option<Vec<(String, SchedulePatch)>>, Failed> {
    let Some(events) = readable_since(server, id, since, |_| false).await? else { return Ok(None) };
    let of_users = events.iter().filter_map(request).filter(|(_, signal, _)| signal.identity != MIGRATION_CLIENT);
    Ok(Some(of_users.map(|(_, signal, patch)| (signal.identity.clone(), patch)).collect()))
}

pub fn adds_actions(patch: &SchedulePatch) -> bool {
    patch.trigger_immediately.is_some() || !patch.backfill_request.is_empty()
}

/// Returns when the schedule has handled a migration's pause, whose note has the time `noted`.
pub async fn paused_at(server: &Server, id: &str, noted: i64) -> Result<Option<i64>, Failed> {
    if server.is_everstep() {
        return Ok(Some(noted));
    }
    Ok(handled(server, id, noted, |patch| !patch.pause.is_empty()).await?.map(|(time, _)| time))
}

/// Returns when the schedule has handled the migration's latest unpause, which was sent after `since`, and the spans that
/// this has backfilled.
pub async fn resumption(server: &Server, id: &str, since: i64) -> Result<Option<(i64, Vec<Span>)>, Failed> {
    let handled = handled(server, id, since, |patch| !patch.unpause.is_empty()).await?;
    Ok(handled.map(|(time, patch)| (time, patch.backfill_request.iter().map(span).collect())))
}

/// Returns the spans that clients have asked to backfill after a time, or `None` if the workflow cannot be read.
pub async fn backfilled_by_users(server: &Server, id: &str, since: i64) -> Result<Option<Vec<Span>>, Failed> {
    let Some(patches) = patches_of_users(server, id, since).await? else { return Ok(None) };
    Ok(Some(
        patches.into_iter().flat_map(|(_, patch)| patch.backfill_request).map(|backfill| span(&backfill)).collect(),
    ))
}

pub fn span(backfill: &BackfillRequest) -> Span {
    (time_of(backfill.start_time).saturating_sub(MILLISECOND), time_of(backfill.end_time))
}

async fn handled(
    server: &Server,
    id: &str,
    since: i64,
    is_it: fn(&SchedulePatch) -> bool,
) -> Result<Option<(i64, SchedulePatch)>, Failed> {
    let is_sent = move |event: &HistoryEvent| {
        request(event).is_some_and(|(_, signal, patch)| signal.identity == MIGRATION_CLIENT && is_it(&patch))
    };
    let events = readable_since(server, id, since.saturating_sub(LAG_MAX), is_sent).await?.unwrap_or_default();
    let Some(at) = events.iter().rposition(is_sent) else { return Ok(None) };
    // A task that has failed or timed out has changed nothing. The start of a task directly precedes its completion.
    let is_completed = |pair: &&[HistoryEvent]| pair[1].event_type() == EventType::WorkflowTaskCompleted;
    let time = events[at..].windows(2).find(is_completed).map(|pair| time_of(pair[0].event_time));
    Ok(time.zip(request(&events[at]).map(|(.., patch)| patch)))
}

/// Like [`events_since`], but also returns `None` where the workflow cannot be read.
async fn readable_since(
    server: &Server,
    id: &str,
    since: i64,
    is_enough: impl Fn(&HistoryEvent) -> bool,
) -> Result<Option<Vec<HistoryEvent>>, Failed> {
    if server.is_everstep() {
        return Ok(Some(Vec::new()));
    }
    match events_since(server, id, since, is_enough).await {
        Err(failed) if failed.is_about_item() && !server.requires_histories => Ok(None),
        read => read,
    }
}

/// Returns the workflow's events after a time, or `None` if they span too many runs. Reads no further back than the run
/// with an event that is enough.
async fn events_since(
    server: &Server,
    id: &str,
    since: i64,
    is_enough: impl Fn(&HistoryEvent) -> bool,
) -> Result<Option<Vec<HistoryEvent>>, Failed> {
    let (mut events, mut run_id) = (Vec::new(), String::new());
    for _ in 0..RUNS_MAX {
        let mut history = runs::history(server, &run_of(id, run_id), i64::MAX).await?.unwrap_or_default();
        history.retain(|event| time_of(event.event_time) > since);
        run_id = history.first().map(continued_run).unwrap_or_default();
        let is_complete = run_id.is_empty() || history.iter().any(&is_enough);
        events.splice(..0, history);
        if is_complete {
            return Ok(Some(events));
        }
    }
    Ok(None)
}

/// Returns the id of the run that the first event of a run continues, or else an empty one.
pub fn continued_run(event: &HistoryEvent) -> String {
    match &event.attributes {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => a.continued_execution_run_id.clone(),
        _ => String::new(),
    }
}

/// Returns whether a workflow task has failed after it had begun.
pub fn is_failed_task(event: &HistoryEvent) -> bool {
    match &event.attributes {
        Some(Attributes::WorkflowTaskTimedOutEventAttributes(a)) => a.timeout_type() != TimeoutType::ScheduleToStart,
        // The deletion of a schedule ends its task, which nothing repeats.
        Some(Attributes::WorkflowTaskFailedEventAttributes(a)) => a.cause() != Cause::ForceCloseCommand,
        _ => matches!(event.event_type(), EventType::WorkflowTaskFailed | EventType::WorkflowTaskTimedOut),
    }
}

/// Returns whether a workflow could not be started, although it does not exist and no rate limit has postponed it.
pub fn is_failed_start(event: &HistoryEvent) -> bool {
    let Some(Attributes::MarkerRecordedEventAttributes(marker)) = &event.attributes else { return false };
    let Some(failure) = &marker.failure else { return false };
    let is_harmless = matches!(&failure.failure_info, Some(FailureInfo::ApplicationFailureInfo(info))
        if info.r#type == "RateLimited" || info.r#type.ends_with("WorkflowExecutionAlreadyStarted"));
    let data = marker.details.get("data").and_then(|data| data.payloads.first());
    let activity = data.and_then(|it| serde_json::from_slice::<serde_json::Value>(&it.data).ok());
    !is_harmless && activity.is_some_and(|it| it["ActivityType"] == "StartWorkflow")
}

pub fn request(event: &HistoryEvent) -> Option<(i64, &Signaled, SchedulePatch)> {
    let Some(Attributes::WorkflowExecutionSignaledEventAttributes(signal)) = &event.attributes else { return None };
    Some((time_of(event.event_time), signal, decode(signal.input.as_ref()).unwrap_or_default()))
}

/// Returns the last result and failure. The workflow's input has those of its previous run, and the results of its activities
/// tell how workflows have ended since.
pub async fn last_outcome(source: &Server, id: &str) -> Result<Option<LastOutcome>, Failed> {
    let mut last = None;
    for event in runs::history(source, &run_of(id, String::new()), i64::MAX).await?.unwrap_or_default() {
        let payloads = match event.attributes {
            Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => a.input,
            Some(Attributes::ActivityTaskCompletedEventAttributes(a)) => a.result,
            Some(Attributes::MarkerRecordedEventAttributes(mut a)) => a.details.remove("result"),
            _ => None,
        };
        if let Some(StartScheduleArgs { state: Some(state), .. }) = decode(payloads.as_ref()) {
            last = Some(LastOutcome { result: state.last_completion_result, failure: state.continued_failure });
        }
        if let Some((last, WatchWorkflowResponse { result, failure })) = last.as_mut().zip(decode(payloads.as_ref()))
            && (result.is_some() || failure.is_some())
        {
            *last = LastOutcome { result: result.or(last.result.take()), failure };
        }
    }
    Ok(last)
}

pub fn decode<M: Message + prost::Name + Default>(payloads: Option<&Payloads>) -> Option<M> {
    let payload = payloads?.payloads.first()?;
    let is_it = payload.metadata.get("messageType")?.ends_with(M::NAME.as_bytes())
        && payload.metadata.get("encoding")? == "binary/protobuf";
    is_it.then(|| <M as Message>::decode(payload.data.clone()).ok())?
}
