//! The canonical form of a specification, which is stored and shown, and its validation.

use std::mem::take;

use proto::Message;
use proto::temporal::api::schedule::v1::{CalendarSpec, ScheduleSpec, StructuredCalendarSpec};

use super::field::{self, FIELDS, ranges_mut};
use super::{cron, interval};
use crate::time_zones::Zone;

/// Maximum size of a specification: enough for about 5000 calendars.
const BYTES_MAX: usize = 256 * 1024;
const COMMENT_BYTES_MAX: usize = 200;

#[expect(deprecated, reason = "clients still send exclude_calendar")]
pub fn canonical(spec: &ScheduleSpec) -> Result<ScheduleSpec, String> {
    if spec.encoded_len() > BYTES_MAX {
        return Err(format!("it has {} bytes, more than {BYTES_MAX}", spec.encoded_len()));
    }
    let mut spec = spec.clone();
    for calendar in take(&mut spec.calendar) {
        spec.structured_calendar.push(structured(&calendar)?);
    }
    for calendar in take(&mut spec.exclude_calendar) {
        spec.exclude_structured_calendar.push(structured(&calendar)?);
    }
    add_cron_strings(&mut spec)?;
    spec.structured_calendar.iter_mut().chain(&mut spec.exclude_structured_calendar).try_for_each(complete)?;
    spec.interval.iter().try_for_each(interval::check)?;
    if !spec.timezone_data.is_empty() && Zone::from_tzif(&spec.timezone_data).is_none() {
        return Err("malformed time zone information".into());
    }
    Ok(spec)
}

fn structured(calendar: &CalendarSpec) -> Result<StructuredCalendarSpec, String> {
    let CalendarSpec { second, minute, hour, day_of_month, month, year, day_of_week, comment } = calendar;
    let texts = [second, minute, hour, day_of_month, month, day_of_week, year].map(String::as_str);
    let structured = field::calendar(texts).map_err(|(_, error)| error)?;
    Ok(StructuredCalendarSpec { comment: comment.clone(), ..structured })
}

/// Replaces cron strings by calendars and intervals. Either all cron strings name the same time zone, or none names
/// any.
fn add_cron_strings(spec: &mut ScheduleSpec) -> Result<(), String> {
    let mut zone = None;
    for text in take(&mut spec.cron_string) {
        let cron = cron::parse(&text)?;
        match cron.times {
            cron::Times::Calendar(calendar) => spec.structured_calendar.push(*calendar),
            cron::Times::Interval(interval) => spec.interval.push(interval),
        }
        if *zone.get_or_insert_with(|| cron.zone.clone()) != cron.zone {
            return Err("conflicting timezone names".into());
        }
    }
    let zone = zone.unwrap_or_default();
    if zone.is_empty() {
        return Ok(());
    }
    if !spec.timezone_data.is_empty() || !(spec.timezone_name.is_empty() || spec.timezone_name == zone) {
        return Err("conflicting timezone names".into());
    }
    spec.timezone_name = zone;
    Ok(())
}

/// Validates a structured calendar and sets the defaults of its ranges.
fn complete(calendar: &mut StructuredCalendarSpec) -> Result<(), String> {
    let problem = |error: String| format!("invalid calendar spec: {error}");
    for (field, ranges) in FIELDS.iter().zip(ranges_mut(calendar)) {
        field.complete(ranges).map_err(problem)?;
    }
    if calendar.comment.len() > COMMENT_BYTES_MAX {
        return Err(problem("comment is too long".into()));
    }
    Ok(())
}
