//! Implements openraft's state machine over a shard's state store: passes committed entries to the apply thread (`applier`), and makes and
//! installs snapshots.

use std::io;
use std::sync::Arc;

use futures::{FutureExt, Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use statemachine::tables;

use super::applier::{Applier, Batch, Failure, Rest};
use super::captures::Captures;
use super::codec;
use super::failed_entry::FailedEntries;
use super::log::Log;
use super::types::{RaftLogId, RaftStoredMembership, TypeConfig};
use crate::storage::{Checkpoint, StateStore, StoreError, blocking, fatal};

type Meta = openraft::alias::SnapshotMetaOf<TypeConfig>;
type Snapshot = openraft::alias::SnapshotOf<TypeConfig, Arc<Checkpoint>>;

pub struct Machine {
    log: Log,
    store: Arc<StateStore>,
    applier: Applier,
    captures: Arc<Captures>,
    failed: Arc<FailedEntries>,
}

impl Machine {
    pub fn new(
        log: Log,
        store: Arc<StateStore>,
        applier: Applier,
        captures: Arc<Captures>,
        failed: Arc<FailedEntries>,
    ) -> Self {
        Self { log, store, applier, captures, failed }
    }

    async fn complete(&self, entry: io::Result<EntryResponder<TypeConfig>>) -> io::Result<EntryResponder<TypeConfig>> {
        let mut entry = entry?;
        self.log.complete(&mut entry.0).await?;
        Ok(entry)
    }

    /// Applies all entries of a batch. At an entry that fails, waits until the replicas have agreed on its outcome.
    async fn apply_batch(&self, mut entries: Batch) -> io::Result<()> {
        while !entries.entries.is_empty() {
            let wait = self.store.waits().begin();
            let Rest { mut batch, failure } = self.applier.apply(entries).await?;
            drop(wait);
            if let (Some(Failure { refusal, stage }), Some((entry, _))) = (failure, batch.entries.first_mut()) {
                *entry = self.failed.wait(entry.clone(), refusal, stage).await?;
            }
            entries = batch;
        }
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = Arc<Checkpoint>;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, RaftStoredMembership)> {
        let progress = self.store.progress();
        let membership = match &progress.meta.membership {
            Some(bytes) => codec::stored_membership_from_bytes(bytes)?,
            None => RaftStoredMembership::default(),
        };
        Ok((progress.applied.map(codec::log_id_from_store), membership))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut entries = entries.fuse();
        while let Some(first) = entries.next().await {
            let mut batch = Batch::default();
            let mut last = batch.push(self.complete(first).await?);
            while !batch.is_full() && !self.captures.is_wanted(last) {
                match entries.next().now_or_never() {
                    Some(Some(entry)) => last = batch.push(self.complete(entry).await?),
                    Some(None) | None => break,
                }
            }
            self.apply_batch(batch).await?;
            self.captures.applied(last, || self.store.read_view());
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        // openraft calls this between two batches, so the snapshot ends at the entry that openraft expects.
        let store = self.store.clone();
        let _wait = self.store.waits().begin();
        let unfinished = blocking::spawn(move || unwrap_or_stop(store.begin_checkpoint())).await;
        Builder { store: self.store.clone(), unfinished: unfinished.ok() }
    }

    async fn install_snapshot(&mut self, _meta: &Meta, snapshot: Arc<Checkpoint>) -> io::Result<()> {
        let store = self.store.clone();
        let installed = blocking::spawn(move || store.install(&snapshot))
            .await
            .map_err(|error| io::Error::other(format!("installing a snapshot: {error}")))?;
        if let Err(error) = installed {
            // Either the old or the new rows may be live now; only a restart can find out.
            fatal::stop("installing a snapshot", error);
        }
        let time = tables::shard_time(&self.store.read_view()).map_err(io::Error::other)?;
        self.applier.installed(self.store.progress().applied, time);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.store.checkpoint().map(to_openraft).transpose()?)
    }
}

/// Completes a checkpoint whose files are already linked.
pub struct Builder {
    store: Arc<StateStore>,
    /// The checkpoint to complete; `None` once `build_snapshot` has taken it, or if the process is ending.
    unfinished: Option<crate::storage::UnfinishedCheckpoint>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = Arc<Checkpoint>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let unfinished = self.unfinished.take().ok_or_else(|| io::Error::other("no checkpoint to complete"))?;
        let store = self.store.clone();
        let checkpoint = blocking::spawn(move || unwrap_or_stop(store.finish_checkpoint(unfinished)))
            .await
            .map_err(|error| io::Error::other(format!("building a snapshot: {error}")))?;
        Ok(to_openraft(checkpoint)?)
    }
}

/// Unwraps the result of a snapshot step, or stops the process: openraft would stop only the group, and the node would run on without it.
fn unwrap_or_stop<T>(result: Result<T, StoreError>) -> T {
    result.unwrap_or_else(|error| fatal::stop("making a snapshot", error))
}

/// Describes a checkpoint as openraft's snapshot.
pub fn to_openraft(checkpoint: Arc<Checkpoint>) -> Result<Snapshot, StoreError> {
    let membership = &checkpoint.manifest().membership;
    let last_membership = match membership.is_empty() {
        true => RaftStoredMembership::default(),
        false => codec::stored_membership_from_bytes(membership)?,
    };
    let meta = Meta { last_log_id: checkpoint.last().map(codec::log_id_from_store), last_membership };
    Ok(Snapshot { meta, snapshot: checkpoint })
}
