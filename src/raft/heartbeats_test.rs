//! Tests that a group whose timers rest still replaces its leader.

use tokio::time::sleep;

use super::test_kit::{until, Cluster};
use super::{codec, RaftConfig};

/// A replaced leader that gets no answers goes on sending heartbeats.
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
