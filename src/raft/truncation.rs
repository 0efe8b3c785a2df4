//! Sets aside the proposals that a new leader replaces, because this node may have their only copy (`storage::truncated`).

use std::sync::Arc;

use super::applied_hash::exclude_each_other;
use crate::storage::{blocking, LogId, ShardLog, StoreError};

/// Maximum size of the entries that one truncation keeps. Acknowledged entries would be the first ones.
const BYTES_MAX: usize = 64 << 20;

/// Keeps the proposals from the index `from` on.
pub(super) async fn before_truncation(log: &Arc<ShardLog>, from: u64) {
    set_aside(log, from, move |id| id.index >= from).await;
}

/// Keeps the proposals that cannot be in a snapshot whose history has the entries `of_snapshot`.
pub(super) async fn before_snapshot(log: &Arc<ShardLog>, of_snapshot: Vec<LogId>) {
    let from = log.committed().map_or(0, |id| id.index + 1);
    set_aside(log, from, move |id| of_snapshot.iter().any(|other| exclude_each_other(id, *other))).await;
}

/// A failure does not stop the replica: nearly always, nobody has acknowledged these entries.
async fn set_aside(log: &Arc<ShardLog>, from: u64, is_replaced: impl Fn(LogId) -> bool + Send + 'static) {
    if !log.bounds().1.is_some_and(&is_replaced) {
        return;
    }
    let (shard, owned, _wait) = (log.shard(), log.clone(), log.waits().begin());
    let saved = blocking::spawn(move || {
        let mut entries = owned.read(from, u64::MAX, BYTES_MAX)?;
        entries.retain(|entry| entry.is_proposal() && is_replaced(entry.id));
        if !entries.is_empty() {
            owned.set_aside(&entries)?;
        }
        Ok(entries.len())
    });
    match saved.await.unwrap_or_else(|error| Err(StoreError::io("truncated entries", error))) {
        Ok(0) => {}
        Ok(entries) => tracing::warn!(
            shard,
            entries,
            "a new leader replaces entries that this node never saw committed; if a disk was set back, they may be \
             acknowledged writes: see docs/repair.md#replaced-entries"
        ),
        Err(error) => tracing::warn!(shard, %error, "cannot keep a copy of the entries that a new leader replaces"),
    }
}
