//! Cron schedules of workflows before `Rule::CronAsInTemporal`. The parser accepts less than Temporal's, a day field that
//! begins with `*` places no condition on the day, and the search can skip the first pass of a repeated hour.

use chrono::{DateTime, NaiveDate, Utc};

use crate::time::SECOND;
use crate::workflow::cron::{parse_duration, split_zone, Cron, Fields};

/// Returns `None` if the text is not a valid schedule.
pub fn parse(text: &str) -> Option<Cron> {
    if ["CRON_TZ= ", "TZ= ", "CRON_TZ=Local ", "TZ=Local "].iter().any(|zone| text.trim().starts_with(zone)) {
        return None;
    }
    let (_, times) = split_zone(text.trim())?;
    match Cron::parse(text)? {
        every @ Cron::Every(_) => is_interval(times.strip_prefix("@every ")?.trim()).then_some(every),
        Cron::Fields(mut fields) => {
            let parts: Vec<&str> = times.split_whitespace().collect();
            if parts.iter().flat_map(|part| part.split(',')).any(str::is_empty) {
                return None;
            }
            // Nicknames such as `@daily` have one part, and mean the same in all formats.
            if let [_, _, days, _, weekdays] = parts.as_slice() {
                fields.any_day = days.starts_with(['*', '?']);
                fields.any_weekday = weekdays.starts_with(['*', '?']);
            }
            Some(Cron::Fields(fields))
        }
    }
}

/// Returns whether a duration has no sign and no unit below a millisecond, and lasts at least a second.
fn is_interval(text: &str) -> bool {
    !text.contains(['+', '-', 'u', 'µ', 'μ', 'n']) && parse_duration(text).is_some_and(|nanos| nanos >= SECOND)
}

/// Returns the first matching minute of a day, by the local clock, that is after `now`.
pub fn first_on(fields: &Fields, date: NaiveDate, now: DateTime<Utc>) -> Option<DateTime<Utc>> {
    let mut times =
        fields.times_on(date).filter_map(|time| time.earliest().filter(|first| *first > now).or(time.latest()));
    times.find(|time| *time > now)
}
