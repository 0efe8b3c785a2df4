//! Tests that a group replaces a leader that it cannot work with.

use std::sync::atomic::Ordering;

use tokio::time::sleep;

use super::test_kit::{Cluster, until};
use super::{RaftConfig, codec};

/// A deposed leader that receives no responses keeps sending heartbeats.
#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_of_a_replaced_leader_do_not_prevent_an_election() {
    let config = RaftConfig::default();
    let mut cluster = Cluster::start(3, config.clone()).await;
    let index = cluster.propose("first").await;
    cluster.all_equal_at(index).await;
    sleep(config.heartbeat * 3).await;

    let leader = cluster.leader().await;
    let silent = cluster.nodes.remove(&leader).expect("it runs");
    let mut replaced = codec::vote_from_store(silent.group.log.vote().expect("it has voted"));
    replaced.leader_id.term -= 1;
    cluster.proxies.isolate(leader, true);
    until(|| {
        cluster.nodes.values().for_each(|node| node.group.record_contact(&replaced));
        cluster.nodes.values().any(|node| node.group.is_leader())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_heard_but_not_answered_steps_down() {
    let cluster = Cluster::start(3, RaftConfig::default()).await;
    cluster.propose("first").await;
    let leader = cluster.leader().await;
    let others = || cluster.nodes.iter().filter(|(id, _)| **id != leader);
    others().for_each(|(id, _)| cluster.proxies.delay_answers(leader, *id));
    until(|| cluster.nodes[&leader].group.is_stepping_down.load(Ordering::Relaxed)).await;
    until(|| others().any(|(_, node)| node.group.is_leader())).await;
}
