//! Tests the search for schedule times with random specifications and texts, and at its limits.

use chrono::{Datelike, LocalResult, Offset, TimeDelta, TimeZone, Timelike};
use chrono_tz::Tz;

use super::*;
use crate::time::{DAY, HOUR, MINUTE, timestamp};
use crate::time_zones::examples::tzif;

/// Numbers that look random (an xorshift generator).
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 16) as usize % bound
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }
}

/// Zones with days on which they change their clocks, some by half an hour or a whole day.
const CHANGES: [(&str, &str); 9] = [
    ("Europe/Berlin", "2024-03-31"),
    ("Europe/Berlin", "2024-10-27"),
    ("America/New_York", "2024-11-03"),
    ("America/Sao_Paulo", "2018-11-04"),
    ("Australia/Lord_Howe", "2024-04-07"),
    ("Australia/Lord_Howe", "2024-10-06"),
    ("Pacific/Apia", "2011-12-30"),
    ("Africa/Casablanca", "2024-04-14"),
    ("UTC", "2024-02-29"),
];

fn random_calendar(random: &mut Random, seconds: &str) -> CalendarSpec {
    let minute = random.pick(&["0", "30", "*/20", "5-10,59", "*"]);
    let hour = random.pick(&["0", "1", "2-3", "*/5", "*", "23"]);
    let weekday = random.pick(&["*", "*", "FRI-7", "1/2", "7"]);
    let day = random.pick(&["*", "*", "*/2", "1-15", "29-31"]);
    calendar(&format!("second={seconds} minute={minute} hour={hour} day_of_week={weekday} day_of_month={day}"))
}

fn random_spec(random: &mut Random, seconds: &str) -> ScheduleSpec {
    let interval = random.pick(&[MINUTE, 7 * MINUTE, 90 * MINUTE, DAY]);
    ScheduleSpec {
        interval: if random.below(4) == 0 {
            every(interval, interval / 2 / MINUTE * MINUTE).interval
        } else {
            Vec::new()
        },
        calendar: (0..random.below(4)).map(|_| random_calendar(random, seconds)).collect(),
        exclude_structured_calendar: {
            let excluded = (0..random.below(3)).map(|_| random_calendar(random, seconds)).collect();
            canonical(&ScheduleSpec { calendar: excluded, ..Default::default() })
                .expect("it is valid")
                .structured_calendar
        },
        jitter: Some(duration(random.pick(&[0, HOUR]))),
        ..Default::default()
    }
}

/// Reference implementation: returns whether a second matches a specification, by checking its local time field by
/// field.
fn matches(spec: &ScheduleSpec, zone: Tz, second: i64) -> bool {
    let local = DateTime::from_timestamp(second, 0).expect("a time").with_timezone(&zone);
    let comes_again = match zone.from_local_datetime(&local.naive_local()) {
        LocalResult::Ambiguous(_, again) => again > local && again.offset().fix().local_minus_utc() >= 0,
        _ => false,
    };
    let local = local.naive_local();
    let in_ranges = |ranges: &[Range], value: u32| {
        ranges.iter().any(|range| {
            (range.start..=range.end).contains(&(value as i32)) && (value as i32 - range.start) % range.step == 0
        })
    };
    let in_calendar = |calendar: &StructuredCalendarSpec, local: NaiveDateTime| {
        in_ranges(&calendar.second, local.second())
            && in_ranges(&calendar.minute, local.minute())
            && in_ranges(&calendar.hour, local.hour())
            && in_ranges(&calendar.day_of_month, local.day())
            && in_ranges(&calendar.month, local.month())
            && in_ranges(&calendar.day_of_week, local.weekday().num_days_from_sunday())
    };
    let in_interval = |interval: &IntervalSpec| {
        let seconds =
            |duration: &Option<prost_types::Duration>| duration.as_ref().map_or(0, |duration| duration.seconds);
        (second - seconds(&interval.phase)) % seconds(&interval.interval) == 0
    };
    let in_any = |calendars: &[StructuredCalendarSpec], local| calendars.iter().any(|one| in_calendar(one, local));
    let calendars = &spec.structured_calendar;
    let is_due = in_any(calendars, local) && (!comes_again || in_any(calendars, local - TimeDelta::hours(1)));
    (is_due || spec.interval.iter().any(in_interval)) && !in_any(&spec.exclude_structured_calendar, local)
}

#[test]
fn the_search_finds_the_same_times_as_a_linear_scan() {
    let mut random = Random(7);
    let mut found = 0;
    for round in 0..150 {
        let (zone, day) = random.pick(&CHANGES);
        // Every second of a few hours, or every minute of some days.
        let (seconds, step, start, length) = match round % 3 {
            0 => (random.pick(&["*", "0-10", "*/7"]), 1, at(day) - HOUR + random.below(24) as i64 * HOUR, 2 * HOUR),
            _ => ("0", 60, at(day) - 2 * DAY, 5 * DAY),
        };
        let spec = ScheduleSpec { timezone_name: zone.into(), ..random_spec(&mut random, seconds) };
        let spec = canonical(&spec).expect("it is valid");
        let (zone, times) = (zone.parse().expect("a zone"), times_of(&spec));
        let (start, end) = (start / SECOND, (start + length) / SECOND);
        let expected: Vec<_> =
            (start + step..=end).step_by(step as usize).filter(|at| matches(&spec, zone, *at)).collect();
        let mut after = Time { nominal: start * SECOND, due: 0 };
        for second in &expected {
            let next = times.next(after.nominal).expect("there is one");
            assert_eq!(brief(next.nominal), brief(second * SECOND), "after {}: {spec:?}", brief(after.nominal));
            assert!(
                next.due >= next.nominal && after.due <= next.nominal,
                "jitter keeps the order: {after:?} {next:?}"
            );
            after = next;
        }
        let next = times.next(after.nominal);
        assert!(next.is_none_or(|next| next.nominal > end * SECOND), "{next:?} is not one of the times: {spec:?}");
        found += expected.len();
    }
    assert!(found > 10_000, "only {found} times were compared");
}

#[test]
fn a_nightly_time_east_of_utc_matches_only_in_the_second_pass() {
    for (text, day, expected) in [
        ("TZ=Europe/Berlin 30 2 * * *", "2024-10-26", "2024-10-27T01:30"),
        ("TZ=Europe/Berlin 0 2 27 10 *", "2024-10-26", "2024-10-27T01:00"),
        ("TZ=Europe/Berlin 30 1 * * *", "2024-10-26", "2024-10-26T23:30"),
        ("TZ=Europe/London 0 1 * * *", "2024-10-26", "2024-10-27T01:00"),
        ("TZ=Australia/Lord_Howe 45 1 * * *", "2024-04-06", "2024-04-06T15:15"),
    ] {
        let end = brief(at(day) + 36 * HOUR);
        assert_eq!(matching(&cron(text), &format!("{day}T12:00"), &end), [expected], "{text}");
    }
    let before = times_in(Format::V2, &cron("TZ=Europe/Berlin 30 2 * * *")).next(at("2024-10-27"));
    assert_eq!(before.map(|time| brief(time.nominal)).as_deref(), Some("2024-10-27T00:30"), "format 2 has both passes");
}

#[test]
fn hourly_times_keep_matching_through_the_repeated_hour() {
    let hourly = ScheduleSpec { timezone_name: "Europe/Berlin".into(), ..every(HOUR, 30 * MINUTE) };
    for spec in [cron("TZ=Europe/Berlin 30 * * * *"), cron("TZ=Europe/Berlin 30 0-5 * * *"), hourly] {
        let times = matching(&spec, "2024-10-26T23:00", "2024-10-27T03:00");
        assert_eq!(times, ["2024-10-26T23:30", "2024-10-27T00:30", "2024-10-27T01:30", "2024-10-27T02:30"], "{spec:?}");
    }
}

#[test]
fn calendars_end_with_the_year_2100() {
    assert_eq!(matching(&cron("0 0 29 2 *"), "2092-01-01", "2200-01-01"), ["2092-02-29", "2096-02-29"]);
    assert_eq!(matching(&cron("0 0 31 12 *"), "2099-01-01", "2200-01-01"), ["2099-12-31", "2100-12-31"]);
    assert_eq!(matching(&cron("0 0 1 1 * 2100"), "1990-01-01", "2200-01-01"), ["2100-01-01"]);
    assert_eq!(matching(&cron("0 0 30 2 *"), "1990-01-01", "2200-01-01"), [""; 0]);
    assert_eq!(matching(&every(365 * DAY, 0), "2199-06-01", "2200-06-01"), ["2199-11-06"]);
    let times = times_of(&every(DAY, 0));
    assert_eq!((times.next(i64::MAX), times.next(i64::MIN).is_some()), (None, true));
}

#[test]
fn start_and_end_times_are_rounded_inwards_to_whole_seconds() {
    let spec =
        ScheduleSpec { start_time: Some(timestamp(1)), end_time: Some(timestamp(3 * SECOND - 1)), ..every(SECOND, 0) };
    assert_eq!(matching(&spec, "1960-01-01", "2000-01-01"), ["1970-01-01T00:00:01", "1970-01-01T00:00:02"]);
}

#[test]
fn weekdays_may_end_with_sunday() {
    for (weekdays, days) in [("1-7", 7), ("0-7", 7), ("5-7", 3), ("MON/2", 4), ("7", 1), ("2-7/5", 2), ("3-7/3", 2)] {
        let times = matching(&cron(&format!("0 0 * * {weekdays}")), "2024-06-02", "2024-06-09");
        assert_eq!(times.len(), days, "{weekdays}: {times:?}");
    }
}

#[test]
fn long_exclusions_are_skipped() {
    let excluding = |text: &str, spec| {
        let excluded = ScheduleSpec { calendar: vec![calendar(text)], ..Default::default() };
        let excluded = canonical(&excluded).expect("it is valid").structured_calendar;
        ScheduleSpec { exclude_structured_calendar: excluded, ..spec }
    };
    let until_2099 = "year=2000-2098 second=* minute=* hour=*";
    assert_eq!(matching(&excluding(until_2099, every(SECOND, 0)), "2024-01-01", "2099-01-01"), ["2099-01-01"]);
    let until_2030 = "year=2000-2029 minute=* hour=*";
    for spec in [cron("* * * * *"), every(MINUTE, 0)] {
        assert_eq!(matching(&excluding(until_2030, spec.clone()), "2024-01-01", "2030-01-01"), ["2030-01-01"]);
        assert_eq!(matching(&excluding("minute=* hour=*", spec), "2024-01-01", "2030-01-01"), [""; 0]);
    }
}

#[test]
fn jitter_never_changes() {
    let spec = ScheduleSpec { jitter: Some(duration(10 * MINUTE)), ..every(HOUR, 0) };
    let times = times_of(&spec);
    let delays = [0, 1, 2, 3].map(|hour| {
        let time = times.next(hour * HOUR).expect("there is one");
        (time.due - time.nominal) / SECOND
    });
    assert_eq!(delays, [418, 455, 509, 556]);
}

#[test]
fn a_zone_may_be_defined_by_its_data() {
    let data = tzif("CET-1CEST,M3.5.0,M10.5.0/3");
    let spec = ScheduleSpec { timezone_data: data.into(), timezone_name: "Mine".into(), ..cron("30 2 * * *") };
    let named = ScheduleSpec { timezone_name: "Europe/Berlin".into(), ..cron("30 2 * * *") };
    let (start, end) = ("2024-01-01", "2026-01-01");
    assert_eq!(matching(&spec, start, end), matching(&named, start, end));
}

#[test]
fn random_cron_and_calendar_texts_do_not_panic() {
    const PARTS: [&str; 32] = [
        "*",
        "*",
        "*",
        " ",
        " ",
        " ",
        " ",
        " ",
        "/",
        "-",
        ",",
        "0",
        "1",
        "5",
        "7",
        "31",
        "59",
        "99999999999",
        "-1",
        "mon",
        "JAN",
        "2099",
        "#",
        "@every ",
        "@daily",
        "1h",
        "2d",
        ".",
        "TZ=UTC ",
        "CRON_TZ=",
        "ü",
        "\0",
    ];
    let mut random = Random(11);
    let mut valid = 0;
    for _ in 0..20_000 {
        let text: String = (0..random.below(16)).map(|_| random.pick(&PARTS)).collect();
        let hour = text.clone();
        let calendar = CalendarSpec { hour, ..Default::default() };
        for spec in [cron(&text), ScheduleSpec { calendar: vec![calendar], ..Default::default() }] {
            let Ok(spec) = canonical(&spec) else { continue };
            let times = Times::new(&spec, "", Rules::built_in(Format::NEWEST)).expect("no fault");
            valid += usize::from(times.and_then(|times| times.next(at("2024-01-01"))).is_some());
        }
    }
    assert!(valid > 100, "only {valid} texts were valid");
}

#[test]
fn random_zone_data_does_not_panic() {
    let mut random = Random(13);
    let data = tzif("CET-1CEST,M3.5.0,M10.5.0/3");
    for _ in 0..5_000 {
        let mut data = data.clone();
        for _ in 0..=random.below(3) {
            let at = random.below(data.len());
            data[at] = random.pick(&[0, 1, 2, 4, 127, 128, 255, b'0', b'9', b'-', b',']);
        }
        data.truncate(data.len() - random.pick(&[0, 0, 0, 1, 20]));
        let spec = ScheduleSpec { timezone_data: data.into(), ..cron("30 2 * * *") };
        if let Ok(spec) = canonical(&spec) {
            assert!(times_of(&spec).next(at("2024-01-01")).is_some());
        }
    }
}
