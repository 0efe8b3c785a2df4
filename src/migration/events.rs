//! What a migration needs to know about history events.

use proto::temporal::api::common::v1::{SearchAttributes, WorkflowExecution};
use proto::temporal::api::enums::v1::{EventType, TimeoutType, WorkflowTaskFailedCause};
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes as A;
use statemachine::workflow::close::SERVER_IDENTITY;

use super::time_of;

const SCHEDULER_IDENTITY: &str = "temporal-scheduler-";
/// Temporal closes many children at once in a workflow of its own.
const CLOSE_POLICY_IDENTITY: &str = "temporal-sys-parent-close-policy-workflow";

/// Returns the nominal time for which a schedule has started a run, unless that continues another.
pub fn scheduled_time(history: &[HistoryEvent]) -> Option<i64> {
    let A::WorkflowExecutionStartedEventAttributes(started) = history.first()?.attributes.as_ref()? else {
        return None;
    };
    let attributes = started.search_attributes.as_ref().filter(|_| started.continued_execution_run_id.is_empty())?;
    let time: String =
        serde_json::from_slice(&attributes.indexed_fields.get("TemporalScheduledStartTime")?.data).ok()?;
    crate::parse_rfc3339(&time)
}

/// Returns whether only a worker or a client can have caused an event. A server without either still fires timers, passes
/// messages between workflows, and starts retries, children and scheduled workflows.
pub fn is_from_outside(event: &HistoryEvent) -> bool {
    let is_client = |identity: &str| {
        ![SERVER_IDENTITY, CLOSE_POLICY_IDENTITY].contains(&identity) && !identity.starts_with(SCHEDULER_IDENTITY)
    };
    match &event.attributes {
        Some(A::WorkflowExecutionStartedEventAttributes(a)) => {
            a.parent_workflow_execution.is_none() && a.continued_execution_run_id.is_empty() && is_client(&a.identity)
        }
        Some(A::WorkflowExecutionSignaledEventAttributes(a)) => {
            a.external_workflow_execution.is_none() && is_client(&a.identity)
        }
        Some(A::WorkflowExecutionCancelRequestedEventAttributes(a)) => {
            a.external_workflow_execution.is_none() && is_client(&a.identity)
        }
        Some(A::WorkflowExecutionTerminatedEventAttributes(a)) => is_client(&a.identity),
        Some(A::WorkflowTaskFailedEventAttributes(a)) => a.cause() != WorkflowTaskFailedCause::ForceCloseCommand,
        _ => {
            use EventType as E;
            matches!(
                event.event_type(),
                E::WorkflowTaskStarted
                    | E::WorkflowTaskCompleted
                    | E::ActivityTaskStarted
                    | E::ActivityTaskCompleted
                    | E::ActivityTaskFailed
                    | E::ActivityTaskCanceled
                    | E::WorkflowExecutionOptionsUpdated
                    | E::WorkflowExecutionPaused
                    | E::WorkflowExecutionUnpaused
            )
        }
    }
}

/// Returns the other run that an event proves to have changed or to exist. An empty run id means the latest run.
pub fn related_run(workflow_id: &str, event: &HistoryEvent) -> Option<WorkflowExecution> {
    let of_chain = |run_id: &String| {
        (!run_id.is_empty()).then(|| WorkflowExecution { workflow_id: workflow_id.into(), run_id: run_id.clone() })
    };
    match event.attributes.as_ref()? {
        A::WorkflowExecutionStartedEventAttributes(a) => of_chain(&a.continued_execution_run_id),
        A::WorkflowExecutionContinuedAsNewEventAttributes(a) => of_chain(&a.new_execution_run_id),
        A::WorkflowExecutionCompletedEventAttributes(a) => of_chain(&a.new_execution_run_id),
        A::WorkflowExecutionFailedEventAttributes(a) => of_chain(&a.new_execution_run_id),
        A::WorkflowExecutionTimedOutEventAttributes(a) => of_chain(&a.new_execution_run_id),
        // A reset or a new start may have replaced the run.
        A::WorkflowExecutionTerminatedEventAttributes(_) => {
            Some(WorkflowExecution { workflow_id: workflow_id.into(), run_id: String::new() })
        }
        A::ChildWorkflowExecutionStartedEventAttributes(a) => a.workflow_execution.clone(),
        A::ExternalWorkflowExecutionSignaledEventAttributes(a) => a.workflow_execution.clone(),
        A::ExternalWorkflowExecutionCancelRequestedEventAttributes(a) => a.workflow_execution.clone(),
        _ => None,
    }
}

/// Returns the task queue of the activity that an event schedules.
pub fn activity_queue(event: &HistoryEvent) -> Option<&str> {
    match event.attributes.as_ref()? {
        A::ActivityTaskScheduledEventAttributes(a) => Some(&a.task_queue.as_ref()?.name),
        _ => None,
    }
}

/// Returns the id of the Scheduled event of the activity that an event ends with a schedule-to-start timeout.
pub fn unstarted_activity(event: &HistoryEvent) -> Option<i64> {
    let Some(A::ActivityTaskTimedOutEventAttributes(a)) = &event.attributes else { return None };
    let Some(FailureInfo::TimeoutFailureInfo(info)) = &a.failure.as_ref()?.failure_info else { return None };
    (info.timeout_type() == TimeoutType::ScheduleToStart).then_some(a.scheduled_event_id)
}

/// Returns the field of an event that holds a namespace's id.
pub fn namespace_id(event: &mut HistoryEvent) -> Option<&mut String> {
    Some(match event.attributes.as_mut()? {
        A::WorkflowExecutionStartedEventAttributes(a) => &mut a.parent_workflow_namespace_id,
        A::StartChildWorkflowExecutionInitiatedEventAttributes(a) => &mut a.namespace_id,
        A::StartChildWorkflowExecutionFailedEventAttributes(a) => &mut a.namespace_id,
        A::ChildWorkflowExecutionStartedEventAttributes(a) => &mut a.namespace_id,
        A::ChildWorkflowExecutionCompletedEventAttributes(a) => &mut a.namespace_id,
        A::ChildWorkflowExecutionFailedEventAttributes(a) => &mut a.namespace_id,
        A::ChildWorkflowExecutionCanceledEventAttributes(a) => &mut a.namespace_id,
        A::ChildWorkflowExecutionTimedOutEventAttributes(a) => &mut a.namespace_id,
        A::ChildWorkflowExecutionTerminatedEventAttributes(a) => &mut a.namespace_id,
        A::SignalExternalWorkflowExecutionInitiatedEventAttributes(a) => &mut a.namespace_id,
        A::SignalExternalWorkflowExecutionFailedEventAttributes(a) => &mut a.namespace_id,
        A::ExternalWorkflowExecutionSignaledEventAttributes(a) => &mut a.namespace_id,
        A::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(a) => &mut a.namespace_id,
        A::RequestCancelExternalWorkflowExecutionFailedEventAttributes(a) => &mut a.namespace_id,
        A::ExternalWorkflowExecutionCancelRequestedEventAttributes(a) => &mut a.namespace_id,
        _ => return None,
    })
}

pub fn search_attributes(event: &mut HistoryEvent) -> Option<&mut SearchAttributes> {
    match event.attributes.as_mut()? {
        A::WorkflowExecutionStartedEventAttributes(a) => a.search_attributes.as_mut(),
        A::UpsertWorkflowSearchAttributesEventAttributes(a) => a.search_attributes.as_mut(),
        A::WorkflowExecutionContinuedAsNewEventAttributes(a) => a.search_attributes.as_mut(),
        A::StartChildWorkflowExecutionInitiatedEventAttributes(a) => a.search_attributes.as_mut(),
        _ => None,
    }
}

/// Removes the completion callbacks that an event attaches.
pub fn remove_callbacks(event: &mut HistoryEvent) {
    match &mut event.attributes {
        Some(A::WorkflowExecutionStartedEventAttributes(a)) => a.completion_callbacks.clear(),
        Some(A::WorkflowExecutionOptionsUpdatedEventAttributes(a)) => a.attached_completion_callbacks.clear(),
        _ => {}
    }
}

/// Returns how many events a history had at a time. An activity's Started event has an earlier time than the closing
/// event with which it is written.
pub fn length_at(events: &[HistoryEvent], time: i64) -> usize {
    let length = events.iter().position(|event| time_of(event.event_time) > time).unwrap_or(events.len());
    let is_early =
        |event: &&HistoryEvent| length < events.len() && event.event_type() == EventType::ActivityTaskStarted;
    length - events[..length].iter().rev().take_while(is_early).count()
}

/// Fills in the ids of earlier events that the SDKs' test server and the first servers with updates leave out.
pub fn fill_in_references(history: &mut [HistoryEvent]) {
    let (mut task_started, mut accepted) = (0, std::collections::HashMap::new());
    for event in history {
        match &mut event.attributes {
            Some(A::WorkflowTaskStartedEventAttributes(_)) => task_started = event.event_id,
            Some(A::WorkflowTaskCompletedEventAttributes(a)) if a.started_event_id == 0 => {
                a.started_event_id = task_started
            }
            Some(A::WorkflowExecutionUpdateAcceptedEventAttributes(a)) => {
                accepted.insert(a.protocol_instance_id.clone(), event.event_id);
            }
            Some(A::WorkflowExecutionUpdateCompletedEventAttributes(a)) if a.accepted_event_id == 0 => {
                a.accepted_event_id =
                    a.meta.as_ref().and_then(|meta| accepted.remove(&meta.update_id)).unwrap_or_default();
            }
            _ => {}
        }
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_keeps_an_activitys_start_with_its_end() {
        let event = |kind: EventType, time| HistoryEvent {
            event_type: kind as i32,
            event_time: Some(statemachine::time::timestamp(time)),
            ..Default::default()
        };
        let history = [
            event(EventType::ActivityTaskScheduled, 1),
            event(EventType::ActivityTaskStarted, 2),
            event(EventType::ActivityTaskTimedOut, 9),
        ];
        assert_eq!([0, 5, 9].map(|time| length_at(&history, time)), [0, 1, 3]);
    }
}
