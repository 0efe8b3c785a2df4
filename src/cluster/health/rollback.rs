//! Notices a node that was started from an older image of its disk.
//!
//! Every few seconds a node writes a timestamp to its disk, with the latest ones that the other nodes have reported. At a
//! start it records the downtime since its last timestamp. If another node knows a timestamp within that downtime, the disk
//! was rolled back. Only timestamps of one node are compared, and they never decrease, so clocks do not matter.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::periodic;
use everstep_raft::Origin;
use everstep_storage::identity::Note;
use everstep_storage::StoreError;
use parking_lot::Mutex;
use proto::everstep::admin::v1::{Downtime, Uptime};
use proto::Message;
use tokio::sync::Notify;

use crate::Server;

const WRITE_INTERVAL: Duration = Duration::from_secs(4);
const DOWNTIMES_MAX: usize = 32;

pub(crate) struct Uptimes {
    own: Mutex<Uptime>,
    others: Mutex<BTreeMap<u64, Uptime>>,
    /// The rollbacks that are logged: each node, and the end of its downtime.
    logged: Mutex<BTreeSet<(u64, i64)>>,
    /// The nodes that were rolled back since the cluster last had no problem.
    pub(super) rolled_back: Mutex<BTreeSet<u64>>,
    other_started: Notify,
}

impl Uptimes {
    pub(crate) fn load(directory: &Path, started: i64) -> Result<Self, StoreError> {
        Ok(Self {
            own: Mutex::new(restarted(stored(directory)?, started)),
            others: Mutex::default(),
            logged: Mutex::default(),
            rolled_back: Mutex::default(),
            other_started: Notify::new(),
        })
    }

    pub(crate) fn own(&self) -> Uptime {
        self.own.lock().clone()
    }
}

pub(crate) fn stored(directory: &Path) -> Result<Uptime, StoreError> {
    let bytes = Note::Uptime.read(directory)?.and_then(|text| hex::decode(text).ok()).unwrap_or_default();
    Ok(Uptime::decode(bytes::Bytes::from(bytes)).unwrap_or_default())
}

fn restarted(mut uptime: Uptime, now: i64) -> Uptime {
    uptime.downtimes.insert(0, Downtime { from: uptime.written, until: now.max(uptime.written) });
    uptime.downtimes.truncate(DOWNTIMES_MAX);
    uptime
}

/// Returns the downtime of a node during which the witness has seen it write.
pub(crate) fn forgotten(node: u64, uptime: &Uptime, witness: &Uptime) -> Option<Downtime> {
    let seen = *witness.seen.get(&node)?;
    uptime.downtimes.iter().copied().find(|down| down.from < seen && seen < down.until)
}

impl Server {
    /// Compares what a node says in a handshake, which may come from any cluster.
    pub(crate) fn note_uptime_from(&self, origin: &str, node: u64, uptime: Option<&Uptime>) {
        if self.directory.peers.identity().origin().agrees(&Origin::parse(origin)) {
            self.note_uptime(node, uptime);
        }
    }

    pub(super) fn note_uptime(&self, node: u64, uptime: Option<&Uptime>) {
        let (this_node, peers, own) = (self.directory.this_node(), &self.directory.peers, self.uptimes.own());
        let Some(uptime) =
            uptime.filter(|uptime| uptime.written > 0 && node != this_node && peers.node(node).is_some())
        else {
            return;
        };
        let mut others = self.uptimes.others.lock();
        for (&other, known) in others.iter().chain([(&this_node, &own)]) {
            self.check_rollback(node, uptime, known);
            self.check_rollback(other, known, uptime);
        }
        if others.insert(node, uptime.clone()).is_none_or(|before| before.downtimes != uptime.downtimes) {
            self.uptimes.other_started.notify_one();
        }
    }

    fn check_rollback(&self, node: u64, uptime: &Uptime, witness: &Uptime) {
        let Some(downtime) = forgotten(node, uptime, witness) else { return };
        self.groups.keep_unconfirmed_entries();
        if self.uptimes.logged.lock().insert((node, downtime.until)) {
            self.uptimes.rolled_back.lock().insert(node);
            tracing::error!(
                node,
                "a node was started from an older image of its disk; if it has taken part in an election since, \
                 acknowledged writes may be missing: see docs/repair.md#a-node-has-diverged"
            );
        }
    }

    /// Writes a new timestamp. The other nodes learn of it only once it is on disk.
    pub(crate) async fn write_uptime(&self) {
        let (mut own, peers) = (self.uptimes.own(), &self.directory.peers);
        own.written = crate::now().max(own.written).max(own.downtimes.first().map_or(0, |down| down.until)) + 1;
        // The proof of a rollback must outlast a restart for as long as it protects entries.
        let needs_proof =
            self.shards().any(|shard| self.groups.group(shard).is_none_or(|group| group.unconfirmed().is_some()));
        self.uptimes.others.lock().retain(|node, _| peers.node(*node).is_some());
        for (&node, uptime) in self.uptimes.others.lock().iter() {
            if !needs_proof || forgotten(node, uptime, &own).is_none() {
                own.seen.insert(node, uptime.written);
            }
        }
        own.seen.retain(|node, _| needs_proof || peers.node(*node).is_some());
        match self.write_note(Note::Uptime, hex::encode(own.encode_to_vec())).await {
            Ok(()) => *self.uptimes.own.lock() = own,
            Err(error) => tracing::debug!(%error, "cannot record that this node runs"),
        }
    }
}

/// Runs until dropped.
pub(crate) async fn record_uptime(server: Arc<Server>) {
    loop {
        tokio::select! {
            () = periodic::wait(WRITE_INTERVAL) => {}
            () = server.uptimes.other_started.notified() => {}
        }
        if server.directory.peers.nodes().len() > 1 && server.groups.has_data(crate::SYSTEM_SHARD) {
            server.write_uptime().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_rolled_back(uptime: &Uptime, seen: i64) -> bool {
        forgotten(2, uptime, &Uptime { seen: [(2, seen)].into(), ..Default::default() }).is_some()
    }

    #[test]
    fn only_a_timestamp_that_the_disk_lacks_shows_a_rollback() {
        let first = restarted(Uptime { written: 10, ..Default::default() }, 50);
        assert_eq!([9, 10, 11, 51].map(|seen| is_rolled_back(&first, seen)), [false, false, true, false]);
        let with_a_late_clock = restarted(Uptime { written: 60, ..first }, 5);
        assert_eq!([11, 55, 60, 61].map(|seen| is_rolled_back(&with_a_late_clock, seen)), [true, false, false, false]);
    }
}
