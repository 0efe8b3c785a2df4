//! Parses and formats durations: `"250ms"` or `"1h30m"`, as in Temporal's configuration, and `"30 seconds"`.

use std::time::Duration;

use serde::{de, Deserialize, Deserializer, Serializer};
use toml::Value;

/// Names of each unit in lower case, and its length in nanoseconds.
const UNITS: [(&[&str], u128); 7] = [
    (&["ns", "nanosecond", "nanoseconds"], 1),
    (&["us", "µs", "μs", "microsecond", "microseconds"], 1_000),
    (&["ms", "millis", "millisecond", "milliseconds"], 1_000_000),
    (&["s", "sec", "secs", "second", "seconds"], 1_000_000_000),
    (&["m", "min", "mins", "minute", "minutes"], 60_000_000_000),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600_000_000_000),
    (&["d", "day", "days"], 86_400_000_000_000),
];
const EXAMPLES: &str = "such as \"250ms\", \"10s\" or \"1h30m\"";

pub fn parse(text: &str) -> Result<Duration, String> {
    match text.trim() {
        "" => None,
        "0" => Some(Duration::ZERO),
        trimmed => sum(trimmed),
    }
    .ok_or_else(|| format!("`{text}` is not a duration, {EXAMPLES}"))
}

/// Parses a duration on the command line, where a number alone means seconds.
pub fn parse_argument(text: &str) -> Result<Duration, String> {
    match text.trim().parse::<f64>().map(Duration::try_from_secs_f64) {
        Ok(Ok(seconds)) if seconds <= Duration::from_nanos(u64::MAX) => Ok(seconds),
        _ => parse(text),
    }
}

/// Adds up a series of numbers with units.
fn sum(text: &str) -> Option<Duration> {
    let mut rest = text;
    let mut nanos: u128 = 0;
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '.')?);
        let tail = tail.trim_start();
        let (unit, tail) = tail.split_at(tail.find(|c: char| !c.is_alphabetic()).unwrap_or(tail.len()));
        let unit = unit.to_lowercase();
        let (_, size) = UNITS.iter().find(|(names, _)| names.contains(&unit.as_str()))?;
        nanos = nanos.checked_add(scaled(number, *size)?)?;
        rest = tail.trim_start();
    }
    u64::try_from(nanos).ok().map(Duration::from_nanos)
}

/// Multiplies a decimal `number` by `size`, with integers only, so that "0.1s" is exactly 100 ms.
fn scaled(number: &str, size: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let mut part = 0;
    for digit in fraction.chars().rev() {
        part = (part + u128::from(digit.to_digit(10)?) * size) / 10;
    }
    whole.parse::<u128>().ok()?.checked_mul(size)?.checked_add(part)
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
        for text in ["", "5", "s", "1x", "-1s", "1..5s", "99999999999999999999h", "1 30s", "s 1"] {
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
