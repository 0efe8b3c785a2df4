//! The search for the next time of a schedule before `Rule::EntryBudget`. Each search had a limit of its own, at which the
//! schedule counted as never acting again.

use crate::schedule::spec::{Next, Times};

/// Number of tests of a candidate against a calendar or an interval after which a search gives up.
const TESTS_MAX: usize = 2_500_000;

/// Returns the first time whose nominal time is after `after`, or `Never`. May also stop once it has passed `until`.
pub fn next(times: &Times, after: i64, until: i64) -> Next {
    let mut candidates = 1..TESTS_MAX / times.parts().max(1);
    match times.search_with_gap(after, &mut |none_until| none_until < until && candidates.next().is_some(), usize::MAX)
    {
        Next::NoneUntil(_) => Next::Never,
        found => found,
    }
}
