//! Status of a group as this node sees it.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::Instant;
use openraft::async_runtime::watch::WatchReceiver;

use super::{FailedEntry, Group};

#[derive(Debug, Clone, Default)]
pub struct GroupStatus {
    pub shard: u32,
    pub term: u64,
    /// Set only while the leader is working: this node has heard from it recently or, on the leader itself, a quorum has answered.
    pub leader: Option<u64>,
    pub is_leader: bool,
    pub last_log: Option<u64>,
    pub committed: Option<u64>,
    pub applied: Option<u64>,
    /// The last applied entry whose rows are on disk, so that a crash does not make it necessary to replay it.
    pub flushed: Option<u64>,
    pub snapshot: Option<u64>,
    pub purged: Option<u64>,
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    /// True during a change of voters; `voters` then contains both the old and the new ones.
    pub joint: bool,
    /// The other members; empty except on the leader.
    pub followers: Vec<FollowerStatus>,
    /// Reason why the group has stopped on this node; `None` while it runs.
    pub stopped: Option<String>,
    /// The entry at which this replica waits, because it cannot apply it.
    pub failed_entry: Option<FailedEntry>,
}

#[derive(Debug, Clone, Default)]
pub struct FollowerStatus {
    pub node: u64,
    pub matching: Option<u64>,
    /// Number of entries by which the follower is behind the leader's log.
    pub lag: u64,
    /// Milliseconds since the follower's last response; `None` if it has not responded in this term.
    pub silent_millis: Option<u64>,
    /// True for a few seconds after the follower was too far behind to take over the leadership.
    pub is_slow: bool,
    /// True if the follower lacks an entry that was committed a few seconds ago, or this leader's first entry.
    pub is_late: bool,
}

impl FollowerStatus {
    pub fn has_answered_within(&self, time: Duration) -> bool {
        self.silent_millis.is_some_and(|silent| Duration::from_millis(silent) <= time)
    }
}

/// Returns true if a quorum has answered this leader within the given time.
pub(super) fn has_quorum(group: &Group, within: Duration) -> bool {
    let receiver = group.raft.metrics();
    let metrics = receiver.borrow_watched();
    let is_alone = metrics.membership_config.membership().voter_ids().eq([group.node]);
    is_alone || metrics.last_quorum_acked.as_ref().is_some_and(|answered| answered.elapsed() < within)
}

fn stopped(group: &Group, error: Option<String>) -> Option<String> {
    // A panic leaves no error behind, only closed channels.
    let panicked = || group.leadership.has_changed().is_err().then(|| "its task panicked".to_owned());
    error.or_else(panicked)
}

pub(super) fn of(group: &Group) -> GroupStatus {
    let has_leader = group.has_leader();
    let progress = group.store.progress();
    let receiver = group.raft.metrics();
    let metrics = receiver.borrow_watched();
    let membership = metrics.membership_config.membership();
    let followers = metrics.replication.iter().flatten().filter(|(node, _)| **node != group.node);
    let last_log = metrics.last_log_index;
    let heartbeats = metrics.heartbeat.as_ref();
    let silent = |node: &u64| {
        let answered = heartbeats.and_then(|heartbeats| heartbeats.get(node)).and_then(|answered| answered.as_ref());
        answered.map(|answered| u64::try_from(answered.elapsed().as_millis()).unwrap_or(u64::MAX))
    };
    let follower = |(node, matching): (&u64, &Option<super::types::RaftLogId>)| FollowerStatus {
        node: *node,
        matching: matching.as_ref().map(|id| id.index),
        lag: last_log.map_or(0, |last| last + 1).saturating_sub(matching.as_ref().map_or(0, |id| id.index + 1)),
        silent_millis: silent(node),
        is_slow: group.slow_voters.contains(*node),
        // The term covers the seconds after a restart, for which there are no earlier commit indexes.
        is_late: matching
            .is_none_or(|id| id.leader_id.term < metrics.current_term || group.recent_commits.is_late(id.index)),
    };
    GroupStatus {
        shard: group.shard,
        term: metrics.current_term,
        leader: metrics.current_leader.filter(|_| has_leader),
        is_leader: group.is_leader(),
        last_log,
        committed: metrics.local_committed.as_ref().map(|id| id.index),
        applied: progress.applied.map(|id| id.index),
        flushed: progress.durable.map(|id| id.index),
        snapshot: metrics.snapshot.as_ref().map(|id| id.index),
        purged: metrics.purged.as_ref().map(|id| id.index),
        voters: membership.voter_ids().collect(),
        learners: membership.non_write_voter_ids().collect(),
        joint: membership.get_joint_config().len() > 1,
        followers: followers.map(follower).collect(),
        stopped: stopped(group, metrics.running_state.as_ref().err().map(ToString::to_string)),
        failed_entry: group.failed_entries.current(),
    }
}
