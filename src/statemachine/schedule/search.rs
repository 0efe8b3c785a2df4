//! Searches for the times of a schedule within a budget. A search that runs out of it says how far it has come.

use super::spec::{Next, Times};
use super::Schedule;
use crate::budget::{Budget, Cost};
use crate::{legacy, Context, Rule};

/// A series of searches may take this part of the budget.
pub(super) const BUDGET_PART: u64 = 8;

/// A series of searches in one specification.
pub struct Search {
    times: Option<Times>,
    /// What the entry may have spent when the series ends; `None` in formats without a budget.
    limit: Option<Cost>,
}

impl Search {
    pub fn new(ctx: &Context<'_, '_>, schedule: &Schedule) -> Self {
        let mut search = Self::within(&ctx.txn.budget, schedule);
        search.limit = search.limit.filter(|_| ctx.has(Rule::EntryBudget));
        search
    }

    /// Prepares searches that draw on another budget than that of an entry.
    pub fn within(budget: &Budget, schedule: &Schedule) -> Self {
        let times = schedule.times();
        budget.spend(Cost { steps: times.as_ref().map_or(0, Times::take_steps), bytes: 0 });
        // An entry has up to five series. Together they leave half of its budget for the rest.
        let steps = (budget.spent().steps + budget.size().steps / BUDGET_PART).min(budget.size().steps / 2);
        Self { times, limit: Some(Cost { steps, ..Cost::UNLIMITED }) }
    }

    /// Returns whether the series has had its part of the budget.
    pub fn is_spent(&self, budget: &Budget) -> bool {
        self.limit.is_some_and(|limit| budget.spent().exceeds(limit))
    }

    /// Searches for the first time whose nominal time is after `after`, and need not go further than `until`. It always makes
    /// some progress. A schedule whose time zone this program does not know never acts.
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
