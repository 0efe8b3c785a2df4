//! Calendars: sets of local times. A time matches if all fields match, including both day of month and day of week.
//!
//! Local times are seconds since 1970-01-01T00:00:00 on the local clock, so every day has 86,400 of them.

use std::cmp::Ordering;

use chrono::{DateTime, Datelike, NaiveDate, NaiveTime};
use proto::temporal::api::schedule::v1::StructuredCalendarSpec;

use super::field::{YEAR_MAX, YEAR_MIN};
use super::time_of_day::{DAY, TimeOfDay, bits, has};

/// A calendar, with each field's matching values as a bit set.
#[derive(Debug)]
pub struct Calendar {
    pub time: TimeOfDay,
    days: u64,
    months: u64,
    /// The months that contain a matching day of month; empty if no day or no weekday matches.
    possible_months: u64,
    /// Bit 0 is Sunday.
    weekdays: u64,
    /// Bit 0 is [`YEAR_MIN`]; `None` if all years match.
    years: Option<u128>,
}

impl Calendar {
    /// Reads a calendar in canonical form.
    pub fn new(spec: &StructuredCalendarSpec) -> Self {
        let years = spec.year.iter().flat_map(|range| (range.start..=range.end).step_by(range.step.max(1) as usize));
        let years = years.filter(|year| (YEAR_MIN..=YEAR_MAX).contains(year));
        let (days, months, weekdays) = (bits(&spec.day_of_month), bits(&spec.month), bits(&spec.day_of_week));
        let earliest_day = values(days & !1).next().filter(|_| weekdays & 0x7f != 0);
        // Test in a leap year, so that 29 February counts as possible.
        let has_day = |month: u32| earliest_day.is_some_and(|day| NaiveDate::from_ymd_opt(2000, month, day).is_some());
        let is_possible = |month: &u32| has(months, (*month).into()) && has_day(*month);
        Self {
            time: TimeOfDay::new(spec),
            days,
            months,
            possible_months: (1..=12).filter(is_possible).fold(0, |bits, month| bits | 1 << month),
            weekdays,
            years: (!spec.year.is_empty()).then(|| years.fold(0, |bits, year| bits | 1 << (year - YEAR_MIN))),
        }
    }

    pub fn contains(&self, local: i64) -> bool {
        self.time.contains(local.rem_euclid(DAY)) && date(local).is_some_and(|date| self.has_date(date))
    }

    /// Returns the first local time of the calendar at or after `from`.
    pub fn first(&self, from: i64) -> Option<i64> {
        let earliest = self.time.first(0)?;
        let today = date(from)?;
        if today.year() <= YEAR_MAX
            && self.has_date(today)
            && let Some(time) = self.time.first(from.rem_euclid(DAY))
        {
            return Some(from.div_euclid(DAY) * DAY + time);
        }
        let found = self.first_date(today.succ_opt()?)?;
        Some(found.and_time(NaiveTime::MIN).and_utc().timestamp() + earliest)
    }

    /// Returns the first matching date at or after `from`. The search usually checks few months; for a rare date such
    /// as Monday, 29 February, it checks one month per year.
    fn first_date(&self, from: NaiveDate) -> Option<NaiveDate> {
        let first_year = if self.years.is_some() { from.year().max(YEAR_MIN) } else { from.year() };
        let years = (first_year..=YEAR_MAX).filter(|year| self.has_year(*year));
        let mut months = years.flat_map(|year| values(self.possible_months).map(move |month| (year, month)));
        months.find_map(|(year, month)| {
            let first_day = match (year, month).cmp(&(from.year(), from.month())) {
                Ordering::Less => return None,
                Ordering::Equal => from.day(),
                Ordering::Greater => 1,
            };
            let first = NaiveDate::from_ymd_opt(year, month, 1)?;
            let day = values(self.days_in_month(first) >> first_day << first_day).next()?;
            first.with_day(day)
        })
    }

    /// Returns a bit set of the days whose number and weekday match in the month that starts on `first`. It may include
    /// days beyond the month's end.
    fn days_in_month(&self, first: NaiveDate) -> u64 {
        let week = self.weekdays & 0x7f;
        let weeks = (0..6).fold(0, |bits, number| bits | week << (7 * number));
        self.days & (weeks >> first.weekday().num_days_from_sunday() << 1)
    }

    fn has_date(&self, date: NaiveDate) -> bool {
        has(self.days, date.day().into())
            && has(self.weekdays, date.weekday().num_days_from_sunday().into())
            && has(self.months, date.month().into())
            && self.has_year(date.year())
    }

    fn has_year(&self, year: i32) -> bool {
        self.years.is_none_or(|years| (YEAR_MIN..=YEAR_MAX).contains(&year) && years >> (year - YEAR_MIN) & 1 == 1)
    }
}

/// Returns the values whose bits are set, in ascending order.
fn values(bits: u64) -> impl Iterator<Item = u32> {
    let rests = std::iter::successors(Some(bits), |rest| Some(rest & rest.wrapping_sub(1)));
    rests.take_while(|rest| *rest != 0).map(u64::trailing_zeros)
}

fn date(local: i64) -> Option<NaiveDate> {
    DateTime::from_timestamp(local, 0).map(|time| time.date_naive())
}
