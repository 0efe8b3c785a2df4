//! What a seal has done to a workflow's run.

use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::EventType;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::workflow::v1::PendingActivityInfo;
use proto::temporal::api::workflowservice::v1::GetWorkflowExecutionHistoryReverseRequest;
use statemachine::retry_policy;

use super::{Harm, Pending, Task};
use crate::attempts::{is_timeout, started};
use crate::runs::{self, Described};
use crate::server::{Failed, Server};
use crate::time_of;

const PAGE: i32 = 100;

/// Returns whether the attempt before the present one has timed out since a time. A timeout leaves `last_attempt_complete_time`
/// as it was, so this goes by the retry policy.
pub fn has_timed_out(activity: &PendingActivityInfo, since: i64) -> bool {
    let policy = activity.activity_options.as_ref().and_then(|options| options.retry_policy.as_ref());
    let backoff = policy.map_or(0, |policy| retry_policy::interval(policy, activity.attempt - 1));
    let due = time_of(activity.scheduled_time).max(time_of(activity.next_attempt_schedule_time));
    is_timeout(activity.last_failure.as_ref()) && due.saturating_sub(backoff) >= since
}

pub(super) async fn pending(source: &Server, run: &WorkflowExecution, began: i64) -> Result<Pending, Failed> {
    let Some(run) = runs::describe(source, run).await?.filter(Described::is_open) else {
        return Ok(Pending::default());
    };
    let (activities, task) = (&run.rest.pending_activities, run.rest.pending_workflow_task.unwrap_or_default());
    // Only the end of a workflow task's first attempt has an event.
    let has_lost_task = task.attempt > 2 && time_of(task.scheduled_time) >= began && !run.has_started_task();
    let is_retried = activities.iter().any(|it| started(it) == 0 && has_timed_out(it, began));
    let of_activities = activities.iter().map(|it| Task {
        activity_id: Some(it.activity_id.clone()),
        attempt: it.attempt,
        started: started(it),
        last_heartbeat: time_of(it.last_heartbeat_time),
    });
    let of_workflow =
        Task { activity_id: None, attempt: task.attempt, started: time_of(task.started_time), last_heartbeat: 0 };
    Ok(Pending {
        harm: is_retried.then_some(Harm::Retried).or(has_lost_task.then_some(Harm::LostTask)),
        running: of_activities
            .filter(|it| it.started > 0)
            .chain(run.has_started_task().then_some(of_workflow))
            .collect(),
    })
}

/// Finds the timeouts of the seal, and the tasks that were `running` at its end and that no worker has reported since.
pub(super) async fn harm(
    source: &Server,
    run: &WorkflowExecution,
    (began, ended): (i64, i64),
    running: &[Task],
) -> Result<Option<Harm>, Failed> {
    let described = if running.is_empty() { None } else { runs::describe(source, run).await? };
    let activities = described.map(|it| it.rest.pending_activities).unwrap_or_default();
    let since = running.iter().filter(|task| task.activity_id.is_none()).map(|task| task.started).fold(began, i64::min);
    let events = events_since(source, run, since).await?;
    let mut reported = reported_starts(&events);
    let mut is_reported =
        |task: &Task| match activities.iter().find(|it| Some(&it.activity_id) == task.activity_id.as_ref()) {
            Some(it) => {
                task.is_reported(it.attempt, started(it), time_of(it.last_heartbeat_time), it.last_failure.as_ref())
            }
            None => {
                let at = reported.iter().position(|it| *it == (task.activity_id.is_some(), task.started));
                at.map(|at| reported.swap_remove(at)).is_some()
            }
        };
    let during = events.iter().filter(|event| (began..=ended).contains(&time_of(event.event_time)));
    Ok(during.filter_map(harm_of).max().or((!running.iter().all(&mut is_reported)).then_some(Harm::Unreported)))
}

fn harm_of(event: &HistoryEvent) -> Option<Harm> {
    match event.attributes.as_ref()? {
        Attributes::ActivityTaskTimedOutEventAttributes(_)
        | Attributes::NexusOperationTimedOutEventAttributes(_)
        | Attributes::WorkflowExecutionTimedOutEventAttributes(_) => Some(Harm::TimedOut),
        Attributes::WorkflowTaskTimedOutEventAttributes(it) if it.started_event_id > 0 => Some(Harm::LostTask),
        _ => None,
    }
}

/// Returns, for each task whose end a worker has reported, whether it was an activity, and when it has started.
fn reported_starts(events: &[HistoryEvent]) -> Vec<(bool, i64)> {
    let newest = events.first().map_or(0, |event| event.event_id);
    let reported = events.iter().filter_map(|event| match event.attributes.as_ref()? {
        Attributes::ActivityTaskCompletedEventAttributes(it) => Some((true, it.started_event_id)),
        Attributes::ActivityTaskFailedEventAttributes(it) => Some((true, it.started_event_id)),
        Attributes::ActivityTaskCanceledEventAttributes(it) => Some((true, it.started_event_id)),
        Attributes::WorkflowTaskCompletedEventAttributes(it) => Some((false, it.started_event_id)),
        _ => None,
    });
    let time = |id: i64| Some(time_of(events.get(usize::try_from(newest - id).ok()?)?.event_time));
    reported.filter_map(|(is_activity, id)| Some((is_activity, time(id)?))).collect()
}

/// Returns a run's events since a time, newest first.
async fn events_since(source: &Server, run: &WorkflowExecution, since: i64) -> Result<Vec<HistoryEvent>, Failed> {
    let mut request = GetWorkflowExecutionHistoryReverseRequest {
        namespace: source.namespace.clone(),
        execution: Some(run.clone()),
        maximum_page_size: PAGE,
        ..Default::default()
    };
    let mut events = Vec::new();
    while let Some(page) = source.find(request.clone()).await? {
        for event in page.history.unwrap_or_default().events {
            // An activity's Started event is written when the activity ends.
            if time_of(event.event_time) < since && event.event_type() != EventType::ActivityTaskStarted {
                return Ok(events);
            }
            events.push(event);
        }
        if page.next_page_token.is_empty() {
            break;
        }
        request.next_page_token = page.next_page_token;
    }
    Ok(events)
}
