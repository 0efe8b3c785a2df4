//! Parses durations in Go's format, such as `1h30m`, with days (`d`) as Temporal adds them.
//!
//! Schedules, queries, settings and flags all use this parser. Its results and error messages are part of the released formats,
//! so a change needs a `Rule`.

use crate::text::truncate;
use crate::time::{DAY, HOUR, MILLISECOND, MINUTE, SECOND};

const UNITS: [(&str, i64); 9] = [
    ("ns", 1),
    ("us", 1000),
    ("µs", 1000),
    ("μs", 1000),
    ("ms", MILLISECOND),
    ("s", SECOND),
    ("m", MINUTE),
    ("h", HOUR),
    ("d", DAY),
];

/// Parses a duration and returns nanoseconds. Error messages match Go's.
pub fn parse(text: &str) -> Result<i64, String> {
    let shown = truncate(text, 40);
    let invalid = || format!("time: invalid duration {shown:?}");
    let (sign, unsigned) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    if unsigned == "0" {
        return Ok(0);
    }
    if unsigned.is_empty() {
        return Err(invalid());
    }
    let is_number = |letter: char| letter.is_ascii_digit() || letter == '.';
    let mut total = 0_i64;
    let mut rest = unsigned;
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|letter| !is_number(letter)).unwrap_or(rest.len()));
        let (unit, tail) = tail.split_at(tail.find(is_number).unwrap_or(tail.len()));
        let Some((_, nanos)) = UNITS.iter().find(|(name, _)| *name == unit) else {
            return Err(match (number, unit) {
                ("", _) => invalid(),
                (_, "") => format!("time: missing unit in duration {shown:?}"),
                (_, unit) => format!("time: unknown unit {:?} in duration {shown:?}", truncate(unit, 40)),
            });
        };
        total = scaled(number, *nanos).and_then(|part| total.checked_add(part)).ok_or_else(invalid)?;
        rest = tail;
    }
    Ok(sign * total)
}

/// Multiplies a decimal number by the nanoseconds of its unit.
fn scaled(number: &str, unit: i64) -> Option<i64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') || whole.len() + fraction.len() == 0 {
        return None;
    }
    let integer = |digits: &str| if digits.is_empty() { Some(0) } else { digits.parse::<i64>().ok() };
    // Digits after the 15th decimal place amount to less than a nanosecond in every unit.
    let kept = truncate(fraction, 15);
    let part = i128::from(integer(kept)?) * i128::from(unit) / 10_i128.pow(kept.len() as u32);
    integer(whole)?.checked_mul(unit)?.checked_add(i64::try_from(part).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
        for (text, expected) in [
            ("90s", 90 * SECOND),
            ("1h30m", 90 * MINUTE),
            ("1.5h", 90 * MINUTE),
            (".5s", SECOND / 2),
            ("2d", 2 * DAY),
            ("-5m", -5 * MINUTE),
            ("+1ms", MILLISECOND),
            ("0", 0),
            ("1.0000000000000000000000001s", SECOND),
        ] {
            assert_eq!(parse(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn error_messages_match_go() {
        for (text, expected) in [
            ("", r#"time: invalid duration """#),
            ("x", r#"time: invalid duration "x""#),
            ("-", r#"time: invalid duration "-""#),
            (".s", r#"time: invalid duration ".s""#),
            ("1.2.3s", r#"time: invalid duration "1.2.3s""#),
            ("300y", r#"time: unknown unit "y" in duration "300y""#),
            ("5", r#"time: missing unit in duration "5""#),
            ("99999999999h", r#"time: invalid duration "99999999999h""#),
        ] {
            assert_eq!(parse(text), Err(expected.into()), "{text}");
        }
    }
}
