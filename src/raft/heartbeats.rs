//! Sends a leader's heartbeats, and lets openraft's timer run only while an election may be needed.
//!
//! That timer wakes each group five times per heartbeat, even on an idle node (docs/internals/adr/0002-idle-cost.md).
//!
//! A leader that no quorum answers steps down (Raft's CheckQuorum): it stops its heartbeats, which may still arrive and would keep the
//! others from electing a leader. openraft can do this too, but from the moment its lease ends, so that one late answer causes an election.

use std::sync::atomic::Ordering;
use std::sync::Weak;
use std::time::Duration;

use tokio::time::{interval_at, Instant, MissedTickBehavior};

use super::{status, Group};

/// A leader pauses for so many times `raft.election_max`, which is time for two elections. If nobody has been elected, the others are
/// no better off, and it tries again for as long.
const PAUSE: u128 = 4;

/// Runs until the group ends. Groups with the same `start` send their heartbeats at the same moments.
pub(super) async fn run(group: Weak<Group>, start: Instant, interval: Duration) {
    let mut rounds = interval_at(start, interval);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Skip);
    // Counted in rounds, so that a pause of this process does not count.
    let mut unanswered = 0;
    loop {
        rounds.tick().await;
        let Some(group) = group.upgrade() else { return };
        // An election is due after `election_max + election_min` of silence at the earliest, so the next round is early enough.
        let follows = group.leader().is_some() && group.silence() < group.config.election_min;
        let leads = group.is_leader();
        group.raft.runtime_config().tick(!leads && !follows);
        unanswered = if leads && !status::has_quorum(&group, group.config.election_max) { unanswered + 1 } else { 0 };
        let steps_down = is_silent(interval.saturating_mul(unanswered), group.config.election_max);
        if steps_down && !group.is_stepping_down.load(Ordering::Relaxed) {
            tracing::debug!(shard = group.shard, "stepping down: no quorum answers this leader in time");
        }
        group.is_stepping_down.store(steps_down, Ordering::Relaxed);
        if leads && !steps_down && group.raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}

/// Returns whether a leader sends no heartbeats this long after the end of its lease. The first pause begins after one timeout.
fn is_silent(without_lease: Duration, election_max: Duration) -> bool {
    let timeouts = without_lease.as_nanos() / election_max.as_nanos().max(1);
    timeouts.checked_sub(1).is_some_and(|timeouts| (timeouts / PAUSE).is_multiple_of(2))
}
