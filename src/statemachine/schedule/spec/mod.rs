//! Specifications of schedules: the times at which a schedule acts. Pure functions, which read no clock, and no
//! rows except those of time zones.
//!
//! ```text
//! ScheduleSpec ─► canonical: field, cron, duration ─► Times: calendar, interval, jitter ─► Time
//! ```
//!
//! The rules are in docs/internals/temporal/schedules.md.

mod calendar;
mod canonical;
mod cron;
mod field;
mod interval;
mod jitter;
#[cfg(test)]
mod tests;
mod time_of_day;
mod times;

use proto::temporal::api::schedule::v1::ScheduleSpec;
pub use times::{Next, Times};

use crate::Reject;
use crate::reject::Decided;
use crate::time_zones::Rules;

/// The beginning of the message for an invalid specification.
const INVALID: &str = "Invalid schedule spec";

/// Returns a specification in the form that DescribeSchedule shows: text calendars and cron strings as structured
/// calendars, `@every` as an interval, and the time zone in `timezone_name`. The error is the complete text for the
/// caller. Which zone names exist depends on the shard: see [`check_zone`].
pub fn canonical(spec: &ScheduleSpec) -> Result<ScheduleSpec, String> {
    canonical::canonical(spec).map_err(|error| format!("{INVALID}: {error}"))
}

/// Refuses a canonical specification that names an unknown time zone.
pub fn check_zone(canonical: &ScheduleSpec, rules: Rules<'_>) -> Decided<()> {
    let name = &canonical.timezone_name;
    if canonical.timezone_data.is_empty() && rules.zone(name)?.is_none() {
        return Err(Reject::invalid_argument(format!("{INVALID}: {}", rules.unknown(name)?)).into());
    }
    Ok(())
}

/// A time at which a schedule acts, in nanoseconds since the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Time {
    /// The time as specified.
    pub nominal: i64,
    /// The nominal time plus jitter.
    pub due: i64,
}
