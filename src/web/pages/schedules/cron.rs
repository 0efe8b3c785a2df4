//! Converts a schedule's calendars to cron strings for the edit form, and back.
//!
//! The server stores only structured calendars, not the cron strings that they came from. To show users the text that
//! they entered, the form saves it as the calendar's comment, as Temporal's UI does.

use std::collections::HashMap;

use proto::temporal::api::schedule::v1::{Range, ScheduleSpec, StructuredCalendarSpec};
use statemachine::schedule::spec::canonical;

/// The server's size limit for a calendar's comment.
const COMMENT_BYTES_MAX: usize = 200;

/// Returns one cron string per calendar.
pub(super) fn lines(spec: &ScheduleSpec) -> Vec<String> {
    spec.structured_calendar.iter().map(line).collect()
}

/// Replaces a schedule's calendars with the cron strings in `text`, one per line. A calendar whose line is unchanged is
/// kept exactly.
pub(super) fn replace(spec: &mut ScheduleSpec, text: &str) -> Result<(), String> {
    let before: HashMap<_, _> =
        std::mem::take(&mut spec.structured_calendar).into_iter().map(|old| (line(&old), old)).collect();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        match before.get(line) {
            Some(calendar) => spec.structured_calendar.push(calendar.clone()),
            None if line.contains('#') || line.len() > COMMENT_BYTES_MAX => spec.cron_string.push(line.into()),
            None => {
                // An error must quote the line as it was typed.
                canonical(&ScheduleSpec { cron_string: vec![line.into()], ..Default::default() })?;
                spec.cron_string.push(format!("{line} # {}", without_zone(line)));
            }
        }
    }
    Ok(())
}

/// Strips a `CRON_TZ=` or `TZ=` prefix from a cron string. The time zone applies to the entire schedule and has its own
/// form field.
fn without_zone(line: &str) -> &str {
    let has_zone = line.starts_with("CRON_TZ=") || line.starts_with("TZ=");
    line.split_once(' ').filter(|_| has_zone).map_or(line, |(_, rest)| rest.trim())
}

fn line(calendar: &StructuredCalendarSpec) -> String {
    let comment = calendar.comment.replace(char::is_control, " ");
    let comment = comment.trim();
    let read = canonical(&ScheduleSpec { cron_string: vec![without_zone(comment).into()], ..Default::default() });
    let bare =
        |calendar: &StructuredCalendarSpec| StructuredCalendarSpec { comment: String::new(), ..calendar.clone() };
    match read.ok().and_then(|spec| spec.structured_calendar.first().map(bare)) {
        Some(read) if read == bare(calendar) => without_zone(comment).into(),
        _ if comment.is_empty() => fields(calendar),
        _ => format!("{} # {comment}", fields(calendar)),
    }
}

fn fields(calendar: &StructuredCalendarSpec) -> String {
    let five = [
        field(&calendar.minute, 0, 59),
        field(&calendar.hour, 0, 23),
        field(&calendar.day_of_month, 1, 31),
        field(&calendar.month, 1, 12),
        field(&calendar.day_of_week, 0, 6),
    ]
    .join(" ");
    let year = if calendar.year.is_empty() { "*".into() } else { field(&calendar.year, 2000, 2100) };
    match (field(&calendar.second, 0, 59).as_str(), year.as_str()) {
        ("0", "*") => five,
        ("0", year) => format!("{five} {year}"),
        (second, year) => format!("{second} {five} {year}"),
    }
}

/// Formats one cron field. An empty list of ranges matches nothing, which cron cannot express, so it is shown as
/// `never`.
fn field(ranges: &[Range], least: i32, most: i32) -> String {
    let text = |&Range { start, end, step }: &Range| {
        let values = if (start, end) == (least, most) { "*".into() } else { format!("{start}-{end}") };
        match step {
            _ if end <= start => start.to_string(),
            ..=1 => values,
            _ => format!("{values}/{step}"),
        }
    };
    if ranges.is_empty() { "never".into() } else { ranges.iter().map(text).collect::<Vec<_>>().join(",") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved(mut spec: ScheduleSpec, text: &str) -> ScheduleSpec {
        replace(&mut spec, text).expect(text);
        canonical(&spec).expect(text)
    }

    #[test]
    fn an_entered_text_is_kept_and_replaces_the_old_time() {
        let first = saved(ScheduleSpec::default(), "0 9 * * MON-FRI\n@monthly");
        assert_eq!(lines(&first), ["0 9 * * MON-FRI", "@monthly"]);
        let second = saved(first.clone(), "@monthly\n0 10 * * MON-FRI");
        assert_eq!(lines(&second), ["@monthly", "0 10 * * MON-FRI"]);
        assert_eq!(second.structured_calendar[0], first.structured_calendar[1]);
    }

    #[test]
    fn calendars_of_other_clients_become_the_same_cron_strings() {
        for text in ["0 9 * * *", "*/15 1,3-5 1-20/2 * 1-5 # books", "0 0 1 1 * 2027", "*/20 * * * * * *"] {
            let spec = canonical(&ScheduleSpec { cron_string: vec![text.into()], ..Default::default() }).expect(text);
            assert_eq!(lines(&spec), [text]);
        }
    }
}
