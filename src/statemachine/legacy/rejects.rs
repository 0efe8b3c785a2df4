//! Rejects that name their limit only in frozen words: those from leaders before version 0.4.0, and the stored refusals
//! of workflow tasks.

use crate::reject::{Limit, Reject, code};

pub fn limit_of(reject: &Reject) -> Limit {
    let says = |words| reject.message().contains(words);
    if says("limits.entry_steps)") || says("limits.entry_bytes)") {
        Limit::EntryBudget
    } else if reject.code() == code::RESOURCE_EXHAUSTED && says("since maximum number of versions") {
        Limit::DeploymentVersions
    } else {
        Limit::None
    }
}
