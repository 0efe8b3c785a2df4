//! Filters a history by event category and by text.

use proto::Message;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::update::v1::outcome;
use tonic::Status;

use super::Run;
use crate::api::Api;
use crate::history_text;

/// Event categories of the history filter. Each has a URL key, a label, and substrings of the event type names that it
/// matches.
pub(super) const KINDS: [(&str, &str, &[&str]); 7] = [
    ("", "All events", &[""]),
    (FAILURES, "Failures", &["Failed", "TimedOut", "Rejected"]),
    ("activities", "Activities", &["Activity", "Marker"]),
    ("timers", "Timers", &["Timer"]),
    ("children", "Child workflows", &["Child"]),
    ("messages", "Signals and updates", &["Signal", "Update"]),
    ("tasks", "Workflow tasks", &["WorkflowTask"]),
];
const FAILURES: &str = "failures";
/// Number of events that are read at a time.
const WINDOW: i64 = 1000;

/// Returns up to `max` matching events, starting at the event id `from`, and the id of the next match if there are
/// more.
pub(super) async fn search(
    api: &Api,
    run: &Run,
    (kind, text): (&str, &str),
    (from, last): (i64, i64),
    max: usize,
) -> Result<(Vec<HistoryEvent>, Option<i64>), Status> {
    let (mut found, text) = (Vec::new(), text.trim().to_lowercase());
    for from in (from..=last).step_by(WINDOW as usize) {
        for event in run.events_where(api, from..=from + WINDOW - 1, |event| matches(event, kind, &text)).await? {
            if found.len() == max {
                return Ok((found, Some(event.event_id)));
            }
            found.push(event);
        }
    }
    Ok((found, None))
}

fn matches(event: &HistoryEvent, kind: &str, text: &str) -> bool {
    let name = history_text::name(event.event_type);
    let parts = KINDS.iter().find(|(key, ..)| *key == kind).map_or(KINDS[0].2, |(.., parts)| parts);
    let is_of_kind = parts.iter().any(|part| name.contains(part)) || kind == FAILURES && has_failure(event);
    // Protobuf stores strings and JSON payloads verbatim, so searching the encoded event covers all of its fields.
    let content = || unescaped(&String::from_utf8_lossy(&event.encode_to_vec())).to_lowercase();
    is_of_kind && (name.to_lowercase().contains(text) || content().contains(text))
}

/// Replaces JSON's `\u00f6` by `ö`. Python's SDK writes all letters outside ASCII in that way.
fn unescaped(text: &str) -> String {
    let mut pieces = text.split("\\u");
    let mut units = Vec::from_iter(pieces.next().unwrap_or_default().encode_utf16());
    for piece in pieces {
        match piece.split_at_checked(4).and_then(|(digits, rest)| Some((u16::from_str_radix(digits, 16).ok()?, rest))) {
            Some((unit, rest)) => units.extend([unit].into_iter().chain(rest.encode_utf16())),
            None => units.extend("\\u".encode_utf16().chain(piece.encode_utf16())),
        }
    }
    String::from_utf16_lossy(&units)
}

/// Returns true if an event carries a failure although its type name does not say so.
fn has_failure(event: &HistoryEvent) -> bool {
    match &event.attributes {
        Some(Attributes::ActivityTaskStartedEventAttributes(started)) => started.last_failure.is_some(),
        Some(Attributes::MarkerRecordedEventAttributes(marker)) => marker.failure.is_some(),
        Some(Attributes::WorkflowExecutionUpdateCompletedEventAttributes(update)) => {
            matches!(
                update.outcome.as_ref().and_then(|outcome| outcome.value.as_ref()),
                Some(outcome::Value::Failure(_))
            )
        }
        _ => false,
    }
}
