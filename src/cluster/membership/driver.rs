//! The membership driver, which runs on each shard's leader. It changes the Raft group step by step until the group
//! matches the shard's placement, and moves the leadership to where operators want it.
//!
//! The steps are, in order: add missing nodes as learners, wait until the new voters have caught up, change the voters,
//! drop the learners that have left the cluster, and mark the placement as settled. A leader that is losing its vote
//! first hands over to a remaining voter. A step that could cost the quorum waits. The next step is always computed
//! from the placement and the group's current state, so a new leader continues where the old leader stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use everstep_base::periodic;
use everstep_base::quorum::{has_quorum, is_majority};
use everstep_raft::{ChangeError, FollowerStatus, Group, GroupStatus};
use futures::future::join_all;
use proto::everstep::admin::v1::DiskSpeed;
use statemachine::op::{Op, SettleShard, op};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Rows;
use crate::{Server, Target};

/// Interval of checks while a change is under way. Changes of the rows also wake the driver.
const BUSY_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Desired state of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct DesiredGroup {
    voters: BTreeSet<u64>,
    /// All nodes that should have a replica. Members that are not voters are learners, which serve reads.
    members: BTreeSet<u64>,
    version: u64,
    settled: bool,
    preferred: Option<u64>,
    avoided: BTreeSet<u64>,
    /// For each node, the position of its region among those that leaders prefer.
    ranks: BTreeMap<u64, usize>,
    /// Lets the shards of one leader go to different nodes.
    shard: u32,
}

/// Current state of a group, as seen by its leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct CurrentGroup {
    leader: u64,
    voters: BTreeSet<u64>,
    joint: bool,
    learners: BTreeSet<u64>,
    /// Other members that have caught up.
    ready: BTreeSet<u64>,
    /// Members that were down a short time ago.
    unstable: BTreeSet<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    AddLearner(u64),
    ChangeVoters(BTreeSet<u64>),
    RemoveLearners(BTreeSet<u64>),
    HandOver(u64),
    Settle,
    /// The next change has to wait for this reason.
    Wait(&'static str),
}

/// Returns the next step, or `None` if the group is in its desired state.
fn next(desired: &DesiredGroup, current: &CurrentGroup) -> Option<Step> {
    let known: BTreeSet<u64> = current.voters.union(&current.learners).copied().collect();
    if let Some(&node) = desired.members.difference(&known).next() {
        return Some(Step::AddLearner(node));
    }
    if current.joint || current.voters != desired.voters {
        return Some(change_voters(desired, current));
    }
    let extra: BTreeSet<u64> = current.learners.difference(&desired.members).copied().collect();
    if !extra.is_empty() {
        return Some(Step::RemoveLearners(extra));
    }
    if !desired.settled {
        return Some(Step::Settle);
    }
    lead_elsewhere(desired, current)
}

fn change_voters(desired: &DesiredGroup, current: &CurrentGroup) -> Step {
    let ready = |node: &u64| *node == current.leader || current.ready.contains(node);
    if !desired.voters.difference(&current.voters).all(ready) {
        return Step::Wait("a new voter has not caught up");
    }
    let up = desired.voters.iter().filter(|node| ready(node)).count();
    if !is_majority(up, desired.voters.len()) {
        return Step::Wait("the new voters would have no quorum");
    }
    let leaves = !desired.voters.contains(&current.leader) && !current.joint;
    let successors = desired.voters.intersection(&current.voters).filter(|node| current.ready.contains(node));
    match successors.min_by_key(|node| (desired.avoided.contains(node), desired.ranks.get(node), **node)) {
        Some(&to) if leaves => Step::HandOver(to),
        _ => Step::ChangeVoters(desired.voters.clone()),
    }
}

/// Returns a transfer of leadership: to the preferred node, away from a node that is drained or leaving, or to a stable
/// node in a region that leaders prefer.
fn lead_elsewhere(desired: &DesiredGroup, current: &CurrentGroup) -> Option<Step> {
    let welcome =
        |node: &u64| current.voters.contains(node) && !desired.avoided.contains(node) && *node != current.leader;
    let mut successors: Vec<u64> = current.ready.iter().copied().filter(welcome).collect();
    if let Some(preferred) = desired.preferred.filter(|node| successors.contains(node)) {
        return Some(Step::HandOver(preferred));
    }
    let rank = |node: &u64| desired.ranks.get(node);
    if !desired.avoided.contains(&current.leader) {
        let may_move = desired.preferred != Some(current.leader);
        successors.retain(|node| may_move && rank(node) < rank(&current.leader) && !current.unstable.contains(node));
    }
    let best = successors.iter().map(rank).min()?;
    successors.retain(|node| rank(node) == best);
    Some(Step::HandOver(successors[desired.shard as usize % successors.len()]))
}

/// Drives the membership changes of all shards that this node leads. Runs until dropped.
pub(crate) async fn drive(server: Arc<Server>) {
    let mut changed = server.directory.row_versions.watch_cluster();
    loop {
        changed.mark_unchanged();
        let led: Vec<_> = server.groups.groups().into_iter().filter(|group| group.is_leader()).collect();
        let busy = join_all(led.into_iter().map(|group| one_step(&server, group))).await.contains(&true);
        let wait = if busy { BUSY_CHECK_INTERVAL } else { CHECK_INTERVAL };
        // The state is checked again after a change or a timeout.
        let _ = timeout_at(periodic::next(wait), changed.changed()).await;
        if busy {
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Takes the next step of a group. Returns whether a change is under way.
async fn one_step(server: &Arc<Server>, group: Arc<Group>) -> bool {
    // A stalled leader must not wait for its disk here; `health::fitness` decides whether it steps aside.
    if server.groups.disk_speed() == DiskSpeed::Stalled {
        return false;
    }
    let Some(mut desired) = desired_group(&server.directory.rows(), group.shard()) else { return false };
    let down = &desired.members - &server.up_nodes();
    desired.avoided.extend(&down);
    if next(&desired, &observe(server, &group)).is_none() {
        return false;
    }
    // The local rows suggest a step, but they may be stale. Check again with a linearizable read and a confirmed
    // leadership. Both cost a round trip, so the cheap check comes first.
    let deadline = Instant::now() + PROPOSE_TIMEOUT;
    let Ok(rows) = server.router.read(Target::System, deadline).await else { return true };
    let Some(desired) = Rows::read(&rows).ok().as_ref().and_then(|rows| desired_group(rows, group.shard())) else {
        return true;
    };
    let desired = DesiredGroup { avoided: desired.avoided.union(&down).copied().collect(), ..desired };
    // A read index sends heartbeats at once.
    let heartbeats_sent = Instant::now();
    let Ok(index) = group.read_index().await else { return true };
    // A majority has the shard's rows once an entry of this leader is committed.
    if group.status().committed < Some(index) {
        return true;
    }
    let Some(step) = next(&desired, &observe(server, &group)) else { return false };
    let result = match &step {
        Step::ChangeVoters(voters) if !confirm_quorum(server, &group, voters, heartbeats_sent).await => {
            Err("too few of the new voters respond".into())
        }
        _ => perform(server, &group, &desired, &step).await,
    };
    match (&step, result) {
        (Step::Wait(why), _) => tracing::debug!(shard = group.shard(), why, "membership step has to wait"),
        (_, Ok(())) => tracing::info!(shard = group.shard(), ?step, "membership step completed"),
        (_, Err(why)) => tracing::debug!(shard = group.shard(), ?step, why, "membership step failed; retrying"),
    }
    true
}

async fn perform(server: &Server, group: &Group, desired: &DesiredGroup, step: &Step) -> Result<(), String> {
    let text = |error: ChangeError| error.to_string();
    match step {
        Step::AddLearner(node) => group.add_learner(*node).await.map_err(text),
        Step::ChangeVoters(voters) => group.change_voters(voters.clone()).await.map_err(text),
        Step::RemoveLearners(nodes) => group.remove_learners(nodes.clone()).await.map_err(text),
        Step::HandOver(to) => {
            let _paused = group.outbound.pause().await;
            timeout(TRANSFER_TIMEOUT, group.transfer_leader(*to))
                .await
                .map_err(|_| "the transfer timed out")?
                .map_err(text)
        }
        Step::Settle => {
            let settle = SettleShard { shard: group.shard(), version: desired.version };
            let op = Op { kind: Some(op::Kind::SettleShard(settle)) };
            let settled = server.router.propose(Target::System, op, Instant::now() + PROPOSE_TIMEOUT).await;
            let committed = settled.map_err(|error| error.to_string())?;
            // Wait until `SettleShard` is applied locally, so that the next check sees the placement as settled.
            let applied =
                server.router.wait_applied(committed.shard, committed.index, Instant::now() + PROPOSE_TIMEOUT).await;
            applied.map_err(|error| error.to_string())
        }
        Step::Wait(_) => Ok(()),
    }
}

/// Returns whether most of `voters` respond to the heartbeats sent at `asked`. A node counts as ready for a second after it
/// has died, and once a change has begun, the shard needs a quorum of the new voters.
async fn confirm_quorum(server: &Server, group: &Group, voters: &BTreeSet<u64>, asked: Instant) -> bool {
    let raft = server.groups.config();
    loop {
        let waited = asked.elapsed();
        if has_quorum_within(waited, voters, server.directory.this_node(), &group.status().followers) {
            return true;
        }
        if waited >= raft.heartbeat + raft.election_max {
            return false;
        }
        sleep(RESPONSE_CHECK_INTERVAL).await;
    }
}

fn has_quorum_within(time: Duration, voters: &BTreeSet<u64>, leader: u64, followers: &[FollowerStatus]) -> bool {
    let answering = followers.iter().filter(|follower| follower.has_answered_within(time));
    let live = answering.map(|follower| follower.node).chain([leader]);
    has_quorum(voters, &live.collect())
}

fn desired_group(rows: &Rows, shard: u32) -> Option<DesiredGroup> {
    let place = rows.placements.get(&shard)?;
    let voters: BTreeSet<u64> = place.voters.iter().copied().collect();
    Some(DesiredGroup {
        members: if rows.is_everywhere(shard) { &rows.nodes | &voters } else { voters.clone() },
        ranks: rows.nodes.iter().map(|&node| (node, rows.leader_rank(node))).collect(),
        shard,
        voters,
        version: place.version,
        settled: place.settled == place.version,
        preferred: (place.preferred_leader > 0).then_some(place.preferred_leader),
        avoided: rows.avoided(),
    })
}

fn observe(server: &Server, group: &Group) -> CurrentGroup {
    let status = group.status();
    let ready = server.up_to_date_followers(&status);
    let unstable = server.alarms.borrow().down_within(server.metadata.placement.return_after);
    let GroupStatus { voters, joint, learners, .. } = status;
    CurrentGroup { leader: server.directory.this_node(), voters, joint, learners, ready, unstable }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(nodes: &[u64]) -> BTreeSet<u64> {
        nodes.iter().copied().collect()
    }

    fn desired_voters(voters: &[u64], members: &[u64]) -> DesiredGroup {
        DesiredGroup {
            voters: set(voters),
            members: set(members),
            settled: true,
            version: 2,
            ..DesiredGroup::default()
        }
    }

    fn current(voters: &[u64], learners: &[u64], ready: &[u64]) -> CurrentGroup {
        CurrentGroup {
            leader: 1,
            voters: set(voters),
            learners: set(learners),
            ready: set(ready),
            ..Default::default()
        }
    }

    #[test]
    fn a_node_joins_in_steps_that_any_leader_can_resume() {
        let mut desired = desired_voters(&[1, 2, 4], &[1, 2, 3, 4]);
        desired.settled = false;
        let mut now = current(&[1, 2, 3], &[], &[2, 3]);
        assert_eq!(next(&desired, &now), Some(Step::AddLearner(4)));
        now.learners.insert(4);
        assert_eq!(next(&desired, &now), Some(Step::Wait("a new voter has not caught up")));
        now.ready.insert(4);
        assert_eq!(next(&desired, &now), Some(Step::ChangeVoters(set(&[1, 2, 4]))));
        // The leader died halfway through the change; the next one completes it.
        now = CurrentGroup { joint: true, ..current(&[1, 2, 3, 4], &[], &[2, 3, 4]) };
        assert_eq!(next(&desired, &now), Some(Step::ChangeVoters(set(&[1, 2, 4]))));
        now = current(&[1, 2, 4], &[3], &[2, 3, 4]);
        assert_eq!(next(&desired, &now), Some(Step::Settle));
        desired.settled = true;
        assert_eq!(next(&desired, &now), None);
        desired.members = set(&[1, 2, 4]);
        assert_eq!(next(&desired, &now), Some(Step::RemoveLearners(set(&[3]))));
    }

    #[test]
    fn a_dead_voter_is_replaced_but_a_change_without_quorum_waits() {
        let desired = desired_voters(&[1, 2, 4], &[1, 2, 3, 4]);
        assert_eq!(next(&desired, &current(&[1, 2, 3], &[4], &[2, 4])), Some(Step::ChangeVoters(set(&[1, 2, 4]))));
        let fewer = desired_voters(&[1, 2], &[1, 2, 3]);
        assert_eq!(
            next(&fewer, &current(&[1, 2, 3], &[], &[3])),
            Some(Step::Wait("the new voters would have no quorum")),
            "with 2 dead, 1 would be alone of two"
        );
    }

    #[test]
    fn only_new_voters_that_have_just_responded_make_a_quorum() {
        let follower = |node, silent_millis| FollowerStatus { node, silent_millis, ..Default::default() };
        let followers = [follower(2, Some(500)), follower(3, None), follower(4, Some(5)), follower(5, Some(5))];
        let has_quorum = |voters| has_quorum_within(Duration::from_millis(20), &set(voters), 1, &followers);
        assert!(has_quorum(&[1, 2, 4]) && has_quorum(&[1, 2, 3, 4, 5]));
        assert!(!has_quorum(&[1, 2, 3]), "node 2 died half a second ago");
        assert!(!has_quorum(&[2, 3, 4]), "the leader is no new voter");
    }

    #[test]
    fn a_leader_that_loses_its_vote_hands_over_first() {
        let desired = desired_voters(&[2, 3, 4], &[1, 2, 3, 4]);
        assert_eq!(next(&desired, &current(&[1, 2, 3], &[4], &[3, 4])), Some(Step::HandOver(3)));
        assert_eq!(next(&desired, &current(&[1], &[2, 3, 4], &[2, 3, 4])), Some(Step::ChangeVoters(set(&[2, 3, 4]))));
    }

    #[test]
    fn leadership_goes_to_the_best_region_that_is_stable() {
        let mut desired = desired_voters(&[1, 2, 3], &[1, 2, 3]);
        desired.ranks = BTreeMap::from([(1, 2), (2, 1), (3, 0)]);
        let mut now = current(&[1, 2, 3], &[], &[2, 3]);
        assert_eq!(next(&desired, &now), Some(Step::HandOver(3)));
        now.unstable = set(&[3]);
        assert_eq!(next(&desired, &now), Some(Step::HandOver(2)));
        desired.preferred = Some(1);
        assert_eq!(next(&desired, &now), None);
        (desired.preferred, now.ready) = (None, set(&[3]));
        assert_eq!(next(&desired, &now), None);
    }

    #[test]
    fn leadership_goes_away_from_a_drained_node_and_to_the_preferred_one() {
        let mut desired = desired_voters(&[1, 2, 3], &[1, 2, 3]);
        let now = current(&[1, 2, 3], &[], &[2, 3]);
        assert_eq!(next(&desired, &now), None);
        desired.preferred = Some(3);
        assert_eq!(next(&desired, &now), Some(Step::HandOver(3)));
        desired.avoided = set(&[3]);
        assert_eq!(next(&desired, &now), None);
        desired.avoided = set(&[1, 3]);
        assert_eq!(next(&desired, &now), Some(Step::HandOver(2)));
        desired.avoided = set(&[1, 2, 3]);
        assert_eq!(next(&desired, &now), None);
    }
}
