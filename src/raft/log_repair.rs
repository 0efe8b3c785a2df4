//! Repairs a log that ends before the last applied entry, as a power cut may leave it.
//!
//! An entry is applied once a quorum has it on disk, which may be before this node has. If the rows are then flushed before the log is
//! synced, a power cut leaves rows that are ahead of the log. Nothing is lost: this node never acknowledged the missing entries, and the
//! rows contain their effects. But the log now has a gap before the next entry, or still has a tail that another leader replaced.
//! openraft never accepts such a tail. It accepts a gap, but without a snapshot that covers it, this node could not bring a lagging
//! follower up to date until its next snapshot.

use std::sync::Arc;

use crate::storage::{LogId, ShardLog, StateStore, StoreError, Vote};

/// Takes a snapshot that covers the entries missing from the log and restarts the log after it. Must run before openraft opens them.
pub fn repair(log: &Arc<ShardLog>, store: &StateStore) -> Result<(), StoreError> {
    let Some(applied) = store.progress().applied else { return Ok(()) };
    let snapshot = store.checkpoint().and_then(|checkpoint| checkpoint.last());
    if log.contains(applied)? {
        if snapshot.map(|last| last.index) < log.bounds().0.map(|purged| purged.index) {
            tracing::warn!(shard = log.shard(), ?snapshot, log = ?log.bounds(), "gap between snapshot and log; making a new snapshot");
            store.finish_checkpoint(store.begin_checkpoint()?)?;
        }
        return Ok(());
    }
    if log.bounds().1.is_none() && log.vote().is_none() {
        // The store comes from a split or a backup. Elections must continue after its last term.
        log.save_vote(Vote { term: applied.term, node: applied.leader, committed: false }, Box::new(|| {}))?;
        return restart_after(applied, log, store);
    }
    tracing::warn!(
        shard = log.shard(),
        ?applied,
        log = ?log.bounds(),
        "the log ends before the last applied entry, probably after a power cut; repairing it with a snapshot"
    );
    restart_after(applied, log, store)
}

/// Takes a snapshot of the rows, whose last applied entry is `applied`, and makes the log begin after it.
pub fn restart_after(applied: LogId, log: &Arc<ShardLog>, store: &StateStore) -> Result<(), StoreError> {
    if store.checkpoint().and_then(|checkpoint| checkpoint.last()) != Some(applied) {
        store.finish_checkpoint(store.begin_checkpoint()?)?;
    }
    // Truncate first: after the purge, the rest of an outdated tail would follow a gap.
    let before = applied.index.checked_sub(1).map(|index| LogId { index, ..applied });
    log.truncate_after(before)?;
    log.purge(applied, Box::new(|| {}))
}
