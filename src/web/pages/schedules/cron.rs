//! Shows the calendars of a schedule as cron strings, and reads them back.
//!
//! The server keeps no cron text. So the text that a user enters becomes the comment of its calendar, as in Temporal's UI.

use std::collections::HashMap;

use proto::temporal::api::schedule::v1::{Range, ScheduleSpec, StructuredCalendarSpec};
use statemachine::schedule::spec::canonical;

/// The server's limit for the comment of a calendar.
const COMMENT_BYTES_MAX: usize = 200;

/// Returns a line for each calendar.
pub(super) fn lines(spec: &ScheduleSpec) -> Vec<String> {
    spec.structured_calendar.iter().map(line).collect()
}

/// Replaces the calendars by the lines of a text. A calendar whose line is still there stays as it is.
pub(super) fn replace(spec: &mut ScheduleSpec, text: &str) {
    let before: HashMap<_, _> =
        std::mem::take(&mut spec.structured_calendar).into_iter().map(|old| (line(&old), old)).collect();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        match before.get(line) {
            Some(calendar) => spec.structured_calendar.push(calendar.clone()),
            None if line.contains('#') || line.len() > COMMENT_BYTES_MAX => spec.cron_string.push(line.into()),
            None => spec.cron_string.push(format!("{line} # {}", without_zone(line))),
        }
    }
}

/// The zone belongs to the whole schedule, and has a field of its own.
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

/// A field without ranges matches nothing, which cron cannot say.
fn field(ranges: &[Range], least: i32, most: i32) -> String {
    let text = |&Range { start, end, step }: &Range| {
        let values = if (start, end) == (least, most) { "*".into() } else { format!("{start}-{end}") };
        match step {
            _ if end <= start => start.to_string(),
            ..=1 => values,
            _ => format!("{values}/{step}"),
        }
    };
    if ranges.is_empty() {
        "never".into()
    } else {
        ranges.iter().map(text).collect::<Vec<_>>().join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved(mut spec: ScheduleSpec, text: &str) -> ScheduleSpec {
        replace(&mut spec, text);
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
