//! The table of history events: each event's type, and how it enters the history while a workflow task is running.
//!
//! The table has no catch-all arm, so a new event in Temporal's API does not compile until it has a line here.

use proto::temporal::api::enums::v1::EventType;
use proto::temporal::api::history::v1::history_event::Attributes;

/// How an event enters the history while a workflow task is running (Temporal: historybuilder/event_store.go).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Entry {
    /// The event is written at once. It comes from the task itself, or it ends the task or the run.
    Immediate,
    /// The event waits in the buffer until the task ends, because the worker must not find new events before its commands.
    Buffered,
    /// The event is buffered, and goes after the other buffered events. It closes an activity, a child workflow or a
    /// Nexus operation.
    BufferedLast,
    /// The event is buffered, and a worker that does not know its type may skip it.
    Informational,
}

#[rustfmt::skip]
fn properties(attributes: &Attributes) -> (EventType, Entry) {
    use Entry::{Buffered, BufferedLast, Immediate, Informational};
    use {Attributes as A, EventType as E};
    match attributes {
        A::WorkflowExecutionStartedEventAttributes(_) => (E::WorkflowExecutionStarted, Immediate),
        A::WorkflowExecutionCompletedEventAttributes(_) => (E::WorkflowExecutionCompleted, Immediate),
        A::WorkflowExecutionFailedEventAttributes(_) => (E::WorkflowExecutionFailed, Immediate),
        A::WorkflowExecutionTimedOutEventAttributes(_) => (E::WorkflowExecutionTimedOut, Immediate),
        A::WorkflowTaskScheduledEventAttributes(_) => (E::WorkflowTaskScheduled, Immediate),
        A::WorkflowTaskStartedEventAttributes(_) => (E::WorkflowTaskStarted, Immediate),
        A::WorkflowTaskCompletedEventAttributes(_) => (E::WorkflowTaskCompleted, Immediate),
        A::WorkflowTaskTimedOutEventAttributes(_) => (E::WorkflowTaskTimedOut, Immediate),
        A::WorkflowTaskFailedEventAttributes(_) => (E::WorkflowTaskFailed, Immediate),
        A::ActivityTaskScheduledEventAttributes(_) => (E::ActivityTaskScheduled, Immediate),
        A::ActivityTaskStartedEventAttributes(_) => (E::ActivityTaskStarted, Buffered),
        A::ActivityTaskCompletedEventAttributes(_) => (E::ActivityTaskCompleted, BufferedLast),
        A::ActivityTaskFailedEventAttributes(_) => (E::ActivityTaskFailed, BufferedLast),
        A::ActivityTaskTimedOutEventAttributes(_) => (E::ActivityTaskTimedOut, BufferedLast),
        A::ActivityTaskCancelRequestedEventAttributes(_) => (E::ActivityTaskCancelRequested, Immediate),
        A::ActivityTaskCanceledEventAttributes(_) => (E::ActivityTaskCanceled, BufferedLast),
        A::TimerStartedEventAttributes(_) => (E::TimerStarted, Immediate),
        A::TimerFiredEventAttributes(_) => (E::TimerFired, Buffered),
        A::TimerCanceledEventAttributes(_) => (E::TimerCanceled, Immediate),
        A::WorkflowExecutionCancelRequestedEventAttributes(_) => (E::WorkflowExecutionCancelRequested, Buffered),
        A::WorkflowExecutionCanceledEventAttributes(_) => (E::WorkflowExecutionCanceled, Immediate),
        A::MarkerRecordedEventAttributes(_) => (E::MarkerRecorded, Immediate),
        A::WorkflowExecutionSignaledEventAttributes(_) => (E::WorkflowExecutionSignaled, Buffered),
        A::WorkflowExecutionTerminatedEventAttributes(_) => (E::WorkflowExecutionTerminated, Immediate),
        A::WorkflowExecutionContinuedAsNewEventAttributes(_) => (E::WorkflowExecutionContinuedAsNew, Immediate),
        A::UpsertWorkflowSearchAttributesEventAttributes(_) => (E::UpsertWorkflowSearchAttributes, Immediate),
        A::WorkflowPropertiesModifiedEventAttributes(_) => (E::WorkflowPropertiesModified, Immediate),
        A::WorkflowExecutionOptionsUpdatedEventAttributes(_) => (E::WorkflowExecutionOptionsUpdated, Informational),
        A::StartChildWorkflowExecutionInitiatedEventAttributes(_) => (E::StartChildWorkflowExecutionInitiated, Immediate),
        A::StartChildWorkflowExecutionFailedEventAttributes(_) => (E::StartChildWorkflowExecutionFailed, Buffered),
        A::ChildWorkflowExecutionStartedEventAttributes(_) => (E::ChildWorkflowExecutionStarted, Buffered),
        A::ChildWorkflowExecutionCompletedEventAttributes(_) => (E::ChildWorkflowExecutionCompleted, BufferedLast),
        A::ChildWorkflowExecutionFailedEventAttributes(_) => (E::ChildWorkflowExecutionFailed, BufferedLast),
        A::ChildWorkflowExecutionCanceledEventAttributes(_) => (E::ChildWorkflowExecutionCanceled, BufferedLast),
        A::ChildWorkflowExecutionTimedOutEventAttributes(_) => (E::ChildWorkflowExecutionTimedOut, BufferedLast),
        A::ChildWorkflowExecutionTerminatedEventAttributes(_) => (E::ChildWorkflowExecutionTerminated, BufferedLast),
        A::SignalExternalWorkflowExecutionInitiatedEventAttributes(_) => (E::SignalExternalWorkflowExecutionInitiated, Immediate),
        A::SignalExternalWorkflowExecutionFailedEventAttributes(_) => (E::SignalExternalWorkflowExecutionFailed, Buffered),
        A::ExternalWorkflowExecutionSignaledEventAttributes(_) => (E::ExternalWorkflowExecutionSignaled, Buffered),
        A::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(_) => (E::RequestCancelExternalWorkflowExecutionInitiated, Immediate),
        A::RequestCancelExternalWorkflowExecutionFailedEventAttributes(_) => (E::RequestCancelExternalWorkflowExecutionFailed, Buffered),
        A::ExternalWorkflowExecutionCancelRequestedEventAttributes(_) => (E::ExternalWorkflowExecutionCancelRequested, Buffered),
        A::WorkflowExecutionPausedEventAttributes(_) => (E::WorkflowExecutionPaused, Informational),
        A::WorkflowExecutionUnpausedEventAttributes(_) => (E::WorkflowExecutionUnpaused, Informational),
        A::WorkflowExecutionUpdateAdmittedEventAttributes(_) => (E::WorkflowExecutionUpdateAdmitted, Immediate),
        A::WorkflowExecutionUpdateAcceptedEventAttributes(_) => (E::WorkflowExecutionUpdateAccepted, Immediate),
        A::WorkflowExecutionUpdateCompletedEventAttributes(_) => (E::WorkflowExecutionUpdateCompleted, Immediate),
        A::NexusOperationScheduledEventAttributes(_) => (E::NexusOperationScheduled, Immediate),
        A::NexusOperationStartedEventAttributes(_) => (E::NexusOperationStarted, Buffered),
        A::NexusOperationCompletedEventAttributes(_) => (E::NexusOperationCompleted, BufferedLast),
        A::NexusOperationFailedEventAttributes(_) => (E::NexusOperationFailed, BufferedLast),
        A::NexusOperationCanceledEventAttributes(_) => (E::NexusOperationCanceled, BufferedLast),
        A::NexusOperationTimedOutEventAttributes(_) => (E::NexusOperationTimedOut, BufferedLast),
        A::NexusOperationCancelRequestedEventAttributes(_) => (E::NexusOperationCancelRequested, Immediate),
        A::NexusOperationCancelRequestCompletedEventAttributes(_) => (E::NexusOperationCancelRequestCompleted, Informational),
        A::NexusOperationCancelRequestFailedEventAttributes(_) => (E::NexusOperationCancelRequestFailed, Informational),
        // No op writes these events. An op that starts writing one must give it a line above.
        A::WorkflowExecutionUpdateRejectedEventAttributes(_)
        | A::WorkflowPropertiesModifiedExternallyEventAttributes(_)
        | A::ActivityPropertiesModifiedExternallyEventAttributes(_)
        | A::WorkflowExecutionTimeSkippingTransitionedEventAttributes(_) => (E::Unspecified, Immediate),
    }
}

pub fn event_type(attributes: &Attributes) -> EventType {
    properties(attributes).0
}

/// Returns whether an event is buffered while a workflow task is running.
pub fn is_buffered(attributes: &Attributes) -> bool {
    properties(attributes).1 != Entry::Immediate
}

/// Returns whether a buffered event goes after the others when the buffer is flushed.
pub fn moves_to_the_end(attributes: &Attributes) -> bool {
    properties(attributes).1 == Entry::BufferedLast
}

/// Returns whether old workers may skip an event, because it is only informational.
pub fn worker_may_ignore(attributes: &Attributes) -> bool {
    properties(attributes).1 == Entry::Informational
}
