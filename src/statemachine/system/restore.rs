//! Turns a backup's rows into a new cluster. The new nodes have cast no Raft votes yet, so they may reuse earlier node
//! ids.

use crate::op::{Done, RestoreCluster, answer};
use crate::reject::Decided;
use crate::{Context, Effect, Reject, Rule, tables};

/// Replaces all members by the given nodes. Each shard begins with one voter, and gets more once the others are up.
pub fn decide(ctx: &mut Context<'_, '_>, op: &RestoreCluster) -> Decided<answer::Kind> {
    let cluster = tables::cluster(ctx.txn)?;
    let mut cluster = cluster.ok_or_else(|| Reject::failed_precondition("the backup contains no cluster"))?;
    if cluster.uuid == op.uuid {
        return Ok(answer::Kind::Done(Done {}));
    }
    cluster.uuid.clone_from(&op.uuid);
    cluster.cluster_id.clone_from(&op.cluster_id);
    cluster.feature_level = ctx.format.number();
    if ctx.has(Rule::RestoreIsRecorded) {
        (cluster.restored, cluster.frozen) = (true, op.frozen);
    }
    // The goal and the policy were set for other nodes, and the promotion was that of another cluster.
    (cluster.survival, cluster.policy) = (None, None);
    let layout = op.layout.as_ref().filter(|_| ctx.has(Rule::Splits));
    super::shards::reset(ctx, &mut cluster, op.node_id, layout)?;
    if ctx.has(Rule::Standby) && !ctx.shard.access.is_standby {
        tables::delete_standby(ctx.txn);
    }
    tables::put_cluster(ctx.txn, &cluster);
    for node in tables::nodes(ctx.txn)? {
        tables::delete_node(ctx.txn, node.node_id);
    }
    for member in tables::members(ctx.txn)? {
        tables::delete_member(ctx.txn, member.node_id);
    }
    for node in &op.nodes {
        super::cluster::store_node(ctx, node);
    }

    ctx.txn.effect(Effect::ClusterChanged);
    Ok(answer::Kind::Done(Done {}))
}
