//! Specifications of schedules: intervals, calendars, cron strings, exclusions, time zones and jitter.

use bytes::Bytes;
use proto::temporal::api::schedule::v1::{CalendarSpec, IntervalSpec, Range, ScheduleSpec, StructuredCalendarSpec};
use statemachine::time::{DAY, HOUR, MINUTE, SECOND, duration};

use super::Draw;
use crate::known_faults::KnownFault;

/// Time zones, including zones with daylight saving time, a half-hour shift, a skipped day, and a historic offset with
/// seconds.
const ZONES: [&str; 6] = ["UTC", "Local", "Europe/Berlin", "Australia/Lord_Howe", "Pacific/Apia", "Africa/Monrovia"];

const CRON_STRINGS: [&str; 6] =
    ["* * * * *", "*/20 * * * * * *", "@hourly", "@every 45s/7s", "0 12 * * MON-FRI # à midi", "30 2 * * * 2026-2100"];

fn range(start: i32, end: i32, step: i32) -> Vec<Range> {
    vec![Range { start, end, step }]
}

/// Returns a calendar with these seconds of every minute.
fn every_minute(second: Vec<Range>) -> StructuredCalendarSpec {
    StructuredCalendarSpec {
        second,
        minute: range(0, 59, 1),
        hour: range(0, 23, 1),
        day_of_month: range(1, 31, 1),
        month: range(1, 12, 1),
        day_of_week: range(0, 6, 1),
        ..Default::default()
    }
}

fn february(day: i32) -> StructuredCalendarSpec {
    StructuredCalendarSpec { day_of_month: range(day, 0, 0), month: range(2, 0, 0), ..every_minute(range(0, 0, 0)) }
}

/// Returns a TZif file of version 1 for a zone that always has this offset, in seconds.
fn zone_data(offset: i32) -> Bytes {
    let counts = [0u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    [b"TZif".as_slice(), &[0; 16], &counts, &offset.to_be_bytes(), &[0, 0], b"ODD\0"].concat().into()
}

impl Draw<'_> {
    pub fn spec(&mut self) -> ScheduleSpec {
        let mut spec = ScheduleSpec {
            start_time: self.maybe(15, |draw| draw.time(-HOUR, MINUTE)),
            end_time: self.maybe(15, |draw| draw.time(-MINUTE, HOUR)),
            jitter: self.duration(30),
            timezone_name: self.maybe(40, |draw| draw.random.one_of(ZONES).into()).unwrap_or_default(),
            timezone_data: self
                .rarely(|draw| zone_data(draw.random.one_of([1, -86_399, i32::MAX])))
                .unwrap_or_default(),
            ..Default::default()
        };
        for _ in 0..self.random.one_of([0, 1, 1, 1, 1, 2, 3]) {
            match self.random.below(6) {
                0 => spec.calendar.push(self.calendar()),
                1 => spec.structured_calendar.push(self.structured_calendar()),
                2 if self.is_odd() => spec.cron_string.push(self.cron()),
                2 => spec.cron_string.push(self.random.one_of(CRON_STRINGS).into()),
                _ => spec.interval.push(self.interval()),
            }
        }
        spec.exclude_structured_calendar.extend(self.maybe(30, Self::exclusion));
        if self.is_odd() && !self.avoids(KnownFault::CostlySearch) {
            spec.interval.push(IntervalSpec { interval: Some(duration(SECOND)), phase: None });
            spec.structured_calendar.push(february(30));
            spec.exclude_structured_calendar = vec![every_minute(range(0, 59, 2)), every_minute(range(1, 59, 2))];
        }
        spec
    }

    fn interval(&mut self) -> IntervalSpec {
        IntervalSpec {
            interval: Some(self.duration_of([SECOND, 7 * SECOND, 31 * SECOND, 10 * MINUTE, DAY])),
            phase: self.maybe(20, |draw| draw.duration_of([SECOND / 2, 3 * SECOND])),
        }
    }

    fn calendar(&mut self) -> CalendarSpec {
        let mut field = |plain: [&str; 2], odd: [&str; 3]| match (self.is_wrong(), self.is_odd()) {
            (true, _) => self.random.one_of(["é", "1-", "*/0", "99999999999999999999", "語-🦀"]).to_owned(),
            (false, true) => self.random.one_of(odd).to_owned(),
            (false, false) => self.random.one_of(plain).to_owned(),
        };
        CalendarSpec {
            second: field(["", "*/15"], ["59", "0-59/2147483647", "1,1,1"]),
            minute: field(["*", "*/2"], ["59", "", "0-0"]),
            hour: field(["*", "*"], ["2", "23", ""]),
            day_of_month: field(["", "*"], ["31", "29-31", "1/30"]),
            month: field(["", "*"], ["feb", "December", "jan-dec/11"]),
            year: field(["", "*"], ["2000", "2100", "2026-2100/74"]),
            day_of_week: field(["", "*"], ["7", "sat", "0-7"]),
            comment: self.rarely(|_| "語".repeat(66)).unwrap_or_default(),
        }
    }

    fn structured_calendar(&mut self) -> StructuredCalendarSpec {
        if !self.is_odd() {
            return every_minute(range(0, 59, self.random.one_of([10, 25, 60])));
        }
        match self.random.below(5) {
            0 => february(29),
            1 => february(30),
            2 => StructuredCalendarSpec::default(),
            3 => every_minute(range(59, 59, i32::MAX)),
            _ => StructuredCalendarSpec { year: range(2100, 2100, i32::MAX), ..every_minute(range(0, 0, 0)) },
        }
    }

    /// Returns a calendar to exclude. It never excludes all times of a plain schedule spec.
    fn exclusion(&mut self) -> StructuredCalendarSpec {
        let always = every_minute(range(0, 59, 1));
        match self.random.below(4) {
            0 => StructuredCalendarSpec { minute: range(1, 28, 1), day_of_week: range(1, 5, 1), ..always },
            1 => StructuredCalendarSpec { day_of_week: range(0, 6, 6), year: range(2026, 2026, 1), ..always },
            2 => StructuredCalendarSpec { day_of_month: range(1, 31, 2), year: range(2026, 2026, 1), ..always },
            _ => StructuredCalendarSpec {
                year: range(2026, 2026, 1),
                hour: range(0, 0, 1),
                ..every_minute(range(0, 59, 2))
            },
        }
    }
}
