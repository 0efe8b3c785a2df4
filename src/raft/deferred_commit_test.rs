//! Tests when a follower holds a commit index back, and that its readers do not wait for that.

use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;
use proto::Message;
use statemachine::{Format, op};
use tokio::time::advance;

use super::deferred_commit::{BATCH_BYTES_MAX, BATCH_TIME_MAX, DeferredCommit, Request};
use super::test_kit::{Cluster, applies, proposal, until};
use super::types::{Command, RaftEntry, RaftLogId, RaftVote};
use super::{Group, RaftConfig, codec};
use crate::storage::LogId;

fn id(index: u64) -> RaftLogId {
    codec::log_id_from_store(LogId { term: 1, leader: 1, index })
}

fn request(committed: u64, entries: Vec<RaftEntry>) -> Request {
    let vote = RaftVote { leader_id: id(committed).leader_id, committed: true };
    Request { vote, prev_log_id: Some(id(committed)), entries, leader_commit: Some(id(committed)) }
}

/// Returns true if an append request with `bytes` of entries keeps its commit index.
fn passes(commit: &DeferredCommit, index: u64, bytes: usize) -> bool {
    let entry = RaftEntry { log_id: id(index + 1), payload: EntryPayload::Blank };
    let mut request = request(index, Vec::from_iter((bytes > 0).then_some(entry)));
    commit.defer(&mut request, bytes);
    request.leader_commit.is_some()
}

#[tokio::test(start_paused = true)]
async fn a_batch_ends_by_time_by_size_and_when_the_leader_has_no_more() {
    let commit = DeferredCommit::default();
    assert!(!passes(&commit, 1, 1));
    advance(BATCH_TIME_MAX).await;
    assert!(passes(&commit, 2, 1));
    assert!(!passes(&commit, 3, BATCH_BYTES_MAX - 1));
    assert!(passes(&commit, 4, 1));
    assert!(!passes(&commit, 5, 1));
    assert!(passes(&commit, 6, 0));
    assert!(commit.add_reader(None).1.is_none(), "nothing is held");
}

#[tokio::test(start_paused = true)]
async fn a_reader_gets_the_highest_index_and_all_that_follow() {
    let commit = DeferredCommit::default();
    commit.note(id(7), None);
    assert!(!passes(&commit, 5, 1));
    assert!(passes(&commit, 6, 0));
    let (reader, heartbeat) = commit.add_reader(None);
    assert_eq!(heartbeat.and_then(|heartbeat| heartbeat.leader_commit), Some(id(7)));
    assert!(passes(&commit, 8, 1));
    drop(reader);
    assert!(passes(&commit, 9, 1), "this entry has arrived for the reader");
    assert!(!passes(&commit, 10, 1));
}

fn receive(commit: &DeferredCommit, index: u64, slot: Option<u32>, op_id: &'static str) {
    let proposal = op::Proposal { slot, op_id: op_id.into(), ..Default::default() };
    let payload = EntryPayload::Normal(Command::new(proposal.encode_to_vec().into(), Format::OLDEST));
    commit.defer(&mut request(index - 1, vec![RaftEntry { log_id: id(index), payload }]), 1);
}

#[tokio::test(start_paused = true)]
async fn a_reader_awaits_only_the_entries_that_may_change_its_slot() {
    for (slot, is_awaited) in [(Some(7), true), (Some(8), false), (None, true)] {
        let (early, late) = (DeferredCommit::default(), DeferredCommit::default());
        let _early = early.add_reader(Some(7));
        [&early, &late].into_iter().for_each(|commit| receive(commit, 5, slot, "other"));
        let _late = late.add_reader(Some(7));
        assert_eq!([early.is_awaited(), late.is_awaited()], [is_awaited; 2], "{slot:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_answer_to_a_forwarded_op_takes_the_place_of_a_commit_index() {
    let commit = DeferredCommit::default();
    let _guards = (commit.add_reader(Some(7)), commit.forward("own".into()));
    receive(&commit, 5, Some(7), "own");
    assert!(!commit.is_awaited());
    assert_eq!(commit.note(id(5), Some(7)).and_then(|heartbeat| heartbeat.leader_commit), Some(id(5)));
    assert!(!commit.is_awaited());
}

#[tokio::test(start_paused = true)]
async fn readers_await_a_forwarded_op_whose_caller_has_left() {
    let commit = DeferredCommit::default();
    let (_reader, forwarding) = (commit.add_reader(Some(7)), commit.forward("own".into()));
    receive(&commit, 5, Some(7), "own");
    drop(forwarding);
    assert!(commit.is_awaited() && commit.is_undecided(7));
}

/// Returns a cluster that node 1 leads, and the group of node 2. It sends no heartbeats, which would carry the commit index.
async fn without_heartbeats() -> (Cluster, Arc<Group>) {
    let hour = Duration::from_secs(3600);
    let config = RaftConfig { heartbeat: hour, election_min: hour * 2, election_max: hour * 3, ..Default::default() };
    let cluster = Cluster::start(3, config).await;
    // The first entry may be sent as a probe. After the second entry, requests are pipelined.
    for name in ["first", "second"] {
        let index = Some(cluster.propose(name).await);
        until(|| cluster.nodes[&1].group.status().followers.iter().all(|follower| follower.matching >= index)).await;
    }
    let follower = cluster.nodes[&2].group.clone();
    (cluster, follower)
}

/// The leader sends no commit-only request to a follower whose response is still outstanding.
#[tokio::test(flavor = "multi_thread")]
async fn a_reader_needs_no_further_message_of_the_leader() {
    let (cluster, follower) = without_heartbeats().await;
    cluster.proxies.delay_answers(1, 2);
    let (first, second) = (cluster.propose("a").await, cluster.propose("b").await);
    until(|| follower.log.synced() >= Some(second)).await;
    applies(&follower, first).await;
    follower.note_committed(follower.status().term, 1, second, None);
    applies(&follower, second).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_without_readers_applies_the_last_entry_too() {
    let cluster = Cluster::start(3, RaftConfig::default()).await;
    cluster.propose("a").await;
    let last = cluster.propose("b").await;
    until(|| cluster.nodes.values().all(|node| node.group.status().applied >= Some(last))).await;
}

/// The old leader has a different entry at the index that the new leader has committed.
#[tokio::test(flavor = "multi_thread")]
async fn a_recorded_commit_index_commits_no_entry_of_another_leader() {
    let mut cluster = Cluster::start(3, RaftConfig::default()).await;
    let common = cluster.propose("first").await;
    cluster.all_equal_at(common).await;
    let cut_off = cluster.leader().await;
    let old = cluster.nodes.remove(&cut_off).expect("it runs");
    cluster.proxies.isolate(cut_off, true);
    for name in ["lost", "lost too", "lost as well"] {
        let group = old.group.clone();
        tokio::spawn(async move { group.propose(proposal(name)).await });
    }
    let index = cluster.propose("at the new leader").await;
    let leader = cluster.leader().await;

    old.group.note_committed(cluster.nodes[&leader].group.status().term, leader, index, None);
    let _reader = old.group.add_reader(None);
    until(|| old.group.leader() == Some(leader)).await;
    assert_eq!(old.group.status().committed, Some(common));
    cluster.proxies.isolate(cut_off, false);
    cluster.nodes.insert(cut_off, old);
    cluster.all_equal_at(index).await;
}
