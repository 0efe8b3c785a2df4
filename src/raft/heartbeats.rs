//! Sends a leader's heartbeats, and lets openraft's timer run only while an election may be needed.
//!
//! That timer wakes each group five times per heartbeat, even on an idle node (docs/adr/0002-idle-cost.md).

use std::sync::Weak;
use std::time::Duration;

use tokio::time::{interval_at, Instant, MissedTickBehavior};

use super::Group;

/// Runs until the group ends. Groups with the same `start` send their heartbeats at the same moments.
pub(super) async fn run(group: Weak<Group>, start: Instant, interval: Duration) {
    let mut rounds = interval_at(start, interval);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        rounds.tick().await;
        let Some(group) = group.upgrade() else { return };
        // An election is due after `election_max + election_min` of silence at the earliest, so the next round is early enough.
        let follows = group.leader().is_some() && group.silence() < group.config.election_min;
        let leads = group.is_leader();
        group.raft.runtime_config().tick(!leads && !follows);
        if leads && group.raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}
