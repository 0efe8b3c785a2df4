//! Groups a run's events into steps. A step is one activity, timer, child workflow, update, signal or the like, from
//! the event that begins it to the event that ends it. The timeline and the reset dialog show steps instead of events.

use std::collections::BTreeMap;

use everstep_reads::history::LOCAL_ACTIVITY;
use prost_types::Timestamp;
use proto::Message;
use proto::temporal::api::common::v1::link::Variant;
use proto::temporal::api::common::v1::{Payload, WorkflowExecution};
use proto::temporal::api::enums::v1::{EventType, WorkflowTaskFailedCause};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{
    HistoryEvent, MarkerRecordedEventAttributes, NexusOperationScheduledEventAttributes,
};
use proto::temporal::api::sdk::v1::event_group_marker;
use proto::temporal::api::update::v1::outcome;
use proto::temporal::api::workflowservice::v1::SignalWithStartWorkflowExecutionRequest;
use serde_json::Value;

use crate::decode;

const UNFOLDED_MAX: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Activity,
    LocalActivity,
    Timer,
    Child,
    Nexus,
    Signal,
    Update,
    SignalTo,
    CancelOf,
    Marker,
    FailedTask,
    Reset,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Activity => "Activity",
            Self::LocalActivity => "Local activity",
            Self::Timer => "Timer",
            Self::Child => "Child workflow",
            Self::Nexus => "Nexus operation",
            Self::Signal => "Signal",
            Self::Update => "Update",
            Self::SignalTo => "Signal to",
            Self::CancelOf => "Cancellation of",
            Self::Marker => "Marker",
            Self::FailedTask => "Workflow task",
            Self::Reset => "Reset",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The step has not ended within the events that were read.
    Open,
    Done,
    Failed,
    TimedOut,
    /// Canceled or terminated.
    Stopped,
}

#[derive(Debug, Clone)]
pub(super) struct Step<'e> {
    pub(super) kind: Kind,
    pub(super) name: String,
    pub(super) first: &'e HistoryEvent,
    /// When the step began to run. Before that, it was waiting or making earlier attempts.
    pub(super) started: Option<Timestamp>,
    pub(super) ended: Option<Timestamp>,
    pub(super) outcome: Outcome,
    /// The step's attempt number, or 0 for kinds of steps without attempts.
    pub(super) attempt: i32,
    /// The step's failure, or else the failure of its previous attempt.
    pub(super) failure: Option<&'e Failure>,
    /// The namespace, the workflow id and the run id of a child workflow, or of the workflow behind a Nexus operation.
    pub(super) workflow: Option<[&'e str; 3]>,
    /// The number of like messages that this step stands for.
    pub(super) count: usize,
}

impl Step<'_> {
    pub(super) fn summary(&self) -> Option<&Payload> {
        self.first.user_metadata.as_ref()?.summary.as_ref()
    }

    /// Returns the labels of the step's event groups.
    pub(super) fn groups(&self) -> impl Iterator<Item = &Payload> {
        self.first.event_group_markers.iter().filter_map(|marker| match &marker.variant {
            Some(event_group_marker::Variant::Label(label)) => label.label.as_ref(),
            _ => None,
        })
    }
}

/// Returns whether an event belongs to a workflow task that has not failed, and so to no step.
pub(super) fn is_routine(event: &HistoryEvent) -> bool {
    [EventType::WorkflowTaskScheduled, EventType::WorkflowTaskStarted, EventType::WorkflowTaskCompleted]
        .contains(&event.event_type())
}

pub(super) fn is_of_message(event: &HistoryEvent) -> bool {
    [
        EventType::WorkflowExecutionSignaled,
        EventType::WorkflowExecutionUpdateAccepted,
        EventType::WorkflowExecutionUpdateCompleted,
    ]
    .contains(&event.event_type())
}

/// Folds the signals and completed updates of one name into one step, if there are many, as in a stream.
pub(super) fn folded(steps: Vec<Step<'_>>) -> Vec<Step<'_>> {
    let key = |step: &Step<'_>| {
        (is_of_message(step.first) && step.outcome == Outcome::Done).then(|| (step.kind.name(), step.name.clone()))
    };
    let mut totals = BTreeMap::new();
    for step in &steps {
        let (count, ended) = totals.entry(key(step)).or_insert((0, None));
        (*count, *ended) = (*count + 1, step.ended);
    }
    totals.retain(|key, (count, _)| key.is_some() && *count > UNFOLDED_MAX);
    let fold = |step| match totals.get_mut(&key(&step)) {
        None => Some(step),
        Some((0, _)) => None,
        Some((count, ended)) => Some(Step { count: std::mem::take(count), ended: *ended, ..step }),
    };
    steps.into_iter().filter_map(fold).collect()
}

/// Returns the steps in the order of their first events.
pub(super) fn steps<'e>(events: impl IntoIterator<Item = &'e HistoryEvent>) -> Vec<Step<'e>> {
    let mut steps = BTreeMap::new();
    for event in events {
        let Some(attributes) = &event.attributes else { continue };
        if let Some((kind, name, attempt)) = beginning(attributes) {
            let started = event.event_time.filter(|_| kind == Kind::Update);
            let step = Step {
                kind,
                name,
                first: event,
                started,
                ended: None,
                outcome: Outcome::Open,
                attempt,
                failure: None,
                workflow: None,
                count: 1,
            };
            steps.insert(event.event_id, step);
        }
        match attributes {
            Attributes::ActivityTaskStartedEventAttributes(started) => {
                if let Some(step) = steps.get_mut(&started.scheduled_event_id) {
                    (step.started, step.attempt, step.failure) =
                        (event.event_time, started.attempt, started.last_failure.as_ref());
                }
            }
            Attributes::ChildWorkflowExecutionStartedEventAttributes(started) => {
                if let Some(step) = steps.get_mut(&started.initiated_event_id) {
                    step.started = event.event_time;
                    let child = started.workflow_execution.as_ref();
                    step.workflow = child.map(|child| [&*started.namespace, &*child.workflow_id, &*child.run_id]);
                }
            }
            Attributes::NexusOperationStartedEventAttributes(started) => {
                if let Some(step) = steps.get_mut(&started.scheduled_event_id) {
                    step.started = event.event_time;
                    step.workflow = event.links.iter().find_map(|link| match &link.variant {
                        Some(Variant::WorkflowEvent(to)) => Some([&*to.namespace, &*to.workflow_id, &*to.run_id]),
                        _ => None,
                    });
                }
            }
            _ => {}
        }
        if let Some((first, outcome, failure)) = end(event.event_id, attributes)
            && let Some(step) = steps.get_mut(&first)
        {
            (step.ended, step.outcome, step.failure) = (event.event_time, outcome, failure.or(step.failure));
        }
    }
    steps.into_values().collect()
}

/// Returns the kind, the name and the attempt of the step that an event begins.
fn beginning(attributes: &Attributes) -> Option<(Kind, String, i32)> {
    use Attributes as A;
    let id = |execution: &Option<WorkflowExecution>| execution.clone().unwrap_or_default().workflow_id;
    let (kind, name) = match attributes {
        A::ActivityTaskScheduledEventAttributes(event) => {
            (Kind::Activity, event.activity_type.clone().unwrap_or_default().name)
        }
        A::TimerStartedEventAttributes(event) => (Kind::Timer, event.timer_id.clone()),
        A::StartChildWorkflowExecutionInitiatedEventAttributes(event) => (Kind::Child, event.workflow_id.clone()),
        A::NexusOperationScheduledEventAttributes(event) => {
            (Kind::Nexus, signal_with_start(event).unwrap_or_else(|| format!("{}/{}", event.service, event.operation)))
        }
        A::WorkflowExecutionSignaledEventAttributes(event) => (Kind::Signal, event.signal_name.clone()),
        A::WorkflowExecutionUpdateAcceptedEventAttributes(event) => {
            let input = event.accepted_request.as_ref().and_then(|request| request.input.as_ref());
            (Kind::Update, input.map_or(&event.protocol_instance_id, |input| &input.name).clone())
        }
        A::SignalExternalWorkflowExecutionInitiatedEventAttributes(event) => {
            (Kind::SignalTo, format!("{}: {}", id(&event.workflow_execution), event.signal_name))
        }
        A::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(event) => {
            (Kind::CancelOf, id(&event.workflow_execution))
        }
        A::MarkerRecordedEventAttributes(event) if LOCAL_ACTIVITY.contains(&&*event.marker_name) => {
            return Some(local_activity(event));
        }
        A::MarkerRecordedEventAttributes(event) => (Kind::Marker, marker_name(event)),
        A::WorkflowTaskFailedEventAttributes(event) if event.cause() == WorkflowTaskFailedCause::ResetWorkflow => {
            (Kind::Reset, String::new())
        }
        A::WorkflowTaskFailedEventAttributes(_) => (Kind::FailedTask, String::new()),
        _ => return None,
    };
    Some((kind, name, 0))
}

fn detail(marker: &MarkerRecordedEventAttributes, name: &str) -> Value {
    marker.details.get(name).and_then(|all| all.payloads.first()).map_or(Value::Null, decode::value)
}

/// Names a marker. A version marker (Go, Java) or patch marker (the other SDKs) also gets the id of its change.
fn marker_name(marker: &MarkerRecordedEventAttributes) -> String {
    let name = if marker.marker_name == "core_patch" { "Patch" } else { &marker.marker_name };
    let ids = [detail(marker, "change-id"), detail(marker, "changeId"), detail(marker, "patch-data")["id"].clone()];
    ids.iter().find_map(Value::as_str).map_or_else(|| name.to_owned(), |id| format!("{name} {id}"))
}

/// Reads the type and the attempt of a local activity, which each SDK records in its own way.
fn local_activity(marker: &MarkerRecordedEventAttributes) -> (Kind, String, i32) {
    let (data, java_type, java_meta) = (detail(marker, "data"), detail(marker, "type"), detail(marker, "meta"));
    let name = [&data["activity_type"], &data["ActivityType"], &java_type].into_iter().find_map(Value::as_str);
    let attempt = [&data["attempt"], &data["Attempt"], &java_meta["atpt"]].into_iter().find_map(Value::as_i64);
    (
        Kind::LocalActivity,
        name.unwrap_or_default().into(),
        attempt.and_then(|attempt| attempt.try_into().ok()).unwrap_or(0),
    )
}

/// If an event ends a step, returns the id of the step's first event, its outcome and its failure. `own` is the event's
/// id, for steps such as signals that consist of a single event.
fn end(own: i64, attributes: &Attributes) -> Option<(i64, Outcome, Option<&Failure>)> {
    use Attributes as A;
    use Outcome::{Done, Failed, Stopped, TimedOut};
    Some(match attributes {
        A::ActivityTaskCompletedEventAttributes(event) => (event.scheduled_event_id, Done, None),
        A::ActivityTaskFailedEventAttributes(event) => (event.scheduled_event_id, Failed, event.failure.as_ref()),
        A::ActivityTaskTimedOutEventAttributes(event) => (event.scheduled_event_id, TimedOut, event.failure.as_ref()),
        A::ActivityTaskCanceledEventAttributes(event) => (event.scheduled_event_id, Stopped, None),
        A::NexusOperationCompletedEventAttributes(event) => (event.scheduled_event_id, Done, None),
        A::NexusOperationFailedEventAttributes(event) => (event.scheduled_event_id, Failed, event.failure.as_ref()),
        A::NexusOperationTimedOutEventAttributes(event) => (event.scheduled_event_id, TimedOut, event.failure.as_ref()),
        A::NexusOperationCanceledEventAttributes(event) => (event.scheduled_event_id, Stopped, None),
        A::TimerFiredEventAttributes(event) => (event.started_event_id, Done, None),
        A::TimerCanceledEventAttributes(event) => (event.started_event_id, Stopped, None),
        A::StartChildWorkflowExecutionFailedEventAttributes(event) => (event.initiated_event_id, Failed, None),
        A::ChildWorkflowExecutionCompletedEventAttributes(event) => (event.initiated_event_id, Done, None),
        A::ChildWorkflowExecutionFailedEventAttributes(event) => {
            (event.initiated_event_id, Failed, event.failure.as_ref())
        }
        A::ChildWorkflowExecutionCanceledEventAttributes(event) => (event.initiated_event_id, Stopped, None),
        A::ChildWorkflowExecutionTimedOutEventAttributes(event) => (event.initiated_event_id, TimedOut, None),
        A::ChildWorkflowExecutionTerminatedEventAttributes(event) => (event.initiated_event_id, Stopped, None),
        A::WorkflowExecutionUpdateCompletedEventAttributes(event) => {
            match event.outcome.as_ref().and_then(|outcome| outcome.value.as_ref()) {
                Some(outcome::Value::Failure(failure)) => (event.accepted_event_id, Failed, Some(failure)),
                _ => (event.accepted_event_id, Done, None),
            }
        }
        A::ExternalWorkflowExecutionSignaledEventAttributes(event) => (event.initiated_event_id, Done, None),
        A::SignalExternalWorkflowExecutionFailedEventAttributes(event) => (event.initiated_event_id, Failed, None),
        A::ExternalWorkflowExecutionCancelRequestedEventAttributes(event) => (event.initiated_event_id, Done, None),
        A::RequestCancelExternalWorkflowExecutionFailedEventAttributes(event) => {
            (event.initiated_event_id, Failed, None)
        }
        A::MarkerRecordedEventAttributes(event) if event.failure.is_some() => (own, Failed, event.failure.as_ref()),
        A::WorkflowExecutionSignaledEventAttributes(_) | A::MarkerRecordedEventAttributes(_) => (own, Done, None),
        A::WorkflowTaskFailedEventAttributes(event) if event.cause() == WorkflowTaskFailedCause::ResetWorkflow => {
            (own, Done, None)
        }
        A::WorkflowTaskFailedEventAttributes(event) => (own, Failed, event.failure.as_ref()),
        _ => return None,
    })
}

/// Names the target and the signal of an operation at the system endpoint.
fn signal_with_start(event: &NexusOperationScheduledEventAttributes) -> Option<String> {
    let input = event.input.as_ref().filter(|_| event.operation == "SignalWithStartWorkflowExecution")?;
    let request = SignalWithStartWorkflowExecutionRequest::decode(input.data.clone()).ok()?;
    Some(format!("signal-with-start {}: {}", request.workflow_id, request.signal_name))
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::ActivityType;
    use proto::temporal::api::history::v1::{
        ActivityTaskFailedEventAttributes, ActivityTaskScheduledEventAttributes, TimerStartedEventAttributes,
    };

    use super::*;

    #[test]
    fn an_activity_ends_with_its_failure_and_a_timer_stays_open() {
        let event =
            |event_id, attributes| HistoryEvent { event_id, attributes: Some(attributes), ..Default::default() };
        let scheduled = ActivityTaskScheduledEventAttributes {
            activity_type: Some(ActivityType { name: "charge".into() }),
            ..Default::default()
        };
        let failure = Some(Failure { message: "no money".into(), ..Default::default() });
        let failed = ActivityTaskFailedEventAttributes { scheduled_event_id: 5, failure, ..Default::default() };
        let timer = TimerStartedEventAttributes { timer_id: "7".into(), ..Default::default() };
        let events = [
            event(5, Attributes::ActivityTaskScheduledEventAttributes(scheduled)),
            event(6, Attributes::TimerStartedEventAttributes(timer)),
            event(7, Attributes::ActivityTaskFailedEventAttributes(failed)),
        ];
        let found = steps(&events);
        let shown: Vec<_> =
            found.iter().map(|step| (step.kind, &*step.name, step.outcome, step.failure.is_some())).collect();
        assert_eq!(
            shown,
            [(Kind::Activity, "charge", Outcome::Failed, true), (Kind::Timer, "7", Outcome::Open, false)]
        );
    }
}
