//! Searches for a schedule's times within the entry's budget. A search that runs out of budget reports how far it got.

use super::spec::{Next, Times};
use super::Schedule;
use crate::budget::{Budget, Cost};
use crate::{legacy, Context, Rule};

/// A series of searches may spend 1/`BUDGET_PART` of the entry's budget.
pub(super) const BUDGET_PART: u64 = 8;

/// A series of searches in one specification.
pub struct Search {
    times: Option<Times>,
    /// The entry's total spending at which the searches must stop; `None` in formats without a budget.
    limit: Option<Cost>,
}

impl Search {
    pub fn new(ctx: &Context<'_, '_>, schedule: &Schedule) -> Self {
        let mut search = Self::within(&ctx.txn.budget, schedule);
        search.limit = search.limit.filter(|_| ctx.has(Rule::EntryBudget));
        search
    }

    /// Prepares searches that are charged to `budget`, which need not be a log entry's budget.
    pub fn within(budget: &Budget, schedule: &Schedule) -> Self {
        let times = schedule.times();
        budget.spend(Cost { steps: times.as_ref().map_or(0, Times::take_steps), bytes: 0 });
        // An entry runs up to five series of searches. Together they leave half its budget for other work.
        let steps = (budget.spent().steps + budget.size().steps / BUDGET_PART).min(budget.size().steps / 2);
        Self { times, limit: Some(Cost { steps, ..Cost::UNLIMITED }) }
    }

    /// Returns whether the searches have used up their share of the budget.
    pub fn is_spent(&self, budget: &Budget) -> bool {
        self.limit.is_some_and(|limit| budget.spent().exceeds(limit))
    }

    /// Searches for the first schedule time whose nominal time is after `after`; the search may stop at `until`. Every
    /// search makes some progress. A schedule whose time zone this binary does not know never acts.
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
