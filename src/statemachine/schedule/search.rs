//! Searches for a schedule's times within the entry's budget. A search that runs out of budget reports how far it got.

use proto::everstep::schedule::v1::LocalTime;

use super::Schedule;
use super::spec::{Next, Times};
use crate::budget::{Budget, Cost};
use crate::time::SECOND;
use crate::time_zones::{Rules, Zone};
use crate::{Context, Fault, Rule, legacy};

/// A series of searches may spend 1/`BUDGET_PART` of the entry's budget.
pub(super) const BUDGET_PART: u64 = 8;

/// A series of searches in one specification.
pub struct Search {
    times: Option<Times>,
    /// The entry's total spending at which the searches must stop; `None` in formats without a budget.
    limit: Option<Cost>,
}

impl Search {
    /// Prepares searches for the times at which a schedule acts by itself.
    pub fn new(ctx: &Context<'_, '_>, schedule: &Schedule) -> Result<Self, Fault> {
        Ok(Self::of_backfills(ctx, schedule)?.without_repeats(schedule, Rules::of_entry(ctx)))
    }

    /// Prepares searches for all times of a schedule's specification.
    pub fn of_backfills(ctx: &Context<'_, '_>, schedule: &Schedule) -> Result<Self, Fault> {
        let mut search = Self::within(&ctx.txn.budget, schedule, Rules::of_entry(ctx))?;
        search.limit = search.limit.filter(|_| ctx.has(Rule::EntryBudget));
        Ok(search)
    }

    /// Prepares searches that are charged to `budget`, which need not be a log entry's budget.
    pub fn within(budget: &Budget, schedule: &Schedule, rules: Rules<'_>) -> Result<Self, Fault> {
        let times = schedule.times(rules)?;
        budget.spend(Cost { steps: times.as_ref().map_or(0, Times::take_steps), bytes: 0 });
        // An entry runs up to five series of searches. Together they leave half its budget for other work.
        let steps = (budget.spent().steps + budget.size().steps / BUDGET_PART).min(budget.size().steps / 2);
        Ok(Self { times, limit: Some(Cost { steps, ..Cost::UNLIMITED }) })
    }

    /// Leaves out the times that the schedule has already taken under earlier rules of its time zone.
    pub fn without_repeats(mut self, schedule: &Schedule, rules: Rules<'_>) -> Self {
        let applies = rules.format.has(Rule::TimeZonesAreData) && schedule.has_named_zone();
        if let Some(times) = self.times.as_mut().filter(|_| applies) {
            let taken = schedule.row.last_taken.or_else(|| taken_by_built_in_rules(schedule, times));
            taken.into_iter().for_each(|taken| times.skip_repeats_of(taken));
        }
        self
    }

    /// Returns a nominal time with its UTC offset, if it is a time of a calendar.
    pub fn local_time(&self, nominal: i64) -> Option<LocalTime> {
        self.times.as_ref()?.local_time(nominal.div_euclid(SECOND))
    }

    /// Returns whether the searches have used up their share of the budget.
    pub fn is_spent(&self, budget: &Budget) -> bool {
        self.limit.is_some_and(|limit| budget.spent().exceeds(limit))
    }

    /// Searches for the first schedule time whose nominal time is after `after`; the search may stop at `until`. Every
    /// search makes some progress. A schedule whose time zone the shard does not know never acts.
    pub fn next(&self, budget: &Budget, after: i64, until: i64) -> Next {
        let Some(times) = &self.times else { return Next::Never };
        if self.limit.is_none() {
            return legacy::schedule_search::next(times, after, until);
        }
        let spend = || budget.spend(Cost { steps: times.take_steps(), bytes: 0 });
        let next = times.search(after, &mut |none_until| {
            spend();
            none_until < until && !self.is_spent(budget)
        });
        spend();
        next
    }
}

/// Returns the latest time that a schedule has taken before `Rule::TimeZonesAreData`, when its row did not record the
/// UTC offset. The offset then came from the built-in database.
fn taken_by_built_in_rules(schedule: &Schedule, times: &Times) -> Option<LocalTime> {
    let second = Some(schedule.row.handled).filter(|handled| handled % SECOND == 0)? / SECOND;
    let offset = Zone::built_in(&schedule.row.schedule.as_ref()?.spec.as_ref()?.timezone_name)?.offset(second);
    times.has_local(second + offset).then_some(LocalTime { second, offset })
}
