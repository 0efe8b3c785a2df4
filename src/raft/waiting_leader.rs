//! Sends snapshots while a leader waits at an entry that it cannot apply (`failed_entry`).
//!
//! openraft gets its snapshots from the task that applies entries, and that task is blocked during the wait. But the
//! agreement on the failed entry may need a follower that can reach the entry only through a snapshot, which would be a
//! deadlock. So this task sends the snapshot itself, and then triggers an election to restart openraft's replication to
//! that follower.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::impls::EmptyNode;
use openraft::network::RPCOption;
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use tokio::sync::watch;

use super::machine::to_openraft;
use super::network::Factory;
use super::transfer::{answering, call_election};
use super::types::RaftVote;
use super::{FailedEntry, Group};

const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the group ends.
pub(super) async fn run(group: Weak<Group>, mut network: Factory, mut failed: watch::Receiver<Option<FailedEntry>>) {
    while failed.wait_for(Option::is_some).await.is_ok() {
        let rounds = async {
            // For each follower that has received the snapshot, the term in which it did.
            let mut served = BTreeMap::new();
            loop {
                tokio::time::sleep(ROUND_INTERVAL).await;
                let Some(group) = group.upgrade() else { return };
                serve_followers(group, &mut network, &mut served).await;
            }
        };
        tokio::select! {
            () = rounds => return,
            over = failed.wait_for(Option::is_none) => if over.is_err() { return },
        }
    }
}

async fn serve_followers(group: Arc<Group>, network: &mut Factory, served: &mut BTreeMap<u64, u64>) {
    let (status, config, checkpoint) = (group.status(), group.config.clone(), group.store.checkpoint());
    let vote = RaftVote::new_committed(status.term, group.node);
    drop(group);
    let Some(snapshot) = checkpoint.and_then(|checkpoint| to_openraft(checkpoint).ok()) else { return };
    let mut needs_election = false;
    for follower in answering(&status, config.election_max).filter(|follower| follower.matching < status.purged) {
        if let Entry::Vacant(unserved) = served.entry(follower.node) {
            let mut client = network.new_client(follower.node, &EmptyNode::default()).await;
            let option = RPCOption::new(config.snapshot_timeout);
            let sent = client.full_snapshot(vote, snapshot.clone(), std::future::pending(), option).await;
            if sent.is_ok_and(|answer| answer.vote == vote) {
                unserved.insert(status.term);
            }
        }
        needs_election |= served.get(&follower.node) == Some(&status.term);
    }
    if needs_election {
        // Only a new term makes openraft abandon its own stuck snapshot transfer and send the entries after the snapshot.
        call_election(network.clone(), status, vote, config.election_max).await;
    }
}
