//! Truncates failures that are too large to store, and creates the failures that report oversized payloads.

use proto::Message;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::failure::v1::{ApplicationFailureInfo, Failure, ServerFailureInfo};

use crate::text;

/// Message of the failure that replaces an oversized failure.
pub const TOO_LARGE: &str = "Failure exceeds size limit.";
/// Maximum bytes of the failure that a retried activity keeps (Temporal: limit.mutableStateActivityFailureSize.error).
const RETRY_MAX: usize = 4096;
/// Size to which a failure is truncated if it is too large for an event (Temporal: limit.blobSize.warn).
const EVENT_MAX: usize = 512 * 1024;
/// Bytes that each field of a failure counts for, in addition to its text.
const FIELD_OVERHEAD: usize = 4;
/// Maximum number of nested causes that a truncated failure keeps.
const DEPTH_MAX: usize = 20;

/// Returns the failure for a payload that is too large. It is not retryable: a retry would not make the payload
/// smaller.
pub fn too_large(message: &str) -> Failure {
    server(message, true)
}

/// Returns a failure that the server itself has caused.
pub fn server(message: &str, non_retryable: bool) -> Failure {
    Failure {
        message: message.into(),
        failure_info: Some(FailureInfo::ServerFailureInfo(ServerFailureInfo { non_retryable })),
        ..Default::default()
    }
}

/// Returns the replacement for a failure that is too large for an event, or `None` if it is small enough.
pub fn for_event(failure: &Failure, blob_bytes: usize) -> Option<Failure> {
    let replacement =
        || Failure { cause: Some(Box::new(truncate(failure, blob_bytes.min(EVENT_MAX)))), ..server(TOO_LARGE, true) };
    (failure.encoded_len() > blob_bytes).then(replacement)
}

/// Returns the failure that an activity stores for its next attempt, truncated if the original is too large.
pub fn for_retry(failure: &Failure) -> Failure {
    if failure.encoded_len() <= RETRY_MAX {
        return failure.clone();
    }
    Failure { cause: Some(Box::new(truncate(failure, RETRY_MAX))), ..server(TOO_LARGE, false) }
}

/// Truncates a failure to `room` bytes. Details are dropped. The space goes first to the failure's type, then to its
/// source, message, stack trace and causes (Temporal: common/failure/failure.go, Truncate).
fn truncate(failure: &Failure, room: usize) -> Failure {
    truncate_to_depth(failure, &mut { room }, DEPTH_MAX)
}

fn truncate_to_depth(failure: &Failure, room: &mut usize, depth: usize) -> Failure {
    let mut short = Failure::default();
    match &failure.failure_info {
        Some(FailureInfo::ApplicationFailureInfo(info)) => {
            *room = room.saturating_sub(FIELD_OVERHEAD);
            short.failure_info = Some(FailureInfo::ApplicationFailureInfo(ApplicationFailureInfo {
                r#type: truncate_text(&info.r#type, room),
                non_retryable: info.non_retryable,
                ..Default::default()
            }));
        }
        Some(FailureInfo::ServerFailureInfo(info)) => {
            *room = room.saturating_sub(FIELD_OVERHEAD);
            short.failure_info = Some(FailureInfo::ServerFailureInfo(*info));
        }
        _ => {}
    }
    short.source = truncate_text(&failure.source, room);
    short.message = truncate_text(&failure.message, room);
    short.stack_trace = truncate_text(&failure.stack_trace, room);
    if let Some(cause) = failure.cause.as_ref().filter(|_| depth > 0 && *room > FIELD_OVERHEAD) {
        *room -= FIELD_OVERHEAD;
        short.cause = Some(Box::new(truncate_to_depth(cause, room, depth - 1)));
    }
    short
}

fn truncate_text(text: &str, room: &mut usize) -> String {
    let kept = text::truncate(text, room.saturating_sub(FIELD_OVERHEAD));
    *room = room.saturating_sub(kept.len() + FIELD_OVERHEAD);
    kept.to_owned()
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::{Payload, Payloads};

    use super::*;
    use crate::retry_policy;

    fn application(message: String) -> Failure {
        let details = Payloads { payloads: vec![Payload { data: vec![b'x'; 5000].into(), ..Default::default() }] };
        let info = ApplicationFailureInfo { r#type: "Golden".into(), details: Some(details), ..Default::default() };
        Failure {
            message,
            source: "golden".into(),
            stack_trace: "at main".into(),
            failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
            ..Default::default()
        }
    }

    #[test]
    fn a_retried_activity_keeps_a_truncated_failure() {
        let kept = for_retry(&application("m".repeat(5000)));
        assert_eq!(kept.message, TOO_LARGE);
        let cause = kept.cause.expect("the original");
        assert_eq!((cause.message.len(), cause.source.as_str(), cause.stack_trace.as_str()), (4068, "golden", ""));
    }

    #[test]
    fn a_failure_too_large_for_an_event_loses_its_details() {
        let failure = application("big".into());
        assert_eq!(for_event(&failure, failure.encoded_len()), None);
        let replacement = for_event(&failure, failure.encoded_len() - 1).expect("it is too large");
        assert!(!retry_policy::is_retryable(Some(&replacement), &Default::default()));
        let cause = replacement.cause.expect("the original");
        assert_eq!((cause.message.as_str(), cause.stack_trace.as_str()), ("big", "at main"));
        assert!(cause.encoded_len() < 100);
    }

    #[test]
    fn truncation_keeps_the_source_before_the_message_and_limits_cause_depth() {
        let mut failure = application("m".repeat(2000));
        failure.source = "s".repeat(900);
        let cause = for_event(&failure, 1000).and_then(|failure| failure.cause).expect("it is too large");
        assert_eq!((cause.source.len(), cause.message.len()), (900, 78));

        let nested = |cause: Failure, _| Failure { cause: Some(Box::new(cause)), ..Default::default() };
        let failure = (0..50).fold(application("m".repeat(9000)), nested);
        let mut kept = for_event(&failure, 8000);
        let causes = std::iter::from_fn(|| {
            kept = kept.take()?.cause.map(|cause| *cause);
            kept.as_ref().map(drop)
        });
        assert_eq!(causes.count(), 1 + DEPTH_MAX, "the failure itself and its causes");
    }
}
