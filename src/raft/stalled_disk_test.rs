//! Tests a leader whose disk stalls: the group keeps working without waiting for it.

use std::time::{Duration, Instant};

use futures::FutureExt;

use super::test_kit::{Cluster, TEST_TIMEOUT, proposal, until};
use super::{RaftConfig, ReadError};
use crate::storage::test_disk::TestDisk;

/// Election timeouts so long that even a slow machine holds no election.
fn config() -> RaftConfig {
    let (election_min, election_max) = (Duration::from_secs(20), Duration::from_secs(21));
    RaftConfig { election_min, election_max, log_entries_kept: 0, ..RaftConfig::default() }
}

/// openraft's core task must never wait for the disk, because it also sends the heartbeats and confirms reads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_log_cannot_be_synced_goes_on() {
    let cluster = Cluster::start(3, config()).await;
    let last = cluster.propose("before").await;
    cluster.all_equal_at(last).await;
    let leader = cluster.leader().await;
    let group = &cluster.nodes[&leader].group;
    let log = cluster.data.path().join(leader.to_string()).join("log");
    let disk = TestDisk::watch(&log, &cluster.data.path().join("kept"));

    let stall = disk.stall();
    group.propose(proposal("appended")).await.expect("the other two are a quorum");
    stall.is_felt();
    group.read_index().await.expect("heartbeats are sent and answered");
    let applied = group.propose(proposal("again")).await.expect("the other two are a quorum");
    group.make_snapshot().await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    while group.status().purged.is_none_or(|purged| purged < applied.index) {
        assert!(Instant::now() < deadline, "a purge waits for its sync: {:?}", group.status());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    group.propose(proposal("purged")).await.expect("the other two are a quorum");
    group.read_index().await.expect("heartbeats are sent and answered");
    drop(stall);

    let last = cluster.propose("after").await;
    cluster.all_equal_at(last).await;
    assert_eq!(cluster.leader().await, leader);
}

/// A node that shuts down cancels a stop that waits for the disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_refuses_calls_after_a_cancelled_stop() {
    let cluster = Cluster::start(1, config()).await;
    let group = &cluster.nodes[&cluster.leader().await].group;
    group.stop().now_or_never();
    until(|| group.status().stopped.is_some()).await;
    assert!(matches!(group.read_index().await, Err(ReadError::Stopped { .. })));
}
