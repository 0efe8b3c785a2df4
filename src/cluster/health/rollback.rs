//! Notices a node that was started from an older image of its disk.
//!
//! Every few seconds a node writes a timestamp to its disk, with the latest ones that the other nodes have reported. At a
//! start it records the downtime since its last timestamp. If another node knows a timestamp within that downtime, the disk
//! was rolled back. Only timestamps of one node are compared, and they never decrease, so a wrong clock raises no false
//! alarm. Nodes store the rollbacks that they know, and pass them on.
//!
//! An image of the last seconds lacks no timestamp. So nodes also pass on the starts at which a node could not rule one out.
//! Such a start lowers each `confirmed` time that was set without knowing of it, because the two come from different clocks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::periodic;
use everstep_base::quorum::has_quorum;
use everstep_raft::{answer_timeout, Group, Origin};
use everstep_storage::identity::Note;
use everstep_storage::{LogStore, StoreError};
use parking_lot::Mutex;
use proto::everstep::admin::v1::{Downtime, UncheckedStart, Uptime};
use proto::Message;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::replaced::may_have_forgotten;
use crate::{NodeMetadata, Server};

const WRITE_INTERVAL: Duration = Duration::from_secs(4);
const DOWNTIMES_MAX: usize = 32;
const UNCHECKED_STARTS_MAX: usize = 64;

pub(crate) struct Uptimes {
    own: Mutex<Uptime>,
    others: Mutex<BTreeMap<u64, Uptime>>,
    /// The nodes that were rolled back since the cluster last had no problem.
    pub(super) rolled_back: Mutex<BTreeSet<u64>>,
    /// When this node has started, or has last learned of an unchecked start.
    doubted: Mutex<Instant>,
    has_news: Notify,
}

impl Uptimes {
    pub(crate) fn load(metadata: &NodeMetadata, log: &LogStore) -> Result<Self, StoreError> {
        let mut own = restarted(stored(&metadata.data_dir)?, metadata.started);
        if let [Downtime { from, until }, previous, ..] = own.downtimes[..] {
            if !log.is_as_left_by(previous.until)? {
                add_starts(&mut own, &[UncheckedStart { node_id: metadata.node.node_id, from, until }]);
            }
        }
        Ok(Self {
            own: Mutex::new(own),
            others: Mutex::default(),
            rolled_back: Mutex::default(),
            doubted: Mutex::new(Instant::now()),
            has_news: Notify::new(),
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
    if uptime.downtimes.is_empty() {
        uptime.confirmed = now;
    }
    uptime.downtimes.insert(0, Downtime { from: uptime.written, until: now.max(uptime.written) });
    uptime.downtimes.truncate(DOWNTIMES_MAX);
    uptime
}

/// Returns whether any of the starts is new.
fn add_starts(uptime: &mut Uptime, starts: &[UncheckedStart]) -> bool {
    let (before, all) = (uptime.unchecked_starts.clone(), &mut uptime.unchecked_starts);
    all.extend(starts);
    all.sort_by_key(|start| std::cmp::Reverse((start.until, start.from, start.node_id)));
    all.dedup();
    all.truncate(UNCHECKED_STARTS_MAX);
    let limit = before_unknown(all, &before);
    // A node that has just joined has nothing to do with them.
    if uptime.downtimes.len() > 1 || !uptime.seen.is_empty() {
        uptime.confirmed = uptime.confirmed.min(limit);
    }
    uptime.seen_confirmed.values_mut().for_each(|confirmed| *confirmed = limit.min(*confirmed));
    limit < i64::MAX
}

/// Returns a time before all of the `starts` that are not `known`.
fn before_unknown(starts: &[UncheckedStart], known: &[UncheckedStart]) -> i64 {
    let unknown = starts.iter().filter(|start| !known.contains(start));
    unknown.map(|start| start.until.saturating_sub(1)).min().unwrap_or(i64::MAX)
}

/// Returns whether a replica follows a leader, or leads a majority that has its entries.
fn is_shared(group: &Group, this_node: u64) -> bool {
    let status = group.status();
    let current = status.followers.iter().filter(|follower| !follower.is_late).map(|follower| follower.node);
    let has_majority = has_quorum(&status.voters.iter().copied().collect(), &current.chain([this_node]).collect());
    group.has_leader() && (!group.is_leader() || has_majority)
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
        if add_starts(&mut self.uptimes.own.lock(), &uptime.unchecked_starts) {
            *self.uptimes.doubted.lock() = Instant::now();
        }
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
        if others.insert(node, uptime.clone()).is_none_or(|before| before.downtimes != uptime.downtimes) {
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
        // A node that has just joined has nothing to do with it.
        if own.downtimes.len() > 1 || !own.seen.is_empty() {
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

    /// Returns whether other nodes have shown since the last unchecked start that they have what this one has committed.
    fn are_logs_shared(&self) -> bool {
        // A replica notices the loss of its leader or quorum only after a while.
        self.uptimes.doubted.lock().elapsed() > answer_timeout(self.groups.config())
            && self.groups.groups().iter().all(|group| is_shared(group, self.directory.this_node()))
    }

    /// Writes a new timestamp. The other nodes learn of it only once it is on disk.
    pub(crate) async fn write_uptime(&self) {
        let is_confirmed = self.directory.cluster().is_some()
            && self.shards().all(|shard| {
                self.groups
                    .group(shard)
                    .map_or_else(|| !self.groups.has_data(shard), |group| group.unconfirmed().is_none())
            });
        let is_member = |node: &u64| !is_confirmed || self.directory.peers.node(*node).is_some();
        let mut next = {
            let (mut others, mut own) = (self.uptimes.others.lock(), self.uptimes.own.lock());
            others.retain(|node, _| is_member(node));
            own.seen.retain(|node, _| is_member(node));
            own.seen.extend(others.iter().map(|(node, uptime)| (*node, uptime.written)));
            own.seen_confirmed.retain(|node, _| is_member(node));
            for (node, its) in others.iter() {
                let confirmed = its.confirmed.min(before_unknown(&own.unchecked_starts, &its.unchecked_starts));
                own.seen_confirmed.insert(*node, confirmed);
            }
            own.doubts_log &= !is_confirmed;
            own.clone()
        };
        let started = next.downtimes.first().map_or(0, |down| down.until);
        next.written = crate::now().max(next.written).max(started) + 1;
        if self.entries_in_doubt() > 0 {
            next.confirmed = 0;
        } else if is_confirmed && self.are_logs_shared() {
            next.confirmed = next.written;
        }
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
        match self.write_note(Note::Uptime, hex::encode(next.encode_to_vec())).await {
            Ok(()) => {
                let mut own = self.uptimes.own.lock();
                let limit = before_unknown(&own.unchecked_starts, &next.unchecked_starts);
                (own.written, own.confirmed) = (next.written, next.confirmed.min(limit));
            }
            Err(error) => tracing::debug!(%error, "cannot record that this node runs"),
        }
        record_syncs();
    }
}

/// Runs until dropped.
pub(crate) async fn record_uptime(server: Arc<Server>) {
    loop {
        tokio::select! {
            () = periodic::wait(WRITE_INTERVAL) => {}
            () = server.uptimes.has_news.notified() => {}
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

    #[test]
    fn a_start_by_a_slow_clock_comes_after_all_confirmations_that_did_not_know_it() {
        let (seen, seen_confirmed) = ([(3, 100)].into(), [(3, 100)].into());
        let mut uptime = Uptime { confirmed: 100, seen, seen_confirmed, ..Default::default() };
        let start = [UncheckedStart { node_id: 2, from: 40, until: 50 }];
        assert!(add_starts(&mut uptime, &start));
        assert_eq!((uptime.confirmed, uptime.seen_confirmed[&3]), (49, 49));
        uptime.confirmed = 110;
        assert!(!add_starts(&mut uptime, &start) && uptime.confirmed == 110);
    }
}
