//! A run with events that its worker has not seen yet has a workflow task, so no run is stuck.

use proto::temporal::api::enums::v1::EventType as T;
use proto::temporal::api::history::v1::HistoryEvent;
use statemachine::state::update::Stage;

use super::Subject;
use crate::{Checked, require};

/// Returns true if the workflow needs a task for this event.
fn is_news(event: &HistoryEvent) -> bool {
    matches!(
        T::try_from(event.event_type),
        Ok(T::WorkflowExecutionStarted
            | T::WorkflowExecutionSignaled
            | T::WorkflowExecutionCancelRequested
            | T::WorkflowExecutionUpdateAdmitted
            | T::ActivityTaskCompleted
            | T::ActivityTaskFailed
            | T::ActivityTaskTimedOut
            | T::ActivityTaskCanceled
            | T::TimerFired
            | T::StartChildWorkflowExecutionFailed
            | T::ChildWorkflowExecutionStarted
            | T::ChildWorkflowExecutionCompleted
            | T::ChildWorkflowExecutionFailed
            | T::ChildWorkflowExecutionCanceled
            | T::ChildWorkflowExecutionTimedOut
            | T::ChildWorkflowExecutionTerminated
            | T::ExternalWorkflowExecutionSignaled
            | T::SignalExternalWorkflowExecutionFailed
            | T::ExternalWorkflowExecutionCancelRequested
            | T::RequestCancelExternalWorkflowExecutionFailed
            | T::NexusOperationStarted
            | T::NexusOperationCompleted
            | T::NexusOperationFailed
            | T::NexusOperationCanceled
            | T::NexusOperationTimedOut
            | T::NexusOperationCancelRequestCompleted
            | T::NexusOperationCancelRequestFailed
            | T::WorkflowTaskFailed
            | T::WorkflowTaskTimedOut)
    )
}

pub fn check(run: &Subject<'_>) -> Checked {
    let row = run.row;
    let waits = row.first_task_withheld || row.first_task_deadline != 0 || row.pause.is_some();
    if !run.rows.is_open() || row.task.is_some() || waits {
        return Ok(());
    }
    let heard = run.events.iter().rposition(|event| event.event_type == T::WorkflowTaskCompleted as i32);
    let news = run.events.iter().skip(heard.map_or(0, |at| at + 1)).find(|event| is_news(event));
    require(news.is_none(), "news_have_a_task", || format!("{}: no task for {news:?}", run.name()))?;
    // An admitted update needs a workflow task. Updates that a reset has admitted are skipped here, because they have
    // an event, which is checked above.
    let admitted =
        run.rows.updates.iter().find(|update| update.stage() == Stage::Admitted && update.admitted_event_id == 0);
    require(admitted.is_none(), "news_have_a_task", || format!("{}: no task for {admitted:?}", run.name()))
}
