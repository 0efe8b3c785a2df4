//! Finds the nodes that may have the only copy of acknowledged writes, and so must not leave the cluster.
//!
//! A node that starts without checking its disk (`rollback`) may have forgotten what it had acknowledged together with another one. So
//! it is every other node's `suspect`, until that node has compared its logs with those of leaders that have a quorum. No clocks take part.

use everstep_base::quorum::has_quorum;
use everstep_raft::{Group, answer_timeout};
use proto::everstep::admin::v1::{ClusterStatusResponse, NodeStatus, ShardStatus};
use statemachine::state::MemberState;
use tokio::time::Instant;

use super::divergence;
use super::suspects::unknown_start;
use crate::{Server, member_state};

impl Server {
    /// Clears this node's suspect if the other nodes have what it has committed. They were `asked` for the `status` at that time.
    pub(super) fn confirm_logs(&self, status: &ClusterStatusResponse, asked: Instant) {
        let this_node = self.directory.this_node();
        if self.entries_in_doubt() > 0 {
            return self.uptimes.keep_a_suspect(this_node);
        }
        let is_confirmed = self.uptimes.has_suspect()
            && self.are_log_ends_known()
            && status.shards.iter().all(|shard| is_in_step(status, shard, this_node))
            && self.groups.groups().iter().all(|group| is_shared(group, this_node));
        if is_confirmed {
            // A replica notices the loss of its leader or quorum only after a while.
            self.uptimes.clear_suspect_if(|since| asked > since + answer_timeout(self.groups.config()));
        }
    }
}

/// Returns false if the node's replica has not applied an entry of the shard's current leader, or differs from another.
fn is_in_step(status: &ClusterStatusResponse, shard: &ShardStatus, node: u64) -> bool {
    let mut replicas = status.nodes.iter().filter(|its| its.node_id == node).flat_map(|its| &its.replicas);
    let Some(applied) = replicas.find(|its| its.shard == shard.shard).and_then(|its| its.hashes.first()) else {
        return true;
    };
    shard.leader != 0 && applied.term >= shard.term && divergence::problem(shard.shard, &status.nodes).is_none()
}

/// Returns whether a replica follows a leader, or leads a majority that has its entries.
fn is_shared(group: &Group, this_node: u64) -> bool {
    if !group.is_leader() {
        return group.has_leader();
    }
    let status = group.status();
    let current = status.followers.iter().filter(|follower| !follower.is_late).map(|follower| follower.node);
    has_quorum(&status.voters.iter().copied().collect(), &current.chain([this_node]).collect())
}

/// Returns a node's suspect. For one that does not answer, the witness that has seen it last knows best.
fn suspect(status: &ClusterStatusResponse, node: &NodeStatus) -> Option<u64> {
    let (id, uptimes) = (node.node_id, || status.nodes.iter().flat_map(|node| &node.uptime));
    let witnessed = || {
        let witnesses = uptimes().filter(|witness| witness.seen.contains_key(&id));
        let said = witnesses.map(|witness| (witness, witness.seen_suspects.get(&id).copied().unwrap_or_default()));
        said.max_by_key(|(witness, suspect)| (witness.seen[&id], *suspect))
    };
    let (known, suspect) = match &node.uptime {
        Some(own) => (&own.unchecked_starts[..], own.suspect),
        // Versions before 0.4.0 cannot compare their logs.
        None if node.up => return None,
        None => witnessed().map_or((&[][..], 0), |(witness, suspect)| (&witness.unchecked_starts[..], suspect)),
    };
    let unknown = || uptimes().find_map(|other| unknown_start(id, &other.unchecked_starts, known));
    Some(suspect).filter(|suspect| *suspect != 0).or_else(unknown)
}

/// Warns of a node if another one may have forgotten what the two had acknowledged.
pub(crate) fn warning(status: &ClusterStatusResponse, node: &NodeStatus) -> Option<String> {
    let id = node.node_id;
    if node.up {
        return Some(format!(
            "node {id} has not compared its logs with its leaders' yet, and may have the only copy of some writes if the disk of \
             a restarted node, such as {}, was set back",
            suspect(status, node)?
        ));
    }
    let cause = match status.nodes.iter().flat_map(|node| &node.rolled_back).find(|old| **old != id) {
        Some(old) => format!("node {old} was started from an older image of its disk, so"),
        None => format!("if the disk of a restarted node, such as {}, was set back,", suspect(status, node)?),
    };
    Some(format!(
        "{cause} node {id} may have the only copy of some writes: keep its data directory, and see \
         docs/repair.md#a-node-has-diverged"
    ))
}

/// Says why the leaving node has to stay, if there is a warning about it, and its removal was not forced.
pub fn wait_for_only_copy(status: &ClusterStatusResponse) -> Option<String> {
    let node = status.nodes.iter().find(|node| member_state(&node.member) == MemberState::Leaving)?;
    let id = node.node_id;
    let is_given_up = status.nodes.iter().flat_map(|node| &node.uptime).any(|uptime| uptime.given_up == id);
    warning(status, node).filter(|_| !is_given_up).map(|_| match node.up {
        true => format!("node {id} stays until it has compared its logs with its leaders'"),
        false => format!(
            "node {id} stays, because it may have the only copy of some writes: start it, or give them up with `everstep cluster \
             remove {id} --force`"
        ),
    })
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::{AppliedHash, ReplicaStatus, UncheckedStart, Uptime};

    use super::*;

    const START: UncheckedStart = UncheckedStart { node_id: 2, from: 10, until: 15 };

    /// Returns the status of the nodes 1 and 2 with these uptimes, and of node 3, which is leaving and down.
    fn status(uptimes: [Uptime; 2]) -> ClusterStatusResponse {
        let up = |(node_id, uptime)| NodeStatus { node_id, up: true, uptime: Some(uptime), ..Default::default() };
        let down = NodeStatus { node_id: 3, member: "leaving".into(), ..Default::default() };
        ClusterStatusResponse { nodes: (1..).zip(uptimes).map(up).chain([down]).collect(), ..Default::default() }
    }

    fn witness(seen: i64, suspect: u64, unchecked_starts: &[UncheckedStart]) -> Uptime {
        let (seen, seen_suspects) = ([(3, seen)].into(), [(3, suspect)].into());
        Uptime { seen, seen_suspects, unchecked_starts: unchecked_starts.to_vec(), ..Default::default() }
    }

    #[test]
    fn the_latest_witness_tells_whether_a_node_that_is_down_had_a_suspect() {
        let cases = [
            ([witness(20, 0, &[START]), witness(19, 2, &[START])], None),
            ([witness(19, 0, &[START]), witness(20, 2, &[START])], Some(2)),
            ([witness(20, 0, &[START]), witness(20, 2, &[START])], Some(2)),
            ([witness(20, 0, &[]), witness(5, 2, &[START])], Some(2)),
            ([Uptime::default(), Uptime { unchecked_starts: vec![START], ..Default::default() }], Some(2)),
            ([witness(20, 0, &[]), witness(5, 0, &[UncheckedStart { node_id: 3, ..START }])], None),
        ];
        for (uptimes, expected) in cases {
            let status = status(uptimes);
            assert_eq!(suspect(&status, &status.nodes[2]), expected, "{status:?}");
        }
    }

    #[test]
    fn a_node_that_has_just_returned_has_a_suspect_before_it_knows() {
        let is_warned_of = |(suspect, starts): (u64, &[UncheckedStart])| {
            let status = status([Uptime { suspect, ..witness(0, 0, starts) }, witness(0, 0, &[START])]);
            warning(&status, &status.nodes[0]).is_some()
        };
        assert_eq!([(0, &[][..]), (2, &[START]), (0, &[START])].map(is_warned_of), [true, true, false]);
    }

    #[test]
    fn a_leaving_node_with_a_suspect_stays_unless_it_was_given_up() {
        let stays = |(suspect, given_up)| {
            let other = Uptime { given_up, ..Default::default() };
            wait_for_only_copy(&status([witness(20, suspect, &[START]), other])).is_some()
        };
        assert_eq!([(0, 0), (2, 0), (2, 7), (2, 3)].map(stays), [false, true, true, false]);
    }

    #[test]
    fn a_replica_is_in_step_once_it_has_applied_an_entry_of_its_leader() {
        let is_in_step = |(leader, term)| {
            let mut status = status(Default::default());
            let hashes = vec![AppliedHash { term, ..Default::default() }];
            status.nodes[0].replicas.push(ReplicaStatus { hashes, ..Default::default() });
            is_in_step(&status, &ShardStatus { leader, term: 5, ..Default::default() }, 1)
        };
        assert_eq!([(2, 4), (0, 5), (2, 5)].map(is_in_step), [false, false, true]);
    }
}
