//! Searches for the next time that matches a schedule's specification.
//!
//! Calendars match local times, so the search proceeds in spans during which the zone's UTC offset is constant. In each
//! span, the earliest match of any calendar or interval is a candidate. If an exclusion covers the candidate, the
//! search skips ahead and tries again. Exclusions can reject any number of candidates, so the caller may stop the
//! search after each candidate and resume it later.

use std::cell::Cell;

use proto::everstep::schedule::v1::LocalTime;
use proto::temporal::api::schedule::v1::ScheduleSpec;

use super::Time;
use super::calendar::Calendar;
use super::interval::Interval;
use super::jitter::Jitter;
use super::time_of_day::{HOUR, MINUTE, TimeOfDay};
use crate::time::{SECOND, nanos_of_timestamp};
use crate::time_zones::{REACH, Rules, Span, Zone};
use crate::{Fault, Rule};

/// Costs in steps of an entry's budget: of finding one calendar's next time, of preparing a search, and of preparing one
/// calendar range. A candidate time costs one step per `PARTS_PER_STEP` calendars and intervals.
const CALENDAR_STEPS: u64 = 12;
const PREPARE_STEPS: u64 = 20;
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
    /// Whether `Rule::RepeatedTimeRunsOnce` holds.
    runs_once: bool,
    /// A time that was taken under rules by which the local clock was further ahead, and the last second at which the
    /// clock now shows a local time that had passed by then.
    repeats: Option<(LocalTime, i64)>,
    jitter: Jitter,
    /// First and last second since the epoch in which the schedule may act.
    start: i64,
    end: i64,
    /// Budget steps spent since the last [`Times::take_steps`].
    steps: Cell<u64>,
}

impl Times {
    /// Prepares the search in a specification that [`canonical`](super::canonical) returned. `seed` determines the
    /// jitter and must be the same for all times of a schedule: "namespace id-schedule id". Returns `None` if the time
    /// zone is unknown.
    pub fn new(canonical: &ScheduleSpec, seed: &str, rules: Rules<'_>) -> Result<Option<Self>, Fault> {
        let zone = match canonical.timezone_data.is_empty() {
            true => rules.zone(&canonical.timezone_name)?,
            false => Zone::from_tzif(&canonical.timezone_data),
        };
        let Some(zone) = zone else { return Ok(None) };
        let calendars: Vec<_> = canonical.structured_calendar.iter().map(Calendar::new).collect();
        let intervals: Vec<_> = canonical.interval.iter().map(Interval::new).collect();
        let times_of_day = calendars.iter().map(|calendar| calendar.time);
        let (start, end) = (canonical.start_time.as_ref(), canonical.end_time.as_ref());
        let all = canonical.structured_calendar.iter().chain(&canonical.exclude_structured_calendar);
        let fields =
            all.flat_map(|c| [&c.second, &c.minute, &c.hour, &c.day_of_month, &c.month, &c.day_of_week, &c.year]);
        let ranges: usize = fields.map(Vec::len).sum();
        Ok(Some(Self {
            times_of_day: times_of_day
                .chain(intervals.iter().map(Interval::times_of_day))
                .fold(TimeOfDay::default(), TimeOfDay::widen),
            calendars: calendars.into_iter().map(|calendar| Searched { calendar, latest: Cell::default() }).collect(),
            steps: Cell::new(PREPARE_STEPS + ranges as u64 * RANGE_STEPS + zone.parse_steps()),
            intervals,
            exclusions: canonical.exclude_structured_calendar.iter().map(Calendar::new).collect(),
            zone,
            runs_once: rules.format.has(Rule::RepeatedTimeRunsOnce),
            repeats: None,
            jitter: Jitter::new(canonical, seed),
            start: start.map_or(i64::MIN, |time| nanos_of_timestamp(time).saturating_sub(1).div_euclid(SECOND) + 1),
            end: end.map_or(i64::MAX, nanos_of_timestamp).div_euclid(SECOND),
        }))
    }

    /// Makes searches skip the local times up to `taken` if new rules of the time zone have moved them to a later
    /// second. Otherwise a daily job would run a second time on the day on which it last ran.
    pub(crate) fn skip_repeats_of(&mut self, taken: LocalTime) {
        let moved_by = taken.offset - self.zone.offset(taken.second);
        self.repeats = (moved_by > 0).then_some((taken, taken.second + moved_by));
    }

    /// Returns a second with its UTC offset, if it is a time of a calendar.
    pub(crate) fn local_time(&self, second: i64) -> Option<LocalTime> {
        let offset = self.zone.offset(second);
        self.has_local(second + offset).then_some(LocalTime { second, offset })
    }

    /// Returns whether a calendar contains a local time.
    pub(crate) fn has_local(&self, local: i64) -> bool {
        self.count((self.calendars.len() / PARTS_PER_STEP) as u64);
        self.calendars.iter().any(|searched| searched.calendar.contains(local))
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
        self.count(self.zone.span_steps());
        self.zone.span(from)
    }

    /// Returns the first second at or after `from` that matches and is not excluded. A local time that the clock skips
    /// never matches, and a repeated local time matches twice unless [`Times::is_duplicate`] says otherwise.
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
                    None if second > self.end => return Found::Never,
                    None if self.is_duplicate(second, span.offset) => second + 1,
                    None => return Found::Second(second),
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

    /// Returns whether a matching second must be skipped, because its local time also stands for another second, at
    /// which the schedule acts. Intervals ignore the local clock, so their times are never skipped.
    fn is_duplicate(&self, second: i64, offset: i64) -> bool {
        // A job that would also have run at this second under the earlier rules keeps running.
        let was_taken = self.repeats.is_some_and(|(taken, until)| {
            (taken.second..=until).contains(&second) && !self.has_local(second + taken.offset)
        });
        // A job that also runs an hour earlier keeps running through the repeated hour.
        let comes_again = || {
            self.count(self.zone.span_steps());
            self.zone.defers_to_second_pass(second) && !self.has_local(second + offset - HOUR)
        };
        (was_taken || self.runs_once && offset > 0 && comes_again())
            && self.intervals.iter().all(|interval| interval.first(second) != second)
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
        if let Some((began, found)) = searched.latest.get()
            && began <= from
            && found.is_none_or(|found| from <= found)
        {
            return found;
        }
        self.count(CALENDAR_STEPS);
        let found = searched.calendar.first(from);
        searched.latest.set(Some((from, found)));
        found
    }
}
