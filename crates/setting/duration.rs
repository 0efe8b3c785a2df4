//! Parses and formats durations: `"250ms"` or `"1h30m"`, as in Temporal's configuration, and `"30 seconds"`.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serializer, de};
use toml::Value;

/// Go's duration units (and `d` for days), each with the longer spellings that settings also accept.
const UNITS: [(&str, &[&str]); 7] = [
    ("ns", &["nanosecond", "nanoseconds"]),
    ("us", &["microsecond", "microseconds"]),
    ("ms", &["millis", "millisecond", "milliseconds"]),
    ("s", &["sec", "secs", "second", "seconds"]),
    ("m", &["min", "mins", "minute", "minutes"]),
    ("h", &["hr", "hrs", "hour", "hours"]),
    ("d", &["day", "days"]),
];
const EXAMPLES: &str = "such as \"250ms\", \"10s\" or \"1h30m\"";

pub fn parse(text: &str) -> Result<Duration, String> {
    if text.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M") {
        return Err(format!("`{text}`: M may mean months or minutes: write days, such as 30d, or min"));
    }
    let nanos = in_go_format(text).and_then(|text| statemachine::duration::parse(&text).ok());
    let nanos = nanos.ok_or_else(|| format!("`{text}` is not a duration, {EXAMPLES}"))?;
    Ok(Duration::from_nanos(nanos.unsigned_abs()))
}

/// Parses how long a command waits or measures, where a number alone means seconds. Never use this for how long something is kept
/// or valid: whoever writes `90` there may mean days.
pub fn parse_argument(text: &str) -> Result<Duration, String> {
    match text.trim().parse::<f64>().map(Duration::try_from_secs_f64) {
        Ok(Ok(seconds)) if i64::try_from(seconds.as_nanos()).is_ok() => Ok(seconds),
        _ => parse(text),
    }
}

/// Rewrites `1 hour 30 Minutes` as `1h30m`. Returns `None` if a number has a sign or a space in it.
fn in_go_format(text: &str) -> Option<String> {
    let mut rewritten = String::new();
    let mut rest = text;
    while !rest.trim().is_empty() {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic).unwrap_or(rest.len()));
        let (word, tail) = tail.split_at(tail.find(|letter: char| !letter.is_alphabetic()).unwrap_or(tail.len()));
        let (number, word) = (number.trim(), word.to_lowercase());
        if number.is_empty() || number.contains(|letter: char| !letter.is_ascii_digit() && letter != '.') {
            return None;
        }
        let unit = UNITS.iter().find(|(_, names)| names.contains(&word.as_str())).map(|(unit, _)| *unit);
        rewritten.extend([number, unit.unwrap_or(&word)]);
        rest = tail;
    }
    Some(rewritten)
}

/// Formats a duration in the largest unit that needs no fraction.
pub fn format(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let exact =
        [("h", 3_600_000_000_000), ("m", 60_000_000_000), ("s", 1_000_000_000), ("ms", 1_000_000), ("us", 1_000)];
    for (unit, size) in exact {
        if nanos >= size && nanos.is_multiple_of(size) {
            return format!("{}{unit}", nanos / size);
        }
    }
    match nanos {
        0 => "0s".into(),
        _ => format!("{nanos}ns"),
    }
}

pub fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&format(*duration))
}

pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::String(text) => parse(&text).map_err(de::Error::custom),
        other => Err(de::Error::custom(format!("{other} is not a duration, {EXAMPLES}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_what_people_write() {
        let go = [("0", 0), ("0s", 0), ("250ms", 250), ("1.5s", 1500), ("1h30m", 5_400_000), ("1d", 86_400_000)];
        let words = [("30 s", 30_000), (" 1 hour 30 Minutes ", 5_400_000), ("2 MIN", 120_000), ("10secs", 10_000)];
        let cases = go.into_iter().chain(words);
        for (text, millis) in cases {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in
            ["", "5", "s", "1x", "-1s", "1..5s", "99999999999999999999h", "1 30s", "s 1", "1m s", "+1s", "6M", "1 M 2d"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_number_alone_is_seconds_on_the_command_line() {
        for (text, millis) in [("5", 5000), ("0.5", 500), ("10s", 10_000), ("1 min", 60_000)] {
            assert_eq!(parse_argument(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["-5", "nan", "inf", "soon"] {
            assert!(parse_argument(text).is_err(), "{text}");
        }
    }

    #[test]
    fn what_is_written_reads_back() {
        for nanos in [0, 1, 1_500, 70_000_000, 90_000_000_000, 86_400_000_000_000, 1_000_000_001] {
            let duration = Duration::from_nanos(nanos);
            assert_eq!(parse(&format(duration)), Ok(duration));
        }
    }
}
