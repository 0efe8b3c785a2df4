//! Tests the recovery of a cluster from one surviving node of three, or from a backup.

use statemachine::Format;

use super::test_kit::{Cluster, SHARD, proposal};
use super::types::Command;
use super::{RaftConfig, StoppedNode, codec};
use crate::storage::StorageConfig;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_surviving_node_leads_with_all_its_data() {
    let mut cluster = Cluster::start(3, RaftConfig::default()).await;
    let last = cluster.propose("before").await;
    cluster.all_equal_at(last).await;
    for node in [1, 2, 3] {
        cluster.stop(node).await;
    }
    let stopped =
        StoppedNode::open(&cluster.data.path().join("2"), 2, StorageConfig::default()).expect("it does not run");
    let replica = stopped.replica(SHARD).expect("readable").expect("it is there");
    assert!(
        replica.last().map(|last| last.index) >= Some(last) && stopped.replica(SHARD + 1).expect("readable").is_none()
    );
    replica.make_only_voter(Some(Command::new(proposal("recovered"), Format::V1))).expect("written");
    drop((replica, stopped));

    cluster.restart(2).await;
    cluster.propose("after").await;
    let group = &cluster.nodes[&2].group;
    assert_eq!(group.status().voters, [2].into());
    for name in ["before", "recovered", "after"] {
        let rows = group.read_view();
        assert!(statemachine::tables::namespace_by_name(&rows, name).expect("readable").is_some(), "{name}");
    }
}

#[test]
fn the_snapshot_of_a_restored_replica_names_no_other_voter() {
    let directory = testkit::tempdir();
    let stopped = StoppedNode::open(directory.path(), 5, StorageConfig::default()).expect("it is new");
    stopped.rebuild(SHARD).expect("it is empty").finish().expect("written");
    let (_log, store) = stopped.open_stores(SHARD).expect("it is there");
    let snapshot = store.checkpoint().expect("the other nodes get it");
    let stored = codec::stored_membership_from_bytes(&snapshot.manifest().membership).expect("readable");
    assert_eq!(stored.membership().voter_ids().collect::<Vec<_>>(), [5]);
}
