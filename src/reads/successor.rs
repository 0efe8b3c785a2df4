//! Rewrites the closing event of a run that has a next run, for clients that cannot follow it there.

use proto::temporal::api::enums::v1::{EventType, TimeoutType};
use proto::temporal::api::failure::v1::{Failure, TimeoutFailureInfo, failure::FailureInfo};
use proto::temporal::api::history::v1::history_event::Attributes as A;
use proto::temporal::api::history::v1::{HistoryEvent, WorkflowExecutionContinuedAsNewEventAttributes as Continued};

/// Turns the closing event of a run that is retried or repeated by its cron schedule into ContinuedAsNew, which all clients
/// follow to the next run. Clients without the feature `follows-next-run-id`, such as Java's, would otherwise take this run's
/// outcome for the workflow's (Temporal: get_history_util.go, FixFollowEvents).
#[expect(deprecated, reason = "Temporal still fills the failure")]
pub fn as_continued(event: HistoryEvent) -> HistoryEvent {
    let continued = match &event.attributes {
        Some(A::WorkflowExecutionCompletedEventAttributes(closed)) => Continued {
            new_execution_run_id: closed.new_execution_run_id.clone(),
            last_completion_result: closed.result.clone(),
            ..Default::default()
        },
        Some(A::WorkflowExecutionFailedEventAttributes(closed)) => Continued {
            new_execution_run_id: closed.new_execution_run_id.clone(),
            failure: closed.failure.clone(),
            ..Default::default()
        },
        Some(A::WorkflowExecutionTimedOutEventAttributes(closed)) => Continued {
            new_execution_run_id: closed.new_execution_run_id.clone(),
            failure: Some(timeout()),
            ..Default::default()
        },
        _ => return event,
    };
    if continued.new_execution_run_id.is_empty() {
        return event;
    }
    HistoryEvent {
        event_type: EventType::WorkflowExecutionContinuedAsNew as i32,
        attributes: Some(A::WorkflowExecutionContinuedAsNewEventAttributes(Box::new(continued))),
        event_id: event.event_id,
        event_time: event.event_time,
        ..Default::default()
    }
}

fn timeout() -> Failure {
    let info = TimeoutFailureInfo { timeout_type: TimeoutType::StartToClose as i32, ..Default::default() };
    Failure {
        message: "workflow timeout".into(),
        source: "Server".into(),
        failure_info: Some(FailureInfo::TimeoutFailureInfo(info)),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::Payloads;
    use proto::temporal::api::history::v1::{
        WorkflowExecutionCompletedEventAttributes as Completed, WorkflowExecutionFailedEventAttributes as Failed,
        WorkflowExecutionTimedOutEventAttributes as TimedOut,
    };

    use super::*;

    fn event(event_type: EventType, attributes: A) -> HistoryEvent {
        HistoryEvent { event_id: 5, event_type: event_type as i32, attributes: Some(attributes), ..Default::default() }
    }

    #[test]
    #[expect(deprecated, reason = "Temporal still fills the failure")]
    fn a_close_event_with_a_next_run_becomes_continued_as_new() {
        let next = || "next".to_owned();
        let (result, failure) =
            (Some(Payloads::default()), Some(Failure { message: "no".into(), ..Default::default() }));
        let completed = Completed { new_execution_run_id: next(), result: result.clone(), ..Default::default() };
        let failed = Failed { new_execution_run_id: next(), failure: failure.clone(), ..Default::default() };
        let timed_out = TimedOut { new_execution_run_id: next(), ..Default::default() };
        let closed = [
            (
                event(EventType::WorkflowExecutionCompleted, A::WorkflowExecutionCompletedEventAttributes(completed)),
                None,
            ),
            (event(EventType::WorkflowExecutionFailed, A::WorkflowExecutionFailedEventAttributes(failed)), failure),
            (
                event(EventType::WorkflowExecutionTimedOut, A::WorkflowExecutionTimedOutEventAttributes(timed_out)),
                Some(timeout()),
            ),
        ];
        for (closed, failure) in closed {
            let last_completion_result = result.clone().filter(|_| failure.is_none());
            let continued =
                Continued { new_execution_run_id: next(), failure, last_completion_result, ..Default::default() };
            let attributes = A::WorkflowExecutionContinuedAsNewEventAttributes(Box::new(continued));
            assert_eq!(as_continued(closed), event(EventType::WorkflowExecutionContinuedAsNew, attributes));
        }
    }

    #[test]
    fn the_last_run_of_a_workflow_has_its_own_outcome() {
        let failed = A::WorkflowExecutionFailedEventAttributes(Failed::default());
        let last = event(EventType::WorkflowExecutionFailed, failed);
        assert_eq!(as_continued(last.clone()), last);
    }
}
