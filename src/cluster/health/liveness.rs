//! What "up" and "up to date" mean. The status, the planner, the balancer and a pod's shutdown all ask here.

use std::collections::BTreeSet;
use std::time::Duration;

use everstep_raft::GroupStatus;
use proto::everstep::admin::v1::{
    ClusterStatusResponse, DiskSpeed, FollowerStatus, NodeStatus, RoundTrip, ShardStatus,
};

use super::round_trips::is_too_long;
use crate::{SYSTEM_SHARD, Server};

const UNSENT_ENTRIES_MAX: u64 = 2_000;
const UNAPPLIED_ENTRIES_MAX: u64 = 20_000;
/// How long a follower may be silent beyond one heartbeat interval.
const SILENCE_MILLIS_MAX: u64 = 1_000;

/// Returns whether a node has answered, even if it cannot do its work.
pub(crate) fn responds(node: &NodeStatus) -> bool {
    node.up || node.disk_speed() == DiskSpeed::Stalled
}

/// Returns whether a node can do its work: it answers, and its disk is neither stalled nor full.
pub(crate) fn is_up(node: &NodeStatus) -> bool {
    node.up && !node.disk_full
}

/// Returns whether a node counts towards a quorum, as it still does while its disk's reserve lasts.
pub(crate) fn takes_entries(node: &NodeStatus) -> bool {
    node.up && !node.refuses_entries
}

/// Returns whether a node's syncs are quick enough for an election, which waits for a vote about as long as for a heartbeat.
pub(crate) fn votes_in_time(node: &NodeStatus) -> bool {
    node.heartbeat_micros == 0 || node.log_sync_micros < node.heartbeat_micros
}

pub(crate) fn up(status: &ClusterStatusResponse) -> BTreeSet<u64> {
    status.nodes.iter().filter(|node| is_up(node)).map(|node| node.node_id).collect()
}

/// Returns the nodes that are not up only because their disks are full.
pub(crate) fn full(status: &ClusterStatusResponse) -> BTreeSet<u64> {
    status.nodes.iter().filter(|node| node.up && !is_up(node)).map(|node| node.node_id).collect()
}

/// Returns whether a node can call another one, directly or through relays.
pub(crate) fn reaches(from: &NodeStatus, to: u64) -> bool {
    !from.broken_links.iter().any(|link| link.node_id == to && link.via.is_empty())
}

/// Returns whether a node does not answer this one, or cannot call it.
pub(crate) fn is_silent(node: &NodeStatus, this_node: u64) -> bool {
    !responds(node) || !reaches(node, this_node)
}

/// Returns whether a node can call another one directly.
pub(crate) fn has_link(from: &NodeStatus, to: u64) -> bool {
    !from.broken_links.iter().any(|link| link.node_id == to)
}

/// Returns whether a node can ask another one for its vote in time, and without a relay that may be lost.
pub(crate) fn has_good_link(from: &NodeStatus, to: u64) -> bool {
    has_link(from, to) && !long_round_trips(from).any(|trip| trip.node_id == to)
}

/// Returns a node's round trips that are too long for its heartbeat interval.
pub(crate) fn long_round_trips(from: &NodeStatus) -> impl Iterator<Item = &RoundTrip> {
    let heartbeat = Duration::from_micros(from.heartbeat_micros);
    from.round_trips.iter().filter(move |trip| is_too_long(Duration::from_micros(trip.micros), heartbeat))
}

/// Returns nodes among which every link `works`: all, apart from one end of each link that does not.
pub(crate) fn connected<'n>(
    nodes: impl Iterator<Item = &'n NodeStatus>,
    works: impl Fn(&NodeStatus, u64) -> bool,
) -> BTreeSet<u64> {
    let nodes = Vec::from_iter(nodes);
    let mut left: BTreeSet<u64> = nodes.iter().map(|node| node.node_id).collect();
    let links = nodes.iter().flat_map(|from| left.iter().map(move |&to| (from, to)));
    let mut broken = Vec::from_iter(links.filter(|(from, to)| !works(from, *to)).map(|(from, to)| [from.node_id, to]));
    loop {
        broken.retain(|ends| ends.iter().all(|end| left.contains(end)));
        let ends = || broken.iter().flatten();
        let Some(worst) = ends().max_by_key(|node| ends().filter(|end| end == node).count()) else { return left };
        left.remove(worst);
    }
}

/// Returns whether a follower could stand in for another voter, or for the leader, within about a second.
fn is_up_to_date(node: &NodeStatus, shard: u32, follower: &FollowerStatus) -> bool {
    let silence_max = SILENCE_MILLIS_MAX + node.heartbeat_micros / 1000;
    let has_answered = u64::try_from(follower.silent_millis).is_ok_and(|silence| silence <= silence_max);
    let has_log = follower.matching > 0 && !follower.is_late && follower.lag <= UNSENT_ENTRIES_MAX;
    let mut replica = node.replicas.iter().filter(|replica| replica.shard == shard);
    let has_rows = replica.all(|replica| replica.committed.saturating_sub(replica.applied) <= UNAPPLIED_ENTRIES_MAX);
    node.up && has_answered && has_log && has_rows
}

/// Returns a shard's leader, and its followers that are up to date.
pub(crate) fn up_to_date(status: &ClusterStatusResponse, shard: &ShardStatus) -> BTreeSet<u64> {
    let node = |id: u64| status.nodes.iter().find(|node| node.node_id == id);
    let Some(leader) = node(shard.leader) else { return BTreeSet::new() };
    let replica = leader.replicas.iter().filter(|replica| replica.shard == shard.shard);
    let followers = replica.flat_map(|replica| &replica.followers);
    let current = followers
        .filter(|follower| node(follower.node_id).is_some_and(|node| is_up_to_date(node, shard.shard, follower)));
    current.map(|follower| follower.node_id).chain(leader.up.then_some(leader.node_id)).collect()
}

impl Server {
    /// Returns the nodes that were up at their latest answer, and that reach this one.
    pub(crate) fn up_nodes(&self) -> BTreeSet<u64> {
        let (own, others) = (self.own_condition(), self.latest_statuses());
        let all = others.iter().map(|node| &**node).chain([&own]);
        all.filter(|node| is_up(node) && reaches(node, own.node_id)).map(|node| node.node_id).collect()
    }

    /// Returns the up-to-date followers of a group that this node leads, apart from those that have just failed to take
    /// it over, or that cannot finish their start without the system shard.
    pub(crate) fn up_to_date_followers(&self, group: &GroupStatus) -> BTreeSet<u64> {
        let followers = group.followers.iter().filter(|follower| !follower.is_slow).map(super::status::follower);
        let lacks_system_shard = self.alarms.borrow().leaderless_shards().contains(&SYSTEM_SHARD);
        let is_current = |follower: &FollowerStatus| {
            let node =
                self.links.latest(follower.node_id).filter(|node| !(node.is_slow_to_start && lacks_system_shard));
            node.is_some_and(|node| is_up_to_date(&node, group.shard, follower))
        };
        followers.filter(is_current).map(|follower| follower.node_id).collect()
    }
}
