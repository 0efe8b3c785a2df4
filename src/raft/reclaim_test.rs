//! Tests that a quiet shard gives the disk space of deleted rows and of its log back.

use std::path::Path;

use bytes::Bytes;
use statemachine::tables::Table;

use super::RaftConfig;
use super::reclaim::Reclaimer;
use super::test_kit::{Cluster, until};

const MIB: u64 = 1 << 20;

/// Counts each file once, however many links it has.
fn used_bytes(folder: &Path) -> u64 {
    let du = std::process::Command::new("du").args(["-s", "--apparent-size", "--block-size=1"]).arg(folder).output();
    let text = String::from_utf8(du.expect("du runs").stdout).expect("text");
    text.split_whitespace().next().and_then(|bytes| bytes.parse().ok()).expect("a number")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_rows_and_their_log_leave_the_disk_within_four_rounds() {
    let cluster = Cluster::start(1, RaftConfig::default()).await;
    cluster.propose("one").await;
    let (node, directory) = (&cluster.nodes[&1], cluster.data.path());
    let payload: Vec<u8> = (0..256 << 10).map(|_| rand::random()).collect();
    let mut last = 0;
    for _ in 0..300 {
        // This entry cannot be decoded, so it fills the log without changing any rows.
        last =
            node.group.propose(Bytes::from([&[0xff; 9], &payload[..]].concat())).await.expect("it is answered").index;
    }
    let (store, key) = (node.group.store(), |number: u8| vec![0, 1, Table::History as u8, number]);
    let write = |number, value| {
        store.write([(key(number), value)], store.progress().applied.expect("some"), Default::default(), 1)
    };
    (0..250).for_each(|number| write(number, Some(payload.clone())).expect("written"));
    cluster.propose("two").await;
    node.group.snapshot_with(last + 1).await.expect("a snapshot");
    // Every tenth row stays, so that no file becomes empty by itself.
    (0..250).filter(|number| number % 10 != 0).for_each(|number| write(number, None).expect("deleted"));
    let deleted = cluster.propose("three").await;
    assert!(used_bytes(directory) > 120 * MIB);

    let mut reclaimer = Reclaimer::default();
    reclaimer.step(&node.groups).await;
    until(|| node.group.status().snapshot >= Some(deleted)).await;
    reclaimer.step(&node.groups).await;
    until(|| node.group.status().purged >= Some(deleted)).await;
    cluster.propose("four").await;
    reclaimer.step(&node.groups).await;
    reclaimer.step(&node.groups).await;
    until(|| used_bytes(&directory.join("1/state")) < 10 * MIB).await;
    // The payload file that is being written stays.
    until(|| used_bytes(&directory.join("1/log")) < 40 * MIB).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn few_large_entries_among_small_ones_are_purged() {
    let cluster = Cluster::start(1, RaftConfig::default()).await;
    cluster.propose("one").await;
    let (node, mut last) = (&cluster.nodes[&1], 0);
    for bytes in [10, 1 << 20, 10].into_iter().flat_map(|bytes| [bytes; 16]) {
        last = node.group.propose(Bytes::from(vec![0xff; bytes])).await.expect("it is answered").index;
    }
    let mut reclaimer = Reclaimer::default();
    reclaimer.step(&node.groups).await;
    reclaimer.step(&node.groups).await;
    until(|| node.group.status().purged >= Some(last)).await;
}
