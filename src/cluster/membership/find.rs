//! Finds nodes that have moved to another address. If a node has several possible addresses, each is asked which node
//! listens there.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::periodic;
use futures::future::join_all;

use super::handshake::{Answer, greet_address};
use crate::Server;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Periodically probes the nodes that have several possible addresses. Runs until dropped.
pub(super) async fn find_nodes(server: Arc<Server>) {
    loop {
        periodic::wait(CHECK_INTERVAL).await;
        let ambiguous = server.directory.peers.addresses().ambiguous();
        join_all(ambiguous.iter().map(|(node, addresses)| find(&server, *node, addresses))).await;
    }
}

async fn find(server: &Server, node: u64, addresses: &[String]) {
    let mut address = first_answering(server, node, addresses).await;
    if address.is_some() && address != addresses.first() {
        // Search again: the node may have started during the first search, and listen at the preferred address after
        // all.
        address = first_answering(server, node, addresses).await;
    }
    if let Some(address) = address {
        server.directory.peers.found(node, address);
    }
}

/// Returns the first address at which the node responds. Gives up if an address accepts the connection but stays
/// silent, because the node may be at that address, behind a network partition.
async fn first_answering<'p>(server: &Server, node: u64, addresses: &'p [String]) -> Option<&'p String> {
    for address in addresses {
        match greet_address(address, server).await {
            // Nodes of version 0.1.0 do not send their id.
            Answer::Greeting(answer) if [node, 0].contains(&answer.node_id) => return Some(address),
            Answer::Greeting(_) | Answer::Nobody | Answer::Unimplemented => {}
            Answer::Silence => return None,
        }
    }
    None
}
