//! Sends a leader's heartbeats, and allows elections only while the replica may lead.
//!
//! openraft's own timers would wake an idle node once for each group (docs/internals/adr/0002-idle-cost.md).
//!
//! This file also implements Raft's CheckQuorum. A leader that gets no responses from a quorum may still be heard by
//! its followers, and its heartbeats would keep them from electing a working leader. So it steps down by pausing its
//! heartbeats. openraft has such a check too, but acts as soon as the lease ends, so that a single late response would
//! cause an election.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::network::Factory;
use super::transfer::call_election;
use super::types::RaftVote;
use super::{Group, status};

/// Length of a leader's heartbeat pause after it loses its quorum, in multiples of `raft.election_max`: enough for two
/// elections. If no other node wins, the leader resumes its heartbeats for the same length of time.
const PAUSE: u32 = 4;

/// Runs a group's heartbeat timer until the group ends. Groups with the same `start` send their heartbeats together.
pub(super) async fn run(group: Weak<Group>, network: Factory, start: Instant, interval: Duration) {
    let mut rounds = interval_at(start, interval);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Skip);
    // Time without a quorum is counted in heartbeat rounds, so that a pause of this process does not count.
    let (mut unanswered, mut paused_until) = (0, None);
    loop {
        rounds.tick().await;
        let Some(group) = group.upgrade() else { return };
        let (leads, is_unfit) = (group.is_leader(), !group.may_lead());
        let switches = group.raft.runtime_config();
        // Setting the switch wakes the group.
        if switches.is_elect_enabled() == is_unfit {
            switches.elect(!is_unfit);
        }
        unanswered = if leads && !status::has_quorum(&group, group.config.election_max) { unanswered + 1 } else { 0 };
        if group.wants_pause.swap(false, Ordering::Relaxed) {
            paused_until = Some(Instant::now() + group.config.election_max * PAUSE);
        }
        paused_until = paused_until.filter(|end| leads && Instant::now() < *end);
        let steps_down =
            paused_until.is_some() || is_silent(interval.saturating_mul(unanswered), group.config.election_max);
        if steps_down && !group.is_stepping_down.load(Ordering::Relaxed) {
            tracing::debug!(shard = group.shard, "stepping down: no quorum answers this leader in time");
        }
        let steps_down = steps_down || is_unfit;
        if !group.is_stepping_down.swap(steps_down, Ordering::Relaxed) && leads && is_unfit {
            // Otherwise the followers would wait for the end of the lease and for an election timeout.
            let status = group.status();
            let vote = RaftVote::new_committed(status.term, group.node);
            tokio::spawn(call_election(network.clone(), status, vote, group.config.election_max));
        }
        if leads && !steps_down && group.raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}

/// Returns whether a leader whose lease ended `without_lease` ago should pause its heartbeats. The first pause begins
/// after one `election_max`; pauses and retries then alternate.
fn is_silent(without_lease: Duration, election_max: Duration) -> bool {
    let timeouts = without_lease.as_nanos() / election_max.as_nanos().max(1);
    timeouts.checked_sub(1).is_some_and(|timeouts| (timeouts / u128::from(PAUSE)).is_multiple_of(2))
}
