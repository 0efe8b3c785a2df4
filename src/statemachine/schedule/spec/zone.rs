//! Time zones: the offsets of local clocks from UTC.
//!
//! All replicas of a shard must compute the same times. So the rules of the zones are compiled in, and Cargo.toml pins the
//! exact versions of both crates. Newer rules need a new format, like every change of what `apply` does; entries of older
//! formats keep the older rules of the zones that differ (as TZif files, which this module reads).

use chrono::{DateTime, Offset, TimeZone as _};
use chrono_tz::{Tz, TZ_VARIANTS};
use tz::TimeZone;

use super::time_of_day::DAY;
use crate::text::truncate;

/// Duration in seconds that is longer than any change of a clock, and within which no clock changes twice.
pub const REACH: i64 = 2 * DAY;
/// Maximum size of a zone's definition. Those of the time zone database have at most 4 kB.
const DATA_BYTES_MAX: usize = 16 * 1024;
const SUGGESTIONS_MAX: usize = 3;

#[derive(Debug)]
pub enum Zone {
    Named(Tz),
    /// A definition that the client sent (a TZif file).
    Data(Box<TimeZone>),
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
    /// Returns the zone that the TZif `data` defines or, without data, the zone called `name`. Errors begin with Go's
    /// message.
    pub fn new(name: &str, data: &[u8]) -> Result<Self, String> {
        if !data.is_empty() {
            let zone = (data.len() <= DATA_BYTES_MAX).then(|| TimeZone::from_tz_data(data).ok()).flatten();
            return zone.map(|zone| Self::Data(zone.into())).ok_or_else(|| "malformed time zone information".into());
        }
        match name {
            "" | "Local" => Ok(Self::Named(Tz::UTC)),
            name => name.parse().map(Self::Named).map_err(|_| unknown(name)),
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

    /// Returns the seconds that the local clock is ahead of UTC.
    fn offset(&self, second: i64) -> i64 {
        let offset = match self {
            Self::Named(zone) => DateTime::from_timestamp(second, 0)
                .map_or(0, |time| zone.offset_from_utc_datetime(&time.naive_utc()).fix().local_minus_utc()),
            Self::Data(zone) => offset_from_data(zone, second),
        };
        i64::from(offset).clamp(1 - DAY, DAY - 1)
    }
}

/// Returns the offset in seconds. Without a rule for later times, the last transition's offset stays.
fn offset_from_data(zone: &TimeZone, second: i64) -> i32 {
    let zone = zone.as_ref();
    if let Ok(found) = zone.find_local_time_type(second) {
        return found.ut_offset();
    }
    let last = zone.transitions().last().map_or(0, |transition| transition.local_time_type_index());
    zone.local_time_types().get(last).map_or(0, |found| found.ut_offset())
}

fn unknown(name: &str) -> String {
    let shown = truncate(name, 100);
    match nearest(shown).as_slice() {
        [] => format!("unknown time zone {shown} (names are those of the IANA database, such as Europe/Berlin)"),
        names => format!("unknown time zone {shown} (similar: {})", names.join(", ")),
    }
}

/// Returns the zone names closest to a misspelled zone or city name. One in five letters may differ.
fn nearest(name: &str) -> Vec<&'static str> {
    let name = name.to_lowercase();
    let distance = |zone: &Tz| {
        let zone = zone.name().to_lowercase();
        let city = zone.rsplit('/').next().unwrap_or_default();
        strsim::levenshtein(&name, &zone).min(strsim::levenshtein(&name, city))
    };
    let distances: Vec<_> = TZ_VARIANTS.iter().map(|zone| (distance(zone), zone.name())).collect();
    let least = distances.iter().map(|(distance, _)| *distance).min().unwrap_or_default();
    let near = distances.into_iter().filter(|(distance, _)| *distance == least && least <= name.len() / 5);
    near.map(|(_, zone)| zone).take(SUGGESTIONS_MAX).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn zones_keep_their_rules() {
        let needs = "replicas of two versions would compute other times: new rules need a new format (docs/upgrade.md)";
        assert_eq!(chrono_tz::IANA_TZDB_VERSION, "2025b", "{needs}");
    }
}
