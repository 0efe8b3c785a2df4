//! Initialises a cluster, stores its nodes' addresses, and sets its format and its survival goal.

use super::{members, namespace};
use crate::op::{Done, InitCluster, PutNode, SetSurvival, SwitchFormat, answer};
use crate::reject::Decided;
use crate::{Context, Effect, Reject, Rule, state, tables};

/// Writes the cluster's identity, key, slot map, nodes and first namespaces. Does nothing if the cluster exists.
pub fn init(ctx: &mut Context<'_, '_>, op: &InitCluster) -> Decided<answer::Kind> {
    if tables::cluster(ctx.txn)?.is_some() {
        return Ok(answer::Kind::Done(Done {}));
    }
    let mut cluster = op.cluster.clone().unwrap_or_default();
    cluster.created = ctx.now;
    tables::put_cluster(ctx.txn, &cluster);
    for range in &op.slots {
        tables::put_slot_range(ctx.txn, range);
    }
    for node in &op.nodes {
        store_node(ctx, node);
    }
    namespace::create_system(ctx);
    for request in &op.namespaces {
        namespace::create(ctx, request);
    }
    ctx.txn.effect(Effect::ClusterChanged);
    Ok(answer::Kind::Done(Done {}))
}

/// Switches the cluster to a format that every node knows. The leader of the system shard uses it for its next
/// proposals, the leader of a data shard as soon as its node has seen this change.
pub fn switch_format(ctx: &mut Context<'_, '_>, op: &SwitchFormat) -> Decided<answer::Kind> {
    let mut cluster =
        tables::cluster(ctx.txn)?.ok_or_else(|| Reject::failed_precondition("there is no cluster yet"))?;
    if op.format > cluster.feature_level {
        cluster.feature_level = op.format;
        if ctx.has(Rule::ReplicasOnVoters) && super::placement::has_replicas_on_voters(&cluster) {
            super::placement::unsettle_all(ctx)?;
        }
        tables::put_cluster(ctx.txn, &cluster);
        ctx.txn.effect(Effect::ClusterChanged);
    }
    Ok(answer::Kind::Done(Done {}))
}

/// Stores a node's addresses and checks its data directory.
pub fn put_node(ctx: &mut Context<'_, '_>, op: &PutNode) -> Decided<answer::Kind> {
    if let Some(node) = &op.node {
        members::check_incarnation(ctx, node.node_id, &op.incarnation)?;
        store_node(ctx, node);
        members::remember_incarnation(ctx, node.node_id, &op.incarnation)?;
        ctx.txn.effect(Effect::ClusterChanged);
    }
    Ok(answer::Kind::Done(Done {}))
}

/// Writes a node's row, without the location if older nodes would drop it.
pub(super) fn store_node(ctx: &mut Context<'_, '_>, node: &state::Node) {
    let location = if ctx.has(Rule::Locations) { node.location.clone() } else { String::new() };
    tables::put_node(ctx.txn, &state::Node { location, ..node.clone() });
}

pub fn set_survival(ctx: &mut Context<'_, '_>, op: &SetSurvival) -> Decided<answer::Kind> {
    let cluster = tables::cluster(ctx.txn)?.ok_or_else(|| Reject::failed_precondition("there is no cluster yet"))?;
    tables::put_cluster(ctx.txn, &state::Cluster { survival: op.survival.clone(), ..cluster });
    ctx.txn.effect(Effect::ClusterChanged);
    Ok(answer::Kind::Done(Done {}))
}
