//! Connections to the other nodes: three per peer, so that small urgent messages never wait behind bulk data.
//!
//! ```text
//!   control   one stream, multiplexed over all shards: heartbeats, votes, pre-votes, transfers
//!   bulk      one stream per shard and follower: log entries, pipelined
//!   snapshot  one RPC per snapshot
//! ```
//!
//! Every RPC's metadata names the caller, the target and their cluster, and the target checks them (`identity`). A peer
//! that stops responding gets a new connection, because after a network partition TCP may wait for minutes before it
//! retransmits on the old connection.

mod append;
#[cfg(test)]
mod append_test;
mod client;
mod connection;
mod control;
mod lost_entries;
mod recipients;
mod silence;
mod snapshot;
mod unanswered;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub use client::Factory;
use everstep_base::rate_limit::Pacer;
use parking_lot::Mutex;
pub use recipients::Recipients;

use self::connection::Connection;
use self::control::Control;
use super::{Identity, PeerDirectory};
use crate::storage::Work;

/// Maximum size of a message between nodes. It fits many entries, each of which may be as large as a client's gRPC
/// request.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// The connections to one peer.
pub struct Peer {
    control: Control,
    bulk: Arc<Connection>,
    snapshot: Arc<Connection>,
    snapshot_pacer: Arc<Pacer>,
    /// Shards in which this peer is known to have lost acknowledged entries.
    shards_with_losses: Mutex<BTreeSet<u32>>,
}

impl Peer {
    /// Records that the peer has lost entries of this shard. Returns true the first time.
    fn record_loss(&self, shard: u32) -> bool {
        self.shards_with_losses.lock().insert(shard)
    }
}

/// The connections to all peers, opened when first needed.
pub struct Peers {
    identity: Arc<Identity>,
    directory: Arc<dyn PeerDirectory>,
    /// Time without a response after which a connection is considered dead.
    answer_timeout: Duration,
    snapshot_pacer: Arc<Pacer>,
    peers: Mutex<BTreeMap<u64, Arc<Peer>>>,
}

impl Peers {
    pub fn new(
        identity: Arc<Identity>,
        directory: Arc<dyn PeerDirectory>,
        answer_timeout: Duration,
        snapshot_bytes_per_second: u64,
    ) -> Arc<Self> {
        let snapshot_pacer = Arc::new(Pacer::per_second(snapshot_bytes_per_second as f64));
        Arc::new(Self { identity, directory, answer_timeout, snapshot_pacer, peers: Mutex::default() })
    }

    pub fn is_cut(&self, node: u64) -> bool {
        self.directory.is_cut(node)
    }

    /// Returns the nodes that lack disk space for this kind of work, according to their last responses.
    pub fn without_room(&self, work: Work) -> BTreeSet<u64> {
        let peers = self.peers.lock();
        peers.iter().filter(|(_, peer)| !peer.bulk.disk().accepts(work)).map(|(node, _)| *node).collect()
    }

    fn peer(&self, node: u64) -> Arc<Peer> {
        let mut peers = self.peers.lock();
        let connection = || Arc::new(Connection::new(self.identity.clone(), node, self.directory.clone()));
        let new = || {
            Arc::new(Peer {
                control: Control::new(connection(), self.answer_timeout),
                bulk: connection(),
                snapshot: connection(),
                snapshot_pacer: self.snapshot_pacer.clone(),
                shards_with_losses: Mutex::default(),
            })
        };
        peers.entry(node).or_insert_with(new).clone()
    }
}
