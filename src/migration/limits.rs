//! Holds a run against the limits of the target that apply to its next steps. A source with raised limits has runs that the
//! target could store, but would then terminate or keep from going on.

use proto::Message;
use proto::temporal::api::common::v1::{Memo, SearchAttributes};
use proto::temporal::api::enums::v1::EventType;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes as A;
use statemachine::limits::Limits;

use crate::runs::Described;
use crate::settings::is_custom;

/// A limit that is too low for a run.
#[derive(Debug, Clone, Copy)]
pub struct Excess {
    pub key: &'static str,
    pub needed: usize,
    limit: usize,
}

impl std::fmt::Display for Excess {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "it needs {} of at least {}, and the target has {}", self.key, self.needed, self.limit)
    }
}

pub const PAYLOAD_KEY: &str = "limits.blob_bytes";
pub const MESSAGE_KEY: &str = "frontend.message_bytes_max";

fn size(message: Option<&impl Message>) -> usize {
    message.map_or(0, Message::encoded_len)
}

/// Returns the size of an event's input, result or details.
fn payload_bytes(event: &A) -> usize {
    match event {
        A::WorkflowExecutionStartedEventAttributes(a) => {
            size(a.input.as_ref()).max(size(a.last_completion_result.as_ref()))
        }
        A::WorkflowExecutionSignaledEventAttributes(a) => size(a.input.as_ref()),
        A::WorkflowExecutionContinuedAsNewEventAttributes(a) => size(a.input.as_ref()),
        A::ActivityTaskScheduledEventAttributes(a) => size(a.input.as_ref()),
        A::StartChildWorkflowExecutionInitiatedEventAttributes(a) => size(a.input.as_ref()),
        A::SignalExternalWorkflowExecutionInitiatedEventAttributes(a) => size(a.input.as_ref()),
        A::NexusOperationScheduledEventAttributes(a) => size(a.input.as_ref()),
        A::WorkflowExecutionCompletedEventAttributes(a) => size(a.result.as_ref()),
        A::ActivityTaskCompletedEventAttributes(a) => size(a.result.as_ref()),
        A::ChildWorkflowExecutionCompletedEventAttributes(a) => size(a.result.as_ref()),
        A::NexusOperationCompletedEventAttributes(a) => size(a.result.as_ref()),
        A::ActivityTaskCanceledEventAttributes(a) => size(a.details.as_ref()),
        A::WorkflowExecutionCanceledEventAttributes(a) => size(a.details.as_ref()),
        A::WorkflowExecutionUpdateAcceptedEventAttributes(a) => size(a.accepted_request.as_ref()),
        A::WorkflowExecutionUpdateAdmittedEventAttributes(a) => size(a.request.as_ref()),
        A::WorkflowExecutionUpdateCompletedEventAttributes(a) => size(a.outcome.as_ref()),
        A::MarkerRecordedEventAttributes(a) => a.details.values().map(Message::encoded_len).sum(),
        _ => 0,
    }
}

fn properties(event: &A) -> (Option<&Memo>, Option<&SearchAttributes>) {
    match event {
        A::StartChildWorkflowExecutionInitiatedEventAttributes(a) => (a.memo.as_ref(), a.search_attributes.as_ref()),
        A::UpsertWorkflowSearchAttributesEventAttributes(a) => (None, a.search_attributes.as_ref()),
        _ => (None, None),
    }
}

/// Returns the limits that are too low for what a run's description and these of its events show.
pub fn exceeded(run: &Described, history: &[HistoryEvent], limits: &Limits, message_bytes_max: usize) -> Vec<Excess> {
    let events = || history.iter().filter_map(|event| event.attributes.as_ref());
    let count = |kind| history.iter().filter(|event| event.event_type() == kind).count();
    let heartbeats = run.rest.pending_activities.iter().map(|activity| size(activity.heartbeat_details.as_ref()));
    let payload = events().map(payload_bytes).chain(heartbeats).max();
    let all = || events().map(properties).chain([(run.info.memo.as_ref(), run.info.search_attributes.as_ref())]);
    let sets =
        || all().filter_map(|(_, set)| set).map(|set| set.indexed_fields.iter().filter(|(name, _)| is_custom(name)));
    let total = |set| Iterator::map(set, |(name, value): (&String, _)| name.len() + size(Some(value))).sum();
    let needs = [
        (PAYLOAD_KEY, payload, limits.blob_bytes),
        (MESSAGE_KEY, payload, message_bytes_max),
        ("limits.memo_bytes", all().map(|(memo, _)| size(memo)).max(), limits.memo_bytes),
        ("limits.search_attributes", sets().map(Iterator::count).max(), limits.search_attributes),
        (
            "limits.search_attribute_value_bytes",
            sets().flatten().map(|(_, value)| value.data.len()).max(),
            limits.search_attribute_value_bytes,
        ),
        ("limits.search_attributes_total_bytes", sets().map(total).max(), limits.search_attributes_total_bytes),
        ("limits.signals", Some(count(EventType::WorkflowExecutionSignaled)), limits.signals as usize),
        (
            "limits.updates_total",
            Some(count(EventType::WorkflowExecutionUpdateAccepted)),
            limits.updates_total as usize,
        ),
        ("limits.updates_in_flight", most_at_once(history, updates), limits.updates_in_flight as usize),
        (
            "limits.pending_nexus_operations",
            most_at_once(history, operations),
            limits.pending_nexus_operations as usize,
        ),
        ("limits.pending_activities", Some(run.rest.pending_activities.len()), limits.pending_activities as usize),
        ("limits.pending_children", Some(run.rest.pending_children.len()), limits.pending_children as usize),
        ("limits.callbacks", Some(run.rest.callbacks.len()), limits.callbacks as usize),
        ("limits.workflow_id_bytes", Some(run.execution.workflow_id.len()), limits.workflow_id_bytes),
        ("limits.history_events", Some(run.info.history_length as usize), limits.history_events as usize),
        ("limits.history_bytes", Some(run.info.history_size_bytes as usize), limits.history_bytes as usize),
    ];
    needs
        .into_iter()
        .filter_map(|(key, needed, limit)| Some(Excess { key, needed: needed.filter(|it| *it > limit)?, limit }))
        .collect()
}

/// Returns the highest sum of the events' changes.
fn most_at_once(history: &[HistoryEvent], change: fn(EventType) -> isize) -> Option<usize> {
    history
        .iter()
        .scan(0_usize, |sum, event| {
            *sum = sum.saturating_add_signed(change(event.event_type()));
            Some(*sum)
        })
        .max()
}

fn updates(kind: EventType) -> isize {
    isize::from(kind == EventType::WorkflowExecutionUpdateAccepted)
        - isize::from(kind == EventType::WorkflowExecutionUpdateCompleted)
}

fn operations(kind: EventType) -> isize {
    use EventType as E;
    match kind {
        E::NexusOperationScheduled => 1,
        E::NexusOperationCompleted
        | E::NexusOperationFailed
        | E::NexusOperationCanceled
        | E::NexusOperationTimedOut => -1,
        _ => 0,
    }
}
