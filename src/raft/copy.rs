//! Copies of a shard for backups: its newest snapshot, and its log entries.

use std::sync::Arc;
use std::time::{Duration, Instant};

use everstep_base::boxed;
use proto::everstep::peer::v1::Entry;

use super::{Group, LogHold, codec};
use crate::storage::{Checkpoint, StoreError, blocking};

/// Time allowed for making a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which a snapshot request is repeated, because openraft ignores requests while it builds an earlier
/// snapshot.
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

impl Group {
    /// Returns a snapshot that includes entry `index`, building a new snapshot if necessary. The entry must already be
    /// applied.
    #[boxed]
    pub async fn snapshot_with(&self, index: u64) -> Result<Arc<Checkpoint>, StoreError> {
        let (started, mut requested) = (Instant::now(), None::<Instant>);
        loop {
            let is_new_enough =
                |checkpoint: &Arc<Checkpoint>| checkpoint.last().is_some_and(|last| last.index >= index);
            if let Some(checkpoint) = self.store.checkpoint().filter(is_new_enough) {
                return Ok(checkpoint);
            }
            if started.elapsed() >= SNAPSHOT_TIMEOUT {
                return Err(StoreError::io("making a snapshot", "it takes too long"));
            }
            if requested.is_none_or(|requested| requested.elapsed() >= REQUEST_INTERVAL) {
                requested = Some(Instant::now());
                self.make_snapshot().await;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    pub fn log_hold(&self) -> &LogHold {
        &self.log_hold
    }

    /// Returns log entries in `[from, to)`, until their size reaches `bytes_max`. Returns `None` if entry `from` is not
    /// in the log.
    pub async fn log_entries(&self, from: u64, to: u64, bytes_max: usize) -> Result<Option<Vec<Entry>>, StoreError> {
        let log = self.log.clone();
        let read = blocking::spawn(move || log.read(from, to, bytes_max)).await;
        let read = read.map_err(|error| StoreError::io("reading the log", error))??;
        let is_whole = read.first().is_some_and(|first| first.id.index == from);
        Ok(is_whole.then(|| read.into_iter().map(codec::stored_entry_to_peer).collect()))
    }
}
