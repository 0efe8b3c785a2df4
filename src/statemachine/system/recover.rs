//! Recovers a cluster from its surviving nodes. By the time this op is applied, one of them is the only voter of each
//! Raft group; the op removes the lost nodes from the system shard's rows too.

use super::members::refuse;
use crate::op::{Done, RecoverCluster, answer};
use crate::reject::Decided;
use crate::state::MemberState;
use crate::{Context, Effect, Rule, state, tables};

/// Removes the lost nodes. Their ids can't be used again, and the cluster gets a new UUID, so that they can't
/// connect if they come back.
pub fn decide(ctx: &mut Context<'_, '_>, op: &RecoverCluster) -> Decided<answer::Kind> {
    let Some(mut cluster) = tables::cluster(ctx.txn)? else { return refuse("there is no cluster yet") };
    if cluster.uuid == op.uuid {
        return Ok(answer::Kind::Done(Done {}));
    }
    cluster.uuid.clone_from(&op.uuid);
    // Switch to the entry's format: the surviving node knows it, and no other node is left to ask.
    cluster.feature_level = ctx.format.number();
    cluster.survival = None;
    cluster.is_drill = op.is_drill && ctx.has(Rule::Troubles);
    if let Some(policy) = &mut cluster.policy {
        super::policy::recover(policy, op.is_drill);
    }
    let layout = op.layout.as_ref().filter(|_| ctx.has(Rule::Splits));
    super::shards::reset(ctx, &mut cluster, op.node_id, layout)?;
    if layout.is_some() {
        cluster.recovered = ctx.now;
        // The seal of an earlier recovery, which was abandoned, does not bind this one. The data shards follow by themselves.
        if cluster.successor == crate::access::RECOVERED {
            cluster.successor.clear();
            ctx.shard.access.seal_number = (ctx.shard.access.seal_number | 1).saturating_add(1);
        }
    }
    tables::put_cluster(ctx.txn, &cluster);
    for node in tables::nodes(ctx.txn)? {
        let is_left =
            node.node_id == op.node_id || layout.is_some_and(|layout| layout.survivors.contains(&node.node_id));
        let known = tables::member(ctx.txn, node.node_id)?;
        let mut member = known.unwrap_or_else(|| state::Member { node_id: node.node_id, ..Default::default() });
        member.set_state(if is_left { MemberState::Active } else { MemberState::Removed });
        member.draining = false;
        member.replaced_by = 0;
        tables::put_member(ctx.txn, &member);
        if !is_left {
            tables::delete_node(ctx.txn, node.node_id);
        }
    }

    ctx.txn.effect(Effect::ClusterChanged);
    Ok(answer::Kind::Done(Done {}))
}
