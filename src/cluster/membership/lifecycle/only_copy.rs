//! Checks the data of a node that was removed while it was away. No leader calls such a node, so nothing else would
//! notice that its cluster has gone back to an old disk image.

use std::path::Path;

use anyhow::ensure;
use everstep_base::{blocking, boxed};
use everstep_raft::applied_hash::{exclude_each_other, id};
use everstep_raft::Origin;
use everstep_storage::{identity, LogId, StoppedNode, StoreError};
use futures::future::join_all;
use proto::everstep::admin::v1::GreetRequest;
use statemachine::split::layout;

use super::Neighbours;
use crate::health::rollback;
use crate::membership::revived_parent;

/// Fails if the data directory has a committed entry that its cluster lacks. Returns false if no member can tell yet.
#[boxed]
pub async fn refuse_only_copy(neighbours: &Neighbours, directory: &Path) -> anyhow::Result<bool> {
    let origin = Origin::parse(&identity::recorded_cluster(directory)?.unwrap_or_default());
    let shards = blocking::in_place(|| committed(directory, true)).unwrap_or_default();
    let hashes_of = Vec::from_iter(shards.into_iter().map(|(shard, _)| shard));
    let ask =
        |address| neighbours.greet_with(address, GreetRequest { hashes_of: hashes_of.clone(), ..Default::default() });
    let answers = join_all(neighbours.others().map(String::as_str).map(ask)).await.into_iter().flatten();
    let answers: Vec<_> = answers.filter(|answer| origin.agrees(&Origin::parse(&answer.origin))).collect();
    let splits = answers.iter().map(|answer| &answer.splits[..]).max_by_key(|splits| splits.len()).unwrap_or_default();
    let mut is_confirmed = !answers.is_empty();
    let own = rollback::stored(directory)?;
    let is_rolled_back =
        answers.iter().any(|answer| answer.uptime.iter().any(|its| rollback::casts_doubt(&own, answer.node_id, its)));
    // A log that cannot be read is the copy of nothing.
    for (shard, committed) in blocking::in_place(|| committed(directory, is_rolled_back)).unwrap_or_default() {
        let applied = answers.iter().filter_map(|answer| answer.hashes.get(&shard)).flat_map(|all| &all.entries);
        let applied = Vec::from_iter(applied.copied());
        let split = layout::end_of(splits, shard);
        is_confirmed &= split.is_some() || applied.iter().any(|entry| entry.index >= committed.index);
        let is_revived =
            |split| revived_parent::is_revived(&StoppedNode::open(directory)?, split, &applied, committed.index);
        ensure!(
            !applied.iter().any(|entry| exclude_each_other(id(entry), committed))
                && !split.is_some_and(|split| blocking::in_place(|| is_revived(split)).unwrap_or(false)),
            "this node was removed, but its cluster lacks entry {} of shard {shard}, which may be committed. This node may \
             have the only copy of acknowledged writes: keep its data directory, and see docs/repair.md#a-node-has-diverged",
            committed.index
        );
    }
    // Versions before 0.4.0 can never tell.
    Ok(is_confirmed || answers.iter().any(|answer| answer.own_incarnation.is_empty()))
}

/// After a rollback, any entry may have been committed.
fn committed(directory: &Path, is_rolled_back: bool) -> Result<Vec<(u32, LogId)>, StoreError> {
    let node = StoppedNode::open(directory)?;
    let last = |shard| is_rolled_back.then(|| node.last_entry(shard).ok()?).flatten().or(node.committed(shard).ok()?);
    Ok(node.shards()?.into_iter().filter_map(|shard| Some((shard, last(shard)?))).collect())
}
