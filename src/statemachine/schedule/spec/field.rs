//! Fields of a calendar: which values each may have, and how text such as `1-5/2,MON` becomes ranges.

use proto::temporal::api::schedule::v1::{Range, StructuredCalendarSpec};

/// The range of years that a calendar can name. No calendar matches after `YEAR_MAX`.
pub const YEAR_MIN: i32 = 2000;
pub const YEAR_MAX: i32 = 2100;

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const DAYS: [&str; 7] = ["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"];

/// A calendar field: its name in errors, its range of values, and its default for an empty text.
pub struct Field {
    name: &'static str,
    least: i32,
    most: i32,
    default: &'static str,
    /// Names of the values, from `least` on. A name may be abbreviated to `letters_min` letters or more.
    names: &'static [&'static str],
    letters_min: usize,
}

/// The fields in the order of a cron string with seven fields.
pub const FIELDS: [Field; 7] = [
    number("Second", 0, 59, "0"),
    number("Minute", 0, 59, "0"),
    number("Hour", 0, 23, "0"),
    number("DayOfMonth", 1, 31, "*"),
    Field { names: &MONTHS, letters_min: 3, ..number("Month", 1, 12, "*") },
    Field { names: &DAYS, letters_min: 2, ..number("DayOfWeek", 0, SUNDAY, "*") },
    number("Year", YEAR_MIN, YEAR_MAX, "*"),
];

/// In text, Sunday may be 7 as well as 0. Structured calendars allow only 0.
const SUNDAY: i32 = 7;

const fn number(name: &'static str, least: i32, most: i32, default: &'static str) -> Field {
    Field { name, least, most, default, names: &[], letters_min: 0 }
}

/// Returns the ranges of all fields, in the order of [`FIELDS`].
pub fn ranges_mut(calendar: &mut StructuredCalendarSpec) -> [&mut Vec<Range>; 7] {
    [
        &mut calendar.second,
        &mut calendar.minute,
        &mut calendar.hour,
        &mut calendar.day_of_month,
        &mut calendar.month,
        &mut calendar.day_of_week,
        &mut calendar.year,
    ]
}

/// Parses the texts of all fields, in the order of [`FIELDS`]. An error comes with the index of its field.
pub fn calendar(texts: [&str; 7]) -> Result<StructuredCalendarSpec, (usize, String)> {
    let mut calendar = StructuredCalendarSpec::default();
    for (at, ((ranges, field), text)) in ranges_mut(&mut calendar).into_iter().zip(&FIELDS).zip(texts).enumerate() {
        *ranges = field.parse(text).map_err(|error| (at, error))?;
    }
    Ok(calendar)
}

impl Field {
    /// Parses a list of values and ranges, each with an optional step. Error messages are Temporal's.
    fn parse(&self, text: &str) -> Result<Vec<Range>, String> {
        let text = match text.trim() {
            "" => self.default,
            text => text,
        };
        if text == "*" && self.least == YEAR_MIN {
            // A structured calendar without years has all of them.
            return Ok(Vec::new());
        }
        let mut ranges = Vec::new();
        for item in text.split(',') {
            let mut range = self.range(item).map_err(|problem| format!("{} {problem}", self.name))?;
            if self.most == SUNDAY && range.end == SUNDAY {
                if range.step == 1 && range.start <= 1 {
                    range.start = 0;
                } else if (SUNDAY - range.start) % range.step == 0 {
                    ranges.push(Range { start: 0, end: 0, step: 1 });
                }
                range.end = SUNDAY - 1;
            }
            if range.start <= range.end {
                ranges.push(range);
            }
        }
        Ok(ranges)
    }

    fn range(&self, item: &str) -> Result<Range, String> {
        let (values, step) = match *item.split('/').collect::<Vec<_>>() {
            [values] => (values, None),
            [values, step] => match step.parse() {
                Ok(step @ 1..) => (values, Some(step)),
                _ => return Err("has invalid Step".into()),
            },
            _ => return Err("has too many slashes".into()),
        };
        let limits = format!("in range [{}-{}]", self.least, self.most);
        let (start, end) = match *values.split('-').collect::<Vec<_>>() {
            ["*"] => (self.least, self.most),
            [value] => {
                let value = self.value(value).ok_or_else(|| format!("is not {limits}"))?;
                // `3/5` counts from 3 to the end of the field.
                (value, if step.is_some() { self.most } else { value })
            }
            [start, end] => {
                let start = self.value(start).ok_or_else(|| format!("Start is not {limits}"))?;
                let end = self.value(end).filter(|end| *end >= start);
                (start, end.ok_or_else(|| format!("End is before Start or not {limits}"))?)
            }
            _ => return Err("has too many dashes".into()),
        };
        Ok(Range { start, end, step: step.unwrap_or(1) })
    }

    fn value(&self, text: &str) -> Option<i32> {
        let lower = text.to_ascii_lowercase();
        let named = self.names.iter().position(|name| lower.len() >= self.letters_min && name.starts_with(&lower));
        match named {
            Some(at) => Some(self.least + at as i32),
            None => text.parse().ok().filter(|value| (self.least..=self.most).contains(value)),
        }
    }

    /// Validates a structured calendar's ranges and fills in their defaults: a single value, step 1. Error messages are
    /// Temporal's.
    pub fn complete(&self, ranges: &mut [Range]) -> Result<(), String> {
        let most = if self.most == SUNDAY { SUNDAY - 1 } else { self.most };
        let limits = format!("in range [{}-{most}]", self.least);
        for range in ranges {
            if !(self.least..=most).contains(&range.start) {
                return Err(format!("{} Start is not {limits}", self.name));
            }
            if range.end != 0 && !(range.start..=most).contains(&range.end) {
                return Err(format!("{} End is before Start or not {limits}", self.name));
            }
            if range.step < 0 {
                return Err(format!("{} has invalid Step", self.name));
            }
            range.end = range.end.max(range.start);
            range.step = range.step.max(1);
        }
        Ok(())
    }
}
