//! Stops a node whose cluster another one with the same `peers` has superseded.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::periodic;
use everstep_base::quorum::is_majority;

use crate::{ReadOnly, Server};

const GREET_INTERVAL: Duration = Duration::from_secs(3);

/// Stops this node if some of its `peers` form another cluster that has superseded this node's cluster. Both clusters
/// would otherwise serve the same clients.
pub(crate) async fn stop_if_superseded(server: Arc<Server>) {
    let directory = &server.directory;
    if let Some(read_only) = directory.read_only() {
        tracing::warn!("{}", read_only.explain());
    }
    loop {
        if let Err(why) = super::founding::refuse_forgotten_cluster(&server).await {
            return server.tasks.fail(why.to_string());
        }
        if directory.read_only() == Some(ReadOnly::AwaitsNodes) || misses_peers(&server) {
            let addresses = directory.peers.addresses().all();
            if let Some(why) = super::outnumbered(&server, &addresses).await {
                return server.tasks.fail(why);
            }
        }
        periodic::wait(GREET_INTERVAL).await;
    }
}

/// Returns true if a member does not respond, or if the members are not a majority of all nodes that this node knows
/// of.
fn misses_peers(server: &Server) -> bool {
    !server.alarms().borrow().silent_nodes().is_empty()
        || !is_majority(server.directory.rows().nodes.len(), server.directory.peers.addresses().count() + 1)
}
