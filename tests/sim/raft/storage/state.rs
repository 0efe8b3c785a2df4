//! Simulated state store: one shard's rows, its last applied entry, and its snapshots.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use proto::everstep::peer::v1 as peer;

use super::disk::{self, Disk};
use super::rows::{Row, Rows};
use super::{Checkpoint, DiskWaits, LogId, Meta, ReadView, Resources, SnapshotReceiver, StoreError};
use crate::record;

/// Files on the disk.
#[derive(Default)]
pub struct StateFiles {
    rows: Arc<Mutex<Rows>>,
    checkpoint: Option<Arc<Checkpoint>>,
}

impl StateFiles {
    /// Loses any number of the unflushed batches, because a real store may also flush by itself at any time.
    pub fn crash(&mut self) {
        let mut rows = lock(&self.rows);
        let at_risk = rows.unsafe_versions();
        let lost = record::with(|record| match record.random.percent(50) {
            true => at_risk,
            false => record.random.below(at_risk + 1),
        });
        rows.lose(lost);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

#[derive(Debug, Clone, Default)]
pub struct Progress {
    pub applied: Option<LogId>,
    pub meta: Meta,
    pub durable: Option<LogId>,
    pub unflushed_bytes: u64,
    pub unflushed_since: Option<Instant>,
}

pub struct UnfinishedCheckpoint {
    progress: Progress,
    rows: Vec<Row>,
}

pub struct StateStore {
    shard: u32,
    disk: Arc<Disk>,
    files: Arc<Mutex<StateFiles>>,
    progress: Mutex<Progress>,
    waits: DiskWaits,
}

impl StateStore {
    pub fn open(directory: &Path, _resources: &Resources) -> Result<Self, StoreError> {
        let shard = directory.file_name().and_then(|name| name.to_str()?.parse().ok());
        let shard = shard.ok_or_else(|| StoreError::corrupt("state directory", directory.display()))?;
        let disk = disk::of(directory);
        let files = disk.state(shard);
        let progress = read_progress(&lock(&lock(&files).rows));
        record::with(|record| record.state_opened(disk.node, shard, progress.applied));
        Ok(Self { shard, disk, files, progress: Mutex::new(progress), waits: DiskWaits::default() })
    }

    pub fn adapt_compactions(&self, _disk: super::DiskState) -> Result<(), StoreError> {
        Ok(())
    }

    pub fn has_readers(&self) -> bool {
        false
    }

    pub fn file_bytes(&self) -> u64 {
        0
    }

    pub fn deleted_bytes(&self) -> u64 {
        0
    }

    pub fn compact(&self) -> Result<(), StoreError> {
        self.flush()
    }

    pub fn waits(&self) -> &DiskWaits {
        &self.waits
    }

    pub fn progress(&self) -> Progress {
        lock(&self.progress).clone()
    }

    fn rows(&self) -> Arc<Mutex<Rows>> {
        lock(&self.files).rows.clone()
    }

    pub fn read_view(&self) -> ReadView {
        ReadView::new(self.rows())
    }

    pub fn write<B: AsRef<[u8]>>(
        &self,
        rows: impl IntoIterator<Item = (B, Option<B>)>,
        applied: LogId,
        meta: Meta,
        log_bytes: u64,
    ) -> Result<(), StoreError> {
        let before = self.progress().applied;
        let digest = {
            let store = self.rows();
            let mut store = lock(&store);
            if cfg!(feature = "bug-apply-nonatomic") {
                store.write([], applied, None); // Planted bug: last-applied is written on its own, before the rows.
            }
            let owned = |bytes: B| bytes.as_ref().to_vec();
            let rows = rows.into_iter().map(|(key, value)| (owned(key), value.map(owned)));
            store.write(rows, applied, meta.membership.clone())
        };
        {
            let mut progress = lock(&self.progress);
            progress.applied = Some(applied);
            progress.meta.update(meta);
            progress.unflushed_bytes += log_bytes;
            progress.unflushed_since.get_or_insert_with(Instant::now);
        }
        let log = self.disk.open_log(self.shard);
        let from = before.map_or(0, |id| id.index + 1);
        let entries = log.map(|log| log.read(from, applied.index + 1, usize::MAX)).transpose()?.unwrap_or_default();
        record::with(|record| record.applied(self.disk.node, self.shard, applied, digest, &entries));
        Ok(())
    }

    pub fn flush(&self) -> Result<(), StoreError> {
        lock(&self.rows()).flush();
        let mut progress = lock(&self.progress);
        progress.durable = progress.applied;
        progress.unflushed_bytes = 0;
        progress.unflushed_since = None;
        Ok(())
    }

    pub fn checkpoint(&self) -> Option<Arc<Checkpoint>> {
        lock(&self.files).checkpoint.clone()
    }

    pub fn begin_checkpoint(&self) -> Result<UnfinishedCheckpoint, StoreError> {
        self.flush()?;
        Ok(UnfinishedCheckpoint { progress: self.progress(), rows: lock(&self.rows()).all() })
    }

    pub fn finish_checkpoint(&self, unfinished: UnfinishedCheckpoint) -> Result<Arc<Checkpoint>, StoreError> {
        // Planted bug: the snapshot claims to include entries that were applied later, and so the log purges them.
        let progress = if cfg!(feature = "bug-purge-past-flush") { self.progress() } else { unfinished.progress };
        let manifest = peer::SnapshotManifest {
            is_checked: true,
            last: progress.applied.map(|id| peer::LogId { term: id.term, leader: id.leader, index: id.index }),
            membership: progress.meta.membership.unwrap_or_default(),
            terms: progress.meta.terms.unwrap_or_default(),
            files: Vec::new(),
        };
        let checkpoint = Arc::new(Checkpoint::new(unfinished.rows, manifest));
        lock(&self.files).checkpoint = Some(checkpoint.clone());
        record::with(|record| record.counted("snapshots built"));
        Ok(checkpoint)
    }

    pub fn receive(&self, manifest: peer::SnapshotManifest) -> Result<SnapshotReceiver, StoreError> {
        Ok(SnapshotReceiver::new(manifest))
    }

    pub fn install(&self, checkpoint: &Arc<Checkpoint>) -> Result<(), StoreError> {
        let membership = Some(checkpoint.manifest().membership.clone()).filter(|bytes| !bytes.is_empty());
        let rows = Rows::filled(checkpoint.rows(), checkpoint.last(), membership);
        let digest = rows.mark().map_or(0, |mark| mark.digest);
        *lock(&self.progress) = read_progress(&rows);
        {
            let mut files = lock(&self.files);
            files.rows = Arc::new(Mutex::new(rows));
            files.checkpoint = Some(checkpoint.clone());
        }
        if let Some(last) = checkpoint.last() {
            record::with(|record| record.installed(self.disk.node, self.shard, last, digest));
        }
        Ok(())
    }
}

fn read_progress(rows: &Rows) -> Progress {
    let applied = rows.mark().map(|mark| mark.applied);
    let membership = rows.mark().and_then(|mark| mark.membership.clone());
    let meta = Meta { membership, ..Meta::default() };
    Progress { applied, meta, durable: applied, unflushed_bytes: 0, unflushed_since: None }
}
