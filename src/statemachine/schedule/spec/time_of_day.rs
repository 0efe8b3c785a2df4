//! Times of day that a calendar has: the product of its hours, minutes and seconds.

use proto::temporal::api::schedule::v1::{Range, StructuredCalendarSpec};

pub const MINUTE: i64 = 60;
pub const HOUR: i64 = 60 * MINUTE;
pub const DAY: i64 = 24 * HOUR;

/// The matching hours, minutes and seconds as bit sets. Times are in seconds since midnight.
#[derive(Debug, Clone, Copy, Default)]
pub struct TimeOfDay {
    pub hours: u64,
    pub minutes: u64,
    pub seconds: u64,
}

impl TimeOfDay {
    pub const ALL: Self = Self { hours: (1 << 24) - 1, minutes: (1 << 60) - 1, seconds: (1 << 60) - 1 };

    pub fn new(spec: &StructuredCalendarSpec) -> Self {
        Self { hours: bits(&spec.hour), minutes: bits(&spec.minute), seconds: bits(&spec.second) }
    }

    pub fn contains(&self, time: i64) -> bool {
        has(self.seconds, time % MINUTE) && has(self.minutes, time / MINUTE % 60) && has(self.hours, time / HOUR)
    }

    /// Returns the first time at or after `from`.
    pub fn first(&self, from: i64) -> Option<i64> {
        let (hour, minute, second) = (from / HOUR, from / MINUTE % 60, from % MINUTE);
        let (first_minute, first_second) = (next(self.minutes, 0)?, next(self.seconds, 0)?);
        if has(self.hours, hour) {
            let second = next(self.seconds, second).filter(|_| has(self.minutes, minute));
            if let Some(second) = second {
                return Some(hour * HOUR + minute * MINUTE + second);
            }
            if let Some(minute) = next(self.minutes, minute + 1) {
                return Some(hour * HOUR + minute * MINUTE + first_second);
            }
        }
        Some(next(self.hours, hour + 1)? * HOUR + first_minute * MINUTE + first_second)
    }

    /// Returns the union of two sets of times, field by field.
    pub fn widen(self, other: Self) -> Self {
        Self {
            hours: self.hours | other.hours,
            minutes: self.minutes | other.minutes,
            seconds: self.seconds | other.seconds,
        }
    }

    /// Returns the longest unit (second, minute, hour or day) that an exclusion with these times can skip at once: if
    /// it excludes one time of `others`, it excludes all times of `others` in the same unit.
    pub fn unit_of(&self, others: Self) -> i64 {
        match others {
            _ if others.seconds & !self.seconds != 0 => 1,
            _ if others.minutes & !self.minutes != 0 => MINUTE,
            _ if others.hours & !self.hours != 0 => HOUR,
            _ => DAY,
        }
    }
}

/// Converts valid ranges to a bit set of their values.
pub fn bits(ranges: &[Range]) -> u64 {
    let values =
        ranges.iter().flat_map(|range| (range.start.max(0)..=range.end.min(59)).step_by(range.step.max(1) as usize));
    values.fold(0, |bits, value| bits | 1 << value)
}

pub fn has(bits: u64, value: i64) -> bool {
    bits >> value & 1 == 1
}

/// Returns the lowest set bit at or after `from`, which must be at most 60.
fn next(bits: u64, from: i64) -> Option<i64> {
    let rest = bits >> from;
    (rest != 0).then(|| from + i64::from(rest.trailing_zeros()))
}
