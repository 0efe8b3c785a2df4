//! Tests that only what followers say after a read began confirms that read.

use std::time::Duration;

use tokio::time::sleep;

use super::RaftConfig;
use super::test_kit::{Cluster, proposal, until};

/// Time for a node to act on what it has received.
const STEP: Duration = Duration::from_millis(50);

/// The first follower's late response commits an entry, so the deposed leader sends the new commit index to the second
/// follower. That follower's late response names the same entry as a response to the new request would, and must not be
/// mistaken for it.
#[tokio::test(flavor = "multi_thread")]
async fn late_answers_do_not_confirm_a_read_at_a_replaced_leader() {
    let mut cluster = Cluster::start(3, RaftConfig::default()).await;
    let index = cluster.propose("first").await;
    cluster.all_equal_at(index).await;
    let leader = cluster.leader().await;
    let old = cluster.nodes.remove(&leader).expect("it runs");

    cluster.nodes.keys().for_each(|follower| cluster.proxies.delay_answers(leader, *follower));
    let group = old.group.clone();
    tokio::spawn(async move { group.propose(proposal("answered late")).await });
    until(|| cluster.nodes.values().all(|node| node.group.log.synced() > Some(index))).await;
    cluster.proxies.isolate(leader, true);
    let acknowledged = cluster.propose("at the new leader").await;

    let deliver = async {
        for follower in cluster.nodes.keys() {
            sleep(STEP).await;
            cluster.proxies.deliver_answers(leader, *follower);
        }
    };
    let (read, ()) = tokio::join!(old.group.read_index(), deliver);
    assert!(read.is_err(), "the old leader reads at {read:?}, but entry {acknowledged} was acknowledged before");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_followers_vote_confirms_only_the_leader_that_it_follows() {
    let mut cluster = Cluster::start(3, RaftConfig::default()).await;
    let index = cluster.propose("first").await;
    cluster.all_equal_at(index).await;
    let leader = cluster.leader().await;
    let old = cluster.nodes.remove(&leader).expect("it runs");
    let follower = *cluster.nodes.keys().next().expect("there are two");
    let vote = |cluster: &Cluster| cluster.nodes[&follower].group.vote().expect("it has voted");
    assert_eq!(old.group.read_index_with(follower, &vote(&cluster)).await, Some(index));
    assert_eq!(old.group.read_index_with(9, &vote(&cluster)).await, None, "node 9 is no voter");

    cluster.proxies.isolate(leader, true);
    cluster.propose("at the new leader").await;
    assert_eq!(old.group.read_index_with(follower, &vote(&cluster)).await, None);
}
