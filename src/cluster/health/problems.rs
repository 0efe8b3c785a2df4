//! Summarizes a cluster's status for operators: the state of each node in a word, and a list of problems.

use std::collections::BTreeSet;
use std::time::Duration;

use everstep_base::quorum::is_majority;
use proto::everstep::admin::v1::{ClusterStatusResponse, DiskSpeed, NodeStatus, ReplicaStatus, ShardStatus};
use statemachine::access::RECOVERED;
use statemachine::quarantine::describe;
use statemachine::state::MemberState;

use super::status::{backup_of, upgraded_nodes};
use super::{divergence, liveness, only_copy, round_trips, survival};
use crate::admin::backup_status::is_compared;
use crate::{ReadOnly, failover, lack_of_room, member_state, wait_for_successor};

/// Minimum number of voters with which a shard survives the loss of one voter.
pub const VOTERS_MIN: usize = 3;

/// A node's state as shown to operators. If several states apply, the first in this list wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    DiskStalled,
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
            _ if node.disk_speed() == DiskSpeed::Stalled => Self::DiskStalled,
            NodeStatus { up: false, .. } => Self::Down,
            NodeStatus { disk_full: true, .. } => Self::DiskFull,
            NodeStatus { draining: true, .. } => Self::Stopping,
            NodeStatus { member, .. } if member_state(member) == MemberState::Joining => Self::Joining,
            NodeStatus { member, .. } if member_state(member) == MemberState::Leaving => Self::Leaving,
            NodeStatus { kept_drained: true, .. } => Self::Drained,
            NodeStatus { .. } => Self::Up,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::DiskStalled => "disk stalled",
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

/// Returns the cluster's problems, one line each. An empty list means that any one node can be stopped safely, or that
/// the cluster is configured as a single node.
///
/// A drained node is not a problem, because an operator asked for it. Nor is a quarantine, which must not block the
/// upgrade that fixes its cause.
pub fn problems(status: &ClusterStatusResponse) -> Vec<String> {
    let mut problems = Vec::new();
    for node in &status.nodes {
        let (id, state) = (node.node_id, NodeState::of(node));
        match state {
            NodeState::Down | NodeState::Stopping => problems.push(format!("node {id} is {}", state.name())),
            NodeState::DiskStalled => problems.push(format!("the disk of node {id} is stalled")),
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
    problems.extend(status.nodes.iter().filter(|node| !node.up).filter_map(|node| only_copy::warning(status, node)));
    problems.extend(long_round_trips(status));
    problems.extend(status.nodes.iter().filter(|node| node.up && !liveness::votes_in_time(node)).map(slow_syncs));
    problems.extend(broken_links(status));
    problems.extend(status.shards.iter().filter_map(|shard| divergence::problem(shard.shard, &status.nodes)));
    let leaderless = status.shards.iter().filter(|shard| shard.leader == 0);
    problems.extend(leaderless.map(|shard| match shard.target.first().filter(|_| shard.from_backup) {
        Some(node) => format!(
            "shard {} waits for node {node} to rebuild it from the backup; that node's log has the progress. If it is lost, restore again",
            shard.shard
        ),
        None => format!("{} has no leader", shard_name(shard.shard)),
    }));
    if status.cluster_id.is_empty() {
        problems.push("the cluster is not bootstrapped yet".into());
    }
    if status.successor == RECOVERED {
        problems.push("a recovery has given up these nodes: stop them, or if it was canceled, run `everstep cluster unseal --force`".into());
    }
    if status.awaits_nodes {
        problems.push(ReadOnly::AwaitsNodes.explain().into());
    }
    problems.extend(lack_of_room(status));
    problems.extend(hidden_alarms(status));
    // Check redundancy only if nothing else is wrong. A node that is down would otherwise be reported again for every
    // shard.
    if problems.is_empty() {
        problems = lacking_redundancy(status);
        problems.extend(missing_link(status));
        let starting = status.nodes.iter().filter(|node| node.is_slow_to_start);
        problems.extend(starting.map(|node| format!("node {} is still starting, and serves no clients", node.node_id)));
        let checking = status.nodes.iter().filter(|node| node.checks_old_files);
        problems.extend(
            checking.map(|node| format!("node {} still checks the files of its earlier version", node.node_id)),
        );
    }
    problems.extend(
        [fencing_error(status), claim_on_primary(status), unfenced_primary(status), lost_writes(status)]
            .into_iter()
            .flatten(),
    );
    problems.extend(status.nodes.iter().flat_map(|node| threats_to_writes(node).into_iter().chain(policy_error(node))));
    if status.shards.first().is_some_and(|system| system.leader != 0) {
        problems.extend(only_copy::wait_for_only_copy(status).into_iter().chain(wait_for_successor(status)));
    }
    problems.extend(removed_with_writes(status).into_iter().map(|node| {
        format!(
            "the removed node {node} may have the only copy of acknowledged writes: keep its data directory, see \
             docs/repair.md#a-removed-node-has-returned, and then run `everstep cluster disarm`"
        )
    }));
    let missed = survival::goal(status).filter(|goal| !survival::survived(status).contains(goal));
    problems.extend(
        missed.map(|goal| format!("the cluster misses its goal to survive the loss of {}", survival::describe(goal))),
    );
    problems
}

fn hidden_alarms(status: &ClusterStatusResponse) -> Option<String> {
    let NodeStatus { node_id, peer_address, .. } = upgraded_nodes(status).next()?;
    Some(format!(
        "node {} runs an older version than node {node_id}, and cannot show its alarms: ask node {node_id}, at {peer_address}",
        status.answered_by
    ))
}

/// Returns why the loss of some node would stop a shard, although all nodes are up.
fn lacking_redundancy(status: &ClusterStatusResponse) -> Vec<String> {
    match status.nodes.as_slice() {
        [NodeStatus { node_id, configured_nodes: nodes @ 2.., .. }] => vec![format!(
            "node {node_id} has the only copy, but its configuration names {nodes} nodes: add nodes, or remove the others from `peers` or `join`"
        )],
        [_] => Vec::new(),
        [_, _] => vec!["the cluster has two nodes, and needs both: add a third".into()],
        _ => status.shards.iter().filter_map(|shard| weak_shard(status, shard)).collect(),
    }
}

/// Returns the removed nodes that have reported writes which the cluster may lack.
pub fn removed_with_writes(status: &ClusterStatusResponse) -> BTreeSet<u64> {
    status.nodes.iter().flat_map(|node| node.removed_with_writes.iter().copied()).collect()
}

fn policy_error(node: &NodeStatus) -> Option<String> {
    let error = &node.policy.as_ref().filter(|policy| !policy.error.is_empty())?.error;
    Some(format!("node {} cannot follow the cluster's policy: {error}", node.node_id))
}

fn threats_to_writes(node: &NodeStatus) -> Vec<String> {
    let NodeStatus { node_id: id, entries_in_doubt, foreign_caller, lacks_member_file, .. } = *node;
    let mut threats = Vec::new();
    if entries_in_doubt > 0 {
        threats.push(format!(
            "node {id} has the only copy of replaced entries ({entries_in_doubt}), which may be acknowledged writes if another \
             node's disk was set back: see docs/repair.md#replaced-entries, and then run `everstep cluster disarm`"
        ));
    }
    if foreign_caller > 0 {
        threats.push(format!(
            "node {foreign_caller} of another cluster with the same name calls node {id}, and both clusters may accept writes: \
             stop one of them"
        ));
    }
    if lacks_member_file {
        threats.push(format!(
            "node {id} cannot write its member file, and could run beside its cluster if its data were set back: restart it with \
             a writable --member-file once this is the only problem"
        ));
    }
    threats
}

fn slow_syncs(node: &NodeStatus) -> String {
    format!(
        "a sync on node {} takes {} ms, too long for an election: it must be shorter than raft.heartbeat",
        node.node_id,
        node.log_sync_micros / 1000
    )
}

fn fencing_error(status: &ClusterStatusResponse) -> Option<String> {
    let mut known = status.nodes.iter().filter_map(|node| Some((node.node_id, node.fencing.as_ref()?)));
    let (node, fencing) = known.find(|(_, fencing)| !fencing.error.is_empty())?;
    let effect = if fencing.is_serving { "" } else { ", and accepts no writes" };
    Some(format!("node {node} cannot check whether a standby was promoted{effect}: {}", fencing.error))
}

fn claim_on_primary(status: &ClusterStatusResponse) -> Option<String> {
    failover::known_claims(status).find_map(|known| match known.rival.as_str() {
        "" => known.has_claimed.then(|| failover::UNFINISHED_PROMOTION.into()),
        rival => Some(format!("this standby cannot be promoted: {rival}")),
    })
}

fn unfenced_primary(status: &ClusterStatusResponse) -> Option<String> {
    let is_unfenced = !status.standby.as_ref()?.row.as_ref()?.is_fenced && failover::following(status).is_none();
    let error = failover::standby_error(status).filter(|_| is_unfenced)?;
    Some(format!(
        "{error}. If the primary and all its other standbys are gone for good, run `everstep standby promote \
         --forget-primary`"
    ))
}

fn lost_writes(status: &ClusterStatusResponse) -> Option<String> {
    let backup = backup_of(status)?;
    let is_running = !status.frozen && !status.awaits_nodes && failover::following(status).is_none();
    let cause = if backup.error.is_empty() { String::new() } else { format!(": {}", backup.error) };
    if backup.went_back {
        return Some(format!("the backup has writes that the cluster lacks{cause}"));
    }
    (is_running && !is_compared(backup))
        .then(|| format!("the backup has not been compared with the cluster yet{cause}"))
}

/// Lists the broken links between nodes that answer.
fn broken_links(status: &ClusterStatusResponse) -> impl Iterator<Item = String> + '_ {
    let answers = |id: u64| status.nodes.iter().any(|node| node.node_id == id && liveness::responds(node));
    let links = status.nodes.iter().flat_map(|from| from.broken_links.iter().map(|link| (from.node_id, link)));
    links.filter(move |(_, link)| answers(link.node_id)).map(|(from, link)| {
        let relay = link.via.first().map(|relay| format!(" directly; node {relay} relays")).unwrap_or_default();
        format!("node {from} does not reach node {}{relay}", link.node_id)
    })
}

/// Finds a link that is not known to work, although no node reports it as broken. Uses the round trips measured by
/// the node that started later, because the other node's measurements may stem from before that restart. Versions
/// before 0.3.0, which report no commit, measure no round trips and are skipped.
fn missing_link(status: &ClusterStatusResponse) -> Option<String> {
    let members = || status.nodes.iter().filter(|node| member_state(&node.member) == MemberState::Active);
    let pairs = members().filter(|node| !node.commit.is_empty()).flat_map(|from| members().map(move |to| (from, to)));
    let mut later_first = pairs.filter(|(from, to)| from.started > to.started);
    let (from, to) = later_first.find(|(from, to)| from.round_trips.iter().all(|known| known.node_id != to.node_id))?;
    Some(format!("node {} does not reach node {}", from.node_id, to.node_id))
}

fn weak_shard(status: &ClusterStatusResponse, shard: &ShardStatus) -> Option<String> {
    let name = shard_name(shard.shard);
    if !shard.settled {
        return Some(format!("the voters of {name} are being changed"));
    }
    if shard.voters.len() < VOTERS_MIN {
        return Some(format!("{name} has only {} of {VOTERS_MIN} voters yet", shard.voters.len()));
    }
    let current = liveness::up_to_date(status, shard);
    let behind: Vec<String> = shard.voters.iter().filter(|node| !current.contains(node)).map(u64::to_string).collect();
    let has_spare = is_majority((shard.voters.len() - behind.len()).saturating_sub(1), shard.voters.len());
    (!has_spare).then(|| format!("{name} is still catching up on node {}", behind.join(" and ")))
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

/// Reports the longest round trip that exceeds what a node's heartbeat interval allows, with the Raft settings that
/// would fit it.
fn long_round_trips(status: &ClusterStatusResponse) -> Option<String> {
    let is_up = |id: u64| status.nodes.iter().any(|node| node.node_id == id && node.up);
    let all = status.nodes.iter().flat_map(|from| {
        liveness::long_round_trips(from).map(move |to| (Duration::from_micros(to.micros), from, to.node_id))
    });
    let (time, from, to) = all.filter(|(.., to)| is_up(*to)).max_by_key(|(time, ..)| *time)?;
    let (millis, settings) = (time.as_millis(), round_trips::settings_for(time));
    Some(format!(
        "a round trip between the nodes {} and {to} takes {millis} ms; that needs {settings} on all nodes",
        from.node_id
    ))
}

pub(crate) fn shard_name(shard: u32) -> String {
    match shard {
        0 => "the system shard".into(),
        _ => format!("shard {shard}"),
    }
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::{BackupStatus, FollowerStatus, RoundTrip, ShardReplica};
    use statemachine::standby::Stage;

    use super::*;

    fn node(node_id: u64) -> NodeStatus {
        NodeStatus { node_id, up: true, member: "active".into(), ..Default::default() }
    }

    /// Returns a healthy cluster with one shard: node 1 leads, and all nodes are up-to-date voters.
    fn healthy(nodes: u64) -> ClusterStatusResponse {
        let follower = |node_id| FollowerStatus { node_id, matching: 9000, ..Default::default() };
        let led =
            ReplicaStatus { committed: 9000, followers: (2..=nodes).map(follower).collect(), ..Default::default() };
        let replicas = (1..=nodes).map(|node_id| ShardReplica { node_id, ..Default::default() }).collect();
        let shard =
            ShardStatus { leader: 1, settled: true, voters: (1..=nodes).collect(), replicas, ..Default::default() };
        let mut nodes: Vec<_> = (1..=nodes).map(node).collect();
        nodes[0].replicas.push(led);
        ClusterStatusResponse { cluster_id: "c".into(), nodes, shards: vec![shard], ..Default::default() }
    }

    #[test]
    fn joining_and_drained_nodes_are_not_problems() {
        let mut status = healthy(3);
        (status.nodes[1].member, status.nodes[2].kept_drained) = ("joining".into(), true);
        let states: Vec<_> = status.nodes.iter().map(|node| NodeState::of(node).name()).collect();
        assert_eq!(states, ["up", "joining", "drained"]);
        assert_eq!([problems(&status), problems(&healthy(1))], [[""; 0]; 2]);
    }

    #[test]
    fn a_cluster_that_needs_every_node_has_a_problem() {
        let after = |nodes, change: fn(&mut ClusterStatusResponse)| {
            let mut status = healthy(nodes);
            change(&mut status);
            problems(&status).join("; ")
        };
        let behind: [fn(&mut ClusterStatusResponse); 4] = [
            |status| status.nodes[0].replicas[0].followers[1].is_late = true,
            |status| status.nodes[0].replicas[0].followers[1].lag = 8900,
            |status| status.nodes[0].replicas[0].followers[1].silent_millis = -1,
            |status| status.nodes[2].replicas.push(ReplicaStatus { committed: 50_000, ..Default::default() }),
        ];
        for change in behind {
            assert_eq!(after(3, change), "the system shard is still catching up on node 3");
            assert_eq!(after(5, change), "", "three of the four others are a majority");
        }
        assert_eq!(after(3, |status| status.shards[0].voters = vec![1]), "the system shard has only 1 of 3 voters yet");
        assert_eq!(
            after(3, |status| status.shards[0].settled = false),
            "the voters of the system shard are being changed"
        );
        assert!(after(2, |_| {}).starts_with("the cluster has two nodes"));
        assert!(after(1, |status| status.nodes[0].configured_nodes = 3).starts_with("node 1 has the only copy"));
    }

    #[test]
    fn a_possible_loss_or_second_writer_is_a_problem() {
        let mut status = healthy(3);
        status.nodes[1] = NodeStatus { entries_in_doubt: 4, foreign_caller: 1, lacks_member_file: true, ..node(2) };
        status.nodes[2].removed_with_writes = vec![7];
        let found = problems(&status).concat();
        for part in ["entries (4)", "node 1 of another cluster", "member file", "removed node 7"] {
            assert!(found.contains(part), "{part} is not in {found}");
        }
    }

    #[test]
    fn a_backup_that_may_have_later_writes_is_a_problem() {
        let found = |(time, went_back, frozen)| {
            let mut status = ClusterStatusResponse { frozen, ..healthy(3) };
            status.nodes[0].backup = Some(BackupStatus { time, went_back, ..Default::default() });
            problems(&status).len()
        };
        assert_eq!([(0, false, false), (0, false, true), (9, false, false), (9, true, false)].map(found), [1, 0, 0, 1]);
    }

    #[test]
    fn a_failed_attempt_to_continue_the_backup_is_no_comparison() {
        let found = |compared| {
            let mut status = healthy(3);
            status.nodes[0].backup = Some(BackupStatus { error: "denied".into(), compared, ..Default::default() });
            problems(&status).concat()
        };
        assert_eq!(found(Some(false)), "the backup has not been compared with the cluster yet: denied");
        assert_eq!([Some(true), None].map(found), ["", ""]);
    }

    #[test]
    fn an_older_version_cannot_vouch_for_an_upgraded_node() {
        let mut status = healthy(3);
        (status.nodes[0].format, status.nodes[1].format, status.nodes[2].format) = (3, 4, 3);
        let found =
            [1, 2].map(|answered_by| problems(&ClusterStatusResponse { answered_by, ..status.clone() }).concat());
        assert!(found[0].starts_with("node 1 runs an older version than node 2") && found[1].is_empty(), "{found:?}");
    }

    #[test]
    fn a_node_that_is_slow_to_start_is_a_problem() {
        let mut status = healthy(3);
        status.nodes[1].is_slow_to_start = true;
        assert_eq!(problems(&status), ["node 2 is still starting, and serves no clients"]);
    }

    #[test]
    fn an_upgraded_node_is_a_problem_until_it_has_checked_its_files() {
        let mut status = healthy(3);
        status.nodes[1].checks_old_files = true;
        assert_eq!(problems(&status), ["node 2 still checks the files of its earlier version"]);
    }

    #[test]
    fn a_node_that_cannot_follow_the_policy_is_a_problem_but_one_whose_file_differs_is_not() {
        let mut status = healthy(3);
        status.nodes[1].policy.get_or_insert_default().overridden = vec!["auth".into()];
        assert_eq!(problems(&status), [""; 0]);
        status.nodes[1].policy.get_or_insert_default().error = "no key".into();
        assert_eq!(problems(&status), ["node 2 cannot follow the cluster's policy: no key"]);
    }

    #[test]
    fn a_promotion_is_a_problem_until_it_is_finished() {
        let mut status = healthy(3);
        status.nodes[1].fencing.get_or_insert_default().has_claimed = true;
        for (stage, expected) in [(Stage::Following, &[failover::UNFINISHED_PROMOTION][..]), (Stage::Promoted, &[])] {
            status.standby.get_or_insert_default().row.get_or_insert_default().set_stage(stage);
            assert_eq!(problems(&status), expected);
        }
    }

    #[test]
    fn two_followers_that_do_not_reach_each_other_are_a_problem() {
        let mut status = healthy(3);
        let to = |node_id| RoundTrip { node_id, micros: 100 };
        let restarted = NodeStatus { commit: "abc".into(), started: 1, heartbeat_micros: 180_000, ..node(2) };
        status.nodes[1] = NodeStatus { round_trips: vec![to(1)], ..restarted };
        assert_eq!(problems(&status), ["node 2 does not reach node 3"]);
        status.nodes[1].round_trips.push(to(3));
        assert_eq!(problems(&status), [""; 0]);
    }

    #[test]
    fn a_round_trip_that_is_too_long_comes_with_its_settings() {
        let problems_at = |micros| {
            let round_trips = vec![RoundTrip { node_id: 2, micros }];
            let nodes = vec![NodeStatus { round_trips, heartbeat_micros: 180_000, ..node(1) }, node(2), node(3)];
            problems(&ClusterStatusResponse { cluster_id: "c".into(), nodes, ..Default::default() })
        };
        assert_eq!(problems_at(155_000), [""; 0]);
        let settings = r#"raft.round_trip = "210ms""#;
        let problem =
            format!("a round trip between the nodes 1 and 2 takes 203 ms; that needs {settings} on all nodes");
        assert_eq!(problems_at(203_000), [problem]);
    }

    #[test]
    fn down_nodes_full_disks_and_leaderless_shards_are_reported() {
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
