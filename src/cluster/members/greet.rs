//! The `Greet` RPC's client side. A starting node greets the other nodes to ask whether it may take part, and they
//! learn its address from the greeting.
//!
//! A node must not vote if it was removed, if it has lost its data directory, if it is running twice, or if its peers
//! belong to another cluster; `admission` decides. A leaving node keeps greeting, to learn when its removal is complete
//! and it may stop.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::periodic;
use everstep_raft::Origin;
use futures::future::join_all;
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{GreetRequest, GreetResponse};
use statemachine::state::MemberState;
use tokio::time::timeout;
use tonic::transport::Endpoint;

use super::admission::{self, decide, Admission, ThisNode};
use crate::tasks::Tasks;
use crate::{Router, SYSTEM_SHARD};

const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of greetings to a node that accepts the connection but does not respond. The node may only be busy.
const GREETINGS_MAX: usize = 4;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time without a leader after which a node asks whether it was removed. Leaders send heartbeats several times a
/// second.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(2);

/// Greets all addresses concurrently, and decides from the responses whether this node may take part. Unreachable nodes
/// are ignored, and silent nodes are ignored after `GREETINGS_MAX` attempts.
pub(crate) async fn greet(router: &Router, cluster_id: &str, addresses: &[String]) -> Admission {
    greet_and(router, cluster_id, addresses, decide).await
}

/// Greets the addresses, and returns why this running node must stop if another cluster with the same name has
/// outnumbered or replaced its own.
pub(crate) async fn outnumbered(router: &Router, addresses: &[String]) -> Option<String> {
    let cluster_id = router.directory.cluster()?.cluster_id.clone();
    greet_and(router, &cluster_id, addresses, admission::outnumbered).await
}

async fn greet_and<T>(
    router: &Router,
    cluster_id: &str,
    addresses: &[String],
    decide: impl FnOnce(&ThisNode<'_>, &[GreetResponse]) -> T,
) -> T {
    let answers = join_all(addresses.iter().map(|address| ask_again(address, router))).await;
    let answers: Vec<_> = answers.into_iter().flatten().collect();
    let own = ThisNode {
        node_id: router.directory.this_node(),
        cluster_id,
        incarnation: &router.metadata.incarnation,
        started: router.metadata.started,
        origin: &router.directory.peers.identity().origin(),
        nodes: router.directory.peers.addresses().count() + 1,
    };
    decide(&own, &answers)
}

/// Result of a greeting.
pub(super) enum Answer {
    Greeting(GreetResponse),
    /// No node listens at the address.
    Nobody,
    /// The connection was accepted, but no response came. A node behind a network partition looks like this.
    Silence,
}

async fn ask_again(address: &str, router: &Router) -> Option<GreetResponse> {
    for _ in 0..GREETINGS_MAX {
        match greet_address(address, router).await {
            Answer::Greeting(answer) => return Some(answer),
            Answer::Nobody => return None,
            Answer::Silence => {}
        }
    }
    None
}

/// Returns the timeout of a greeting. With TLS, a call on a new connection takes four round trips.
pub(super) fn answer_timeout(router: &Router) -> Duration {
    ANSWER_TIMEOUT + router.groups.config().round_trip * 4
}

pub(super) async fn ask(address: &str, router: &Router) -> Option<GreetResponse> {
    match timeout(answer_timeout(router), greet_address(address, router)).await {
        Ok(Answer::Greeting(answer)) => Some(answer),
        Ok(Answer::Nobody | Answer::Silence) | Err(_) => None,
    }
}

pub(super) async fn greet_address(address: &str, router: &Router) -> Answer {
    let Ok(endpoint) = Endpoint::from_shared(format!("http://{address}")) else { return Answer::Nobody };
    let Ok(Ok(channel)) = timeout(answer_timeout(router), router.directory.peers.connector().connect(&endpoint)).await
    else {
        return Answer::Nobody;
    };
    let request = GreetRequest {
        node_id: router.directory.this_node(),
        peer_address: router.metadata.node.peer_address.clone(),
        incarnation: router.metadata.incarnation.clone(),
        origin: router.directory.peers.identity().origin().to_string(),
    };
    match timeout(answer_timeout(router), AdminClient::new(channel).greet(request)).await {
        Ok(Ok(answer)) => Answer::Greeting(answer.into_inner()),
        Ok(Err(_)) => Answer::Nobody,
        Err(_) => Answer::Silence,
    }
}

/// Stops this node once it was removed from the cluster. Runs until dropped.
pub(crate) async fn stop_if_removed(router: Arc<Router>, tasks: Tasks) {
    let node = router.directory.this_node();
    loop {
        periodic::wait(CHECK_INTERVAL).await;
        let removed = match router.directory.rows().state(node) {
            MemberState::Removed => true,
            MemberState::Leaving => is_removed(&router).await,
            // The removal may not have reached the local replica, or its disk was too full to store it.
            _ if router.directory.has_lost_leader(SYSTEM_SHARD, LEADER_SILENCE_MAX) => is_removed(&router).await,
            // Removed nodes that were restarted from copies of their disks can elect a leader among themselves, but no
            // real member follows that leader.
            _ if router.directory.has_lost_follower(SYSTEM_SHARD, LEADER_SILENCE_MAX) => is_removed(&router).await,
            _ => false,
        };
        if removed {
            tasks.fail(format!("node {node} was removed from the cluster and stops"));
            return;
        }
    }
}

async fn is_removed(router: &Router) -> bool {
    let others =
        router.directory.peers.nodes().into_iter().filter(|other| other.node_id != router.directory.this_node());
    let asked = join_all(others.map(|other| async move { ask(&other.peer_address, router).await }));
    let own = router.directory.peers.identity().origin();
    let is_ours = |answer: &GreetResponse| answer.origin.is_empty() || own.agrees(&Origin::parse(&answer.origin));
    asked.await.into_iter().flatten().any(|answer| is_ours(&answer) && answer.state == "removed")
}
