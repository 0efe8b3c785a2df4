//! Stops a replica on a running node, and deletes its data.
//!
//! A dropped replica leaves a *tombstone* in the log store: its vote, and the id of its last entry. If the replica is created
//! again, it supports no candidate whose log ends before that entry, not even itself. Otherwise it could form a majority of an
//! old membership with a voter that has been away since.

use std::collections::BTreeSet;
use std::sync::Arc;

use everstep_base::simulation::{self, Safeguard};

use super::groups::run_blocking;
use super::log::{signal, wait};
use super::{Groups, OpenError};
use crate::storage::{LogId, ReplicaDirectory, ShardLog, StoreError};

/// Returns whether a log that ends at `last` lacks entries that this node had before it dropped its replica.
pub(super) fn is_before_tombstone(log: &ShardLog, last: Option<LogId>) -> bool {
    last < log.tombstone() && !simulation::omits(Safeguard::Tombstones)
}

pub(super) fn is_new(directory: &ReplicaDirectory, log: &ShardLog) -> bool {
    !directory.path().exists() && !directory.is_being_dropped() && log.tombstone().is_none() && log.vote().is_none()
}

impl Groups {
    pub fn directory(&self, shard: u32) -> ReplicaDirectory {
        ReplicaDirectory::new(&self.state_dir, shard)
    }

    /// Returns the shards of which this node has any files.
    pub fn stored_shards(&self) -> BTreeSet<u32> {
        ReplicaDirectory::list(&self.state_dir)
    }

    /// Returns whether this node has never had a replica of the shard.
    pub fn is_new(&self, shard: u32) -> Result<bool, StoreError> {
        Ok(is_new(&self.directory(shard), &*self.log_store().shard(shard)?))
    }

    /// Takes a replica out of its group's traffic. Its data stays.
    pub async fn stop_shard(&self, shard: u32) {
        let _starting = self.starting.lock().await;
        let Some(group) = self.lock().remove(&shard) else { return };
        self.stopped.lock().insert(shard, (group.store.clone(), group.transfers.clone()));
        group.stop().await;
    }

    /// Breaks off the transfers of snapshots and log that keep a stopped replica open. They go at the other side's pace, so they
    /// could keep the shard from starting again for ever.
    pub fn end_transfers(&self, shard: u32) {
        if let Some((_, transfers)) = self.stopped.lock().get(&shard) {
            transfers.cancel();
        }
    }

    /// Closes the store of a stopped replica, which can then be started or dropped. Returns false while it is in use.
    pub async fn close_shard(&self, shard: u32) -> Result<bool, StoreError> {
        let store = {
            let mut stopped = self.stopped.lock();
            if stopped.get(&shard).is_some_and(|(store, _)| Arc::strong_count(store) > 1 || store.has_readers()) {
                return Ok(false);
            }
            stopped.remove(&shard)
        };
        if let Some((store, _)) = store {
            run_blocking(move || store.flush()).await?;
        }
        Ok(self.group(shard).is_none())
    }

    /// Deletes the rows and the log of a closed replica, and leaves a tombstone of `at_least`.
    /// After a crash, the shard's next start completes that.
    pub async fn drop_shard(&self, shard: u32, at_least: LogId) -> Result<(), OpenError> {
        let (first, then, (done, durable)) = (self.directory(shard), self.directory(shard), signal());
        run_blocking(move || first.begin_drop()).await?;
        self.log_store().shard(shard)?.erase(at_least, done)?;
        wait(durable).await.map_err(|_| StoreError::Stopped)?;
        Ok(run_blocking(move || then.finish_drop()).await?)
    }
}
