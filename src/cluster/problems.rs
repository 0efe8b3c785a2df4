//! Summarizes a cluster's status for operators: the state of each node in a word, and a list of problems.

use std::time::Duration;

use proto::everstep::admin::v1::{ClusterStatusResponse, NodeStatus, ReplicaStatus};
use statemachine::quarantine::describe;

use super::round_trips;

/// State of a node. If several apply, the first one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    Down,
    DiskFull,
    Stopping,
    Joining,
    Leaving,
    /// An operator has drained the node: it leads no shard.
    Drained,
    Up,
}

impl NodeState {
    pub fn of(node: &NodeStatus) -> Self {
        match node {
            NodeStatus { up: false, .. } => Self::Down,
            NodeStatus { disk_full: true, .. } => Self::DiskFull,
            NodeStatus { draining: true, .. } => Self::Stopping,
            NodeStatus { member, .. } if member == "joining" => Self::Joining,
            NodeStatus { member, .. } if member == "leaving" => Self::Leaving,
            NodeStatus { kept_drained: true, .. } => Self::Drained,
            NodeStatus { .. } => Self::Up,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::DiskFull => "disk full",
            Self::Stopping => "stopping",
            Self::Joining => "joining",
            Self::Leaving => "leaving",
            Self::Drained => "drained",
            Self::Up => "up",
        }
    }
}

/// Returns the cluster's problems, one line each; none if it is healthy. Members that join, leave or are drained are no
/// problem: an operator wants that. Nor is a quarantine, which must not hold up the upgrade that ends it.
pub fn problems(status: &ClusterStatusResponse) -> Vec<String> {
    let mut problems = Vec::new();
    for node in &status.nodes {
        let (id, state) = (node.node_id, NodeState::of(node));
        match state {
            NodeState::Down | NodeState::Stopping => problems.push(format!("node {id} is {}", state.name())),
            NodeState::DiskFull => problems.push(format!("the disk of node {id} is full")),
            NodeState::Joining | NodeState::Leaving | NodeState::Drained | NodeState::Up => {}
        }
        let stopped = node.replicas.iter().filter(|replica| !replica.stopped.is_empty());
        problems.extend(stopped.map(|replica| {
            let why = &replica.stopped;
            format!("the replica of {} on node {id} has stopped: {why}", shard_name(replica.shard))
        }));
        problems.extend(node.replicas.iter().filter_map(|replica| failed_entry(id, replica)));
    }
    problems.extend(long_round_trips(status));
    let leaderless = status.shards.iter().filter(|shard| shard.leader == 0);
    problems.extend(leaderless.map(|shard| format!("{} has no leader", shard_name(shard.shard))));
    if status.cluster_id.is_empty() {
        problems.push("the cluster is not bootstrapped yet".into());
    }
    problems
}

fn failed_entry(node: u64, replica: &ReplicaStatus) -> Option<String> {
    let failed = replica.failed.as_ref()?;
    let about = failed.subject.as_ref().map(|subject| format!(" of {}", describe(subject))).unwrap_or_default();
    Some(format!(
        "{} waits on node {node} at entry {} ({}{about}, {:?}): {}; see `everstep cluster refuse --help`",
        shard_name(replica.shard),
        failed.index,
        failed.op,
        failed.reason,
        replica.waits_for
    ))
}

/// Names the longest round trip that is too long for a node's heartbeats, and the settings that it needs.
fn long_round_trips(status: &ClusterStatusResponse) -> Option<String> {
    let is_up = |id: u64| status.nodes.iter().any(|node| node.node_id == id && node.up);
    let all = status
        .nodes
        .iter()
        .flat_map(|from| from.round_trips.iter().map(move |to| (Duration::from_micros(to.micros), from, to.node_id)));
    let too_long = all.filter(|(time, from, to)| {
        is_up(*to) && round_trips::is_too_long(*time, Duration::from_micros(from.heartbeat_micros))
    });
    let (time, from, to) = too_long.max_by_key(|(time, ..)| *time)?;
    let (millis, settings) = (time.as_millis(), round_trips::settings_for(time));
    Some(format!(
        "a round trip between the nodes {} and {to} takes {millis} ms; that needs {settings} on all nodes",
        from.node_id
    ))
}

pub(super) fn shard_name(shard: u32) -> String {
    match shard {
        0 => "the system shard".into(),
        _ => format!("shard {shard}"),
    }
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::{RoundTrip, ShardStatus};

    use super::*;

    fn node(node_id: u64) -> NodeStatus {
        NodeStatus { node_id, up: true, member: "active".into(), ..Default::default() }
    }

    #[test]
    fn what_operators_want_is_no_problem() {
        let joining = NodeStatus { member: "joining".into(), ..node(2) };
        let drained = NodeStatus { kept_drained: true, ..node(3) };
        let shard = ShardStatus { leader: 1, ..Default::default() };
        let nodes = vec![node(1), joining, drained];
        let states: Vec<_> = nodes.iter().map(|node| NodeState::of(node).name()).collect();
        assert_eq!(states, ["up", "joining", "drained"]);
        let status = ClusterStatusResponse { cluster_id: "c".into(), nodes, shards: vec![shard], ..Default::default() };
        assert_eq!(problems(&status), [""; 0]);
    }

    #[test]
    fn a_round_trip_that_is_too_long_comes_with_its_settings() {
        let problems_at = |micros| {
            let round_trips = vec![RoundTrip { node_id: 2, micros }];
            let nodes = vec![NodeStatus { round_trips, heartbeat_micros: 180_000, ..node(1) }, node(2)];
            problems(&ClusterStatusResponse { cluster_id: "c".into(), nodes, ..Default::default() })
        };
        assert_eq!(problems_at(155_000), [""; 0]);
        let settings = r#"raft.heartbeat = "450ms", raft.election_min = "675ms" and raft.election_max = "990ms""#;
        let problem =
            format!("a round trip between the nodes 1 and 2 takes 203 ms; that needs {settings} on all nodes");
        assert_eq!(problems_at(203_000), [problem]);
    }

    #[test]
    fn what_is_down_full_or_without_a_leader_is_named() {
        let down = NodeStatus { up: false, ..node(1) };
        let full = NodeStatus { disk_full: true, ..node(2) };
        let replica = ReplicaStatus { shard: 2, stopped: "EIO".into(), ..Default::default() };
        let stopped = NodeStatus { replicas: vec![replica], ..node(3) };
        let status = ClusterStatusResponse {
            nodes: vec![down, full, stopped],
            shards: vec![ShardStatus::default(), ShardStatus { shard: 1, leader: 2, ..Default::default() }],
            ..Default::default()
        };
        let expected = [
            "node 1 is down",
            "the disk of node 2 is full",
            "the replica of shard 2 on node 3 has stopped: EIO",
            "the system shard has no leader",
            "the cluster is not bootstrapped yet",
        ];
        assert_eq!(problems(&status), expected);
    }
}
