//! The definition of a majority.

use std::collections::BTreeSet;

/// Returns the size of the smallest majority.
pub fn majority_of(all: usize) -> usize {
    all / 2 + 1
}

pub fn is_majority(count: usize, all: usize) -> bool {
    count >= majority_of(all)
}

/// Returns whether `nodes` include a majority of `voters`.
pub fn has_quorum(voters: &BTreeSet<u64>, nodes: &BTreeSet<u64>) -> bool {
    is_majority(voters.intersection(nodes).count(), voters.len())
}
