//! Tests of specifications: the times that they match, and what is refused.

mod golden;
mod refusals;
mod search;

use chrono::{DateTime, NaiveDateTime};
use proto::temporal::api::schedule::v1::{CalendarSpec, IntervalSpec, Range, ScheduleSpec, StructuredCalendarSpec};

use super::field::ranges_mut;
use super::*;
use crate::Format;
use crate::time::{SECOND, duration};

fn cron(text: &str) -> ScheduleSpec {
    ScheduleSpec { cron_string: vec![text.into()], ..Default::default() }
}

fn every(interval: i64, phase: i64) -> ScheduleSpec {
    let interval = IntervalSpec { interval: Some(duration(interval)), phase: Some(duration(phase)) };
    ScheduleSpec { interval: vec![interval], ..Default::default() }
}

/// Reads a calendar such as `hour=9 day_of_week=wed`.
fn calendar(text: &str) -> CalendarSpec {
    let mut calendar = CalendarSpec::default();
    for (name, value) in text.split_whitespace().filter_map(|field| field.split_once('=')) {
        let field = match name {
            "second" => &mut calendar.second,
            "minute" => &mut calendar.minute,
            "hour" => &mut calendar.hour,
            "day_of_month" => &mut calendar.day_of_month,
            "month" => &mut calendar.month,
            "year" => &mut calendar.year,
            "day_of_week" => &mut calendar.day_of_week,
            name => panic!("no field {name}"),
        };
        *field = value.into();
    }
    calendar
}

/// Reads a time such as `2024-02-29T12:00`, in UTC.
fn at(text: &str) -> i64 {
    let text = if text.len() == "2024-02-29".len() { format!("{text}T00:00") } else { text.into() };
    let time = NaiveDateTime::parse_from_str(&text, "%Y-%m-%dT%H:%M")
        .or_else(|_| NaiveDateTime::parse_from_str(&text, "%Y-%m-%dT%H:%M:%S"))
        .expect("a time");
    time.and_utc().timestamp() * SECOND
}

/// Formats a time in the shortest form that [`at`] parses.
fn brief(nanos: i64) -> String {
    let text = DateTime::from_timestamp(nanos / SECOND, 0).expect("a time").format("%Y-%m-%dT%H:%M:%S").to_string();
    let text = text.strip_suffix(":00").unwrap_or(&text);
    text.strip_suffix("T00:00").unwrap_or(text).into()
}

impl Times {
    /// Returns the first time after `after`, if a search finds it among a million candidates.
    fn next(&self, after: i64) -> Option<Time> {
        let mut candidates = 0..1_000_000;
        match self.search(after, &mut |_| candidates.next().is_some()) {
            Next::Time(time) => Some(time),
            Next::NoneUntil(_) | Next::Never => None,
        }
    }
}

fn times_of(spec: &ScheduleSpec) -> Times {
    times_in(Format::NEWEST, spec)
}

fn times_in(format: Format, spec: &ScheduleSpec) -> Times {
    let times = Times::new(&canonical(spec).expect("it is valid"), "namespace-schedule", Rules::built_in(format));
    times.expect("no fault").expect("its zone is known")
}

/// Returns the times after `start` up to `end`, as ListScheduleMatchingTimes does.
fn matching(spec: &ScheduleSpec, start: &str, end: &str) -> Vec<String> {
    let (times, end) = (times_of(spec), at(end));
    let next = |after: i64| times.next(after).map(|time| time.nominal).filter(|time| *time <= end);
    std::iter::successors(next(at(start)), |last| next(*last)).map(brief).collect()
}
