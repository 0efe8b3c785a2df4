//! A time zone: the offsets of a local clock from UTC. Times are seconds since the epoch.
//!
//! All replicas of a shard must compute the same offsets, so Cargo.toml pins the exact versions of the crate with the
//! built-in database and of the crate that reads TZif files.

use chrono::{DateTime, Offset, TimeZone as _};
use chrono_tz::Tz;
use tz::TimeZone;

use super::database::FILE_BYTES_MAX;

const DAY: i64 = 24 * 60 * 60;
/// Duration in seconds that is longer than any change of a clock, and within which no clock changes twice. A file that
/// breaks this assumption gets wrong times, but every search still moves forward.
pub const REACH: i64 = 2 * DAY;
/// Costs in steps of an entry's budget: parsing a file, and finding a span. Finding a span reads all leap seconds of the
/// file several times.
const PARSED_BYTES_PER_STEP: usize = 16;
const SPAN_STEPS: u64 = 20;
const LEAP_SECONDS_PER_STEP: usize = 4;

#[derive(Debug)]
pub enum Zone {
    BuiltIn(Tz),
    /// A TZif file, which the shard has stored or a client has sent, with the steps that parsing it took.
    File(Box<TimeZone>, u64),
}

/// A period during which a time zone's UTC offset is constant.
#[derive(Debug, Clone, Copy)]
pub struct Span {
    /// Seconds that the local clock is ahead of UTC.
    pub offset: i64,
    /// First second since the epoch after the span.
    pub end: i64,
    /// Whether the offset changes at the end.
    pub changes: bool,
}

impl Zone {
    /// Returns whether a name stands for UTC without being in the database.
    pub fn means_utc(name: &str) -> bool {
        matches!(name, "" | "Local")
    }

    /// Returns a zone of the built-in database.
    pub fn built_in(name: &str) -> Option<Self> {
        Self::means_utc(name).then_some(Tz::UTC).or_else(|| name.parse().ok()).map(Self::BuiltIn)
    }

    pub fn from_tzif(tzif: &[u8]) -> Option<Self> {
        Some(Self::File(parse(tzif).ok()?, parse_steps(tzif)))
    }

    /// Returns the budget steps that it took to prepare the zone.
    pub fn parse_steps(&self) -> u64 {
        match self {
            Self::BuiltIn(_) => 0,
            Self::File(_, steps) => *steps,
        }
    }

    /// Returns the budget steps that [`Zone::span`] takes at most.
    pub fn span_steps(&self) -> u64 {
        match self {
            Self::BuiltIn(_) => SPAN_STEPS,
            Self::File(zone, _) => SPAN_STEPS + ((**zone).as_ref().leap_seconds().len() / LEAP_SECONDS_PER_STEP) as u64,
        }
    }

    /// Returns the period from `from` on during which the UTC offset is constant. It is at most [`REACH`] long.
    pub fn span(&self, from: i64) -> Span {
        let offset = self.offset(from);
        let (mut same, mut other) = (from, from + REACH);
        if self.offset(other) == offset {
            return Span { offset, end: other, changes: false };
        }
        while other - same > 1 {
            let middle = same + (other - same) / 2;
            if self.offset(middle) == offset {
                same = middle;
            } else {
                other = middle;
            }
        }
        Span { offset, end: other, changes: true }
    }

    /// Returns whether a job that runs once at the local time of `second` must wait, because the clock will show that
    /// time again. Like Temporal, this holds only for zones that are not west of UTC; there, such a job runs twice
    /// (the golden scenario `schedule.matching_across_clock_changes`). Takes as many steps as [`Zone::span`].
    pub fn defers_to_second_pass(&self, second: i64) -> bool {
        let Span { offset, end, changes } = self.span(second);
        let later_offset = self.offset(end);
        changes && later_offset >= 0 && second + offset >= end + later_offset
    }

    /// Returns the seconds that the local clock is ahead of UTC.
    pub fn offset(&self, second: i64) -> i64 {
        let offset = match self {
            Self::BuiltIn(zone) => DateTime::from_timestamp(second, 0)
                .map_or(0, |time| zone.offset_from_utc_datetime(&time.naive_utc()).fix().local_minus_utc()),
            Self::File(zone, _) => offset_from_file(zone, second),
        };
        i64::from(offset).clamp(1 - DAY, DAY - 1)
    }
}

pub(super) fn parse(tzif: &[u8]) -> Result<Box<TimeZone>, String> {
    if tzif.len() > FILE_BYTES_MAX {
        return Err(format!("it has more than {FILE_BYTES_MAX} bytes"));
    }
    TimeZone::from_tz_data(tzif).map(Box::new).map_err(|error| error.to_string())
}

pub(super) fn parse_steps(tzif: &[u8]) -> u64 {
    (tzif.len() / PARSED_BYTES_PER_STEP) as u64
}

/// Returns the offset in seconds. Without a rule for later times, the last transition's offset stays.
fn offset_from_file(zone: &TimeZone, second: i64) -> i32 {
    let zone = zone.as_ref();
    if let Ok(found) = zone.find_local_time_type(second) {
        return found.ut_offset();
    }
    let last = zone.transitions().last().map_or(0, |transition| transition.local_time_type_index());
    zone.local_time_types().get(last).map_or(0, |found| found.ut_offset())
}
