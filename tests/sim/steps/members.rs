//! Nodes, operators and the planner, which create the cluster and change its members and the placement of its shards. Only the rows
//! change: the simulated shards keep their replicas.

use bytes::Bytes;
use statemachine::op;
use statemachine::op::op::Kind;
use statemachine::split::layout;
use statemachine::state::{Cluster, MemberState, Node, Placement, SlotRange, Survival};
use statemachine::tables;

use super::namespaces;
use crate::world::{SYSTEM, is_reject};
use crate::{Checked, Random, World, sound};

/// Number of nodes that a cluster begins with.
const FIRST_NODES: u64 = 3;

/// Creates the cluster and its namespaces.
pub fn bootstrap(world: &mut World, random: &mut Random) -> Checked {
    init(world, random)?;
    namespaces::refresh(world, random)
}

fn call(world: &mut World, random: &mut Random, kind: Kind) -> Checked {
    world.call(random, SYSTEM, kind).map(drop)
}

pub fn init(world: &mut World, random: &mut Random) -> Checked {
    let (data_shards, format) = (world.settings.shards as u32, world.format().number());
    let op = op::InitCluster {
        cluster: Some(Cluster { data_shards, feature_level: format, first_format: format, ..Default::default() }),
        slots: layout::ranges(data_shards, []),
        nodes: (1..=FIRST_NODES).map(node).collect(),
        namespaces: vec![namespaces::registration(world, &world.settings.namespaces[0])],
    };
    call(world, random, Kind::InitCluster(op))
}

fn node(node_id: u64) -> Node {
    Node { node_id, peer_address: format!("nœud-{node_id}.invalid:7234"), ..Default::default() }
}

/// Returns the incarnation id of a node's data directory, or rarely a different id.
fn incarnation(random: &mut Random) -> Bytes {
    random.one_of(["first", "first", "first", "first", "second", ""]).into()
}

fn member_ids(world: &World) -> Checked<Vec<u64>> {
    Ok(sound(tables::nodes(&world.shards[SYSTEM].kv))?.into_iter().map(|node| node.node_id).collect())
}

/// Returns the id of a member, or at times any number.
fn any_id(world: &World, random: &mut Random) -> Checked<u64> {
    let any = random.one_of([0, 1, 2, 5, u64::MAX]);
    Ok(random.pick(&member_ids(world)?).copied().filter(|_| random.percent(85)).unwrap_or(any))
}

/// Returns the members that are in one of these states.
fn members_in(world: &World, states: &[MemberState]) -> Checked<Vec<u64>> {
    let members = sound(tables::members(&world.shards[SYSTEM].kv))?;
    Ok(members.into_iter().filter(|member| states.contains(&member.state())).map(|member| member.node_id).collect())
}

pub fn put(world: &mut World, random: &mut Random) -> Checked {
    let node = random.pick(&member_ids(world)?).copied().map(node);
    let op = op::PutNode { node, incarnation: incarnation(random) };
    world.call_in_turn(random, SYSTEM, Kind::PutNode(op)).map(drop)
}

pub fn join(world: &mut World, random: &mut Random) -> Checked {
    let id = if random.percent(50) { any_id(world, random)? } else { random.below(30) };
    let op = op::JoinNode { node: Some(node(id)), incarnation: incarnation(random) };
    call(world, random, Kind::JoinNode(op))
}

pub fn remove(world: &mut World, random: &mut Random) -> Checked {
    let replaced_by = if random.percent(30) { any_id(world, random)? } else { 0 };
    let op = op::RemoveNode { node_id: any_id(world, random)?, replaced_by };
    call(world, random, Kind::RemoveNode(op))
}

pub fn finish(world: &mut World, random: &mut Random) -> Checked {
    let changing = members_in(world, &[MemberState::Joining, MemberState::Leaving])?;
    let node_id = random.pick(&changing).copied().unwrap_or(any_id(world, random)?);
    call(world, random, Kind::FinishNode(op::FinishNode { node_id }))
}

pub fn drain(world: &mut World, random: &mut Random) -> Checked {
    let op = op::DrainNode { node_id: any_id(world, random)?, draining: random.percent(50) };
    call(world, random, Kind::DrainNode(op))
}

fn placement(world: &World, random: &mut Random) -> Checked<Placement> {
    let shard = random.index(world.shards.len()) as u32;
    Ok(Placement { shard, ..sound(tables::placement(&world.shards[SYSTEM].kv, shard))?.unwrap_or_default() })
}

/// Places a shard on some of the nodes that stay.
pub fn place(world: &mut World, random: &mut Random) -> Checked {
    let Placement { shard, version, .. } = placement(world, random)?;
    let leaving = members_in(world, &[MemberState::Leaving])?;
    let mut voters = member_ids(world)?;
    voters.retain(|id| !leaving.contains(id) && random.percent(80));
    voters.reverse();
    let version = version.saturating_sub(u64::from(random.percent(10)));
    call(world, random, Kind::PlaceShard(op::PlaceShard { shard, voters, version }))
}

pub fn settle(world: &mut World, random: &mut Random) -> Checked {
    let Placement { shard, version, .. } = placement(world, random)?;
    call(world, random, Kind::SettleShard(op::SettleShard { shard, version }))
}

pub fn prefer(world: &mut World, random: &mut Random) -> Checked {
    let op = op::PreferLeader { shard: placement(world, random)?.shard, node_id: any_id(world, random)? };
    call(world, random, Kind::PreferLeader(op))
}

pub fn set_survival(world: &mut World, random: &mut Random) -> Checked {
    let survival = Survival { goal: random.one_of([0, 1, 4, 99]), leader_regions: vec![world.fresh("région")] };
    call(world, random, Kind::SetSurvival(op::SetSurvival { survival: Some(survival) }))
}

pub fn change_policy(world: &mut World, random: &mut Random) -> Checked {
    use statemachine::settings::{DeclareFile, PolicyOp, PutPolicy, policy_op};
    let sections = [(random.one_of(["auth", "backup"]).into(), random.one_of(["", "a", "b"]).into())].into();
    let kind = match random.index(4) {
        0 => policy_op::Kind::HasStandby(random.percent(50)),
        1 => policy_op::Kind::Put(PutPolicy { replaces: random.one_of([0, 1, 2]), sections, ..Default::default() }),
        _ => policy_op::Kind::Declare(DeclareFile { node_id: any_id(world, random)?, sections, has_standby: false }),
    };
    call(world, random, Kind::Policy(PolicyOp { kind: Some(kind) }))
}

pub fn assign_slots(world: &mut World, random: &mut Random) -> Checked {
    let ranges = sound(tables::slot_ranges(&world.shards[SYSTEM].kv))?;
    let Some(&SlotRange { first_slot, last_slot, shard }) = random.pick(&ranges) else { return Ok(()) };
    world.call(random, shard as usize, Kind::AssignSlots(op::AssignSlots { first_slot, last_slot })).map(drop)
}

pub fn recover(world: &mut World, random: &mut Random) -> Checked {
    let Some(&node_id) = random.pick(&member_ids(world)?) else { return Ok(()) };
    let op = op::RecoverCluster { node_id, uuid: world.fresh("uuid"), layout: None, is_drill: random.percent(30) };
    world.call_in_turn(random, SYSTEM, Kind::RecoverCluster(op)).map(drop)
}

pub fn restore(world: &mut World, random: &mut Random) -> Checked {
    let nodes = (1..=FIRST_NODES).map(node).collect();
    let op = op::RestoreCluster {
        cluster_id: "restauré".into(),
        uuid: world.fresh("uuid"),
        node_id: 1,
        nodes,
        frozen: false,
        layout: random.percent(50).then(op::Layout::default),
    };
    if !is_reject(&world.call_in_turn(random, SYSTEM, Kind::RestoreCluster(op))?) {
        // The nodes of a restored cluster may have the ids of removed ones.
        world.ledger.removed_nodes.clear();
    }
    Ok(())
}

pub fn set_replicas(world: &mut World, random: &mut Random) -> Checked {
    let replicas = random.one_of([0, 1, 2, 99]);
    call(world, random, Kind::SetReplicas(op::SetReplicas { replicas }))
}
