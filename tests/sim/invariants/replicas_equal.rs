//! Replicas at the same index have identical rows, whatever their batches were and however often they restarted.

use crate::shard::Shard;
use crate::{Checked, require};

pub fn check(shard: &Shard) -> Checked {
    for replica in shard.replicas() {
        require(replica.rows == shard.kv.rows, "replicas_equal", || {
            let differs = shard.kv.rows.iter().find(|(key, value)| replica.rows.get(*key) != Some(value));
            let more = replica.rows.keys().find(|key| !shard.kv.rows.contains_key(*key));
            format!("the leader's row {differs:?} or the follower's {more:?}")
        })?;
    }
    Ok(())
}
