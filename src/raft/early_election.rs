//! Replaces a leader whose connection broke as soon as its lease ends.
//!
//! A follower without heartbeats waits for the end of the leader's lease and then for an election timeout, because the network may only be
//! slow. A connection that the other side's kernel closed is stronger evidence: the process has most likely ended. Its followers therefore
//! start an election as soon as the lease ends, one after the other so that they do not split the votes. If the leader is still alive,
//! nothing happens: its heartbeats arrive again, or the pre-vote fails at the voters that still hear from it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::{Group, Groups};

/// Time between the elections of two followers. It is enough for the syncs of a vote. The 1.5 round trips
/// until the others hear of the vote come on top.
const TURN_INTERVAL: Duration = Duration::from_millis(60);
/// Time between two attempts of a follower. The lease ends at slightly different times on each voter, so the first attempt may be early.
const RETRY_DELAY: Duration = Duration::from_millis(40);
const ATTEMPTS_MAX: u32 = 5;

/// Schedules elections in all shards that `node` leads. Called when that node's control stream, which carries its
/// heartbeats, ends.
pub(super) fn connection_lost(groups: &Groups, node: u64) {
    for group in groups.groups() {
        // Learners cannot be elected.
        if group.leader() == Some(node) && group.may_lead() && group.status().voters.contains(&group.node) {
            tokio::spawn(run_election(Arc::downgrade(&group), node));
        }
    }
}

async fn run_election(group: Weak<Group>, lost: u64) {
    let Some((last_contact, term, wait)) = group.upgrade().map(|group| {
        let turn = TURN_INTERVAL + group.config.round_trip * 3 / 2;
        let wait = (group.config.election_max + turn * place(&group, lost)).saturating_sub(group.silence());
        (group.last_contact(), group.leadership.borrow().term, wait)
    }) else {
        return;
    };
    tokio::time::sleep(wait).await;
    for _ in 0..ATTEMPTS_MAX {
        let Some(group) = group.upgrade() else { return };
        if group.last_contact() != last_contact || group.leadership.borrow().term != term {
            return;
        }
        tracing::debug!(shard = group.shard, lost, "starting an election: the leader's connection broke");
        if group.raft.trigger().elect(true).await.is_err() {
            return;
        }
        let delay = RETRY_DELAY + group.config.round_trip;
        drop(group);
        tokio::time::sleep(delay).await;
    }
}

/// Returns this node's place in the order of the remaining voters. The order starts elsewhere in each shard, so that the shards of a lost
/// leader spread over the other nodes.
fn place(group: &Group, lost: u64) -> u32 {
    let voters = group.status().voters;
    let remaining: Vec<u64> = voters.into_iter().filter(|voter| *voter != lost).collect();
    let count = u32::try_from(remaining.len()).unwrap_or(u32::MAX).max(1);
    let place = remaining.iter().position(|voter| *voter == group.node).unwrap_or(0);
    (u32::try_from(place).unwrap_or(0) + group.shard % count) % count
}
