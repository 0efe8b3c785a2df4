//! Specifications of schedules: the times at which a schedule acts. Pure functions, without rows or a clock.
//!
//! ```text
//! ScheduleSpec ─► canonical: field, cron, duration ─► Times: calendar, interval, zone, jitter ─► Time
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
mod zone;

use proto::temporal::api::schedule::v1::ScheduleSpec;

pub use times::{Next, Times};

/// Returns a specification in the form that DescribeSchedule shows: text calendars and cron strings as structured
/// calendars, `@every` as an interval, and the time zone in `timezone_name`. The error is the complete text for the
/// caller, which starts with "Invalid schedule spec: ".
pub fn canonical(spec: &ScheduleSpec) -> Result<ScheduleSpec, String> {
    canonical::canonical(spec).map_err(|error| format!("Invalid schedule spec: {error}"))
}

/// A time at which a schedule acts, in nanoseconds since the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Time {
    /// The time as specified.
    pub nominal: i64,
    /// The nominal time plus jitter.
    pub due: i64,
}
