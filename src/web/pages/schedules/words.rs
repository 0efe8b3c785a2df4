//! Describes a schedule's spec in English: "Every weekday at 9:00, Europe/Berlin".

use prost_types::Duration;
use proto::temporal::api::schedule::v1::{IntervalSpec, Range, ScheduleSpec, StructuredCalendarSpec};

use crate::format::counted;

const DAYS: [&str; 7] = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
/// Up to this many times of day are listed individually; more are described as a pattern.
const TIMES_MAX: usize = 6;
/// Maximum number of calendars, of intervals and of exclusions that are described for one schedule.
const SENTENCES_MAX: usize = 20;

/// Returns one sentence for each calendar, interval and exclusion of a canonical specification.
pub(super) fn sentences(spec: &ScheduleSpec) -> Vec<String> {
    let zone = match (spec.timezone_name.as_str(), spec.timezone_data.is_empty()) {
        ("", true) => "UTC",
        ("", false) => "in its own time zone",
        (name, _) => name,
    };
    let calendars = spec.structured_calendar.iter().map(|times| format!("{}, {zone}", capitalized(&calendar(times))));
    let mut sentences = limited(calendars);
    sentences.extend(limited(spec.interval.iter().map(interval)));
    if sentences.is_empty() {
        sentences.push("Only when it is triggered".into());
    }
    sentences
        .extend(limited(spec.exclude_structured_calendar.iter().map(|times| format!("Except {}", calendar(times)))));
    sentences.extend(
        spec.jitter
            .filter(|jitter| jitter.seconds > 0)
            .map(|jitter| format!("Delayed at random by up to {}", length(&jitter))),
    );
    sentences
}

fn limited(sentences: impl ExactSizeIterator<Item = String>) -> Vec<String> {
    let more = sentences.len().checked_sub(SENTENCES_MAX).filter(|more| *more > 0);
    sentences.take(SENTENCES_MAX).chain(more.map(|more| format!("And {more} more"))).collect()
}

fn capitalized(text: &str) -> String {
    text.split_at_checked(1).map_or_else(|| text.into(), |(first, rest)| first.to_uppercase() + rest)
}

fn interval(interval: &IntervalSpec) -> String {
    let every = length(&interval.interval.unwrap_or_default());
    let every = every.strip_prefix("1 ").filter(|unit| !unit.contains(' ')).unwrap_or(&every);
    match interval.phase.filter(|phase| phase.seconds > 0) {
        Some(phase) => format!("Every {every}, offset by {} in UTC", length(&phase)),
        None => format!("Every {every}"),
    }
}

fn length(duration: &Duration) -> String {
    let seconds = duration.seconds;
    let parts = [
        (seconds / 86_400, "day"),
        (seconds / 3600 % 24, "hour"),
        (seconds / 60 % 60, "minute"),
        (seconds % 60, "second"),
    ];
    parts.iter().filter(|(count, _)| *count > 0).map(|(count, unit)| counted(count, unit)).collect::<Vec<_>>().join(" ")
}

/// Returns the values from `least` to `most` that the ranges contain.
fn values(ranges: &[Range], least: i32, most: i32) -> Vec<i32> {
    let contains = |range: &Range, value: i32| {
        (range.start..=range.end.max(range.start)).contains(&value) && (value - range.start) % range.step.max(1) == 0
    };
    (least..=most).filter(|value| ranges.iter().any(|range| contains(range, *value))).collect()
}

fn calendar(spec: &StructuredCalendarSpec) -> String {
    let (seconds, minutes, hours) =
        (values(&spec.second, 0, 59), values(&spec.minute, 0, 59), values(&spec.hour, 0, 23));
    let (days, months, weekdays) =
        (values(&spec.day_of_month, 1, 31), values(&spec.month, 1, 12), values(&spec.day_of_week, 0, 6));
    if [&seconds, &minutes, &hours, &days, &months, &weekdays].iter().any(|values| values.is_empty()) {
        return "never".into();
    }
    let months = (months.len() < 12).then(|| list(&months, |month| MONTHS[month as usize - 1].into()));
    let weekdays = match weekdays.as_slice() {
        all if all.len() == 7 => None,
        [1, 2, 3, 4, 5] => Some("weekday".into()),
        [0, 6] => Some("Saturday and Sunday".into()),
        some => Some(list(some, |day| DAYS[day as usize].into())),
    };
    let mut date = match days.len() {
        31 => format!(
            "every {}{}",
            weekdays.as_deref().unwrap_or("day"),
            months.map(|months| format!(" in {months}")).unwrap_or_default()
        ),
        _ => {
            let weekdays = weekdays
                .map(|weekdays| format!(", if it is a {},", weekdays.replace(" and ", " or ")))
                .unwrap_or_default();
            format!("on day {} of {}{weekdays}", numbers(&days), months.as_deref().unwrap_or("every month"))
        }
    };
    if !spec.year.is_empty() {
        date += &format!(" in {}", numbers(&values(&spec.year, 2000, 2100)));
    }
    match time_of_day(&seconds, &minutes, &hours) {
        time if time == "every second" && date != "every day" => date.trim_end_matches(',').to_owned() + ", all day",
        time if date == "every day" && time.starts_with("every") => time,
        time if time.starts_with("every") => format!("{}, {time}", date.trim_end_matches(',')),
        time => format!("{date} {time}"),
    }
}

fn time_of_day(seconds: &[i32], minutes: &[i32], hours: &[i32]) -> String {
    if let ([second], ..=TIMES_MAX) = (seconds, minutes.len() * hours.len()) {
        let second = if *second == 0 { String::new() } else { format!(":{second:02}") };
        let times = hours.iter().flat_map(|hour| minutes.iter().map(move |minute| format!("{hour}:{minute:02}")));
        return format!("at {}", joined(times.map(|time| time + &second).collect()));
    }
    let every_hour = every(hours, 24, "hour");
    let within = match hours {
        all if all.len() == 24 => String::new(),
        [first, .., last] | [first @ last] if last - first + 1 == hours.len() as i32 => {
            format!(" from {first}:00 to {last}:59")
        }
        some => format!(" in the hours {}", numbers(some)),
    };
    let by_minute = match (every(minutes, 60, "minute"), every_hour) {
        (Some(every), _) => format!("{every}{within}"),
        (None, Some(every)) if minutes == [0] => every,
        (None, Some(every)) => format!("{every} at minute {}", numbers(minutes)),
        (None, None) => format!("every hour{within} at minute {}", numbers(minutes)),
    };
    match every(seconds, 60, "second") {
        _ if seconds == [0] => by_minute,
        Some(every) if minutes.len() == 60 => format!("{every}{within}"),
        _ => format!("{by_minute}, at second {}", numbers(seconds)),
    }
}

/// Returns a phrase like `every 15 minutes` if the values start at 0 and evenly divide a cycle of `count` units.
fn every(values: &[i32], count: i32, unit: &str) -> Option<String> {
    let step = *values.get(1)?;
    let is_even = count % step == 0 && values.iter().copied().eq((0..count).step_by(step as usize));
    is_even.then(|| if step == 1 { format!("every {unit}") } else { format!("every {step} {unit}s") })
}

fn numbers(values: &[i32]) -> String {
    list(values, |value| value.to_string())
}

/// Lists values in English, and shortens three or more consecutive values to a range like `1 to 5`.
fn list(values: &[i32], name: impl Fn(i32) -> String) -> String {
    let parts = values.chunk_by(|one, next| one + 1 == *next).flat_map(|row| match row {
        [first, _, .., last] => vec![format!("{} to {}", name(*first), name(*last))],
        few => few.iter().map(|value| name(*value)).collect(),
    });
    joined(parts.collect())
}

fn joined(mut parts: Vec<String>) -> String {
    let last = parts.pop().unwrap_or_default();
    if parts.is_empty() { last } else { format!("{} and {last}", parts.join(", ")) }
}

#[cfg(test)]
mod tests {
    use statemachine::schedule::spec::canonical;

    use super::*;

    #[test]
    fn cron_strings_are_described_in_english() {
        for (cron, words) in [
            ("CRON_TZ=Europe/Berlin 0 9 * * MON-FRI", "Every weekday at 9:00, Europe/Berlin"),
            ("30 9,17 * * *", "Every day at 9:30 and 17:30, UTC"),
            ("*/15 * * * *", "Every 15 minutes, UTC"),
            ("*/7 3 * * *", "Every hour from 3:00 to 3:59 at minute 0, 7, 14, 21, 28, 35, 42, 49 and 56, UTC"),
            ("*/10 9-17 * * SAT,SUN", "Every Saturday and Sunday, every 10 minutes from 9:00 to 17:59, UTC"),
            ("0 */2 * * *", "Every 2 hours, UTC"),
            ("0 0 13 * FRI", "On day 13 of every month, if it is a Friday, at 0:00, UTC"),
            ("0 0 1 1-3 * 2027", "On day 1 of January to March in 2027 at 0:00, UTC"),
            ("*/20 * * * * * *", "Every 20 seconds, UTC"),
            ("@every 90m/5m", "Every 1 hour 30 minutes, offset by 5 minutes in UTC"),
            ("@every 1h", "Every hour"),
        ] {
            let spec = canonical(&ScheduleSpec { cron_string: vec![cron.into()], ..Default::default() }).expect(cron);
            assert_eq!(sentences(&spec), [words]);
        }
    }
}
