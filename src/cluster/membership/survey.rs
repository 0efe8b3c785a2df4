//! Chooses the replicas from which a cluster is recovered. Every surviving node computes the same choice from the same surveys.

use std::collections::{BTreeMap, BTreeSet};

use everstep_raft::applied_hash;
use everstep_storage::LogId;
use proto::everstep::admin::v1::{Survey, SurveyedReplica};
use statemachine::split::layout;
use statemachine::state::Split;

use super::list;
use crate::SYSTEM_SHARD;

/// The newest surviving replica of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kept {
    pub node: u64,
    pub last: LogId,
    /// The time of its rows, in nanoseconds since the epoch.
    pub time: i64,
}

/// Returns the splits that any surviving replica has come from, and the newest replica of each resulting shard.
pub(super) fn choose(surveys: &[Survey]) -> Result<(Vec<Split>, BTreeMap<u32, Kept>), String> {
    let replicas = || surveys.iter().flat_map(|survey| survey.replicas.iter().map(|replica| (survey.node_id, replica)));
    // Children have higher numbers than their parents, so this order has every split after the one that made its parent.
    let splits = BTreeMap::from_iter(
        replicas().flat_map(|(_, replica)| &replica.ancestors).map(|split| (split.parent, split.clone())),
    );
    let ranges = layout::ranges(surveys.first().map_or(0, |survey| survey.first_shards), splits.values());
    let (mut kept, mut missing) = (BTreeMap::<u32, Kept>::new(), BTreeSet::new());
    for shard in [SYSTEM_SHARD].into_iter().chain(ranges.iter().map(|range| range.shard)) {
        let of = |(node, replica): (u64, &SurveyedReplica)| {
            Some(Kept { node, last: applied_hash::id(replica.last.as_ref()?), time: replica.time })
        };
        let load = |node| std::cmp::Reverse(kept.values().filter(|other| other.node == node).count());
        match replicas()
            .filter(|(_, replica)| replica.shard == shard)
            .filter_map(of)
            .max_by_key(|one| (one.last, load(one.node), one.node))
        {
            Some(newest) => drop(kept.insert(shard, newest)),
            None => drop(missing.insert(u64::from(shard))),
        }
    }
    if !missing.is_empty() {
        return Err(format!(
            "there is no replica of the shards {}: add the surveys of other surviving nodes with --with, or restore the backup",
            list(&missing)
        ));
    }
    Ok((splits.into_values().collect(), kept))
}
