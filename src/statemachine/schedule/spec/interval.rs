//! Intervals: times that are a multiple of a duration after the epoch, plus a phase.

use proto::temporal::api::schedule::v1::IntervalSpec;

use super::time_of_day::{MINUTE, TimeOfDay};
use crate::time::{SECOND, nanos_or_zero};

/// Validates an interval. Error messages are Temporal's.
pub fn check(spec: &IntervalSpec) -> Result<(), String> {
    let (interval, phase) = (nanos_or_zero(spec.interval.as_ref()), nanos_or_zero(spec.phase.as_ref()));
    if interval < SECOND {
        return Err("interval is too small".into());
    }
    if phase < 0 {
        return Err("phase is negative".into());
    }
    if phase >= interval {
        return Err("phase cannot be greater than Interval".into());
    }
    Ok(())
}

/// A valid interval, in whole seconds.
#[derive(Debug)]
pub struct Interval {
    seconds: i64,
    phase: i64,
}

impl Interval {
    pub fn new(spec: &IntervalSpec) -> Self {
        let whole_seconds = |duration| nanos_or_zero(duration) / SECOND;
        Self { seconds: whole_seconds(spec.interval.as_ref()).max(1), phase: whole_seconds(spec.phase.as_ref()) }
    }

    /// Returns the first time at or after `from`, both in seconds since the epoch.
    pub fn first(&self, from: i64) -> i64 {
        from + (self.phase - from).rem_euclid(self.seconds)
    }

    /// Returns the times of day at which the interval can match, assuming a time zone offset of whole minutes.
    pub fn times_of_day(&self) -> TimeOfDay {
        let seconds = if self.seconds % MINUTE == 0 { 1 << (self.phase % MINUTE) } else { TimeOfDay::ALL.seconds };
        TimeOfDay { seconds, ..TimeOfDay::ALL }
    }
}
