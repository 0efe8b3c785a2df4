//! Durations and times.

use chrono::{DateTime, Timelike};
use everstep::reads::query::literal::duration_nanos;
use everstep::web::input;
use proto::temporal::api::schedule::v1::ScheduleSpec;
use statemachine::schedule::spec::canonical;
use statemachine::time::{SECOND, nanos_of_timestamp, nanos_or_zero};
use statemachine::{Format, rfc3339};

use super::schedules::cron_wait;
use crate::input::text;

/// Settings, forms, schedules and queries accept different spellings of a duration, but agree on the value.
pub fn duration(input: &[u8]) {
    let text = text(input);
    let of_setting = setting::duration::parse(&text).ok();
    for duration in of_setting.into_iter().chain(setting::duration::parse_argument(&text).ok()) {
        assert_eq!(setting::duration::parse(&setting::duration::format(duration)), Ok(duration));
    }
    if let Ok(Some(entered)) = input::duration("field", &text) {
        let again = input::duration("field", &input::duration_text(Some(&entered)));
        assert_eq!(again.ok(), Some(Some(entered)), "a form reads what it shows");
    }
    // After `@every`, `/` begins a phase and `#` begins a comment.
    let every = if text.contains(['/', '#']) { String::new() } else { format!("@every {text}") };
    let spec = canonical(&ScheduleSpec { cron_string: vec![every.clone()], ..Default::default() }).ok();
    let of_schedule = spec.map(|spec| nanos_or_zero(spec.interval[0].interval.as_ref()));
    let of_query = duration_nanos(&text).ok();
    let of_setting = of_setting.and_then(|duration| i64::try_from(duration.as_nanos()).ok());
    let exact: Vec<i64> = [of_query, of_schedule, of_setting].into_iter().flatten().collect();
    assert!(exact.iter().all(|nanos| *nanos == exact[0]), "{exact:?}");
    for format in Format::ALL {
        // A workflow's cron interval counts whole seconds, and older formats compute it with floating point.
        if let Some((wait, nanos)) = cron_wait(&every, 0, format).zip(exact.first()) {
            assert!(wait.abs_diff(SECOND.max(*nanos)) <= SECOND as u64 + 1_000_000, "{wait} and {nanos}");
        }
    }
}

/// Checks the time parser against chrono. Like Go's parser, it deviates from RFC 3339 in a few points, which are listed
/// below.
pub fn time(input: &[u8]) {
    let text = text(input);
    let ours = rfc3339::nanos(&text);
    let only_in_go = text.contains(',') || text.ends_with(":60") || text.contains("+24:") || text.contains("-24:");
    let theirs = DateTime::parse_from_rfc3339(&text).ok().filter(|time| {
        let is_leap_second = time.nanosecond() >= 1_000_000_000;
        !is_leap_second && !text.contains(['t', 'z', ' ', '−'])
    });
    let nearest = |time: DateTime<_>| {
        time.timestamp_nanos_opt().unwrap_or(if time.timestamp() < 0 { i64::MIN } else { i64::MAX })
    };
    assert!(only_in_go || ours == theirs.map(nearest), "{ours:?}, and chrono reads {theirs:?}");
    let entered = input::time("field", &text).ok().flatten();
    if let Some(nanos) = ours.filter(|nanos| *nanos > i64::MIN + SECOND) {
        assert_eq!(entered.as_ref().map(nanos_of_timestamp), Some(nanos), "a form reads the same time");
    }
}
