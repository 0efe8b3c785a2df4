//! Cron schedules of workflows in formats 1 and 2, which search the built-in time zone database day by day.
//!
//! Before `Rule::CronAsInTemporal`, the parser accepts less than Temporal's, a day field that begins with `*` places no
//! condition on the day, and the search can skip the first pass of a repeated hour.

use chrono::{DateTime, Duration, LocalResult, NaiveDate, TimeZone, Utc};
use chrono_tz::Tz;

use crate::time::SECOND;
use crate::workflow::cron::{Cron, DAYS_MAX, Fields, split_zone};
use crate::{Format, Rule};

/// Returns `None` if the text is not a valid schedule.
pub fn parse(text: &str) -> Option<Cron> {
    if ["CRON_TZ= ", "TZ= ", "CRON_TZ=Local ", "TZ=Local "].iter().any(|zone| text.trim().starts_with(zone)) {
        return None;
    }
    let (_, times) = split_zone(text.trim())?;
    match Cron::parse(times, parse_interval)? {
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

/// Returns the first time after `now` before `Rule::RepeatedTimeRunsOnce`. Both are nanoseconds since the epoch.
pub fn next(fields: &Fields, zone: Tz, now: i64, format: Format) -> Option<i64> {
    let now = DateTime::<Utc>::from_timestamp(now.div_euclid(SECOND), 0)?;
    let mut date = now.with_timezone(&zone).date_naive();
    for _ in 0..DAYS_MAX {
        if fields.has_day(date) {
            let times = times_on(fields, zone, date);
            let found = match format.has(Rule::CronAsInTemporal) {
                true => first_in_both_passes(times, now),
                false => first_by_local_clock(times, now),
            };
            if let Some(found) = found {
                return Some(found.timestamp() * SECOND);
            }
        }
        date = date.succ_opt()?;
    }
    None
}

/// The times at which the local clock shows a minute: none, one or two.
type Minute = LocalResult<DateTime<Utc>>;

/// Returns the matching minutes of a day. Local times that a clock change skips don't match.
fn times_on(fields: &Fields, zone: Tz, date: NaiveDate) -> impl Iterator<Item = Minute> + Clone + '_ {
    let hours = (0..24).filter(|hour| fields.hours >> hour & 1 == 1);
    let minutes = hours
        .flat_map(|hour| (0..60).filter(|minute| fields.minutes >> minute & 1 == 1).map(move |minute| (hour, minute)));
    minutes
        .filter_map(move |(hour, minute)| Some(zone.from_local_datetime(&date.and_hms_opt(hour, minute, 0)?)))
        .map(|time| time.map(|time| time.with_timezone(&Utc)))
}

/// Returns the first matching minute of a day after `now`.
fn first_in_both_passes(times: impl Iterator<Item = Minute> + Clone, now: DateTime<Utc>) -> Option<DateTime<Utc>> {
    // When clocks are set back, an hour occurs twice. The times are sorted within each occurrence but not across both,
    // so each occurrence is searched separately.
    let first_pass = times.clone().filter_map(LocalResult::earliest).find(|time| *time > now);
    let second_pass = times.filter_map(LocalResult::latest).find(|time| *time > now);
    first_pass.into_iter().chain(second_pass).min()
}

/// Returns the first matching minute of a day, by the local clock, that is after `now`.
fn first_by_local_clock(times: impl Iterator<Item = Minute>, now: DateTime<Utc>) -> Option<DateTime<Utc>> {
    times.filter_map(|time| time.earliest().filter(|first| *first > now).or(time.latest())).find(|time| *time > now)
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
