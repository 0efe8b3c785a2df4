//! Finds out which nodes, links and replicas work, and reports what does not.
//!
//! ```text
//!   monitor, every 2 s ─► links: asks each node for its status, and finds relays around broken links
//!                      ─► divergence: compares what the replicas have applied
//!                      ─► rollback: notices a disk that is older than what its node has reported
//!                      ─► suspects, only_copy: find the nodes that may have writes which such a disk has forgotten
//!                      ─► alarms: lasting problems, for the log, metrics and the gRPC health service
//!   fitness, every second ─► a node that cannot do its work gives up its shards
//!   damage, at a scrub or after an upgrade ─► a node with a damaged file stops
//!   replaced, removed ─► alarms for entries that may have been acknowledged, and that the cluster lacks
//!   lacking: which nodes or backups lack an entry that must outlast a recovery
//!   status, problems, survival: what operators see            liveness: what "up" and "up to date" mean
//! ```

pub(crate) mod alarms;
pub(crate) mod damage;
mod divergence;
mod fitness;
mod lacking;
pub(crate) mod links;
pub(crate) mod liveness;
mod monitor;
pub(crate) mod only_copy;
pub(crate) mod problems;
pub(crate) mod removed;
pub(crate) mod replaced;
pub(crate) mod rollback;
pub(crate) mod round_trips;
pub(crate) mod status;
pub mod survival;
mod suspects;

use std::sync::Arc;

use crate::Server;

/// Starts this node's background tasks for health.
pub(crate) fn watch(server: &Arc<Server>) {
    server.tasks.spawn("health", monitor::run(server.clone()));
    server.tasks.spawn("new links", links::meet_new_nodes(server.clone()));
    server.tasks.spawn("replaced entries", replaced::run(server.clone()));
    server.tasks.spawn("removals", removed::watch_removals(server.clone()));
    server.tasks.spawn("fitness", fitness::run(server.clone()));
    server.tasks.spawn("leaderships at the start", fitness::yield_while_starting(server.clone()));
}
