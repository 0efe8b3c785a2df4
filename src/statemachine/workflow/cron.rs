//! Cron schedules of workflows: five fields, names, `@daily` and the like, `@every 5m`, and a `CRON_TZ=` or `TZ=`
//! prefix, as Temporal parses them (robfig/cron v3). A day matches if either of its two day fields matches, unless one
//! of them is `*`. When clocks are set back, times in the repeated hour occur twice.

use chrono::{DateTime, Datelike, LocalResult, NaiveDate, TimeZone, Utc};
use chrono_tz::Tz;

use crate::time::SECOND;
use crate::{duration, legacy, Format, Rule};

/// Number of days searched for a schedule's next time. A schedule with no match in five years (such as 30 February) has
/// no next time.
const DAYS_MAX: usize = 5 * 366;
/// The most budget steps that it takes to parse a cron schedule and find its next time.
pub const STEPS_MAX: usize = 500;
const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const DAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

#[derive(Debug, Clone, PartialEq)]
pub enum Cron {
    /// An `@every` interval in nanoseconds, counted from the run's start.
    Every(i64),
    Fields(Box<Fields>),
}

/// Validates a non-empty cron schedule. Error messages match Temporal's.
pub fn check(schedule: &str, format: Format) -> Result<(), &'static str> {
    let first = next(schedule, 0, 0, format).ok_or("invalid CronSchedule.")?;
    first.map(drop).ok_or("invalid CronSchedule, no time can be found to satisfy the schedule")
}

/// Returns the nanoseconds from `now` to the next time of a schedule.
pub fn wait(schedule: &str, start: i64, now: i64, format: Format) -> Option<i64> {
    Some(next(schedule, start, now, format)??.saturating_sub(now))
}

/// Returns a cron schedule's first time after `now`: `None` if the schedule is invalid, `Some(None)` if it has no such
/// time.
fn next(schedule: &str, start: i64, now: i64, format: Format) -> Option<Option<i64>> {
    let parse_interval =
        if format.has(Rule::CronIntervalIsExact) { parse_interval } else { legacy::cron::parse_interval };
    match format.has(Rule::CronAsInTemporal) {
        true => Some(Cron::parse(schedule, parse_interval)?.next(start, now, Fields::first_on)),
        false => Some(legacy::cron::parse(schedule)?.next(start, now, legacy::cron::first_on)),
    }
}

/// Finds the first matching minute of a day after a time.
type FirstOn = fn(&Fields, NaiveDate, DateTime<Utc>) -> Option<DateTime<Utc>>;

/// The five cron fields, each as a bit set of its matching values.
#[derive(Debug, Clone, PartialEq)]
pub struct Fields {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    pub(crate) any_day: bool,
    pub(crate) any_weekday: bool,
    zone: Tz,
}

impl Cron {
    /// Returns `None` if the text is not a valid schedule.
    pub(crate) fn parse(text: &str, parse_interval: fn(&str) -> Option<i64>) -> Option<Self> {
        let (zone, text) = split_zone(text.trim())?;
        if let Some(interval) = text.strip_prefix("@every ") {
            return Some(Self::Every(parse_interval(interval.trim())?.max(SECOND) / SECOND * SECOND));
        }
        let expanded = match text {
            "@yearly" | "@annually" => "0 0 1 1 *",
            "@monthly" => "0 0 1 * *",
            "@weekly" => "0 0 * * 0",
            "@daily" | "@midnight" => "0 0 * * *",
            "@hourly" => "0 * * * *",
            other => other,
        };
        let parts: Vec<&str> = expanded.split_whitespace().collect();
        let [minutes, hours, days, months, weekdays] = parts.as_slice() else { return None };
        Some(Self::Fields(Box::new(Fields {
            minutes: field(minutes, (0, 59), &[])?,
            hours: field(hours, (0, 23), &[])?,
            days: field(days, (1, 31), &[])?,
            months: field(months, (1, 12), &MONTHS)?,
            weekdays: field(weekdays, (0, 6), &DAYS)?,
            any_day: matches_any_day(days),
            any_weekday: matches_any_day(weekdays),
            zone,
        })))
    }

    /// Returns the first time after `now`, in whole seconds, for a run that started at `start`. Both are ns since the
    /// epoch.
    fn next(&self, start: i64, now: i64, first_on: FirstOn) -> Option<i64> {
        match self {
            Self::Every(interval) => {
                let passed = now.saturating_sub(start).max(0) / interval + 1;
                Some(start.saturating_add(passed.saturating_mul(*interval)))
            }
            Self::Fields(fields) => fields.next(now, first_on),
        }
    }
}

impl Fields {
    fn next(&self, now: i64, first_on: FirstOn) -> Option<i64> {
        let now = DateTime::<Utc>::from_timestamp(now.div_euclid(SECOND), 0)?;
        let local = now.with_timezone(&self.zone);
        let mut date = local.date_naive();
        for _ in 0..DAYS_MAX {
            if self.has_day(date) {
                if let Some(found) = first_on(self, date, now) {
                    return Some(found.timestamp() * SECOND);
                }
            }
            date = date.succ_opt()?;
        }
        None
    }

    fn has_day(&self, date: NaiveDate) -> bool {
        let day = self.days >> date.day() & 1 == 1;
        let weekday = self.weekdays >> date.weekday().num_days_from_sunday() & 1 == 1;
        let month = self.months >> date.month() & 1 == 1;
        month && if self.any_day || self.any_weekday { day && weekday } else { day || weekday }
    }

    /// Returns the matching minutes of a day. Local times that a clock change skips don't match.
    pub(crate) fn times_on(&self, date: NaiveDate) -> impl Iterator<Item = LocalResult<DateTime<Utc>>> + Clone + '_ {
        let hours = (0..24).filter(|hour| self.hours >> hour & 1 == 1);
        let minutes = hours.flat_map(|hour| {
            (0..60).filter(|minute| self.minutes >> minute & 1 == 1).map(move |minute| (hour, minute))
        });
        minutes
            .filter_map(move |(hour, minute)| Some(self.zone.from_local_datetime(&date.and_hms_opt(hour, minute, 0)?)))
            .map(|time| time.map(|time| time.with_timezone(&Utc)))
    }

    /// Returns the first matching minute of a day after `now`.
    fn first_on(&self, date: NaiveDate, now: DateTime<Utc>) -> Option<DateTime<Utc>> {
        let times = self.times_on(date);
        // When clocks are set back, an hour occurs twice. The times are sorted within each occurrence but not across
        // both, so each occurrence is searched separately.
        let first_pass = times.clone().filter_map(LocalResult::earliest).find(|time| *time > now);
        let second_pass = times.filter_map(LocalResult::latest).find(|time| *time > now);
        first_pass.into_iter().chain(second_pass).min()
    }
}

/// Returns whether a day field places no condition on the day: one of its items is `*` or `*/1`.
fn matches_any_day(field: &str) -> bool {
    field.split(',').any(|item| match item.split_once('/') {
        Some((range, step)) => matches!(range, "*" | "?") && step.parse() == Ok(1),
        None => matches!(item, "*" | "?"),
    })
}

pub(crate) fn split_zone(text: &str) -> Option<(Tz, &str)> {
    for prefix in ["CRON_TZ=", "TZ="] {
        if let Some(rest) = text.strip_prefix(prefix) {
            let (name, rest) = rest.split_once(' ')?;
            let zone = match name {
                "" | "Local" => Tz::UTC,
                name => name.parse().ok()?,
            };
            return Some((zone, rest.trim()));
        }
    }
    Some((Tz::UTC, text))
}

/// Parses a field: a list of `*`, values and ranges, each with an optional step.
fn field(text: &str, range: (u32, u32), names: &[&str]) -> Option<u64> {
    let (least, most) = range;
    let value = |text: &str| -> Option<u32> {
        let lower = text.to_ascii_lowercase();
        if let Some(at) = names.iter().position(|name| *name == lower) {
            return Some(at as u32 + least);
        }
        text.parse().ok()
    };
    let mut bits = 0u64;
    for item in text.split(',').filter(|item| !item.is_empty()) {
        let (range, step) = match item.split_once('/') {
            Some((range, step)) => (range, Some(step.parse::<u32>().ok().filter(|step| *step > 0)?)),
            None => (item, None),
        };
        let (from, to) = match range {
            "*" | "?" => (least, most),
            range => match range.split_once('-') {
                Some((from, to)) => (value(from)?, value(to)?),
                None => {
                    let from = value(range)?;
                    (from, if step.is_some() { most } else { from })
                }
            },
        };
        if from < least || to > most || from > to {
            return None;
        }
        (from..=to).step_by(step.unwrap_or(1) as usize).for_each(|bit| bits |= 1 << bit);
    }
    (bits != 0).then_some(bits)
}

/// Parses the interval after `@every`. Unlike the intervals of Temporal Schedules, it has no unit for days.
fn parse_interval(text: &str) -> Option<i64> {
    duration::parse(text).ok().filter(|_| !text.contains('d'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(text: &str, now: &str) -> String {
        next_in(Format::V2, text, now)
    }

    fn next_in(format: Format, text: &str, now: &str) -> String {
        let now = DateTime::parse_from_rfc3339(now).expect("a time").timestamp() * SECOND;
        let next = super::next(text, now, now, format).expect("a schedule").expect("a next time");
        DateTime::<Utc>::from_timestamp(next / SECOND, 0).expect("a time").to_rfc3339()
    }

    #[test]
    fn schedules_find_their_next_time() {
        for (text, now, expected) in [
            ("* * * * *", "2026-11-22T10:00:00Z", "2026-11-22T10:01:00+00:00"),
            ("*/15 9-17 * * mon-fri", "2026-11-20T17:50:00Z", "2026-11-23T09:00:00+00:00"),
            ("0 12 1,15 * 3", "2026-11-22T00:00:00Z", "2026-11-25T12:00:00+00:00"),
            ("@daily", "2026-11-22T00:00:00Z", "2026-11-23T00:00:00+00:00"),
            ("@every 90s", "2026-11-22T10:00:00Z", "2026-11-22T10:01:30+00:00"),
            ("CRON_TZ=Europe/Berlin 30 2 29 3 *", "2026-01-01T00:00:00Z", "2027-03-29T00:30:00+00:00"),
            ("0 0 29 2 *", "2026-01-01T00:00:00Z", "2028-02-29T00:00:00+00:00"),
        ] {
            assert_eq!(next(text, now), expected, "{text} after {now}");
        }
    }

    #[test]
    fn an_interval_with_a_fraction_is_exact_from_the_third_format_on() {
        let seconds = |format| wait("@every 4.1m", 0, 0, format).map(|nanos| nanos / SECOND);
        assert_eq!(Format::ALL.map(seconds), [Some(245), Some(245), Some(246)]);
        assert_eq!(Format::ALL.map(|format| wait("@every 1d", 0, 0, format)), [None; 3]);
    }

    #[test]
    fn invalid_schedules_are_refused() {
        for text in
            ["", "never", "* * * *", "60 * * * *", "* * 0 * *", "5-1 * * * *", "*/0 * * * *", "@every", "@every x"]
        {
            assert_eq!(Cron::parse(text, parse_interval), None, "{text}");
        }
    }

    #[test]
    fn a_schedule_runs_in_both_passes_of_a_repeated_hour() {
        let berlin = "CRON_TZ=Europe/Berlin */5 * * * *";
        for (now, expected) in [
            ("2027-10-31T00:10:20Z", "2027-10-31T00:15:00+00:00"),
            ("2027-10-31T00:55:00Z", "2027-10-31T01:00:00+00:00"),
            ("2027-10-31T01:55:00Z", "2027-10-31T02:00:00+00:00"),
        ] {
            assert_eq!(next(berlin, now), expected, "after {now}");
        }
        let half_past_two = "CRON_TZ=Europe/Berlin 30 2 * * *";
        assert_eq!(next(half_past_two, "2027-10-31T00:30:00Z"), "2027-10-31T01:30:00+00:00", "both times count");
        assert_eq!(next_in(Format::V1, berlin, "2027-10-31T00:10:20Z"), "2027-10-31T01:00:00+00:00");
    }

    #[test]
    fn day_of_month_or_weekday_may_match_unless_one_is_a_wildcard() {
        for (text, expected) in [
            ("0 0 */2 * mon", "2026-11-23T00:00:00+00:00"),
            ("0 0 */1 * mon", "2026-11-23T00:00:00+00:00"),
            ("0 0 13 * *", "2026-12-13T00:00:00+00:00"),
            ("0 0 13 * 1,*", "2026-12-13T00:00:00+00:00"),
            ("0 0 13 * */3", "2026-11-25T00:00:00+00:00"),
        ] {
            assert_eq!(next(text, "2026-11-22T10:00:00Z"), expected, "{text}");
        }
        assert_eq!(next_in(Format::V1, "0 0 13 * */3", "2026-11-22T10:00:00Z"), "2026-12-13T00:00:00+00:00");
    }

    #[test]
    fn temporals_special_forms_are_accepted_from_the_second_format_on() {
        for (text, expected) in [
            ("@every 500ms", "2026-11-22T10:00:01+00:00"),
            ("@every 0s", "2026-11-22T10:00:01+00:00"),
            ("@every -5m", "2026-11-22T10:00:01+00:00"),
            ("@every 2000000us", "2026-11-22T10:00:02+00:00"),
            ("5, * * * *", "2026-11-22T10:05:00+00:00"),
            ("CRON_TZ= 0 12 * * *", "2026-11-22T12:00:00+00:00"),
        ] {
            assert_eq!(next(text, "2026-11-22T10:00:00Z"), expected, "{text}");
            assert_eq!(legacy::cron::parse(text), None, "{text}");
        }
    }
}
