//! Formats history events for display: a name, a one-line summary, and all attributes.

use maud::Markup;
use proto::temporal::api::enums::v1::EventType;
use proto::temporal::api::history::v1::HistoryEvent;
use serde_json::Value;

use super::decode;
use super::format::{pascal, shortened};

const SUMMARY_LENGTH: usize = 160;
/// Event attributes that a summary shows, in order. Each entry is a JSON pointer and the label to print before the
/// value.
const SUMMARY: &[(&str, &str)] = &[
    ("/workflowType/name", ""),
    ("/activityType/name", ""),
    ("/markerName", ""),
    ("/signalName", ""),
    ("/operation", ""),
    ("/acceptedRequest/input/name", ""),
    ("/request/input/name", ""),
    ("/timerId", "timer "),
    ("/startToFireTimeout", "after "),
    ("/activityId", "activity "),
    ("/workflowExecution/workflowId", "workflow "),
    ("/parentWorkflowExecution/workflowId", "child of "),
    ("/outcome/failure", "failure "),
    ("/failure", "failure "),
    ("/lastFailure", "after failure "),
    ("/cause", "cause "),
    ("/timeoutType", ""),
    ("/retryState", "retry state "),
    ("/reason", "reason "),
    ("/attempt", "attempt "),
    ("/newExecutionRunId", "next run "),
    ("/result", "result "),
    ("/outcome/success", "result "),
    ("/input", "input "),
    ("/taskQueue/name", "on "),
    ("/scheduledEventId", "of event "),
    ("/initiatedEventId", "of event "),
    ("/acceptedEventId", "of event "),
    ("/identity", "by "),
];

pub struct EventText {
    pub id: i64,
    /// Name as in Temporal's UI, such as `ActivityTaskScheduled`.
    pub name: String,
    pub summary: String,
    /// All of the event's attributes, and its user metadata.
    details: Value,
}

impl EventText {
    /// Returns all attributes, one per line, each truncated to `bytes_max`.
    pub fn details(&self, bytes_max: usize) -> Markup {
        decode::lines(&self.details, bytes_max)
    }
}

pub fn event(event: &HistoryEvent) -> EventText {
    let json = decode::to_json(event);
    let attributes = attributes(&json);
    let mut details = attributes.clone();
    if let (Some(metadata), Some(fields)) = (json.get("userMetadata"), details.as_object_mut()) {
        fields.insert("userMetadata".into(), metadata.clone());
    }
    EventText { id: event.event_id, name: name(event.event_type), summary: summary(attributes), details }
}

pub(super) fn name(event_type: i32) -> String {
    match EventType::try_from(event_type) {
        Ok(known) => pascal(known.as_str_name(), "EVENT_TYPE_"),
        Err(_) => format!("Event type {event_type}"),
    }
}

fn attributes(event: &Value) -> &Value {
    let fields = event.as_object();
    let found = fields.and_then(|fields| fields.iter().find(|(name, _)| name.ends_with("EventAttributes")));
    found.map_or(&Value::Null, |(_, attributes)| attributes)
}

fn summary(attributes: &Value) -> String {
    let mut parts = Vec::new();
    for (path, label) in SUMMARY {
        let Some(value) = attributes.pointer(path).filter(|value| !is_nothing(value)) else { continue };
        let text = match value {
            Value::String(text) => without_prefix(path, text),
            failure if path.ends_with("ailure") => {
                let chain = std::iter::successors(Some(failure), |failure| failure.get("cause"));
                chain.filter_map(|failure| failure["message"].as_str()).last().unwrap_or_default().to_owned()
            }
            other => decode::one_line(other),
        };
        parts.push(format!("{label}{}", shortened(&text, SUMMARY_LENGTH / 2)));
    }
    shortened(&parts.join(" · "), SUMMARY_LENGTH)
}

fn is_nothing(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty() || text.ends_with("_UNSPECIFIED"),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Removes the type prefix from enum values, which would only repeat the attribute's name.
fn without_prefix(path: &str, text: &str) -> String {
    match path {
        "/timeoutType" => pascal(text, "TIMEOUT_TYPE_"),
        "/retryState" => pascal(text, "RETRY_STATE_"),
        "/cause" => pascal(text, "WORKFLOW_TASK_FAILED_CAUSE_"),
        _ => text.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::ActivityType;
    use proto::temporal::api::enums::v1::TimeoutType;
    use proto::temporal::api::failure::v1::{Failure, TimeoutFailureInfo, failure::FailureInfo};
    use proto::temporal::api::history::v1::history_event::Attributes;
    use proto::temporal::api::history::v1::{
        ActivityTaskScheduledEventAttributes, ActivityTaskTimedOutEventAttributes,
        WorkflowExecutionUpdateCompletedEventAttributes,
    };
    use proto::temporal::api::update::v1::{Outcome, outcome};

    use super::*;

    #[test]
    fn a_summary_starts_with_the_activity_type_and_id() {
        let scheduled = HistoryEvent {
            event_id: 5,
            event_type: EventType::ActivityTaskScheduled.into(),
            attributes: Some(Attributes::ActivityTaskScheduledEventAttributes(ActivityTaskScheduledEventAttributes {
                activity_id: "1".into(),
                activity_type: Some(ActivityType { name: "charge".into() }),
                ..ActivityTaskScheduledEventAttributes::default()
            })),
            ..HistoryEvent::default()
        };
        let text = event(&scheduled);
        assert_eq!((text.id, text.name.as_str()), (5, "ActivityTaskScheduled"));
        assert_eq!(text.summary, "charge · activity 1");
        let details = text.details(100).into_string();
        assert_eq!(details, "activityId: &quot;1&quot;\nactivityType:\n  name: &quot;charge&quot;");
    }

    #[test]
    fn a_summary_shows_the_failure_message() {
        let info =
            TimeoutFailureInfo { timeout_type: TimeoutType::StartToClose.into(), ..TimeoutFailureInfo::default() };
        let failure = Failure {
            message: "too slow".into(),
            failure_info: Some(FailureInfo::TimeoutFailureInfo(info)),
            ..Failure::default()
        };
        let attributes = ActivityTaskTimedOutEventAttributes {
            failure: Some(failure),
            scheduled_event_id: 5,
            ..ActivityTaskTimedOutEventAttributes::default()
        };
        let text = event(&HistoryEvent {
            event_type: EventType::ActivityTaskTimedOut.into(),
            attributes: Some(Attributes::ActivityTaskTimedOutEventAttributes(attributes)),
            ..HistoryEvent::default()
        });
        assert_eq!(text.summary, "failure too slow · of event 5");
        let details = text.details(100).into_string();
        assert!(details.contains("timeoutType: &quot;TIMEOUT_TYPE_START_TO_CLOSE&quot;"), "{details}");
    }

    #[test]
    fn a_completed_update_shows_its_outcome() {
        let failure = Failure { message: "too late".into(), ..Failure::default() };
        let attributes = WorkflowExecutionUpdateCompletedEventAttributes {
            accepted_event_id: 14,
            outcome: Some(Outcome { value: Some(outcome::Value::Failure(failure)) }),
            ..WorkflowExecutionUpdateCompletedEventAttributes::default()
        };
        let text = event(&HistoryEvent {
            event_type: EventType::WorkflowExecutionUpdateCompleted.into(),
            attributes: Some(Attributes::WorkflowExecutionUpdateCompletedEventAttributes(attributes)),
            ..HistoryEvent::default()
        });
        assert_eq!(text.summary, "failure too late · of event 14");
    }

    #[test]
    fn an_unknown_event_is_shown_as_such() {
        let text = event(&HistoryEvent { event_type: 999, ..HistoryEvent::default() });
        assert_eq!(
            (text.name.as_str(), text.summary.as_str(), text.details(100).into_string().as_str()),
            ("Event type 999", "", "")
        );
    }
}
