//! The leaders of the data shards, as this node's replicas and the other nodes report them.
//!
//! A new leader announces itself, and its status repeats that. An outdated hint does no harm: a proposal names its term,
//! and a read passes a barrier.

use std::collections::BTreeMap;
use std::sync::Arc;

use everstep_raft::Leadership;
use futures::future::join_all;
use parking_lot::Mutex;
use proto::everstep::peer::v1::AnnounceLeaderRequest;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::{SYSTEM_SHARD, Server};

#[derive(Default)]
pub(crate) struct LeaderHints(Mutex<BTreeMap<u32, watch::Sender<Leadership>>>);

impl LeaderHints {
    pub(super) fn watch(&self, shard: u32) -> watch::Receiver<Leadership> {
        self.0.lock().entry(shard).or_default().subscribe()
    }

    /// Ends the watches of shards that were split.
    pub(super) fn forget(&self, shards: impl Iterator<Item = u32>) {
        let mut known = self.0.lock();
        shards.for_each(|shard| drop(known.remove(&shard)));
    }

    /// Notes that this node's replica has seen an election begin.
    fn note_election(&self, shard: u32, term: u64) {
        self.0
            .lock()
            .entry(shard)
            .or_default()
            .send_if_modified(|known| term > known.term && known.leader.take().is_some());
    }

    /// Notes that a node says that it leads. Within a term, openraft lets a higher node id succeed a lower one.
    pub(crate) fn note(&self, shard: u32, term: u64, leader: u64) {
        self.0.lock().entry(shard).or_default().send_if_modified(|known| {
            let is_later = (term, Some(leader)) > (known.term, known.leader);
            if is_later {
                *known = Leadership { term, leader: Some(leader) };
            }
            is_later
        });
    }
}

/// Notes the leaders that a replica of a data shard sees, and tells all nodes whenever it begins to lead. Runs until the
/// group ends.
pub(crate) async fn announce(server: Arc<Server>, shard: u32, mut leadership: watch::Receiver<Leadership>) {
    let directory = &server.directory;
    leadership.mark_changed();
    while shard != SYSTEM_SHARD && leadership.changed().await.is_ok() {
        let Leadership { term, leader } = *leadership.borrow_and_update();
        match leader {
            Some(leader) => directory.leader_hints.note(shard, term, leader),
            None => directory.leader_hints.note_election(shard, term),
        }
        if let Some(leader) = leader.filter(|leader| *leader == directory.this_node()) {
            server.tasks.spawn("announcement", tell_all(server.clone(), AnnounceLeaderRequest { shard, term, leader }));
        }
    }
}

async fn tell_all(server: Arc<Server>, request: AnnounceLeaderRequest) {
    let (server, peers) = (&server, &server.directory.peers);
    let tell = |node| async move {
        timeout(server.answer_timeout(node), peers.client(node).ok()?.announce_leader(request)).await.ok()
    };
    join_all(peers.nodes().into_iter().map(|node| node.node_id).filter(|node| *node != request.leader).map(tell)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deposed_leader_does_not_replace_its_successor() {
        let hints = LeaderHints::default();
        for (term, node, expected) in [(3, 2, 2), (2, 5, 2), (3, 1, 2), (3, 4, 4), (4, 1, 1)] {
            hints.note(7, term, node);
            assert_eq!(hints.watch(7).borrow().leader, Some(expected));
        }
    }
}
