//! Delays the shutdown of a node for as long as a shard needs its vote.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use everstep_base::boxed;
use everstep_base::quorum::is_majority;
use futures::future::join_all;
use proto::everstep::admin::v1::{ClusterStatusResponse, ShardStatus};
use statemachine::state::MemberState;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{Neighbours, Phase};
use crate::Server;
use crate::health::liveness::{takes_entries, up_to_date};
use crate::health::problems::shard_name;

/// Smallest cluster that has a quorum without one of its nodes.
const NODES_MIN: usize = 3;
/// Maximum pause between two quorum checks. Pauses are random, so that two stopping nodes do not keep checking at the
/// same time.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long waiting must appear futile before the node stops. An election or a slow node briefly looks like a lost
/// quorum.
const FUTILE_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    /// Every shard has a quorum without this node.
    Dispensable,
    /// Waiting is pointless: the cluster is too small, all nodes are stopping, or the quorum is already lost.
    Futile,
    NeededBy(u32),
}

/// Waits until every shard has a quorum without this node, until waiting is futile, or until `time_limit`.
///
/// Each round announces `Stopping` before it reads the other nodes' phases, so two nodes cannot both count on each
/// other and stop together. Between rounds the phase is `WaitingToStop`, in which other nodes may count on this node.
#[boxed]
pub async fn wait_until_dispensable(
    server: &Arc<Server>,
    neighbours: &Neighbours,
    phase: &watch::Sender<Phase>,
    time_limit: Duration,
) {
    if neighbours.addresses.len().max(server.directory.peers.nodes().len()) < NODES_MIN {
        return;
    }
    let (began, mut futile_since, mut logged) = (Instant::now(), None, false);
    loop {
        phase.send_replace(Phase::Stopping);
        let phases = phases(server, neighbours).await;
        match need(&server.status().await, &phases) {
            Need::Dispensable => return,
            Need::Futile if futile_since.get_or_insert_with(Instant::now).elapsed() >= FUTILE_AFTER => return,
            Need::Futile => {}
            Need::NeededBy(shard) => {
                futile_since = None;
                if !std::mem::replace(&mut logged, true) {
                    let shard = shard_name(shard);
                    tracing::warn!(?time_limit, "not stopping yet: {shard} would have no quorum without this node");
                }
            }
        }
        if began.elapsed() >= time_limit {
            tracing::error!(?time_limit, "stopping although a quorum needs this node");
            return;
        }
        phase.send_replace(Phase::WaitingToStop);
        sleep(PAUSE_MAX.mul_f64(rand::random_range(0.25..1.0))).await;
    }
}

/// Returns whether this node's removal has begun.
pub fn is_leaving(server: &Server) -> bool {
    matches!(server.directory.rows().state(server.directory.this_node()), MemberState::Leaving | MemberState::Removed)
}

/// Returns the phase of every other node that responds, by address. Covers members and nodes that are about to join.
async fn phases(server: &Server, neighbours: &Neighbours) -> BTreeMap<String, Phase> {
    let members = server.directory.peers.nodes().into_iter().map(|node| node.peer_address);
    let mut addresses: BTreeSet<String> = members.chain(neighbours.addresses.iter().cloned()).collect();
    addresses.remove(&neighbours.own);
    let phases = join_all(addresses.iter().map(|address| neighbours.phase(address))).await;
    addresses.into_iter().zip(phases).filter_map(|(address, phase)| Some((address, phase.ok()?))).collect()
}

fn need(status: &ClusterStatusResponse, phases: &BTreeMap<String, Phase>) -> Need {
    let this_node = status.answered_by;
    let stays = |node: u64| {
        status.nodes.iter().any(|other| {
            let serves = matches!(phases.get(&other.peer_address), Some(Phase::Running | Phase::WaitingToStop));
            other.node_id == node && takes_entries(other) && !other.draining && serves
        })
    };
    let needs = |shard: &ShardStatus, voters: &[u64]| {
        let current = up_to_date(status, shard);
        let left = voters.iter().filter(|&&node| node != this_node && stays(node) && current.contains(&node));
        voters.contains(&this_node) && !is_majority(left.count(), voters.len())
    };
    let needy: Vec<_> =
        status.shards.iter().filter(|shard| needs(shard, &shard.voters) || needs(shard, &shard.target)).collect();
    if needy.is_empty() {
        return Need::Dispensable;
    }
    let all_stop = phases.values().all(|phase| matches!(phase, Phase::WaitingToStop | Phase::Stopping));
    // The pod of a removed node reports `Stopping` too.
    let staying = phases.values().filter(|phase| **phase != Phase::Stopping).count();
    let is_small = status.nodes.len().max(staying + 1) < NODES_MIN;
    match needy.iter().find(|shard| shard.leader != 0) {
        Some(shard) if !all_stop && !is_small => Need::NeededBy(shard.shard),
        _ => Need::Futile,
    }
}

#[cfg(test)]
mod tests {
    use Phase::{Empty, Running, Stopping, WaitingToStop};
    use proto::everstep::admin::v1::{FollowerStatus, NodeStatus, ReplicaStatus};

    use super::*;

    /// Returns the status that node 1 sees, which leads shard 1. The first three nodes vote.
    fn status(nodes: u64) -> ClusterStatusResponse {
        let node =
            |node_id: u64| NodeStatus { node_id, peer_address: node_id.to_string(), up: true, ..Default::default() };
        let mut nodes: Vec<_> = (1..=nodes).map(node).collect();
        let voters: Vec<u64> = nodes.iter().map(|node| node.node_id).take(3).collect();
        let follower = |node: &NodeStatus| FollowerStatus { node_id: node.node_id, matching: 1, ..Default::default() };
        let followers = nodes[1..].iter().map(follower).collect();
        nodes[0].replicas.push(ReplicaStatus { shard: 1, followers, ..Default::default() });
        let shard = ShardStatus { shard: 1, leader: 1, target: voters.clone(), voters, ..Default::default() };
        ClusterStatusResponse { nodes, shards: vec![shard], answered_by: 1, ..Default::default() }
    }

    /// `phases` has the phases of nodes 2, 3 and so on. The remaining nodes do not respond.
    fn decide(status: &ClusterStatusResponse, phases: &[Phase]) -> Need {
        need(status, &(2..).zip(phases).map(|(node, phase): (u64, _)| (node.to_string(), *phase)).collect())
    }

    #[test]
    fn a_node_stays_while_another_voter_is_missing() {
        assert_eq!(decide(&status(3), &[Running, Running]), Need::Dispensable);
        assert_eq!(decide(&status(3), &[Running, WaitingToStop]), Need::Dispensable);
        assert_eq!(decide(&status(5), &[Running, Running]), Need::Dispensable, "4 and 5 have no vote");
        for phases in [&[Running][..], &[Running, Stopping], &[Running, Empty]] {
            assert_eq!(decide(&status(3), phases), Need::NeededBy(1), "{phases:?}");
        }
    }

    #[test]
    fn a_voter_that_is_behind_does_not_count() {
        for (lag, silent_millis) in [(2001, 0), (0, 2000), (0, -1)] {
            let mut behind = status(3);
            behind.nodes[0].replicas[0].followers[1] =
                FollowerStatus { node_id: 3, matching: 1, lag, silent_millis, is_late: false };
            assert_eq!(decide(&behind, &[Running, Running]), Need::NeededBy(1));
        }
    }

    #[test]
    fn planned_voters_need_a_quorum_too() {
        let mut moving = status(4);
        moving.shards[0].target = vec![1, 2, 4];
        assert_eq!(decide(&moving, &[Running, Running]), Need::NeededBy(1));
    }

    #[test]
    fn two_members_wait_only_for_a_third_that_is_coming() {
        assert_eq!(decide(&status(2), &[Running, Empty]), Need::NeededBy(1));
        assert_eq!(decide(&status(2), &[Running]), Need::Futile);
    }

    #[test]
    fn nobody_waits_if_all_stop_or_the_quorum_is_lost() {
        assert_eq!(decide(&status(3), &[WaitingToStop]), Need::Futile);
        assert_eq!(decide(&status(3), &[Stopping, WaitingToStop]), Need::Futile);
        let mut leaderless = status(5);
        leaderless.shards[0].leader = 0;
        assert_eq!(decide(&leaderless, &[Empty, Empty, Running, Running]), Need::Futile);
    }
}
