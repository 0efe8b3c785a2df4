//! Tests how a group waits at an entry that it cannot apply, and goes on.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::Message;
use statemachine::{op, tables};
use tokio::time::timeout;

use super::test_kit::{Cluster, TEST_TIMEOUT, proposal, until};
use super::{FailedEntry, Group, ProposeError, RaftConfig, Stage};

/// Returns an op that causes a Fault in the state machine: a reset without a namespace, which the server never
/// proposes.
fn poison() -> Bytes {
    let kind = op::op::Kind::ResetWorkflow(op::ResetWorkflow::default());
    op::Proposal { op: Some(op::Op { kind: Some(kind) }), ..Default::default() }.encode_to_vec().into()
}

async fn failed_entry(group: &Group) -> FailedEntry {
    let mut current = group.failed_entries().watch();
    timeout(TEST_TIMEOUT, current.wait_for(Option::is_some)).await.expect("the entry fails").expect("the group runs");
    group.failed_entries().current().expect("it was waited for")
}

/// Proposes the poison op at the leader, and returns the leader's failed entry.
async fn poisoned(cluster: &Cluster) -> FailedEntry {
    let leader = &cluster.nodes[&cluster.leader().await].group;
    tokio::select! {
        answer = leader.propose(poison()) => panic!("{answer:?}"),
        failed = failed_entry(leader) => failed,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_entry_holds_its_shard_and_no_other() {
    let cluster = Cluster::start(1, RaftConfig::default()).await;
    cluster.propose("one").await;
    let (groups, group) = (&cluster.nodes[&1].groups, &cluster.nodes[&1].group);
    let other = groups.start_shard(1, &|_| {}).await.expect("the group starts");
    groups.initialize(1, BTreeSet::from([1])).await.expect("the group is initialized");
    let failed = poisoned(&cluster).await;
    assert_eq!((Some(failed.failure.index), failed.stage), (group.status().last_log, Stage::Failed));
    assert!(matches!(group.propose(proposal("two")).await, Err(ProposeError::NotLeader { leader: None })));
    other.leadership().wait_for(|now| now.leader.is_some()).await.expect("the group runs");
    other.propose(proposal("two")).await.expect("the other shard goes on");
    group.failed_entries().refuse(&failed.failure).await.expect("the log is written");
    group.propose(proposal("two")).await.expect("the shard goes on");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promise_survives_a_restart() {
    let mut cluster = Cluster::start(1, RaftConfig::default()).await;
    let mut promise = poisoned(&cluster).await.failure;
    promise.reason = "as another node saw it".into();
    cluster.nodes[&1].group.failed_entries().promise(&promise).await.expect("the log is written");
    cluster.stop(1).await;
    cluster.restart(1).await;
    let group = &cluster.nodes[&1].group;
    let failed = failed_entry(group).await;
    assert_eq!((failed.stage, &failed.failure), (Stage::Promised, &promise));
    group.failed_entries().retry(promise.index).await.expect("the log is written");
    let failed = failed_entry(group).await;
    assert!(failed.stage == Stage::Failed && failed.failure != promise, "{failed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_was_away_gets_the_entry_as_refused() {
    let mut cluster = Cluster::start(3, RaftConfig::default()).await;
    cluster.propose("one").await;
    let leader = cluster.leader().await;
    let away = leader % 3 + 1;
    cluster.stop(away).await;
    // The stream to the stopped node ends with this entry at the latest.
    cluster.propose("two").await;
    let refusal = poisoned(&cluster).await.failure;
    for node in cluster.nodes.values() {
        let (entries, failed) = (node.group.failed_entries(), failed_entry(&node.group).await);
        assert!(entries.holders(&failed).is_some_and(|holders| holders.contains(&leader)));
        entries.refuse(&refusal).await.expect("the log is written");
    }
    cluster.restart(away).await;
    let last = cluster.propose("three").await;
    cluster.all_equal_at(last).await;
    let found = tables::refused_entry(&cluster.nodes[&away].group.read_view(), refusal.index).expect("readable");
    assert_eq!(found, Some(refusal));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_needs_a_snapshot_comes_to_the_entry_at_which_its_leader_waits() {
    for is_third_lost in [false, true] {
        let mut cluster = Cluster::start(3, RaftConfig { log_entries_kept: 0, ..RaftConfig::default() }).await;
        cluster.propose("one").await;
        let away = cluster.leader().await % 3 + 1;
        cluster.stop(away).await;
        let mut last = 0;
        for number in 0..50 {
            last = cluster.propose(&format!("meanwhile-{number}")).await;
        }
        cluster.all_equal_at(last).await;
        for node in cluster.nodes.values() {
            node.group.make_snapshot().await;
            until(|| node.group.status().purged >= Some(last)).await;
        }
        let index = poisoned(&cluster).await.failure.index;
        for node in cluster.nodes.values() {
            failed_entry(&node.group).await;
        }
        if is_third_lost {
            cluster.stop(6 - away - cluster.leader().await).await;
        }
        cluster.restart(away).await;
        assert_eq!(failed_entry(&cluster.nodes[&away].group).await.failure.index, index);
    }
}
