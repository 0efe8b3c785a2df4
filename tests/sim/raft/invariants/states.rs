//! Replicas that have applied the same entries have the same rows, even after restarts and snapshots.

use std::collections::BTreeMap;

use sim::{Checked, require};

/// Digest of all rows and the first node that had it, by shard and index.
#[derive(Debug, Default)]
pub struct States(BTreeMap<(u32, u64), (u64, u64)>);

impl States {
    pub fn seen(&mut self, node: u64, shard: u32, index: u64, digest: u64) -> Checked {
        let (first, by) = *self.0.entry((shard, index)).or_insert((digest, node));
        require(first == digest, "states", || {
            format!("shard {shard} at {index}: n{node} has {digest:016x}, n{by} has {first:016x}")
        })
    }
}
