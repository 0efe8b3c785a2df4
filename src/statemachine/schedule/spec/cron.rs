//! Cron strings: five to seven fields, nicknames such as `@daily`, and `@every 90m/15m`, with an optional time zone in
//! front and a comment after `#`. The fields mean the same as those of a calendar.

use proto::temporal::api::schedule::v1::{IntervalSpec, StructuredCalendarSpec};

use super::field;
use crate::text::truncate;
use crate::{duration, time};

/// A parsed cron string.
#[derive(Debug, PartialEq)]
pub struct Cron {
    /// The time zone's name; empty if the cron string has none.
    pub zone: String,
    pub times: Times,
}

#[derive(Debug, PartialEq)]
pub enum Times {
    Calendar(Box<StructuredCalendarSpec>),
    Interval(IntervalSpec),
}

/// Parses a cron string. An error has Temporal's message, followed by the mistake's position and examples.
pub fn parse(text: &str) -> Result<Cron, String> {
    parse_parts(text).map_err(|(error, place)| {
        format!(r#"{error} ({place} "{}"; examples: "30 9 * * MON-FRI", "@every 90m")"#, truncate(text, 100))
    })
}

/// An error message, and the position in the cron string that it refers to.
type Problem = (String, String);

fn parse_parts(text: &str) -> Result<Cron, Problem> {
    let mut rest = text.trim();
    let mut zone = "";
    if let Some(named) = rest.strip_prefix("CRON_TZ=").or_else(|| rest.strip_prefix("TZ=")) {
        let missing = || ("CronString has time zone but missing fields".into(), "0 in".into());
        (zone, rest) = named.split_once(' ').ok_or_else(missing)?;
    }
    let (fields, comment) = rest.split_once('#').unwrap_or((rest, ""));
    let fields = fields.trim();
    if let Some(interval) = fields.strip_prefix("@every") {
        // An interval has no time zone.
        return Ok(Cron { zone: String::new(), times: Times::Interval(every(interval)?) });
    }
    let calendar = StructuredCalendarSpec { comment: comment.trim().into(), ..calendar(fields)? };
    Ok(Cron { zone: zone.into(), times: Times::Calendar(calendar.into()) })
}

/// Parses what follows `@every`: an interval and, after a slash, its phase.
fn every(text: &str) -> Result<IntervalSpec, Problem> {
    let missing = || ("CronString does not have interval after @every".into(), "0 in".into());
    let (_, text) = text.split_once(' ').ok_or_else(missing)?;
    let (interval, phase) = text.split_once('/').unwrap_or((text, ""));
    let parse = |text: &str, place: &str| match duration::parse(text) {
        Ok(nanos) => Ok(time::duration(nanos)),
        Err(error) => Err((error, format!("{place} of"))),
    };
    Ok(IntervalSpec {
        interval: Some(parse(interval, "interval")?),
        phase: (!phase.is_empty()).then(|| parse(phase, "phase")).transpose()?,
    })
}

fn calendar(text: &str) -> Result<StructuredCalendarSpec, Problem> {
    let text = match text {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        text => text,
    };
    let fields: Vec<&str> = text.split_whitespace().collect();
    // An empty text stands for the default: second 0, every year.
    let (texts, first) = match *fields {
        [minute, hour, day, month, weekday] => (["", minute, hour, day, month, weekday, ""], 1),
        [minute, hour, day, month, weekday, year] => (["", minute, hour, day, month, weekday, year], 1),
        [second, minute, hour, day, month, weekday, year] => ([second, minute, hour, day, month, weekday, year], 0),
        _ => return Err(("CronString does not have 5-7 fields".into(), format!("{} in", fields.len()))),
    };
    field::calendar(texts)
        .map_err(|(at, error)| (error, format!("{:?}, field {} of", texts.get(at).unwrap_or(&""), at + 1 - first)))
}
