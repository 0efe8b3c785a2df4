//! The leaders of shards without a replica on this node.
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

use crate::Server;

#[derive(Default)]
pub(crate) struct LeaderHints(Mutex<BTreeMap<u32, watch::Sender<Leadership>>>);

impl LeaderHints {
    pub(super) fn watch(&self, shard: u32) -> watch::Receiver<Leadership> {
        self.0.lock().entry(shard).or_default().subscribe()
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

/// Tells the nodes outside a shard's group whenever this node begins to lead it. Runs until the group ends.
pub(crate) async fn announce(server: Arc<Server>, shard: u32, mut leadership: watch::Receiver<Leadership>) {
    let (server, directory, leader) = (&server, &server.directory, server.directory.this_node());
    leadership.mark_changed();
    while leadership.changed().await.is_ok() {
        let Leadership { term, leader: now } = *leadership.borrow_and_update();
        let Some(status) = server.groups.group(shard).filter(|_| now == Some(leader)).map(|group| group.status())
        else {
            continue;
        };
        directory.leader_hints.note(shard, term, leader);
        let has_replica =
            |node| !directory.hides(shard) && (status.voters.contains(&node) || status.learners.contains(&node));
        let mut others = Vec::from_iter(directory.peers.nodes().into_iter().map(|node| node.node_id));
        others.retain(|&node| node != leader && !has_replica(node));
        let tell = |node| async move {
            let mut client = directory.peers.client(node).ok()?;
            timeout(server.answer_timeout(node), client.announce_leader(AnnounceLeaderRequest { shard, term, leader }))
                .await
                .ok()
        };
        join_all(others.into_iter().map(tell)).await;
    }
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
