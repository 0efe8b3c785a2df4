//! Reclaims the disk space of deleted data in quiet shards.
//!
//! A busy shard frees that space by itself, through compactions and new snapshots. A quiet shard would keep deleted
//! data three times: in its RocksDB files, in its snapshot and in its log. So a periodic round compacts stores with
//! many deletions, replaces their snapshots, and lets logs that are larger than their store be purged.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::maintenance::jitter;
use super::{Group, Groups, purge};
use crate::periodic;
use crate::storage::blocking;

const ROUND_INTERVAL: Duration = Duration::from_secs(120);
/// Smallest amount of deleted data or log that is worth reclaiming.
const BYTES_MIN: u64 = 8 << 20;

/// State carried between reclaim rounds, including each shard's applied index in the previous round.
#[derive(Default)]
pub(super) struct Reclaimer {
    applied: BTreeMap<u32, u64>,
    /// True if the previous round released log entries, whose files the next round compacts away.
    has_purged: bool,
    steps: usize,
}

/// Runs until the groups are dropped.
pub(super) async fn run(groups: Weak<Groups>, node: u64) {
    let mut reclaimer = Reclaimer::default();
    loop {
        // Replicas delete the same rows at the same time. If a majority compacted together, commits would wait for its disks.
        let Some(count) = groups.upgrade().map(|groups| groups.groups().len().max(1)) else { return };
        let percent = 50 + jitter((node, reclaimer.steps));
        periodic::wait(ROUND_INTERVAL.mul_f64(percent as f64 / 100.0 / count as f64)).await;
        let Some(groups) = groups.upgrade() else { return };
        reclaimer.step(&groups).await;
    }
}

impl Reclaimer {
    /// Reclaims the space of the next shard. A round has one step for each shard.
    pub(super) async fn step(&mut self, groups: &Arc<Groups>) {
        let all = groups.groups();
        let turn = self.steps % all.len().max(1);
        self.steps += 1;
        if turn == 0 && std::mem::take(&mut self.has_purged) {
            let log = groups.log_store().clone();
            if let Ok(Err(error)) = blocking::spawn(move || log.compact()).await {
                tracing::warn!(%error, "cannot compact the log");
            }
        }
        if let Some(group) = all.get(turn) {
            let is_compacted = compact(group, groups.disk_free_bytes()).await;
            let applied = group.store.progress().applied.map_or(0, |applied| applied.index);
            let old = self.applied.insert(group.shard, applied).unwrap_or_default();
            // If the log is larger than the store, a snapshot is the cheaper way to catch up a lagging follower.
            let is_log_large = purge::log_bytes_after(group, 0).await > group.store.file_bytes().max(BYTES_MIN);
            if is_log_large {
                self.has_purged = true;
                group.unwanted_log.store(old, Ordering::Relaxed);
            }
            let snapshot =
                group.store.checkpoint().and_then(|checkpoint| checkpoint.last()).map_or(0, |last| last.index);
            if is_compacted || (is_log_large && snapshot < old) {
                group.make_snapshot().await;
            }
        }
    }
}

/// Compacts the store if a quarter of it is deleted data, and returns whether it did. Needs free space for both old and
/// new files, because the snapshot links to the old files until it is replaced.
async fn compact(group: &Group, free_bytes: u64) -> bool {
    let (store, bytes) = (group.store.clone(), group.store.file_bytes());
    if store.deleted_bytes() < (bytes / 4).max(BYTES_MIN) || free_bytes < 2 * bytes {
        return false;
    }
    match blocking::spawn(move || store.compact()).await {
        Ok(Ok(())) => {
            tracing::info!(
                shard = group.shard,
                before = bytes,
                after = group.store.file_bytes(),
                "compacted after deletions"
            );
            return true;
        }
        Ok(Err(error)) => tracing::warn!(shard = group.shard, %error, "cannot compact after deletions"),
        Err(error) => tracing::debug!(shard = group.shard, %error, "a compaction has ended with the process"),
    }
    false
}
