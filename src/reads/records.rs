//! Reads the records of one shard that may match a query, in list order: those found by the index, or all.

use proto::Message;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use statemachine::tables::{ListId, Place, RunKey, VisibleKey};
use statemachine::{Fault, Kv, state};

use super::plan::Plan;
use super::postings::{FIRST, Next, Postings, after};
use super::query::{Query, Record, Span, Times};

/// Maximum number of records read in one step.
pub(super) const STEP_ROWS: usize = 1000;

/// Called for each matching record with its position. Returning `false` ends the search.
pub(super) type Visit<'v> = dyn FnMut(Place, WorkflowExecutionInfo) -> bool + 'v;

pub(super) struct Records<'a> {
    rows: &'a dyn Kv,
    list: ListId,
    query: &'a Query,
    /// Parts of the list that can hold matches: first and last position.
    parts: Vec<(Place, Place)>,
    plan: Plan,
}

impl<'a> Records<'a> {
    pub(super) fn new(rows: &'a dyn Kv, list: ListId, query: &'a Query) -> Result<Self, Fault> {
        let span = query.span();
        let parts = [part(false, span.open), part(true, span.closed)].into_iter().flatten().collect();
        Ok(Self { rows, list, query, parts, plan: Plan::of(rows, &list, query)? })
    }

    /// Takes out the runs that have closed after a time, and returns them.
    pub(super) fn split_off_closed_after(&mut self, time: i64) -> Self {
        let Span { open, closed } = self.query.span();
        let (until, after) =
            (Times { to: closed.to.min(time), ..closed }, Times { from: closed.from.max(time + 1), ..closed });
        self.parts = [part(false, open), part(true, until)].into_iter().flatten().collect();
        Self { parts: part(true, after).into_iter().collect(), plan: self.plan.clone(), ..*self }
    }

    /// Returns the postings of the matching runs, split by status if `is_wanted`, so that they can be counted without
    /// reading records. Returns `None` if the index is not exact for the query.
    pub(super) fn by_status(&self, is_wanted: bool) -> Option<Vec<(i32, Postings)>> {
        self.plan.is_exact.then(|| self.plan.by_status(&self.list, is_wanted))
    }

    /// Reads a bounded number of records from a position on. Returns the position to continue from, or `None` if there are no
    /// more or the visitor has ended the search.
    pub(super) fn step(&mut self, from: &Place, visit: &mut Visit<'_>) -> Result<Option<Place>, Fault> {
        match self.plan.postings.take() {
            Some(mut postings) => {
                let next = self.step_by(&mut postings, from, visit);
                self.plan.postings = Some(postings);
                next
            }
            None => self.step_by_all(from, visit),
        }
    }

    /// Visits all matches, in list order. Returns false if the deadline passed before the last match.
    pub(super) fn visit_all(&mut self, in_time: &dyn Fn() -> bool, visit: &mut Visit<'_>) -> Result<bool, Fault> {
        let mut from = FIRST;
        while in_time() {
            let Some(next) = self.step(&from, visit)? else { return Ok(true) };
            from = next;
        }
        Ok(false)
    }

    /// Returns the first position from `from` on that can hold a match, and the end of that part of the list.
    fn part_from(&self, from: &Place) -> Option<(Place, Place)> {
        let (first, last) = self.parts.iter().find(|(_, last)| from <= last)?;
        Some((*first.max(from), *last))
    }

    fn step_by_all(&self, from: &Place, visit: &mut Visit<'_>) -> Result<Option<Place>, Fault> {
        let mut left = STEP_ROWS;
        let mut from = *from;
        while let Some((first, last)) = self.part_from(&from) {
            let mut next = Ok(Some(first));
            VisibleKey::scan_places(self.rows, &self.list, (&first, &last), &mut |key, value| {
                left -= 1;
                next = VisibleKey::place_of(key)
                    .and_then(|place| Ok(self.visit_match(place, value, visit)?.then(|| after(&place))));
                left > 0 && matches!(next, Ok(Some(_)))
            })?;
            if left == 0 || !matches!(next, Ok(Some(_))) {
                return next;
            }
            from = after(&last);
        }
        Ok(None)
    }

    fn step_by(&self, postings: &mut Postings, from: &Place, visit: &mut Visit<'_>) -> Result<Option<Place>, Fault> {
        let mut effort = STEP_ROWS;
        let mut from = *from;
        while effort > 0 {
            let Some((first, last)) = self.part_from(&from) else { return Ok(None) };
            from = match postings.next(self.rows, &first, &mut effort)? {
                Next::Run(place) if place <= last => {
                    let value = self.rows.get(&VisibleKey::at(&self.list, &place))?;
                    let value = value.ok_or_else(|| Fault::corrupt("visibility row", "missing"))?;
                    if !self.visit_match(place, &value, visit)? {
                        return Ok(None);
                    }
                    after(&place)
                }
                Next::Run(place) | Next::NotBefore(place) => place,
                Next::End => return Ok(None),
            };
        }
        Ok(Some(from))
    }

    /// Passes a record to the visitor if it matches. Returns false if the search ends.
    fn visit_match(&self, place: Place, value: &[u8], visit: &mut Visit<'_>) -> Result<bool, Fault> {
        let row = state::Visible::decode(value).map_err(|error| Fault::corrupt("visibility row", error))?;
        let info = row.info.unwrap_or_default();
        Ok(!self.query.matches(&Record(&info)) || visit(place, info))
    }
}

/// Returns the first and last list position of the open or closed runs in this time range, or `None` if the range is
/// empty. Lists are ordered newest first.
fn part(closed: bool, times: Times) -> Option<(Place, Place)> {
    let place = |time: i64, run| VisibleKey { list: [0; 16], closed, time, run }.place();
    let first = place(times.to, RunKey { slot: 0, run: [0; 16] });
    let last = place(times.from, RunKey { slot: u16::MAX, run: [u8::MAX; 16] });
    (times.from <= times.to && times.to >= 0).then_some((first, last))
}
