//! Tests a leader that has disk space while a majority of the voters is short of it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use statemachine::Format;

use super::test_kit::{Cluster, Node, TEST_TIMEOUT, proposal};
use super::{Command, ProposeError, RaftConfig, Work};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_refuses_new_work_if_a_majority_is_short_of_disk_space() {
    let mut cluster = Cluster::with_room(1, 3, RaftConfig::default()).await;
    cluster.propose("one").await;
    let free = rustix::fs::statvfs(cluster.data.path()).map(|stat| stat.f_bavail * stat.f_frsize).expect("a disk");
    // An eighth of the reserve is missing, which refuses new work only.
    let reserve = free / 7 * 8;
    for other in [2, 3] {
        let node = Node::open(other, cluster.data.path(), &cluster.proxies, RaftConfig::default(), reserve).await;
        cluster.nodes.insert(other, node);
        cluster.nodes[&1].group.add_learner(other).await.expect("it is added");
    }
    let group = &cluster.nodes[&1].group;
    group.change_voters(BTreeSet::from([1, 2, 3])).await.expect("all vote");
    let deadline = Instant::now() + TEST_TIMEOUT;
    while group.peers.without_room(Work::New).len() < 2 {
        assert!(Instant::now() < deadline, "the others do not say how short of room they are");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let new = group.propose(proposal("two")).await;
    assert!(matches!(new, Err(ProposeError::DiskFull)), "{new:?}");
    group.read_index().await.expect("reads need no room");
    for work in [Work::Running, Work::Upkeep] {
        let command = Command::new(proposal(&format!("{work:?}")), Format::V1);
        group.propose_in(None, command, work).await.expect("what runs goes on");
    }
}
