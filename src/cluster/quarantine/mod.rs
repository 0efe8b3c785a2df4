//! Lets the replicas agree on a log entry that none of them can apply, and lists what was quarantined for it.

mod at_risk;
pub(crate) mod failed_entries;
mod quarantined;
mod verdict;
