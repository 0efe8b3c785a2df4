//! The search for a schedule's next action time in formats before `Rule::EntryBudget`. Each search has its own limit,
//! and a schedule whose search reaches the limit is treated as having no further actions.

use crate::schedule::spec::{Next, Times};

/// Maximum number of times that one search tests a candidate time against a calendar or an interval.
const TESTS_MAX: usize = 2_500_000;

/// Returns the schedule's first action whose nominal time (before jitter) is after `after`, or `Never`. The search may
/// also give up once it has passed `until`.
pub fn next(times: &Times, after: i64, until: i64) -> Next {
    let mut candidates = 1..TESTS_MAX / times.parts().max(1);
    match times.search_with_gap(after, &mut |none_until| none_until < until && candidates.next().is_some(), usize::MAX)
    {
        Next::NoneUntil(_) => Next::Never,
        found => found,
    }
}
