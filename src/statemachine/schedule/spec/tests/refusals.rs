//! Specifications that are refused. The words before a parenthesis are Temporal's, from the golden scenario
//! `bad_specs_are_refused`.

use super::*;
use crate::reject::Stop;

fn refusal(spec: &ScheduleSpec) -> String {
    let error = match canonical(spec).map(|spec| check_zone(&spec, Rules::built_in(Format::NEWEST))) {
        Err(error) => error,
        Ok(Err(Stop::Reject(reject))) => reject.message().into(),
        Ok(other) => panic!("it is not refused: {other:?}"),
    };
    error.strip_prefix("Invalid schedule spec: ").expect("it has Temporal's beginning").into()
}

#[test]
fn bad_intervals_are_refused() {
    for (interval, phase, expected) in [
        (0, 0, "interval is too small"),
        (SECOND / 2, 0, "interval is too small"),
        (-5 * SECOND, 0, "interval is too small"),
        (5 * SECOND, 6 * SECOND, "phase cannot be greater than Interval"),
        (5 * SECOND, -SECOND, "phase is negative"),
    ] {
        assert_eq!(refusal(&every(interval, phase)), expected);
    }
}

#[test]
fn bad_cron_strings_are_refused_with_the_place_and_examples() {
    for (text, expected) in [
        ("nope", "CronString does not have 5-7 fields (1 in"),
        ("* * *", "CronString does not have 5-7 fields (3 in"),
        ("* * * * * * * *", "CronString does not have 5-7 fields (8 in"),
        ("@nope", "CronString does not have 5-7 fields (1 in"),
        ("0 61 * * * * *", r#"Minute is not in range [0-59] ("61", field 2 of"#),
        ("61 * * * *", r#"Minute is not in range [0-59] ("61", field 1 of"#),
        ("0 30 9 * * mon", r#"Hour is not in range [0-23] ("30", field 2 of"#),
        ("@every x", r#"time: invalid duration "x" (interval of"#),
        ("@every 5m/y", r#"time: invalid duration "y" (phase of"#),
        ("@every", "CronString does not have interval after @every (0 in"),
        ("TZ=UTC", "CronString has time zone but missing fields (0 in"),
    ] {
        assert_eq!(
            refusal(&cron(text)),
            format!(r#"{expected} "{text}"; examples: "30 9 * * MON-FRI", "@every 90m")"#)
        );
    }
}

#[test]
fn unknown_zones_are_refused_with_similar_names() {
    for (zone, expected) in [
        ("Nowhere/City", "(names are those of the IANA database, such as Europe/Berlin)"),
        ("PST", "(names are those of the IANA database, such as Europe/Berlin)"),
        ("Europe/Berln", "(similar: Europe/Berlin)"),
        ("europe/berlin", "(similar: Europe/Berlin)"),
        ("New York", "(similar: America/New_York)"),
    ] {
        let spec = ScheduleSpec { timezone_name: zone.into(), ..Default::default() };
        assert_eq!(refusal(&spec), format!("unknown time zone {zone} {expected}"));
        if !zone.contains(' ') {
            assert_eq!(refusal(&cron(&format!("TZ={zone} 0 0 * * *"))), refusal(&spec));
        }
    }
}

#[test]
fn zones_must_agree() {
    let conflict = "conflicting timezone names";
    let berlin = cron("TZ=Europe/Berlin 0 0 * * *");
    let two = ScheduleSpec {
        cron_string: [cron("TZ=UTC 0 0 * * *").cron_string, berlin.cron_string.clone()].concat(),
        ..Default::default()
    };
    assert_eq!(refusal(&two), conflict);
    assert_eq!(refusal(&ScheduleSpec { timezone_name: "UTC".into(), ..berlin.clone() }), conflict);
    assert_eq!(refusal(&ScheduleSpec { timezone_data: "TZif".into(), ..berlin.clone() }), conflict);
    let same = ScheduleSpec { timezone_name: "Europe/Berlin".into(), ..berlin };
    assert_eq!(canonical(&same).map(|spec| spec.timezone_name).as_deref(), Ok("Europe/Berlin"));
    assert_eq!(
        refusal(&ScheduleSpec { timezone_data: "xxx".into(), ..Default::default() }),
        "malformed time zone information"
    );
}

#[test]
fn bad_calendars_are_refused() {
    for (text, expected) in [
        ("hour=25", "Hour is not in range [0-23]"),
        ("month=Smarch", "Month is not in range [1-12]"),
        ("hour=1-5/0", "Hour has invalid Step"),
        ("hour=5-1", "Hour End is before Start or not in range [0-23]"),
        ("hour=x-1", "Hour Start is not in range [0-23]"),
        ("hour=1/2/3", "Hour has too many slashes"),
        ("hour=1-2-3", "Hour has too many dashes"),
        ("day_of_week=8", "DayOfWeek is not in range [0-7]"),
    ] {
        assert_eq!(refusal(&ScheduleSpec { calendar: vec![calendar(text)], ..Default::default() }), expected);
    }
}

#[test]
fn bad_structured_calendars_are_refused() {
    let value = |start, end, step| vec![Range { start, end, step }];
    let none = StructuredCalendarSpec::default;
    for (calendar, expected) in [
        (StructuredCalendarSpec { hour: value(25, 0, 0), ..none() }, "Hour Start is not in range [0-23]"),
        (StructuredCalendarSpec { year: value(1999, 0, 0), ..none() }, "Year Start is not in range [2000-2100]"),
        (StructuredCalendarSpec { comment: "c".repeat(201), ..none() }, "comment is too long"),
        (
            StructuredCalendarSpec { day_of_week: value(5, 3, 0), ..none() },
            "DayOfWeek End is before Start or not in range [0-6]",
        ),
        (StructuredCalendarSpec { minute: value(5, 0, -1), ..none() }, "Minute has invalid Step"),
    ] {
        let spec = ScheduleSpec { structured_calendar: vec![calendar.clone()], ..Default::default() };
        assert_eq!(refusal(&spec), format!("invalid calendar spec: {expected}"));
        let excluded = ScheduleSpec { exclude_structured_calendar: vec![calendar], ..Default::default() };
        assert_eq!(refusal(&excluded), refusal(&spec));
    }
}

#[test]
fn large_specifications_are_refused() {
    assert_eq!(refusal(&cron(&"*,".repeat(200_000))), "it has 400004 bytes, more than 262144");
}
