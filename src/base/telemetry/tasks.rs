//! Counts polls, closed runs and activity outcomes.

use std::time::Duration;

use proto::temporal::api::enums::v1::{TimeoutType, WorkflowExecutionStatus};
use statemachine::time::SECOND;
use statemachine::{ScheduleEvent, TaskType};

/// Counts a worker's poll that ended without an error.
pub fn polled(namespace: &str, task_type: TaskType, outcome: Poll, waited: Duration) {
    let (operation, kind) = match task_type {
        TaskType::Workflow => ("PollWorkflowTaskQueue", "Workflow"),
        TaskType::Activity => ("PollActivityTaskQueue", "Activity"),
        TaskType::Nexus => ("PollNexusTaskQueue", "Nexus"),
    };
    let labels = [
        metrics::Label::from_static_parts("operation", operation),
        metrics::Label::from_static_parts("task_type", kind),
        metrics::Label::new("namespace", namespace.to_string()),
    ];
    match outcome {
        Poll::Task => metrics::counter!("poll_success", labels.iter()).increment(1),
        Poll::Empty => metrics::counter!("poll_timeouts", labels.iter()).increment(1),
    }
    metrics::histogram!("poll_latency", labels.iter()).record(waited.as_secs_f64());
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Poll {
    Task,
    Empty,
}

/// Creates a namespace's run, timeout and schedule counters with value 0 when the namespace is first used. Prometheus'
/// `rate()` misses a counter's first increment if the series did not exist before it.
pub(super) fn begin(namespace: &str) {
    let statuses = (0..=7).filter_map(|number| WorkflowExecutionStatus::try_from(number).ok());
    statuses.for_each(|status| count_runs(namespace, status, 0));
    let kinds = (0..=4).filter_map(|number| TimeoutType::try_from(number).ok());
    kinds.for_each(|kind| count_timeouts(namespace, kind, 0));
    for event in [ScheduleEvent::Started { late: 0 }, ScheduleEvent::MissedCatchupWindow, ScheduleEvent::BufferOverrun]
    {
        count_schedule_event(namespace, event, 0);
    }
}

/// Counts a closed run.
pub fn run_ended(namespace: &str, status: WorkflowExecutionStatus) {
    count_runs(namespace, status, 1);
}

fn count_runs(namespace: &str, status: WorkflowExecutionStatus, more: u64) {
    let name = match status {
        WorkflowExecutionStatus::Completed => "workflow_success",
        WorkflowExecutionStatus::Failed => "workflow_failed",
        WorkflowExecutionStatus::Canceled => "workflow_cancel",
        WorkflowExecutionStatus::Terminated => "workflow_terminate",
        WorkflowExecutionStatus::TimedOut => "workflow_timeout",
        WorkflowExecutionStatus::ContinuedAsNew => "workflow_continued_as_new",
        WorkflowExecutionStatus::Unspecified | WorkflowExecutionStatus::Running | WorkflowExecutionStatus::Paused => {
            return
        }
    };
    count(name, "CompletionStats", namespace, more);
}

/// Counts an event of a schedule.
pub fn schedule_event(namespace: &str, event: ScheduleEvent) {
    count_schedule_event(namespace, event, 1);
    if let ScheduleEvent::Started { late } = event {
        let labels = [("operation", SCHEDULER.to_owned()), ("namespace", namespace.to_owned())];
        metrics::histogram!("schedule_action_delay", &labels).record(late as f64 / SECOND as f64);
    }
}

const SCHEDULER: &str = "Scheduler";

fn count_schedule_event(namespace: &str, event: ScheduleEvent, more: u64) {
    let name = match event {
        ScheduleEvent::Started { .. } => "schedule_action_success",
        ScheduleEvent::MissedCatchupWindow => "schedule_missed_catchup_window",
        ScheduleEvent::BufferOverrun => "schedule_buffer_overruns",
    };
    count(name, SCHEDULER, namespace, more);
}

/// Counts an activity attempt that timed out.
pub fn activity_timed_out(namespace: &str, kind: TimeoutType) {
    count_timeouts(namespace, kind, 1);
}

fn count_timeouts(namespace: &str, kind: TimeoutType, more: u64) {
    const OPERATION: &str = "TimerActiveTaskActivityTimeout";
    let name = match kind {
        TimeoutType::StartToClose => "start_to_close_timeout",
        TimeoutType::ScheduleToStart => "schedule_to_start_timeout",
        TimeoutType::ScheduleToClose => "schedule_to_close_timeout",
        TimeoutType::Heartbeat => "heartbeat_timeout",
        TimeoutType::Unspecified => return,
    };
    count(name, OPERATION, namespace, more);
    count("activity_task_timeout", OPERATION, namespace, more);
}

fn count(name: &'static str, operation: &'static str, namespace: &str, more: u64) {
    let namespace = namespace.to_string();
    metrics::counter!(name, "operation" => operation, "namespace" => namespace).increment(more);
}

/// Returns the outcome counter that a successful request of this operation increments, if there is one.
pub(super) fn outcome_counter(operation: &str) -> Option<&'static str> {
    match operation {
        "RespondActivityTaskCompleted" | "RespondActivityTaskCompletedById" => Some("activity_success"),
        "RespondActivityTaskFailed" | "RespondActivityTaskFailedById" => Some("activity_task_fail"),
        "RespondActivityTaskCanceled" | "RespondActivityTaskCanceledById" => Some("activity_cancel"),
        _ => None,
    }
}
