//! Decides how much of a shard's log is purged. Entries after the newest snapshot always stay. Before it, some stay for followers that
//! were away, and those that a backup still lacks.

use std::sync::atomic::Ordering;

use super::{Group, LogHoldOptions};
use crate::storage::{DiskState, blocking};

/// Log bytes kept below a snapshot for followers that were briefly away. `log_entries_kept` is the other limit.
const LOG_BYTES_KEPT: u64 = 256 << 20;
/// Log entries kept for lagging followers while disk space is short. A follower that needs older entries gets a
/// snapshot.
const LOG_ENTRIES_KEPT_WHEN_SHORT: u64 = 1000;

pub(super) async fn purge(group: &Group, disk: DiskState, hold: LogHoldOptions) {
    let snapshot = group.store.checkpoint().and_then(|checkpoint| checkpoint.last()).map_or(0, |id| id.index);
    let purged = group.log.bounds().0.map_or(0, |id| id.index);
    // Convert the byte limit to an entry count using the mean size of recent entries.
    let kept = group.config.log_entries_kept.min(LOG_BYTES_KEPT / group.log.mean_entry_bytes().max(1));
    let kept = if disk == DiskState::Enough { kept } else { kept.min(LOG_ENTRIES_KEPT_WHEN_SHORT) };
    // Purge in large steps, because each purge leaves a range tombstone in RocksDB.
    let excess = if snapshot.saturating_sub(purged) > kept + kept / 4 { snapshot - kept } else { 0 };
    let mut last = excess.max(group.unwanted_log.load(Ordering::Relaxed).min(snapshot));
    if let Some(held) = held_after(group, hold).await.filter(|_| disk == DiskState::Enough) {
        last = last.min(held);
    }
    if last > purged
        && let Err(fatal) = group.raft.trigger().purge_log(last).await
    {
        tracing::debug!(shard = group.shard, %fatal, "cannot purge the log: the group has stopped");
    }
}

/// Returns the index after which the log is held for a backup or a waiting replica. Returns `None` if nothing holds the
/// log, or if the held part would exceed `bytes_max`.
async fn held_after(group: &Group, options: LogHoldOptions) -> Option<u64> {
    let (hold, appended) = (&group.log_hold, group.log.appended_bytes());
    let index = hold.wanted_after(options)?;
    if hold.bytes_after(index, appended).is_none() {
        hold.note_size(index, log_bytes_after(group, index).await, appended);
    }
    (hold.bytes_after(index, appended)? <= options.bytes_max).then_some(index)
}

/// Estimates the size of the log after an entry.
pub(super) async fn log_bytes_after(group: &Group, index: u64) -> u64 {
    let log = group.log.clone();
    // Read errors are ignored here: an unreadable log stops its group as soon as Raft needs it.
    let estimated = blocking::spawn(move || log.estimate_bytes(index.saturating_add(1))).await;
    estimated.ok().and_then(Result::ok).unwrap_or_default()
}

/// Returns whether the log awaiting a backup exceeds a quarter of the limit that can be held.
pub(super) fn has_much_to_copy(group: &Group, options: LogHoldOptions) -> bool {
    let waiting = |index| group.log_hold.bytes_after(index, group.log.appended_bytes());
    group.log_hold.wanted_after(options).and_then(waiting).is_some_and(|bytes| bytes > options.bytes_max / 4)
}
