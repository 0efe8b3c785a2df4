//! Parses durations and workflow statuses.

use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use statemachine::duration;
use statemachine::time::{HOUR, MINUTE, SECOND};

/// Parses an execution duration: a number of nanoseconds, a Go duration with days (`1d12h`, `-1.5h`, `300ms`) or `hh:mm:ss`. The
/// errors are Temporal's.
pub fn duration_nanos(text: &str) -> Result<i64, &'static str> {
    if let Ok(nanos) = text.parse::<i64>() {
        return Ok(nanos);
    }
    duration::parse(text).or_else(|_| clock_duration(text))
}

fn clock_duration(text: &str) -> Result<i64, &'static str> {
    const INVALID: &str = "invalid duration";
    let mut parts = text.splitn(3, ':');
    let mut next = || parts.next().and_then(|part| part.parse::<i64>().ok()).ok_or(INVALID);
    let (hours, minutes, seconds) = (next()?, next()?, next()?);
    if hours < 0 {
        return Err("invalid duration: hours must be a positive number");
    }
    if !(0..60).contains(&minutes) {
        return Err("invalid duration: minutes must be from 0 to 59");
    }
    if !(0..60).contains(&seconds) {
        return Err("invalid duration: seconds must be from 0 to 59");
    }
    hours.checked_mul(HOUR).and_then(|nanos| nanos.checked_add(minutes * MINUTE + seconds * SECOND)).ok_or(INVALID)
}

pub const STATUSES: [Status; 9] = [
    Status::Unspecified,
    Status::Running,
    Status::Completed,
    Status::Failed,
    Status::Canceled,
    Status::Terminated,
    Status::ContinuedAsNew,
    Status::TimedOut,
    Status::Paused,
];

/// Finds a status by its short or full name, in exact case.
pub(super) fn status(name: &str) -> Option<Status> {
    STATUSES.into_iter().find(|status| status_name(*status) == name || status.as_str_name() == name)
}

/// Returns the short name of a status, as used in queries and groups.
pub fn status_name(status: Status) -> &'static str {
    match status {
        Status::Unspecified => "Unspecified",
        Status::Running => "Running",
        Status::Completed => "Completed",
        Status::Failed => "Failed",
        Status::Canceled => "Canceled",
        Status::Terminated => "Terminated",
        Status::ContinuedAsNew => "ContinuedAsNew",
        Status::TimedOut => "TimedOut",
        Status::Paused => "Paused",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        for (text, nanos) in [
            ("0", 0),
            ("1900000000", 1_900_000_000),
            ("1900ms", 1_900_000_000),
            ("1h30m", 90 * MINUTE),
            ("1d12h", 36 * HOUR),
            ("1.5d", 36 * HOUR),
            ("-1.5h", -90 * MINUTE),
            ("+.5s", SECOND / 2),
            ("1.s", SECOND),
            ("2us", 2000),
            ("2µs", 2000),
            ("01:02:03", HOUR + 2 * MINUTE + 3 * SECOND),
            ("0:0:0", 0),
            ("100:00:00", 100 * HOUR),
        ] {
            assert_eq!(duration_nanos(text), Ok(nanos), "{text}");
        }
        for bad in ["abc", "1 hour", "1:2", "", "1", "h", "-", "1..5s", "1.2.3s", "9999999999d", "é"] {
            let expected = if bad == "1" { Ok(1) } else { Err("invalid duration") };
            assert_eq!(duration_nanos(bad), expected, "{bad}");
        }
        assert_eq!(duration_nanos("1:60:00"), Err("invalid duration: minutes must be from 0 to 59"));
        assert_eq!(duration_nanos("1:00:60"), Err("invalid duration: seconds must be from 0 to 59"));
        assert_eq!(duration_nanos("-1:00:00"), Err("invalid duration: hours must be a positive number"));
    }

    #[test]
    fn statuses() {
        assert_eq!(status("TimedOut"), Some(Status::TimedOut));
        assert_eq!(status("WORKFLOW_EXECUTION_STATUS_TIMED_OUT"), Some(Status::TimedOut));
        assert_eq!(status("Paused"), Some(Status::Paused));
        for bad in ["running", "RUNNING", "1", "TimeOut", ""] {
            assert_eq!(status(bad), None, "{bad}");
        }
    }
}
