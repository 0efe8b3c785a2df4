//! Searches for the next time that matches a schedule's specification.
//!
//! Calendars match local times, so the search proceeds in spans during which the zone's UTC offset is constant. In each
//! span, the earliest match of any calendar or interval is a candidate. If an exclusion covers the candidate, the
//! search skips ahead and tries again. Exclusions can reject any number of candidates, so the caller may stop the
//! search after each candidate and resume it later.

use std::cell::Cell;

use proto::temporal::api::schedule::v1::ScheduleSpec;

use super::calendar::Calendar;
use super::interval::Interval;
use super::jitter::Jitter;
use super::time_of_day::{TimeOfDay, MINUTE};
use super::zone::{Span, Zone, REACH};
use super::Time;
use crate::time::{nanos_of_timestamp, SECOND};

/// Costs in steps of an entry's budget: of finding one calendar's next time, of finding the time zone's offset, and of
/// preparing one calendar range. A candidate time costs one step per `PARTS_PER_STEP` calendars and intervals.
const CALENDAR_STEPS: u64 = 12;
const SPAN_STEPS: u64 = 20;
const RANGE_STEPS: u64 = 1;
const PARTS_PER_STEP: usize = 3;
/// Maximum number of candidates to try when searching for the following nominal time, which caps the jitter.
const GAP_CANDIDATES_MAX: usize = 8;

/// Result of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    Time(Time),
    /// There is no nominal time up to this time (nanoseconds since the epoch). The search can resume from there.
    NoneUntil(i64),
    Never,
}

/// Result of a search, in seconds since the epoch.
enum Found {
    Second(i64),
    NoneBefore(i64),
    Never,
}

/// A calendar with its latest search result cached, because most later searches have the same result.
#[derive(Debug)]
struct Searched {
    calendar: Calendar,
    /// The latest search's start and result, as local times.
    latest: Cell<Option<(i64, Option<i64>)>>,
}

/// The times of a canonical specification.
#[derive(Debug)]
pub struct Times {
    calendars: Vec<Searched>,
    intervals: Vec<Interval>,
    exclusions: Vec<Calendar>,
    /// The times of day of all calendars and intervals.
    times_of_day: TimeOfDay,
    zone: Zone,
    jitter: Jitter,
    /// First and last second since the epoch in which the schedule may act.
    start: i64,
    end: i64,
    /// Budget steps spent since the last [`Times::take_steps`].
    steps: Cell<u64>,
}

impl Times {
    /// Prepares the search in a specification that [`canonical`](super::canonical) returned. `seed` determines the
    /// jitter and must be the same for all times of a schedule: "namespace id-schedule id".
    pub fn new(canonical: &ScheduleSpec, seed: &str) -> Result<Self, String> {
        let calendars: Vec<_> = canonical.structured_calendar.iter().map(Calendar::new).collect();
        let intervals: Vec<_> = canonical.interval.iter().map(Interval::new).collect();
        let times_of_day = calendars.iter().map(|calendar| calendar.time);
        let (start, end) = (canonical.start_time.as_ref(), canonical.end_time.as_ref());
        let all = canonical.structured_calendar.iter().chain(&canonical.exclude_structured_calendar);
        let fields =
            all.flat_map(|c| [&c.second, &c.minute, &c.hour, &c.day_of_month, &c.month, &c.day_of_week, &c.year]);
        let ranges: usize = fields.map(Vec::len).sum();
        Ok(Self {
            times_of_day: times_of_day
                .chain(intervals.iter().map(Interval::times_of_day))
                .fold(TimeOfDay::default(), TimeOfDay::widen),
            calendars: calendars.into_iter().map(|calendar| Searched { calendar, latest: Cell::default() }).collect(),
            steps: Cell::new(SPAN_STEPS + ranges as u64 * RANGE_STEPS + canonical.timezone_data.len() as u64 / 16),
            intervals,
            exclusions: canonical.exclude_structured_calendar.iter().map(Calendar::new).collect(),
            zone: Zone::new(&canonical.timezone_name, &canonical.timezone_data)?,
            jitter: Jitter::new(canonical, seed),
            start: start.map_or(i64::MIN, |time| nanos_of_timestamp(time).saturating_sub(1).div_euclid(SECOND) + 1),
            end: end.map_or(i64::MAX, nanos_of_timestamp).div_euclid(SECOND),
        })
    }

    /// Returns the budget steps spent since the last call, and resets the count.
    pub fn take_steps(&self) -> u64 {
        self.steps.take()
    }

    /// Searches for the first schedule time whose nominal time is after `after` (nanoseconds since the epoch). After
    /// each rejected candidate, `may_continue` gets the time up to which nothing matches, and can stop the search.
    pub fn search(&self, after: i64, may_continue: &mut dyn FnMut(i64) -> bool) -> Next {
        self.search_with_gap(after, may_continue, GAP_CANDIDATES_MAX)
    }

    /// Like [`Times::search`], but tries at most `gap_candidates_max` candidates to find the following nominal time,
    /// which caps the jitter.
    pub(crate) fn search_with_gap(
        &self,
        after: i64,
        may_continue: &mut dyn FnMut(i64) -> bool,
        gap_candidates_max: usize,
    ) -> Next {
        let none_until = |second: i64| second.saturating_sub(1).saturating_mul(SECOND);
        let from = self.start.max(after.div_euclid(SECOND) + 1);
        let second = match self.first(from, &self.exclusions, &mut |second| may_continue(none_until(second))) {
            Found::Second(second) => second,
            Found::NoneBefore(second) => return Next::NoneUntil(none_until(second)),
            Found::Never => return Next::Never,
        };
        let nominal = second * SECOND;
        if self.jitter.is_none() {
            return Next::Time(Time { nominal, due: nominal });
        }
        let mut candidates = 1..gap_candidates_max;
        let gap = match self.first(second + 1, &[], &mut |_| candidates.next().is_some()) {
            Found::Second(following) | Found::NoneBefore(following) => (following - second).saturating_mul(SECOND),
            Found::Never => i64::MAX,
        };
        Next::Time(Time { nominal, due: nominal.saturating_add(self.jitter.delay(nominal, gap)) })
    }

    /// Returns the number of calendars, intervals and exclusions.
    pub(crate) fn parts(&self) -> usize {
        self.calendars.len() + self.intervals.len() + self.exclusions.len()
    }

    fn count(&self, steps: u64) {
        self.steps.set(self.steps.get() + steps);
    }

    fn span(&self, from: i64) -> Span {
        self.count(SPAN_STEPS);
        self.zone.span(from)
    }

    /// Returns the first second at or after `from` that matches and is not excluded. A local time that the clock skips
    /// never matches, and a repeated local time matches twice.
    fn first(&self, mut from: i64, exclusions: &[Calendar], may_continue: &mut dyn FnMut(i64) -> bool) -> Found {
        let mut span = self.span(from);
        loop {
            if from > self.end {
                return Found::Never;
            }
            if from >= span.end {
                span = self.span(from);
            }
            self.count(1 + (self.parts() / PARTS_PER_STEP) as u64);
            from = match self.first_at(from, span.offset) {
                Some(second) if second < span.end => match self.end_of_exclusion(second, span, exclusions) {
                    Some(after) => after,
                    None if second <= self.end => return Found::Second(second),
                    None => return Found::Never,
                },
                _ if span.changes => span.end,
                // Skip ahead. The UTC offset may change before `later`, but by less than `REACH`, so no match is
                // missed.
                Some(later) => span.end.max(later - REACH),
                None => return Found::Never,
            };
            if from <= self.end && !may_continue(from) {
                return Found::NoneBefore(from);
            }
        }
    }

    /// If `second` is excluded, returns the next second worth trying; otherwise `None`.
    fn end_of_exclusion(&self, second: i64, span: Span, exclusions: &[Calendar]) -> Option<i64> {
        let local = second + span.offset;
        let exclusion = exclusions.iter().find(|exclusion| exclusion.contains(local))?;
        let times = if span.offset % MINUTE == 0 { self.times_of_day } else { TimeOfDay::ALL };
        let unit = exclusion.time.unit_of(times);
        Some(span.end.min((local.div_euclid(unit) + 1) * unit - span.offset))
    }

    /// Returns the first matching second at or after `from`, assuming that the UTC offset stays `offset`.
    fn first_at(&self, from: i64, offset: i64) -> Option<i64> {
        let calendars = self.calendars.iter().filter_map(|searched| self.first_in(searched, from + offset));
        let intervals = self.intervals.iter().map(|interval| interval.first(from));
        calendars.map(|local| local - offset).chain(intervals).min()
    }

    fn first_in(&self, searched: &Searched, from: i64) -> Option<i64> {
        if let Some((began, found)) = searched.latest.get() {
            if began <= from && found.is_none_or(|found| from <= found) {
                return found;
            }
        }
        self.count(CALENDAR_STEPS);
        let found = searched.calendar.first(from);
        searched.latest.set(Some((from, found)));
        found
    }
}
