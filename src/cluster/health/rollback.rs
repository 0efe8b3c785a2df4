//! Notices a node that was started from an older image of its disk.
//!
//! Every few seconds a node writes a timestamp to its disk, with the latest ones that it knows of the other nodes. At a
//! start it records the downtime since its last timestamp. If another node knows a timestamp within that downtime, the disk
//! was rolled back. Only timestamps of one node are compared, and they never decrease, so a wrong clock raises no false
//! alarm. Nodes store the rollbacks that they know, and pass them on.
//!
//! An image of the last seconds lacks no timestamp. So nodes also pass on the starts at which a node could not rule one out, and
//! what follows from them (`suspects`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::{blocking, periodic};
use everstep_raft::{Groups, Origin};
use everstep_storage::identity::Note;
use everstep_storage::{LogStore, StoreError};
use parking_lot::Mutex;
use proto::Message;
use proto::everstep::admin::v1::{Downtime, UncheckedStart, Uptime};
use statemachine::state::MemberState;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::replaced::may_have_forgotten;
use super::suspects::{
    add_starts, has_just_joined, learn_from, note_seen, note_suspect, starts_after_unknown_runs, unknown_start,
};
use crate::{NodeMetadata, SYSTEM_SHARD, Server};

const WRITE_INTERVAL: Duration = Duration::from_secs(4);
const DOWNTIMES_MAX: usize = 32;

pub(crate) struct Uptimes {
    own: Mutex<Uptime>,
    others: Mutex<BTreeMap<u64, Uptime>>,
    /// The nodes that were rolled back since the cluster last had no problem.
    pub(super) rolled_back: Mutex<BTreeSet<u64>>,
    /// When this node has started, or has last learned of an unchecked start.
    doubted: Mutex<Instant>,
    has_news: Notify,
    /// Signals a new timestamp on disk.
    pub(crate) has_written: Notify,
    writing: Arc<tokio::sync::Mutex<()>>,
}

impl Uptimes {
    pub(crate) fn load(metadata: &NodeMetadata, groups: &Groups) -> Result<Self, StoreError> {
        let mut own = restarted(stored(&metadata.data_dir)?, metadata.started);
        // Versions before 0.4.0 have left nothing to check their data against.
        let is_checked = check_log(&metadata.data_dir, groups.log_store())?.unwrap_or(!groups.has_data(SYSTEM_SHARD));
        if !is_checked {
            let (node_id, Downtime { from, until }) = (metadata.node.node_id, own.downtimes[0]);
            add_starts(node_id, &mut own, &[UncheckedStart { node_id, from, until }]);
        }
        Ok(Self {
            own: Mutex::new(own),
            others: Mutex::default(),
            rolled_back: Mutex::default(),
            doubted: Mutex::new(Instant::now()),
            has_news: Notify::new(),
            has_written: Notify::new(),
            writing: Arc::default(),
        })
    }

    pub(crate) fn own(&self) -> Uptime {
        self.own.lock().clone()
    }

    pub(crate) fn written_before_start(&self) -> i64 {
        self.own.lock().downtimes.first().map_or(0, |down| down.from)
    }

    /// Changes the record, and has it written soon if `change` returns true.
    pub(super) fn change(&self, change: impl FnOnce(&mut Uptime) -> bool) {
        if change(&mut self.own.lock()) {
            self.has_news.notify_one();
        }
    }

    /// Records that a new member has nothing to do with the unchecked starts so far.
    pub(crate) fn note_joined(&self, node: u64) {
        note_seen(&mut self.own.lock(), node, 0, 0);
    }

    pub(super) fn has_suspect(&self) -> bool {
        self.own.lock().suspect != 0
    }

    pub(super) fn keep_a_suspect(&self, this_node: u64) {
        let own = &mut *self.own.lock();
        note_suspect(&mut own.suspect, unknown_start(this_node, &own.unchecked_starts, &[]));
    }

    /// `is_old` gets the time at which this node has started, or has last learned of an unchecked start.
    pub(super) fn clear_suspect_if(&self, is_old: impl FnOnce(Instant) -> bool) {
        let mut own = self.own.lock();
        if is_old(*self.doubted.lock()) {
            own.suspect = 0;
            self.has_news.notify_one();
        }
    }

    /// Lets the removal of a node end although it may have the only copy of some writes.
    pub(crate) fn give_up(&self, node: u64) {
        self.change(|own| std::mem::replace(&mut own.given_up, node) != node);
    }
}

pub(crate) fn stored(directory: &Path) -> Result<Uptime, StoreError> {
    let bytes = hex::decode(Note::Uptime.read(directory)?.unwrap_or_default()).ok();
    let uptime = bytes.and_then(|bytes| Uptime::decode(bytes::Bytes::from(bytes)).ok());
    uptime.ok_or_else(|| StoreError::corrupt("data directory", "its file `uptime` is damaged: replace this node"))
}

/// Fails if the log lacks what the node's latest run has synced. Returns false if that is unknown, and `None` if no run is recorded.
pub(crate) fn check_log(directory: &Path, log: &LogStore) -> Result<Option<bool>, StoreError> {
    stored(directory)?.downtimes.first().map(|before_run| log.is_as_left_by(before_run.until)).transpose()
}

pub(super) fn encode(uptime: &Uptime) -> String {
    hex::encode(uptime.encode_to_vec())
}

fn restarted(mut uptime: Uptime, now: i64) -> Uptime {
    uptime.downtimes.insert(0, Downtime { from: uptime.written, until: now.max(uptime.written) });
    uptime.downtimes.truncate(DOWNTIMES_MAX);
    uptime
}

/// Returns the downtime of a node during which the witness has seen it write.
fn forgotten(node: u64, uptime: &Uptime, witness: &Uptime) -> Option<Downtime> {
    let seen = *witness.seen.get(&node)?;
    uptime.downtimes.iter().copied().find(|down| down.from < seen && seen < down.until)
}

/// Returns whether another node's answer shows or allows a rollback whose effect on this node's logs is still open.
pub(crate) fn casts_doubt(own: &Uptime, node: u64, its: &Uptime) -> bool {
    let is_news = |(node, start)| own.rollbacks.get(node) < Some(start);
    let ends = || own.downtimes.iter().map(|down| down.from).chain([own.written]);
    let is_near_the_end = |start: &UncheckedStart| {
        let is_own = own.downtimes.iter().any(|down| down.until == start.until);
        !is_own && ends().any(|end| may_have_forgotten(start, &(end..=end)))
    };
    own.doubts_log
        || its.unchecked_starts.iter().any(is_near_the_end)
        || forgotten(node, its, own).is_some()
        || its.rollbacks.iter().any(is_news)
}

impl Server {
    /// Compares what a node says in a handshake, which may come from any cluster.
    pub(crate) fn note_uptime_from(&self, origin: &str, node: u64, started: i64, uptime: Option<&Uptime>) {
        if self.directory.peers.identity().origin().agrees(&Origin::parse(origin)) {
            self.note_uptime(node, started, uptime);
        }
    }

    pub(super) fn note_uptime(&self, node: u64, started: i64, uptime: Option<&Uptime>) {
        let (this_node, own) = (self.directory.this_node(), self.uptimes.own());
        if node == this_node || self.directory.peers.node(node).is_none() {
            return;
        }
        // Versions before 0.4.0 check no start.
        if uptime.is_none() && started > 0 {
            self.note_starts(
                &mut self.uptimes.own.lock(),
                &[UncheckedStart { node_id: node, from: 0, until: started }],
            );
        }
        let Some(uptime) = uptime.filter(|uptime| uptime.written > 0) else { return };
        let mut starts = starts_after_unknown_runs(node, uptime, &own.unchecked_starts);
        starts.extend(&uptime.unchecked_starts);
        self.note_starts(&mut self.uptimes.own.lock(), &starts);
        if uptime.given_up != 0 && self.directory.rows().state(uptime.given_up) == MemberState::Leaving {
            self.uptimes.give_up(uptime.given_up);
        }
        uptime.alarm_counts.iter().for_each(|(node, count)| self.raise_alarm_count(*node, |_| *count));
        uptime.rollbacks.iter().for_each(|(node, start)| self.note_rollback(*node, *start));
        // This node's clock may have gone back with its disk.
        if let Some(&seen) = uptime.seen.get(&this_node).filter(|seen| **seen > own.written && own.written > 0) {
            self.note_rollback(this_node, seen);
        }
        let mut others = self.uptimes.others.lock();
        for (&other, known) in others.iter().chain([(&this_node, &own)]) {
            self.check_rollback(node, uptime, known);
            self.check_rollback(other, known, uptime);
        }
        let has_changed = |before: Uptime| before.downtimes != uptime.downtimes || before.suspect != uptime.suspect;
        if others.insert(node, uptime.clone()).is_none_or(has_changed) {
            self.uptimes.has_news.notify_one();
        }
    }

    fn note_starts(&self, own: &mut Uptime, starts: &[UncheckedStart]) {
        if add_starts(self.directory.this_node(), own, starts) {
            *self.uptimes.doubted.lock() = Instant::now();
            self.uptimes.has_news.notify_one();
        }
    }

    fn check_rollback(&self, node: u64, uptime: &Uptime, witness: &Uptime) {
        forgotten(node, uptime, witness).into_iter().for_each(|downtime| self.note_rollback(node, downtime.until));
    }

    fn note_rollback(&self, node: u64, start: i64) {
        let mut own = self.uptimes.own.lock();
        if own.rollbacks.get(&node) >= Some(&start) {
            return;
        }
        own.rollbacks.insert(node, start);
        // A machine that resumes with its memory makes no start, and a start on an empty image counts as checked.
        if !own.unchecked_starts.iter().any(|known| (known.node_id, known.until) == (node, start)) {
            self.note_starts(&mut own, &[UncheckedStart { node_id: node, from: start, until: start }]);
        }
        if !has_just_joined(self.directory.this_node(), &own) {
            own.doubts_log = true;
            self.groups.keep_unconfirmed_entries();
            self.uptimes.has_news.notify_one();
            self.uptimes.rolled_back.lock().insert(node);
            tracing::error!(
                node,
                "a node was started from an older image of its disk; if it has taken part in an election since, \
                 acknowledged writes may be missing: see docs/repair.md#a-node-has-diverged"
            );
        }
    }

    /// Returns whether this node knows the fate of the entries with which its logs ended at its start.
    pub(super) fn are_log_ends_known(&self) -> bool {
        self.directory.cluster().is_some()
            && self.shards().all(|shard| {
                self.groups
                    .group(shard)
                    .map_or_else(|| !self.groups.has_data(shard), |group| group.unconfirmed().is_none())
            })
    }

    pub(crate) async fn write_uptime(&self) {
        self.store_uptime().await.unwrap_or_else(|error| tracing::debug!(%error, "cannot record that this node runs"));
    }

    /// Writes a new timestamp. The other nodes learn of it only once it is on disk.
    pub(super) async fn store_uptime(&self) -> Result<(), StoreError> {
        let writing = self.uptimes.writing.clone().lock_owned().await;
        let (this_node, is_confirmed) = (self.directory.this_node(), self.are_log_ends_known());
        let is_other_member =
            |node: &u64| *node != this_node && (!is_confirmed || self.directory.peers.node(*node).is_some());
        let mut next = {
            let (mut others, mut own) = (self.uptimes.others.lock(), self.uptimes.own.lock());
            others.iter().for_each(|(node, its)| learn_from(&mut own, *node, its));
            others.retain(|node, _| is_other_member(node));
            own.seen.retain(|node, _| is_other_member(node));
            own.seen_suspects.retain(|node, _| is_other_member(node));
            own.doubts_log &= !is_confirmed;
            own.clone()
        };
        let started = next.downtimes.first().map_or(0, |down| down.until);
        let rolled_back = next.rollbacks.get(&this_node).copied().unwrap_or_default();
        next.written = crate::now().max(next.written).max(started).max(rolled_back) + 1;
        let record_syncs = || {
            if !self.metadata.names_no_member || !next.seen.is_empty() {
                let recorded = self.groups.log_store().record_syncs(started);
                recorded
                    .unwrap_or_else(|error| tracing::debug!(%error, "cannot record the log's syncs in shared memory"));
            }
        };
        // A kill between the note and the record makes the next start unchecked. A first start has no older record to keep meanwhile.
        if next.downtimes.len() == 1 {
            record_syncs();
        }
        // The write keeps the lock, because it goes on if the caller is cancelled.
        let (directory, text) = (self.metadata.data_dir.clone(), encode(&next));
        let write = blocking::spawn(move || (Note::Uptime.write(&directory, &text), writing));
        let (written, _writing) = write.await.map_err(|error| StoreError::io("data directory", error))?;
        record_syncs();
        written?;
        self.uptimes.own.lock().written = next.written;
        self.uptimes.has_written.notify_one();
        Ok(())
    }
}

/// Runs until dropped.
pub(crate) async fn record_uptime(server: Arc<Server>) {
    loop {
        tokio::select! {
            () = periodic::wait(WRITE_INTERVAL) => {}
            () = server.uptimes.has_news.notified() => {}
        }
        if server.directory.peers.nodes().len() > 1 && server.groups.has_data(SYSTEM_SHARD) {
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
