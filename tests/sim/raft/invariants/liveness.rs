//! Once all faults are repaired, all requests end and all replicas catch up within `LIMIT`.

use std::time::Duration;

use sim::{Checked, require};

use crate::record::Record;

const NAME: &str = "liveness";

/// Longest time to recover after the last fault.
pub const LIMIT: Duration = Duration::from_secs(30);

/// Returns true if every node has applied everything that any node has applied.
pub fn caught_up(record: &Record, nodes: u64, shards: u32) -> bool {
    (0..shards).all(|shard| {
        let last = record.committed.last(shard);
        (1..=nodes).all(|node| record.applied_by(node, shard) == last)
    })
}

pub fn check(record: &Record, since: Duration, clients_done: bool, nodes: u64, shards: u32) -> Checked {
    require(record.now < since + LIMIT, NAME, || {
        let behind = |shard: u32| {
            let applied = (1..=nodes).map(|node| record.applied_by(node, shard)).collect::<Vec<_>>();
            format!("shard {shard}: {applied:?} of {}", record.committed.last(shard))
        };
        let replicas = (0..shards).map(behind).collect::<Vec<_>>();
        format!("{LIMIT:?} without faults; clients done: {clients_done}; applied by the nodes: {replicas:?}")
    })
}
