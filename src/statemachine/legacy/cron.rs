//! Cron schedules of workflows before `Rule::CronAsInTemporal`. The parser accepts less than Temporal's, a day field that
//! begins with `*` places no condition on the day, and the search can skip the first pass of a repeated hour.

use chrono::{DateTime, Duration, NaiveDate, Utc};

use crate::time::SECOND;
use crate::workflow::cron::{split_zone, Cron, Fields};

/// Returns `None` if the text is not a valid schedule.
pub fn parse(text: &str) -> Option<Cron> {
    if ["CRON_TZ= ", "TZ= ", "CRON_TZ=Local ", "TZ=Local "].iter().any(|zone| text.trim().starts_with(zone)) {
        return None;
    }
    let (_, times) = split_zone(text.trim())?;
    match Cron::parse(text, parse_interval)? {
        every @ Cron::Every(_) => is_interval(times.strip_prefix("@every ")?.trim()).then_some(every),
        Cron::Fields(mut fields) => {
            let parts: Vec<&str> = times.split_whitespace().collect();
            if parts.iter().flat_map(|part| part.split(',')).any(str::is_empty) {
                return None;
            }
            // Nicknames such as `@daily` have no day fields to adjust, and mean the same in all formats.
            if let [_, _, days, _, weekdays] = parts.as_slice() {
                fields.any_day = days.starts_with(['*', '?']);
                fields.any_weekday = weekdays.starts_with(['*', '?']);
            }
            Some(Cron::Fields(fields))
        }
    }
}

/// Returns whether a duration has no sign and no unit below a millisecond, and lasts at least a second.
fn is_interval(text: &str) -> bool {
    !text.contains(['+', '-', 'u', 'µ', 'μ', 'n']) && parse_interval(text).is_some_and(|nanos| nanos >= SECOND)
}

/// Returns the first matching minute of a day, by the local clock, that is after `now`.
pub fn first_on(fields: &Fields, date: NaiveDate, now: DateTime<Utc>) -> Option<DateTime<Utc>> {
    let mut times =
        fields.times_on(date).filter_map(|time| time.earliest().filter(|first| *first > now).or(time.latest()));
    times.find(|time| *time > now)
}

/// Parses the interval after `@every` before `Rule::CronIntervalIsExact`. Floating point makes some intervals a second too short.
pub fn parse_interval(text: &str) -> Option<i64> {
    let (sign, text) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    if text == "0" {
        return Some(0);
    }
    let (mut total, mut rest) = (0i64, text);
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|letter: char| !letter.is_ascii_digit() && letter != '.')?);
        let number: f64 = number.parse().ok()?;
        let (unit, tail) = tail.split_at(tail.find(|letter: char| letter.is_ascii_digit()).unwrap_or(tail.len()));
        let unit = match unit {
            "h" => Duration::hours(1),
            "m" => Duration::minutes(1),
            "s" => Duration::seconds(1),
            "ms" => Duration::milliseconds(1),
            "us" | "µs" | "μs" => Duration::microseconds(1),
            "ns" => Duration::nanoseconds(1),
            _ => return None,
        };
        total = total.checked_add((number * unit.num_nanoseconds()? as f64) as i64)?;
        rest = tail;
    }
    (!text.is_empty()).then_some(sign * total)
}
