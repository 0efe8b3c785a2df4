//! Compares matching times and canonical forms with a Temporal server's responses in the golden scenarios of the same
//! names.

use proto::temporal::api::schedule::v1::ScheduleSpec;

use super::*;
use crate::time::{HOUR, MINUTE, timestamp};

/// A specification, a range of times, and the times that match in it.
type Case = (ScheduleSpec, &'static str, &'static str, &'static str);

fn check(cases: impl IntoIterator<Item = Case>) {
    for (spec, start, end, expected) in cases {
        assert_eq!(matching(&spec, start, end).join(" "), expected, "{spec:?}");
    }
}

fn calendars(texts: &[&str]) -> ScheduleSpec {
    ScheduleSpec { calendar: texts.iter().map(|text| calendar(text)).collect(), ..Default::default() }
}

/// Returns a structured calendar of the ranges that a text calendar stands for, changed by `change`.
fn structured(text: &str, change: impl Fn(&mut StructuredCalendarSpec)) -> ScheduleSpec {
    let mut spec = canonical(&calendars(&[text])).expect("it is valid");
    change(&mut spec.structured_calendar[0]);
    spec
}

fn in_zone(zone: &str, spec: ScheduleSpec) -> ScheduleSpec {
    ScheduleSpec { timezone_name: zone.into(), ..spec }
}

fn excluding(text: &str, spec: ScheduleSpec) -> ScheduleSpec {
    let excluded = canonical(&calendars(&[text])).expect("it is valid").structured_calendar;
    ScheduleSpec { exclude_structured_calendar: excluded, ..spec }
}

#[test]
fn matching_intervals() {
    let (start, end) = ("2024-01-01", "2024-01-01T06:00");
    let hourly = every(HOUR, 0);
    let merged = ScheduleSpec {
        interval: [every(2 * HOUR, 0).interval, every(3 * HOUR, 0).interval].concat(),
        ..hourly.clone()
    };
    let bounded = ScheduleSpec {
        start_time: Some(timestamp(at("2024-01-01T02:00"))),
        end_time: Some(timestamp(at("2024-01-01T04:00"))),
        ..hourly.clone()
    };
    check([
        (every(2 * HOUR, 15 * MINUTE), start, end, "2024-01-01T00:15 2024-01-01T02:15 2024-01-01T04:15"),
        (merged, start, end, "2024-01-01T02:00 2024-01-01T03:00 2024-01-01T04:00 2024-01-01T06:00"),
        (every(70 * MINUTE, 0), start, "2024-01-01T03:10", "2024-01-01T00:50 2024-01-01T02:00 2024-01-01T03:10"),
        (bounded, start, end, "2024-01-01T02:00 2024-01-01T03:00 2024-01-01T04:00"),
        (every(168 * HOUR, 0), start, "2024-01-31", "2024-01-04 2024-01-11 2024-01-18 2024-01-25"),
        (ScheduleSpec::default(), start, end, ""),
        (hourly, "2024-01-02", "2024-01-01", ""),
    ]);
}

#[test]
fn matching_calendars() {
    let (start, end) = ("2024-01-01", "2024-12-31T23:59:59");
    let seconds = structured("hour=1 day_of_month=1 month=1", |calendar| {
        calendar.second = vec![Range { start: 10, end: 0, step: 0 }, Range { start: 50, end: 59, step: 4 }];
    });
    let both_kinds = ScheduleSpec {
        calendar: vec![calendar("month=7 day_of_month=4")],
        ..structured("month=10 day_of_month=3", |_| {})
    };
    check([
        (calendars(&["day_of_month=13 day_of_week=5"]), start, end, "2024-09-13 2024-12-13"),
        (
            calendars(&["month=2 day_of_month=29 hour=12"]),
            "2020-01-01",
            "2030-01-01",
            "2020-02-29T12:00 2024-02-29T12:00 2028-02-29T12:00",
        ),
        (
            calendars(&["day_of_month=31"]),
            start,
            end,
            "2024-01-31 2024-03-31 2024-05-31 2024-07-31 2024-08-31 2024-10-31 2024-12-31",
        ),
        (
            calendars(&["month=mar,December day_of_week=Sunday hour=6 day_of_month=1-7"]),
            start,
            end,
            "2024-03-03T06:00 2024-12-01T06:00",
        ),
        (
            calendars(&["hour=8-18/4 minute=*/30 day_of_month=1 month=5"]),
            start,
            "2024-05-01T13:00",
            "2024-05-01T08:00 2024-05-01T08:30 2024-05-01T12:00 2024-05-01T12:30",
        ),
        (seconds, start, end, "2024-01-01T01:00:10 2024-01-01T01:00:50 2024-01-01T01:00:54 2024-01-01T01:00:58"),
        (calendars(&["year=2025 month=1 day_of_month=1-2"]), "2023-01-01", "2030-01-01", "2025-01-01 2025-01-02"),
        (structured("hour=6", |calendar| calendar.day_of_month = Vec::new()), start, end, ""),
        (structured("month=1", |calendar| calendar.minute = Vec::new()), start, end, ""),
        (both_kinds, start, end, "2024-07-04 2024-10-03"),
    ]);
}

#[test]
fn matching_cron() {
    let (start, end) = ("2024-02-25", "2024-03-20");
    let sundays = "2024-03-03 2024-03-10 2024-03-17";
    check([
        (cron("15 6 * * 1"), start, "2024-03-05", "2024-02-26T06:15 2024-03-04T06:15"),
        (cron("0 0 1 * * 2025"), "2024-06-01", "2025-04-01", "2025-01-01 2025-02-01 2025-03-01 2025-04-01"),
        (cron("30 0 0 1 3 * *"), "2024-01-01", "2026-01-01", "2024-03-01T00:00:30 2025-03-01T00:00:30"),
        (cron("0 0 13 * 5"), "2024-01-01", "2025-01-01", "2024-09-13 2024-12-13"),
        (cron("0 0 * * 7"), start, end, sundays),
        (cron("0 0 * * 0"), start, end, sundays),
        (cron("@weekly"), start, end, sundays),
        (cron("0 12 * FEB-MAR tue,THU # comment"), start, "2024-03-05", "2024-02-27T12:00 2024-02-29T12:00"),
        (cron("@yearly"), "2023-06-01", "2026-01-01", "2024-01-01 2025-01-01 2026-01-01"),
        (cron("@monthly"), "2024-01-15", "2024-05-01", "2024-02-01 2024-03-01 2024-04-01 2024-05-01"),
        (cron("@daily"), "2024-02-27", "2024-03-02", "2024-02-28 2024-02-29 2024-03-01 2024-03-02"),
        (cron("@hourly"), "2024-02-27", "2024-02-27T02:00", "2024-02-27T01:00 2024-02-27T02:00"),
        (
            cron("@every 2h30m/10m"),
            "2024-02-27",
            "2024-02-27T05:10",
            "2024-02-27T00:10 2024-02-27T02:40 2024-02-27T05:10",
        ),
        (cron("CRON_TZ=Asia/Kolkata 30 5 * * *"), "2024-02-27", "2024-03-01", "2024-02-28 2024-02-29 2024-03-01"),
    ]);
}

#[test]
fn matching_across_clock_changes() {
    let hourly = |zone| in_zone(zone, cron("0 * * * *"));
    check([
        (
            in_zone("Europe/Berlin", cron("30 2 * * *")),
            "2024-03-29T12:00",
            "2024-04-02T12:00",
            "2024-03-30T01:30 2024-04-01T00:30 2024-04-02T00:30",
        ),
        (
            in_zone("America/New_York", cron("15 2 * * *")),
            "2024-03-08T12:00",
            "2024-03-12T12:00",
            "2024-03-09T07:15 2024-03-11T06:15 2024-03-12T06:15",
        ),
        (
            in_zone("America/New_York", cron("30 1 * * *")),
            "2024-11-01T12:00",
            "2024-11-04T12:00",
            "2024-11-02T05:30 2024-11-03T05:30 2024-11-03T06:30 2024-11-04T06:30",
        ),
        (
            hourly("Europe/Berlin"),
            "2024-03-30T23:00",
            "2024-03-31T03:00",
            "2024-03-31 2024-03-31T01:00 2024-03-31T02:00 2024-03-31T03:00",
        ),
        (
            hourly("America/New_York"),
            "2024-11-03T03:00",
            "2024-11-03T07:00",
            "2024-11-03T04:00 2024-11-03T05:00 2024-11-03T06:00 2024-11-03T07:00",
        ),
        (
            in_zone("America/Sao_Paulo", cron("0 0 * * *")),
            "2018-11-02T12:00",
            "2018-11-06T12:00",
            "2018-11-03T03:00 2018-11-05T02:00 2018-11-06T02:00",
        ),
        (
            in_zone("Europe/Berlin", every(HOUR, 0)),
            "2024-03-30T23:00",
            "2024-03-31T01:00",
            "2024-03-31 2024-03-31T01:00",
        ),
    ]);
}

#[test]
fn excluded_times() {
    let (start, end) = ("2024-06-03", "2024-06-10");
    check([
        (
            excluding("hour=* day_of_week=FRI-SAT", cron("0 9 * * *")),
            start,
            end,
            "2024-06-03T09:00 2024-06-04T09:00 2024-06-05T09:00 2024-06-06T09:00 2024-06-09T09:00",
        ),
        (
            excluding("hour=0-23 day_of_month=5", every(12 * HOUR, 0)),
            start,
            "2024-06-07",
            "2024-06-03T12:00 2024-06-04 2024-06-04T12:00 2024-06-06 2024-06-06T12:00 2024-06-07",
        ),
        (
            excluding("day_of_month=6", every(12 * HOUR, 0)),
            "2024-06-05",
            "2024-06-07",
            "2024-06-05T12:00 2024-06-06T12:00 2024-06-07",
        ),
        (excluding("second=* minute=* hour=*", every(12 * HOUR, 0)), start, end, ""),
    ]);
}

/// Writes a calendar with its ranges as `start-end/step`.
fn shown(mut calendar: StructuredCalendarSpec) -> String {
    let fields = ranges_mut(&mut calendar).map(|ranges| {
        let ranges: Vec<_> =
            ranges.iter().map(|range| format!("{}-{}/{}", range.start, range.end, range.step)).collect();
        ranges.join(",")
    });
    format!("{} #{}", fields.join(" "), calendar.comment)
}

#[test]
fn spec_is_shown_structured() {
    for (text, zone, expected) in [
        ("30 9-17/2 * * MON-FRI # office", "", "0-0/1 30-30/1 9-17/2 1-31/1 1-12/1 1-5/1  #office"),
        ("15 0 12 1 JAN * 2030", "", "15-15/1 0-0/1 12-12/1 1-1/1 1-1/1 0-6/1 2030-2030/1 #"),
        ("TZ=Europe/Berlin 0 0 * * *", "Europe/Berlin", "0-0/1 0-0/1 0-0/1 1-31/1 1-12/1 0-6/1  #"),
        ("@weekly", "", "0-0/1 0-0/1 0-0/1 1-31/1 1-12/1 0-0/1  #"),
        ("0 8,12 * * sat", "", "0-0/1 0-0/1 8-8/1,12-12/1 1-31/1 1-12/1 6-6/1  #"),
        ("0 0 * * 7", "", "0-0/1 0-0/1 0-0/1 1-31/1 1-12/1 0-0/1  #"),
    ] {
        let mut spec = canonical(&cron(text)).expect("it is valid");
        assert_eq!(spec.timezone_name, zone, "{text}");
        assert_eq!(canonical(&spec).as_ref(), Ok(&spec), "the canonical form stays");
        assert_eq!(spec.structured_calendar.pop().map(shown).as_deref(), Some(expected), "{text}");
        assert_eq!(spec, ScheduleSpec { timezone_name: zone.into(), ..Default::default() }, "nothing else is left");
    }
    let interval = canonical(&cron("@every 90s/30s")).expect("it is valid");
    assert_eq!(interval, every(90 * SECOND, 30 * SECOND));
}
