//! Cron schedules of workflows, and specifications of schedules with their calendars and time zones.

use chrono::{DateTime, Datelike, NaiveDateTime, Timelike};
use chrono_tz::Tz;
use proto::temporal::api::schedule::v1::{CalendarSpec, Range, ScheduleSpec, StructuredCalendarSpec};
use statemachine::Format;
use statemachine::budget::{Budget, Cost};
use statemachine::limits::Limits;
use statemachine::op::op::Kind;
use statemachine::schedule::spec::{Next, Times, canonical};
use statemachine::testing::harness::{Harness, START};
use statemachine::time::{DAY, HOUR, SECOND, nanos_of_timestamp, nanos_or_zero};
use statemachine::time_zones::{Rules, examples};
use statemachine::workflow::cron;

use crate::input::{Choices, texts};
use crate::messages::{Generator, Known, ZONE_DATA, show};

/// Test times: New Year, and the moments just before European clocks go forward and back.
const MOMENTS: [i64; 3] = [START, START + 87 * DAY + HOUR - 1, START + 297 * DAY + HOUR - 1];
/// Maximum candidate times per search. The search itself has no limit: its caller sets one.
const CANDIDATES_MAX: usize = 1000;

/// Checks that a cron workflow's next time is the first matching time in the future, and that later formats accept
/// whatever an older format accepts.
pub fn cron(input: &[u8]) {
    let [text] = texts(input);
    let accepted = Format::ALL.map(|format| cron::check(&text, format) != Err("invalid CronSchedule."));
    assert!(accepted.is_sorted(), "accepted in the formats: {accepted:?}");
    for now in MOMENTS {
        assert!(cron_wait(&text, now, Format::OLDEST).is_none_or(|wait| wait > 0));
        let Some(wait) = cron_wait(&text, now, Format::NEWEST) else { continue };
        assert!(wait > 0);
        assert_eq!(cron_wait(&text, now + wait / 2, Format::NEWEST), Some(wait - wait / 2), "a time was skipped");
        // Schedules differ from cron workflows if both day fields are restricted, and they count intervals from the
        // epoch.
        let fields: Vec<_> = text.split_whitespace().collect();
        let spec = canonical(&ScheduleSpec { cron_string: vec![text.to_string()], ..Default::default() });
        if let (Ok(spec), [.., _, _, _, _, "*"]) = (spec, fields.as_slice()) {
            let next = times(&spec).expect("the cron workflow has the same zone").search(now, &mut |_| true);
            assert!(
                matches!(next, Next::Time(time) if time.nominal == now + wait),
                "{next:?} instead of {}",
                now + wait
            );
        }
    }
}

/// Returns the wait of a cron workflow, with the built-in time zones.
pub fn cron_wait(text: &str, now: i64, format: Format) -> Option<i64> {
    cron::wait(text, 0, now, Rules::built_in(format), &Budget::default()).expect("no fault")
}

fn times(spec: &ScheduleSpec) -> Option<Times> {
    Times::new(spec, "seed", Rules::built_in(Format::NEWEST)).expect("no fault")
}

/// Input: a cron string, and the seven fields of a calendar that is excluded.
#[expect(deprecated, reason = "clients still send exclude_calendar")]
pub fn schedule_text(input: &[u8]) {
    let [cron, second, minute, hour, day_of_month, month, day_of_week, year] = texts(input).map(String::from);
    let calendar =
        CalendarSpec { second, minute, hour, day_of_month, month, year, day_of_week, comment: String::new() };
    check(&ScheduleSpec { calendar: vec![calendar.clone()], ..Default::default() });
    check(&ScheduleSpec { cron_string: vec![cron], exclude_calendar: vec![calendar], ..Default::default() });
}

/// Input: choices that generate a whole specification.
pub fn schedule_spec(input: &[u8]) {
    let known = Known { now: START / SECOND, ..Default::default() };
    check(&Generator::new(&mut Choices(input), &known).message());
}

/// Input: `name=` and the name of a zone, a TZif file, or the rule at the end of one.
pub fn time_zone(input: &[u8]) {
    let spec = ScheduleSpec { cron_string: vec!["30 2 * * *".into()], ..Default::default() };
    let head = ZONE_DATA.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
    for data in [input.to_vec(), [head, input, b"\n"].concat()] {
        check_stored(&data);
        check(&ScheduleSpec { timezone_data: data.into(), ..spec.clone() });
    }
    // Zone names need a prefix, so that few inputs are names: an unknown name is compared with all zones, which is
    // slow.
    if let Some(name) = texts::<1>(input)[0].strip_prefix("name=") {
        Rules::built_in(Format::NEWEST).unknown(name).expect("no fault");
        check(&ScheduleSpec { timezone_name: name.into(), ..spec });
    }
}

/// Proposes a file as a shard's time zone. If the shard accepts it, a cron workflow finds its next time within a log
/// entry's budget.
fn check_stored(tzif: &[u8]) {
    let (mut harness, mut op) = (Harness::default(), examples::op(0, "2026a", &[("Town", "")]));
    op.zones[0].tzif = tzif.to_vec().into();
    harness.propose(Kind::TimeZones(op));
    for now in MOMENTS {
        let (rules, budget) =
            (Rules::new(&harness.kv, Format::NEWEST), Budget::new(Cost::of_entry(&Limits::default())));
        let wait = cron::wait("TZ=Town 30 2 * * *", 0, now, rules, &budget).expect("it is within the budget");
        assert!(wait.is_none_or(|wait| wait > 0));
    }
}

/// Checks a schedule spec. Canonicalizing it twice must change nothing. Its next time must be the first time that is
/// within its bounds, matches a calendar or an interval, and is not excluded.
fn check(spec: &ScheduleSpec) {
    let Ok(spec) = canonical(spec) else { return };
    show("temporal.api.schedule.v1.ScheduleSpec", &spec);
    assert_eq!(canonical(&spec).as_ref(), Ok(&spec));
    let Some(times) = times(&spec) else { return };
    for after in MOMENTS {
        let time = match search(&times, after, CANDIDATES_MAX) {
            Next::Time(time) => time,
            Next::NoneUntil(until) => return assert!(until > after, "the search makes no progress"),
            Next::Never => return,
        };
        assert!(after < time.nominal && time.nominal <= time.due, "{time:?} after {after}");
        assert!(spec.start_time.is_none_or(|start| nanos_of_timestamp(&start) <= time.nominal));
        assert!(spec.end_time.is_none_or(|end| time.nominal <= nanos_of_timestamp(&end)));
        // A search that begins later, or is interrupted, finds the same time.
        let mut next = Next::NoneUntil(after + (time.nominal - after) / 2);
        while let Next::NoneUntil(until) = next {
            next = search(&times, until, 3);
        }
        assert_eq!(next, Next::Time(time), "a time was skipped");
        assert!(!spec.timezone_data.is_empty() || has(&spec, time.nominal / SECOND), "{time:?} is not specified");
    }
}

fn search(times: &Times, after: i64, candidates_max: usize) -> Next {
    let mut candidates = 1..candidates_max;
    times.search(after, &mut |_| candidates.next().is_some())
}

/// Reference implementation, as simple as possible: returns true if the spec matches this second.
fn has(spec: &ScheduleSpec, second: i64) -> bool {
    let zone: Tz = spec.timezone_name.parse().unwrap_or(Tz::UTC);
    let local =
        DateTime::from_timestamp(second, 0).expect("it has 64 bits of nanoseconds").with_timezone(&zone).naive_local();
    let in_interval = spec.interval.iter().any(|interval| {
        let [every, phase] = [interval.interval, interval.phase].map(|part| nanos_or_zero(part.as_ref()) / SECOND);
        (second - phase) % every == 0
    });
    let in_any = |calendars: &[StructuredCalendarSpec]| calendars.iter().any(|calendar| in_calendar(calendar, local));
    (in_interval || in_any(&spec.structured_calendar)) && !in_any(&spec.exclude_structured_calendar)
}

fn in_calendar(calendar: &StructuredCalendarSpec, local: NaiveDateTime) -> bool {
    let has = |ranges: &[Range], value: u32| {
        let value = value as i32;
        ranges.iter().any(|range| (range.start..=range.end).contains(&value) && (value - range.start) % range.step == 0)
    };
    has(&calendar.second, local.second())
        && has(&calendar.minute, local.minute())
        && has(&calendar.hour, local.hour())
        && has(&calendar.day_of_month, local.day())
        && has(&calendar.month, local.month())
        && has(&calendar.day_of_week, local.weekday().num_days_from_sunday())
        && (calendar.year.is_empty() || has(&calendar.year, local.year() as u32))
}
