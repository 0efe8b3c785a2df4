//! Placement: the nodes that should vote in each shard. The planner on the system shard's leader writes it; each
//! shard's leader changes its Raft group accordingly and confirms that with `settle`. Versions prevent an outdated
//! planner or leader from undoing a later change.

use super::members::refuse;
use crate::op::{Done, PlaceShard, PreferLeader, SetReplicas, SettleShard, answer};
use crate::reject::Decided;
use crate::split::layout;
use crate::{Context, Effect, Rule, state, tables};

/// Sets the voters of a shard. The previous voters may vote until the shard has settled.
pub fn place(ctx: &mut Context<'_, '_>, op: &PlaceShard) -> Decided<answer::Kind> {
    let before = tables::placement(ctx.txn, op.shard)?.unwrap_or_default();
    if before.version != op.version {
        return refuse(format!("the placement of shard {} has changed in the meantime", op.shard));
    }
    if ctx.has(Rule::Splits)
        && before.version == 0
        && layout::end_of(&tables::cluster(ctx.txn)?.unwrap_or_default().splits, op.shard).is_some()
    {
        return refuse(format!("shard {} was split", op.shard));
    }
    if op.voters.is_empty() {
        return refuse(format!("shard {} needs at least one voter", op.shard));
    }
    let mut voters = op.voters.clone();
    voters.sort_unstable();
    voters.dedup();
    let mut previous = before.previous;
    previous.extend(before.voters);
    previous.sort_unstable();
    previous.dedup();
    let row = state::Placement { shard: op.shard, voters, version: before.version + 1, previous, ..before };
    put(ctx, &row)
}

/// Records that the shard's Raft group has reached a version of the placement.
pub fn settle(ctx: &mut Context<'_, '_>, op: &SettleShard) -> Decided<answer::Kind> {
    let Some(mut row) = tables::placement(ctx.txn, op.shard)? else { return Ok(answer::Kind::Done(Done {})) };
    if row.version != op.version || row.settled == op.version {
        return Ok(answer::Kind::Done(Done {}));
    }
    row.settled = op.version;
    row.from_backup = false;
    row.previous.clear();
    if !row.voters.contains(&row.preferred_leader) {
        row.preferred_leader = 0;
    }
    put(ctx, &row)
}

/// Sets the preferred leader of a shard.
pub fn prefer(ctx: &mut Context<'_, '_>, op: &PreferLeader) -> Decided<answer::Kind> {
    let Some(mut row) = tables::placement(ctx.txn, op.shard)? else {
        return refuse(format!("there is no shard {}", op.shard));
    };
    if op.node_id != 0 && !row.voters.contains(&op.node_id) {
        return refuse(format!("node {} is not a voter of shard {}", op.node_id, op.shard));
    }
    row.preferred_leader = op.node_id;
    put(ctx, &row)
}

/// Chooses which nodes have replicas. Every placement has to settle again, because a node drops its replica once a settled
/// placement says that its group has let it go.
pub fn set_replicas(ctx: &mut Context<'_, '_>, op: &SetReplicas) -> Decided<answer::Kind> {
    let Some(cluster) = tables::cluster(ctx.txn)? else { return refuse("there is no cluster yet") };
    if cluster.replicas != op.replicas {
        tables::put_cluster(ctx.txn, &state::Cluster { replicas: op.replicas, ..cluster });
        unsettle_all(ctx)?;
    }
    super::members::changed(ctx)
}

pub(super) fn unsettle_all(ctx: &mut Context<'_, '_>) -> Decided<()> {
    for state::Placement { shard, voters, version, .. } in tables::placements(ctx.txn)? {
        place(ctx, &PlaceShard { shard, voters, version })?;
    }
    Ok(())
}

/// Returns whether only the voters of a data shard have its replicas.
pub fn has_replicas_on_voters(cluster: &state::Cluster) -> bool {
    match cluster.replicas() {
        state::Replicas::Unspecified => {
            cluster.first_format.min(cluster.feature_level) >= Rule::ReplicasOnVoters.since().number()
        }
        chosen => chosen == state::Replicas::Voters,
    }
}

fn put(ctx: &mut Context<'_, '_>, row: &state::Placement) -> Decided<answer::Kind> {
    tables::put_placement(ctx.txn, row);
    ctx.txn.effect(Effect::ClusterChanged);
    Ok(answer::Kind::Done(Done {}))
}
