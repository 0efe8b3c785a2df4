//! Parses times in RFC 3339 format, as Go does.
//!
//! chrono does the calendar arithmetic, but its parser differs from Go's: it accepts leap seconds and a space or a
//! lower-case letter as the separator, and it refuses a comma before the fraction. The list index stores the parsed
//! times, so the set of accepted strings is part of the released formats.

use chrono::NaiveDate;

use crate::time::SECOND;

/// Like [`exact_nanos`], but clamps times outside the 64-bit range (years 1677 to 2262) to it.
pub fn nanos(text: &str) -> Option<i64> {
    exact_nanos(text).map(saturate)
}

pub fn saturate(nanos: i128) -> i64 {
    nanos.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

/// Parses an RFC 3339 time with a zone, as Go's time.RFC3339Nano does, and returns nanoseconds since the epoch.
pub fn exact_nanos(text: &str) -> Option<i128> {
    let bytes = text.as_bytes();
    if !text.is_ascii() || bytes.len() < "2006-01-02T15:04:05Z".len() {
        return None;
    }
    let separators = [(4, b'-'), (7, b'-'), (10, b'T'), (13, b':'), (16, b':')];
    if separators.iter().any(|&(at, separator)| bytes.get(at) != Some(&separator)) {
        return None;
    }
    let field = |from: usize, to: usize| u32::try_from(digits(text.get(from..to)?)?).ok();
    let date = NaiveDate::from_ymd_opt(field(0, 4)? as i32, field(5, 7)?, field(8, 10)?)?;
    let time = date.and_hms_opt(field(11, 13)?, field(14, 16)?, field(17, 19)?)?;
    let (fraction, zone) = fraction(text.get(19..)?)?;
    let seconds = time.and_utc().timestamp() - zone_seconds(zone)?;
    Some(i128::from(seconds) * i128::from(SECOND) + i128::from(fraction))
}

/// Parses a number that consists of digits only.
fn digits(text: &str) -> Option<i64> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

/// Splits off a leading fraction of a second and returns its nanoseconds and the rest.
fn fraction(text: &str) -> Option<(i64, &str)> {
    let Some(rest) = text.strip_prefix(['.', ',']) else { return Some((0, text)) };
    let length = rest.bytes().take_while(u8::is_ascii_digit).count();
    if length == 0 {
        return None;
    }
    let kept = rest.get(..length.min(9))?;
    let scale = 10_i64.pow(9 - kept.len() as u32);
    Some((digits(kept)? * scale, rest.get(length..)?))
}

fn zone_seconds(zone: &str) -> Option<i64> {
    if zone == "Z" {
        return Some(0);
    }
    let sign = match zone.as_bytes() {
        [b'+', ..] => 1,
        [b'-', ..] => -1,
        _ => return None,
    };
    if zone.len() != 6 || zone.get(3..4)? != ":" {
        return None;
    }
    let (hours, minutes) = (digits(zone.get(1..3)?)?, digits(zone.get(4..6)?)?);
    (hours <= 24 && minutes <= 60).then_some(sign * (hours * 3600 + minutes * 60))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_times_are_parsed_and_others_refused() {
        for (text, expected) in [
            ("1970-01-01T00:00:00Z", 0),
            ("1970-01-01T00:00:00.000000001Z", 1),
            ("1969-12-31T23:59:59.5Z", -500_000_000),
            ("1970-01-01T05:30:00+05:30", 0),
            ("1969-12-31T16:00:00-08:00", 0),
            ("2024-02-29T12:00:00Z", 1_709_208_000 * SECOND),
            ("2000-03-01T00:00:00,25Z", 951_868_800 * SECOND + 250_000_000),
            ("2020-01-01T00:00:00.1234567899Z", 1_577_836_800 * SECOND + 123_456_789),
            ("9999-12-31T23:59:59Z", i64::MAX),
            ("0001-01-01T00:00:00Z", i64::MIN),
        ] {
            assert_eq!(nanos(text), Some(expected), "{text}");
        }
        for bad in [
            "",
            "yesterday",
            "2020-01-01",
            "2020-01-01T00:00:00",
            "1577836800000000000",
            "2020-13-01T00:00:00Z",
            "2023-02-29T00:00:00Z",
            "2020-01-01T24:00:00Z",
            "2020-01-01 00:00:00Z",
            "2020-01-01T00:00:00.Z",
            "2020-01-01T00:00:00+0530",
            "2020-01-01T00:00:00z",
            "2020-01-01T00:00:00Zx",
            "2020-01-0éT00:00:00Z",
        ] {
            assert_eq!(nanos(bad), None, "{bad}");
        }
    }
}
