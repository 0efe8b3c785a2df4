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

use super::admission::{self, Admission, ThisNode, decide};
use super::superseded;
use crate::tasks::Tasks;
use crate::{SYSTEM_SHARD, Server, member_state};

const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of greetings to a node that accepts the connection but does not respond. The node may only be busy.
const GREETINGS_MAX: usize = 4;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time without a leader after which a node asks whether it was removed. Leaders send heartbeats several times a
/// second.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(2);

/// Greets all addresses concurrently, and decides from the responses whether this node may take part. Unreachable nodes
/// are ignored, and silent nodes are ignored after `GREETINGS_MAX` attempts.
pub(crate) async fn greet(server: &Server, cluster_id: &str, addresses: &[String]) -> Admission {
    greet_and(server, cluster_id, addresses, decide).await
}

/// Greets the addresses, and returns why this running node must stop if another cluster with the same name has
/// outnumbered or replaced its own.
pub(crate) async fn outnumbered(server: &Server, addresses: &[String]) -> Option<String> {
    let cluster_id = server.directory.cluster()?.cluster_id.clone();
    greet_and(server, &cluster_id, addresses, admission::outnumbered).await
}

pub(super) async fn greet_and<T>(
    server: &Server,
    cluster_id: &str,
    addresses: &[String],
    decide: impl FnOnce(&ThisNode<'_>, &[GreetResponse]) -> T,
) -> T {
    let answers = join_all(addresses.iter().map(|address| ask_again(address, server))).await;
    let members = server.directory.peers.addresses().of_members();
    let own = ThisNode {
        node_id: server.directory.this_node(),
        cluster_id,
        incarnation: &server.metadata.incarnation,
        started: server.metadata.started,
        origin: &server.directory.peers.identity().origin(),
        nodes: 1 + if members.is_empty() { server.directory.peers.addresses().count() } else { members.len() },
    };
    let current = current_addresses(server, &answers);
    let mut relevant = Vec::new();
    for (address, answer) in addresses.iter().zip(answers).filter_map(|(address, it)| Some((address, it?))) {
        server.note_uptime_from(&answer.origin, answer.node_id, answer.started, answer.uptime.as_ref());
        // Only its members can give up a cluster that runs. Another recovered node now knows this address, and stops itself.
        let is_recovery = !answer.recovered_from.is_empty() && !own.origin.agrees(&Origin::parse(&answer.origin));
        if is_recovery && !current.is_empty() && !current.contains(address) {
            continue;
        }
        // `peers` and `join` may still name removed nodes, whose machines have found another use.
        let is_of_member = members.is_empty() || members.iter().any(|its| its.contains(address));
        relevant.extend((is_of_member || admission::counts_anywhere(&own, &answer)).then_some(answer));
    }
    if admission::given_up(&own, &relevant).is_some() {
        superseded::record_given_up(server).await;
    }
    decide(&own, &relevant)
}

/// Returns the members' addresses if this node's cluster runs. A node that is starting cannot rely on its own rows for them.
fn current_addresses(server: &Server, answers: &[Option<GreetResponse>]) -> Vec<String> {
    if server.starting_since.lock().is_none() {
        return server.directory.peers.addresses().of_members().concat();
    }
    let own = server.directory.peers.identity().origin();
    let writers = answers.iter().flatten().filter(|its| its.accepts_writes && own.agrees(&Origin::parse(&its.origin)));
    writers.flat_map(|its| its.peer_addresses.clone()).collect()
}

/// Result of a greeting.
pub(crate) enum Answer {
    Greeting(Box<GreetResponse>),
    /// No node listens at the address.
    Nobody,
    /// The server has no such call. A pod that is empty or was removed looks like this.
    Unimplemented,
    /// The connection was accepted, but no response came. A node behind a network partition looks like this.
    Silence,
}

pub(super) async fn ask_again(address: &str, server: &Server) -> Option<GreetResponse> {
    for _ in 0..GREETINGS_MAX {
        match greet_address(address, server).await {
            Answer::Greeting(answer) => return Some(*answer),
            Answer::Nobody | Answer::Unimplemented => return None,
            Answer::Silence => {}
        }
    }
    None
}

/// Returns the timeout of a greeting. With TLS, a call on a new connection takes four round trips.
pub(super) fn answer_timeout(server: &Server) -> Duration {
    ANSWER_TIMEOUT + server.groups.config().round_trip * 4
}

pub(super) async fn ask(address: &str, server: &Server) -> Option<GreetResponse> {
    match timeout(answer_timeout(server), greet_address(address, server)).await {
        Ok(Answer::Greeting(answer)) => Some(*answer),
        Ok(Answer::Nobody | Answer::Unimplemented | Answer::Silence) | Err(_) => None,
    }
}

pub(super) async fn greet_address(address: &str, server: &Server) -> Answer {
    greet_with(address, server, GreetRequest::default()).await
}

/// Sends `request`, with this node's identity filled in.
pub(crate) async fn greet_with(address: &str, server: &Server, request: GreetRequest) -> Answer {
    let Ok(endpoint) = Endpoint::from_shared(format!("http://{address}")) else { return Answer::Nobody };
    let Ok(Ok(channel)) = timeout(answer_timeout(server), server.directory.peers.connector().connect(&endpoint)).await
    else {
        return Answer::Nobody;
    };
    let request = GreetRequest {
        node_id: server.directory.this_node(),
        peer_address: server.metadata.node.peer_address.clone(),
        incarnation: server.metadata.incarnation.clone(),
        started: server.metadata.started,
        origin: server.directory.peers.identity().origin().to_string(),
        uptime: Some(server.uptimes.own()),
        ..request
    };
    let mut client = AdminClient::new(channel).max_decoding_message_size(usize::MAX);
    match timeout(answer_timeout(server), client.greet(request)).await {
        Ok(Ok(answer)) => Answer::Greeting(Box::new(answer.into_inner())),
        Ok(Err(status)) if status.code() == tonic::Code::Unimplemented => Answer::Unimplemented,
        Ok(Err(_)) => Answer::Nobody,
        Err(_) => Answer::Silence,
    }
}

/// Stops this node once it was removed from the cluster. Runs until dropped.
pub(crate) async fn stop_if_removed(server: Arc<Server>, tasks: Tasks) {
    let node = server.directory.this_node();
    loop {
        periodic::wait(CHECK_INTERVAL).await;
        let removed = match server.directory.rows().state(node) {
            MemberState::Removed => true,
            MemberState::Leaving => is_removed(&server).await,
            // The removal may not have reached the local replica, or its disk was too full to store it.
            _ if server.directory.has_lost_leader(SYSTEM_SHARD, LEADER_SILENCE_MAX) => is_removed(&server).await,
            // Removed nodes that were restarted from copies of their disks can elect a leader among themselves, but no
            // real member follows that leader.
            _ if server.directory.has_lost_follower(SYSTEM_SHARD, LEADER_SILENCE_MAX) => is_removed(&server).await,
            _ => false,
        };
        if removed {
            tasks.end_as_removed(format!("node {node} was removed from the cluster and stops"));
            return;
        }
    }
}

async fn is_removed(server: &Server) -> bool {
    let others =
        server.directory.peers.nodes().into_iter().filter(|other| other.node_id != server.directory.this_node());
    let asked = join_all(others.map(|other| async move { ask(&other.peer_address, server).await }));
    let own = server.directory.peers.identity().origin();
    let is_ours = |answer: &GreetResponse| answer.origin.is_empty() || own.agrees(&Origin::parse(&answer.origin));
    asked
        .await
        .into_iter()
        .flatten()
        .any(|answer| is_ours(&answer) && member_state(&answer.state) == MemberState::Removed)
}
