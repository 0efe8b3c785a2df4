//! Cron schedules of workflows: five fields, names, `@daily` and the like, `@every 5m`, and a `CRON_TZ=` or `TZ=`
//! prefix, as Temporal parses them (robfig/cron v3). A day matches if either of its two day fields matches, unless one
//! of them is `*`. Clock changes have the same effect as on the calendars of schedules.

use chrono::{DateTime, Datelike, NaiveDate};

use crate::budget::Budget;
use crate::reject::Decided;
use crate::time::SECOND;
use crate::time_zones::{REACH, Rules, Zone};
use crate::{Context, Fault, Format, Reject, Rule, duration, legacy};

/// Number of days searched for a schedule's next time. A schedule with no match in five years (such as 30 February) has
/// no next time.
pub(crate) const DAYS_MAX: usize = 5 * 366;
/// Budget steps for parsing a cron schedule. The search for its next time counts its own steps.
pub const STEPS_MAX: usize = 500;
const DAYS_PER_STEP: i64 = 4;
const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
/// Temporal's messages for a schedule that cannot be parsed, and for one that never matches.
const INVALID: &str = "invalid CronSchedule.";
const NEVER: &str = "invalid CronSchedule, no time can be found to satisfy the schedule";
const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const DAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

#[derive(Debug, Clone, PartialEq)]
pub enum Cron {
    /// An `@every` interval in nanoseconds, counted from the run's start.
    Every(i64),
    Fields(Box<Fields>),
}

/// Validates a non-empty cron schedule without reading a shard. A zone name that a shard may have stored passes here,
/// and [`first_wait`] checks it.
pub fn check(schedule: &str, format: Format) -> Result<(), &'static str> {
    let schedule = match split_zone(schedule.trim()) {
        Some((name, times)) if format.has(Rule::TimeZonesAreData) && !Rules::always_have(name) => {
            &format!("TZ=UTC {times}")
        }
        _ => schedule,
    };
    verdict(next(schedule, 0, 0, Rules::built_in(format), &Budget::default()).map_err(|_| INVALID)?)
}

/// Validates a non-empty cron schedule with the shard's time zones.
pub fn check_in(ctx: &Context<'_, '_>, schedule: &str) -> Result<Result<(), &'static str>, Fault> {
    Ok(verdict(next(schedule, 0, 0, Rules::of_entry(ctx), &ctx.txn.budget)?))
}

fn verdict(first: Option<Option<i64>>) -> Result<(), &'static str> {
    first.ok_or(INVALID)?.map(drop).ok_or(NEVER)
}

/// Returns the nanoseconds until the first time of a new workflow's schedule. Refuses an unknown time zone.
pub fn first_wait(ctx: &Context<'_, '_>, schedule: &str) -> Decided<i64> {
    match next(schedule, ctx.now, ctx.now, Rules::of_entry(ctx), &ctx.txn.budget)? {
        None if ctx.has(Rule::TimeZonesAreData) => Err(Reject::invalid_argument(INVALID).into()),
        first => Ok(first.flatten().map_or(0, |first| first.saturating_sub(ctx.now))),
    }
}

/// Returns the nanoseconds until the next time of a schedule, for a run that started at `start`.
pub fn next_wait(ctx: &Context<'_, '_>, schedule: &str, start: i64) -> Result<Option<i64>, Fault> {
    if schedule.is_empty() {
        return Ok(None);
    }
    wait(schedule, start, ctx.now, Rules::of_entry(ctx), &ctx.txn.budget)
}

/// Returns the nanoseconds from `now` to the next time of a schedule.
pub fn wait(schedule: &str, start: i64, now: i64, rules: Rules<'_>, budget: &Budget) -> Result<Option<i64>, Fault> {
    Ok(next(schedule, start, now, rules, budget)?.flatten().map(|next| next.saturating_sub(now)))
}

/// Returns a cron schedule's first time after `now`, for a run that started at `start`: `None` if the schedule is
/// invalid, `Some(None)` if it has no such time. Times are nanoseconds since the epoch.
fn next(schedule: &str, start: i64, now: i64, rules: Rules<'_>, budget: &Budget) -> Result<Option<Option<i64>>, Fault> {
    let format = rules.format;
    let parse_interval =
        if format.has(Rule::CronIntervalIsExact) { parse_interval } else { legacy::cron::parse_interval };
    let Some((name, times)) = split_zone(schedule.trim()) else { return Ok(None) };
    let cron = match format.has(Rule::CronAsInTemporal) {
        true => Cron::parse(times, parse_interval),
        false => legacy::cron::parse(schedule),
    };
    let (Some(cron), Some(zone)) = (cron, rules.zone(name)?) else { return Ok(None) };
    budget.spend_steps(zone.parse_steps() as usize)?;
    Ok(Some(match (cron, zone) {
        (Cron::Every(interval), _) => {
            let passed = now.saturating_sub(start).max(0) / interval + 1;
            Some(start.saturating_add(passed.saturating_mul(interval)))
        }
        (Cron::Fields(fields), Zone::BuiltIn(zone)) if !format.has(Rule::RepeatedTimeRunsOnce) => {
            legacy::cron::next(&fields, zone, now, format)
        }
        (Cron::Fields(fields), zone) => {
            fields.first(&zone, now.div_euclid(SECOND) + 1, budget)?.map(|second| second.saturating_mul(SECOND))
        }
    }))
}

/// The five cron fields, each as a bit set of its matching values.
#[derive(Debug, Clone, PartialEq)]
pub struct Fields {
    pub(crate) minutes: u64,
    pub(crate) hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    pub(crate) any_day: bool,
    pub(crate) any_weekday: bool,
}

impl Cron {
    /// Parses what follows the time zone. Returns `None` if the text is not a valid schedule.
    pub(crate) fn parse(text: &str, parse_interval: fn(&str) -> Option<i64>) -> Option<Self> {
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
        })))
    }
}

impl Fields {
    /// Returns the first matching second at or after `from`. The fields match local times, so the search proceeds in
    /// spans during which the zone's UTC offset is constant.
    fn first(&self, zone: &Zone, mut from: i64, budget: &Budget) -> Result<Option<i64>, Fault> {
        let last_day = from.div_euclid(DAY) + DAYS_MAX as i64;
        loop {
            let span = zone.span(from);
            let local = self.first_local(from + span.offset, last_day);
            let days = local.map_or(last_day, |local| local.div_euclid(DAY)) - from.div_euclid(DAY);
            budget.spend_steps(2 * zone.span_steps() as usize + (days.max(0) / DAYS_PER_STEP) as usize)?;
            let Some(local) = local else { return Ok(None) };
            from = match local - span.offset {
                // A job that also runs an hour earlier keeps running through the repeated hour.
                second if second < span.end && zone.defers_to_second_pass(second) && !self.has(local - HOUR) => {
                    second + 1
                }
                second if second < span.end => return Ok(Some(second)),
                _ if span.changes => span.end,
                // The UTC offset may change before `later`, but by less than `REACH`, so no match is missed.
                later => span.end.max(later - REACH),
            };
        }
    }

    /// Returns the first matching local time at or after `from`, up to the day with the number `last_day`.
    fn first_local(&self, from: i64, last_day: i64) -> Option<i64> {
        let mut days = (from.div_euclid(DAY)..=last_day).map(|day| day * DAY).filter(|day| self.has_day_of(*day));
        days.find_map(|day| {
            let hours = (0..24).filter(|hour| self.hours >> hour & 1 == 1).map(|hour| day + hour * HOUR);
            hours.filter(|hour| hour + HOUR > from).find_map(|hour| {
                let minutes = (0..60).filter(|minute| self.minutes >> minute & 1 == 1);
                minutes.map(|minute| hour + minute * MINUTE).find(|local| *local >= from)
            })
        })
    }

    /// Returns whether the fields match the minute of a local time.
    fn has(&self, local: i64) -> bool {
        let time = local.rem_euclid(DAY);
        self.hours >> (time / HOUR) & 1 == 1
            && self.minutes >> (time % HOUR / MINUTE) & 1 == 1
            && self.has_day_of(local)
    }

    fn has_day_of(&self, local: i64) -> bool {
        DateTime::from_timestamp(local, 0).is_some_and(|time| self.has_day(time.date_naive()))
    }

    pub(crate) fn has_day(&self, date: NaiveDate) -> bool {
        let day = self.days >> date.day() & 1 == 1;
        let weekday = self.weekdays >> date.weekday().num_days_from_sunday() & 1 == 1;
        let month = self.months >> date.month() & 1 == 1;
        month && if self.any_day || self.any_weekday { day && weekday } else { day || weekday }
    }
}

/// Returns whether a day field places no condition on the day: one of its items is `*` or `*/1`.
fn matches_any_day(field: &str) -> bool {
    field.split(',').any(|item| match item.split_once('/') {
        Some((range, step)) => matches!(range, "*" | "?") && step.parse() == Ok(1),
        None => matches!(item, "*" | "?"),
    })
}

/// Splits a schedule into the name of its time zone, which is empty for UTC, and the rest.
pub(crate) fn split_zone(text: &str) -> Option<(&str, &str)> {
    match text.strip_prefix("CRON_TZ=").or_else(|| text.strip_prefix("TZ=")) {
        Some(named) => named.split_once(' ').map(|(name, rest)| (name, rest.trim())),
        None => Some(("", text)),
    }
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
    use chrono::Utc;

    use super::*;

    /// Returns the next time, on which formats 2 and 3 must agree.
    fn next(text: &str, now: &str) -> String {
        let next = next_in(Format::V3, text, now);
        assert_eq!(next_in(Format::V2, text, now), next, "{text} after {now}");
        next
    }

    fn wait(text: &str, start: i64, now: i64, format: Format) -> Option<i64> {
        super::wait(text, start, now, Rules::built_in(format), &Budget::default()).expect("no fault")
    }

    fn next_in(format: Format, text: &str, now: &str) -> String {
        let now = DateTime::parse_from_rfc3339(now).expect("a time").timestamp() * SECOND;
        let next = now + wait(text, now, now, format).expect("a next time");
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
        assert_eq!(Format::ALL.map(seconds), [Some(245), Some(245), Some(246), Some(246), Some(246)]);
        assert_eq!(Format::ALL.map(|format| wait("@every 1d", 0, 0, format)), [None; 5]);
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
        assert_eq!(next_in(Format::V1, berlin, "2027-10-31T00:10:20Z"), "2027-10-31T01:00:00+00:00");
    }

    #[test]
    fn a_nightly_job_east_of_utc_runs_only_in_the_second_pass_from_the_third_format_on() {
        let berlin = "CRON_TZ=Europe/Berlin 30 2 * * *";
        assert_eq!(next_in(Format::V3, berlin, "2027-10-30T12:00:00Z"), "2027-10-31T01:30:00+00:00");
        assert_eq!(next_in(Format::V2, berlin, "2027-10-30T12:00:00Z"), "2027-10-31T00:30:00+00:00");
        assert_eq!(next(berlin, "2027-10-31T00:30:00Z"), "2027-10-31T01:30:00+00:00");
        assert_eq!(next(berlin, "2027-10-31T01:30:00Z"), "2027-11-01T01:30:00+00:00");
        let new_york = "CRON_TZ=America/New_York 30 1 * * *";
        assert_eq!(next(new_york, "2027-11-06T12:00:00Z"), "2027-11-07T05:30:00+00:00");
        assert_eq!(next(new_york, "2027-11-07T05:30:00Z"), "2027-11-07T06:30:00+00:00");
    }

    #[test]
    fn the_searches_of_both_formats_agree_around_clock_changes() {
        let days =
            [("America/New_York", "2024-03-09"), ("America/Havana", "2024-11-02"), ("Pacific/Apia", "2011-12-29")];
        for (zone, day) in days {
            for (times, hour) in ["*/20 * * * *", "30 0-2 * * *", "0 0 * * 0", "15 2 10 3 *"].iter().zip([0, 0, 6, 9]) {
                let text = format!("TZ={zone} {times}");
                let mut now = format!("{day}T0{hour}:00:00Z");
                for _ in 0..if hour == 0 { 150 } else { 10 } {
                    now = next(&text, &now);
                }
            }
        }
    }

    #[test]
    fn a_zone_name_is_left_to_the_shard_from_the_third_format_on() {
        assert_eq!(
            Format::ALL.map(|format| check("TZ=New/Town @daily", format)),
            [Err(INVALID), Err(INVALID), Ok(()), Ok(()), Ok(())]
        );
        assert_eq!(check("TZ=New/Town 0 0 30 2 *", Format::V3), Err(NEVER));
        assert_eq!(check("TZ=New/Town TZ=UTC @daily", Format::V3), Err(INVALID));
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
