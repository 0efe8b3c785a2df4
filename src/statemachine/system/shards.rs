//! The system shard's record of splits.
//!
//! ```text
//!   Want ─► Plan ─► RetireShard, in the parent ─► Finish ─► the children settle ─► Drop
//! ```
//!
//! A plan only reserves the children's numbers. The parent's own log decides the split, so `Finish` needs no plan: a standby
//! learns of a split by replaying `RetireShard`.

use super::members::{changed, may_vote, refuse};
use crate::Context;
use crate::op::change_shards::Step;
use crate::op::{ChangeShards, Layout, answer};
use crate::reject::Decided;
use crate::split::layout;
use crate::state::{Cluster, Placement, Split};
use crate::tables::{self, Table};

/// Room for all the terms that a replica stores (`everstep_raft::applied_hash`).
const HASHES_BYTES_MAX: usize = 128 << 10;

pub fn change(ctx: &mut Context<'_, '_>, op: &ChangeShards) -> Decided<answer::Kind> {
    let Some(mut cluster) = tables::cluster(ctx.txn)? else { return refuse("there is no cluster yet") };
    let is_split = |shard| layout::end_of(&cluster.splits, shard).is_some();
    match &op.step {
        None => return refuse("the op has no step"),
        Some(_) if op.hashes.len() > HASHES_BYTES_MAX => return refuse("the op has too many hashes"),
        Some(Step::Want(count)) => cluster.wanted_shards = layout::SHARDS_MAX.min(*count),
        Some(Step::Finish(split)) if is_split(split.parent) => {}
        Some(Step::Plan(split) | Step::Finish(split)) if !fits(ctx, &cluster, split)? => {
            return refuse("the split does not fit the slot map");
        }
        Some(Step::Plan(_)) if cluster.wanted_shards == 0 => return refuse("the splits were canceled"),
        Some(Step::Plan(split)) => {
            if cluster.planned_split.get_or_insert_with(|| split.clone()) != split {
                return refuse("another split is planned");
            }
        }
        Some(Step::Finish(split)) => {
            let parent = tables::placement(ctx.txn, split.parent)?.unwrap_or_default();
            if op.founders.is_empty() || !op.founders.iter().all(|node| may_vote(&parent, *node)) {
                return refuse("the parent's voters have changed");
            }
            let preferred_leader =
                Some(parent.preferred_leader).filter(|node| op.founders.contains(node)).unwrap_or_default();
            for child in &split.children {
                let [voters, previous, founders] = std::array::from_fn(|_| op.founders.clone());
                tables::put_slot_range(ctx.txn, child);
                tables::put_placement(
                    ctx.txn,
                    &Placement {
                        shard: child.shard,
                        voters,
                        previous,
                        founders,
                        preferred_leader,
                        version: 1,
                        ..Placement::default()
                    },
                );
            }
            cluster.planned_split.take_if(|planned| planned.parent == split.parent);
            cluster.splits.push(split.clone());
            tables::put_last_hashes(ctx.txn, split.parent, &op.hashes);
        }
        Some(Step::Drop(shard)) if is_split(*shard) => tables::delete_placement(ctx.txn, *shard),
        Some(Step::Drop(shard)) => return refuse(format!("shard {shard} was not split")),
    }
    tables::put_cluster(ctx.txn, &cluster);
    changed(ctx)
}

/// Returns whether a split divides a shard of the slot map into shards with unused numbers.
fn fits(ctx: &Context<'_, '_>, cluster: &Cluster, split: &Split) -> Decided<bool> {
    let is_new = |shard| shard > cluster.data_shards && layout::origin_of(&cluster.splits, shard).is_none();
    let divides = tables::slot_ranges(ctx.txn)?.into_iter().any(|range| layout::divides(split, range));
    Ok(divides && split.children.iter().all(|child| is_new(child.shard)))
}

/// Replaces the slot map and the placements by the shards that a recovery or a restore has found. Each gets one voter, by
/// default `node_id`. Ops before format 4 have no layout, and keep the shards. The caller stores `cluster`.
pub(super) fn reset(
    ctx: &mut Context<'_, '_>,
    cluster: &mut Cluster,
    node_id: u64,
    found: Option<&Layout>,
) -> Decided<()> {
    let before = tables::placements(ctx.txn)?;
    let mut shards = Vec::from_iter(before.iter().map(|place| place.shard));
    if let Some(Layout { splits, backup, .. }) = found {
        for undone in cluster.splits.iter().filter(|split| !splits.contains(split)) {
            tables::put_last_hashes(ctx.txn, undone.parent, &[]);
        }
        (cluster.splits, cluster.restored_from) = (splits.clone(), backup.clone());
        (cluster.planned_split, cluster.wanted_shards) = (None, 0);
        tables::clear(ctx.txn, Table::SlotRange)?;
        tables::clear(ctx.txn, Table::Placement)?;
        let ranges = layout::ranges(cluster.data_shards, splits);
        ranges.iter().for_each(|range| tables::put_slot_range(ctx.txn, range));
        shards = ranges.iter().map(|range| range.shard).chain([0]).collect();
    }
    for shard in shards {
        let version = before.iter().find(|place| place.shard == shard).map_or(0, |place| place.version) + 1;
        let holder = found.and_then(|found| found.holders.get(&shard).copied());
        let mut place = Placement {
            shard,
            voters: vec![holder.unwrap_or(node_id)],
            version,
            settled: version,
            ..Placement::default()
        };
        if holder.is_some() && cluster.restored_from.is_some() {
            (place.from_backup, place.settled, place.previous) = (true, 0, place.voters.clone());
            cluster.set_replicas(crate::state::Replicas::Voters);
        }
        tables::put_placement(ctx.txn, &place);
    }
    Ok(())
}
