//! Checks durations sent by callers.

use prost_types::Duration;
use statemachine::time::{SECOND, TIMEOUT_MAX};

use super::{Checked, refuse};

/// Refuses a negative duration, and caps a duration above Temporal's maximum. The error is only the cause, for the
/// caller to put into a full message.
pub fn not_negative(duration: &mut Option<Duration>) -> Result<(), &'static str> {
    let Some(duration) = duration else { return Ok(()) };
    if duration.seconds < 0 || duration.nanos < 0 {
        return Err("negative duration");
    }
    if duration.seconds >= TIMEOUT_MAX / SECOND {
        *duration = Duration { seconds: TIMEOUT_MAX / SECOND, nanos: 0 };
    }
    Ok(())
}

/// Checks a timeout. `what` is the field's name in Temporal's message, such as `WorkflowRunTimeoutSeconds`.
pub fn timeout(what: &str, duration: &mut Option<Duration>) -> Checked {
    not_negative(duration).map_err(|cause| refuse(format!("An invalid {what} is set on request. cause: {cause}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negative_timeouts_are_refused_and_long_timeouts_capped() {
        let mut negative = Some(Duration { seconds: -1, nanos: 0 });
        let refused = timeout("WorkflowRunTimeoutSeconds", &mut negative).expect_err("negative");
        let text = "An invalid WorkflowRunTimeoutSeconds is set on request. cause: negative duration";
        assert_eq!(refused.message(), text);
        let mut long = Some(Duration { seconds: 31_536_000_000, nanos: 5 });
        timeout("WorkflowRunTimeoutSeconds", &mut long).expect("cut");
        assert_eq!(long, Some(Duration { seconds: 3_153_600_000, nanos: 0 }));
    }
}
