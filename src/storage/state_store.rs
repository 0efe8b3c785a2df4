//! Stores one shard's rows, its last applied entry, and its snapshots.
//!
//! The store has no WAL, because the Raft log already serves as one. Each write batch includes the id of its last
//! entry, so after a crash the flushed rows say exactly where replay must resume. A snapshot is a RocksDB checkpoint,
//! made of hard links. Installing a snapshot builds a new database (a generation) beside the old one and switches to it
//! by atomically replacing the `LIVE` file, so a crash leaves either all the old rows or all the new ones.
//!
//! Files in `state/<shard>/`: `LIVE` contains the name of the generation in use; `gen-<n>/` is a database; `snap-<n>/` is a complete
//! snapshot; `tmp-<n>/` is incomplete and removed at the next start.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use proto::everstep::peer::v1 as peer;
use rocksdb::WriteOptions;
use statemachine::{Format, tables};

use super::cached_payloads::CachedPayloads;
use super::checkpoint::{HashCache, write_manifest};
use super::generation::{Generation, RemovableDirectory};
use super::options::{batch_with_room, create_dir, sync_dir};
use super::{
    Checkpoint, DiskState, DiskWaits, LogId, ReadView, Resources, SnapshotReceiver, StoreError, failpoint, file_hash,
    log_rows, metric,
};

/// Prefix of the store's own keys. All keys of the state machine sort before it.
pub(super) const META_PREFIX: &[u8] = &[0xff; 4];
pub(super) const META_APPLIED: &[u8] = &[0xff, 0xff, 0xff, 0xff, 1];
const META_MEMBERSHIP: &[u8] = &[0xff, 0xff, 0xff, 0xff, 2];
const META_HASHES: &[u8] = &[0xff, 0xff, 0xff, 0xff, 3];
const META_TERMS: &[u8] = &[0xff, 0xff, 0xff, 0xff, 4];
pub(super) const META_SLOTS: &[u8] = &[0xff, 0xff, 0xff, 0xff, 5];
pub(super) const FIRST_GENERATION: &str = "gen-1";
pub(super) const LIVE: &str = "LIVE";

/// What Raft stores beside a shard's rows, in its own encoding. In a write, `None` keeps the stored value.
#[derive(Debug, Clone, Default)]
pub struct Meta {
    /// The membership in force.
    pub membership: Option<Bytes>,
    /// The running hash at recent entries.
    pub hashes: Option<Bytes>,
    /// The first and last entries of recent terms.
    pub terms: Option<Bytes>,
}

impl Meta {
    pub fn update(&mut self, written: Self) {
        self.membership = written.membership.or(self.membership.take());
        self.hashes = written.hashes.or(self.hashes.take());
        self.terms = written.terms.or(self.terms.take());
    }
}

/// How far a state store has applied and flushed the log.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    /// The last applied entry.
    pub applied: Option<LogId>,
    pub meta: Meta,
    /// The last applied entry whose rows are on disk. Entries after it are replayed from the log after a crash.
    pub durable: Option<LogId>,
    /// Log bytes applied since the last flush.
    pub unflushed_bytes: u64,
    /// Time at which the first entry since the last flush was applied.
    pub unflushed_since: Option<Instant>,
}

/// A checkpoint whose files are linked, but which has no hashes and manifest yet.
pub struct UnfinishedCheckpoint {
    number: u64,
    pub(super) directory: PathBuf,
    progress: Progress,
    format: Format,
}

pub struct StateStore {
    directory: PathBuf,
    pub(super) resources: Resources,
    generation: RwLock<Arc<Generation>>,
    pub(super) progress: Mutex<Progress>,
    /// Held while a batch is written and while a checkpoint's files are linked, so that a checkpoint ends at a known entry.
    pub(super) write_lock: Mutex<()>,
    /// Held while a snapshot is completed or installed, which hashes and syncs files and may take long.
    snapshot_lock: Mutex<()>,
    /// The newest complete snapshot. This lock is never held while waiting for the disk.
    pub(super) newest: Mutex<Option<Arc<Checkpoint>>>,
    pub(super) hashes: HashCache,
    cached_payloads: CachedPayloads,
    /// Replaced generations and snapshots, whose last holders will remove their directories.
    replaced: Mutex<Vec<Weak<dyn Send + Sync>>>,
    /// Number for the next directory. Numbers are never reused while the process runs.
    next_number: AtomicU64,
}

impl StateStore {
    /// Opens or creates the store in `directory`, and removes incomplete directories that a crash has left.
    pub fn open(directory: &Path, resources: &Resources) -> Result<Self, StoreError> {
        let io = |error: std::io::Error| StoreError::io("opening a state store", error);
        create_dir(directory).map_err(io)?;
        let live = live_generation(directory)?;
        let (current, highest) = clean(directory, &live).map_err(io)?;
        let generation = Arc::new(Generation::open(directory.join(&live), resources)?);
        let progress = read_progress(&generation)?;
        let hashes = HashCache::default();
        if let Some(current) = &current {
            hashes.reset_to(current).map_err(io)?;
        }
        Ok(Self {
            directory: directory.to_path_buf(),
            resources: resources.clone(),
            generation: RwLock::new(generation),
            progress: Mutex::new(progress),
            write_lock: Mutex::default(),
            snapshot_lock: Mutex::default(),
            newest: Mutex::new(current.map(Arc::new)),
            hashes,
            cached_payloads: CachedPayloads::default(),
            replaced: Mutex::default(),
            next_number: AtomicU64::new(highest + 1),
        })
    }

    pub fn waits(&self) -> &DiskWaits {
        &self.resources.waits
    }

    pub fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    /// Returns a consistent view of the rows after the last batch.
    pub fn read_view(&self) -> ReadView {
        ReadView::new(self.generation())
    }

    /// Writes the rows changed by the entries up to `applied`, and `applied` itself, in one batch. Durable only after a flush.
    pub fn write<B: AsRef<[u8]>>(
        &self,
        rows: impl IntoIterator<Item = (B, Option<B>)>,
        applied: LogId,
        meta: Meta,
        log_bytes: u64,
    ) -> Result<(), StoreError> {
        let io = |error: std::io::Error| StoreError::io("writing a state store", error);
        let rows: Vec<_> = rows.into_iter().collect();
        let size =
            |(key, value): &(B, Option<B>)| key.as_ref().len() + value.as_ref().map_or(0, |value| value.as_ref().len());
        let bytes = rows.iter().map(size).sum();
        let mut batch = batch_with_room(rows.len() + 1, bytes + meta.hashes.as_ref().map_or(0, Bytes::len));
        for (key, value) in &rows {
            if key.as_ref().starts_with(META_PREFIX) {
                return Err(StoreError::corrupt("row", "its key is in the store's own range"));
            }
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
        batch.put(META_APPLIED, log_rows::encode_log_id(applied));
        for (key, value) in
            [(META_MEMBERSHIP, &meta.membership), (META_HASHES, &meta.hashes), (META_TERMS, &meta.terms)]
        {
            value.iter().for_each(|value| batch.put(key, value));
        }
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        if cfg!(feature = "bug-apply-nonatomic") {
            // Planted bug: last-applied is written on its own, just before the rows.
            let applied = log_rows::encode_log_id(applied);
            let written = self.generation().db.put_opt(META_APPLIED, applied, &options);
            written.map_err(|error| StoreError::io("writing a state store", error))?;
        }
        failpoint::hit("apply.before_write").map_err(io)?;
        let write_lock = self.write_lock.lock();
        let generation = self.generation();
        let sequence = generation.db.latest_sequence_number() + 1;
        for (key, _) in rows.iter().filter(|(_, value)| value.is_some()) {
            generation.queue_heads.add(key.as_ref(), sequence);
        }
        let shard_row_key = tables::shard_row_key();
        if let Some((_, value)) = rows.iter().rfind(|(key, _)| key.as_ref() == shard_row_key) {
            generation.note_shard_row(value.as_ref().map(B::as_ref), sequence);
        }
        let deleted = rows.iter().filter(|(_, value)| value.is_none()).map(|(key, _)| key.as_ref());
        generation.deleted.count(&generation.db, deleted, bytes);
        generation.db.write_opt(batch, &options).map_err(|error| StoreError::io("writing a state store", error))?;
        {
            let mut progress = self.progress.lock();
            progress.applied = Some(applied);
            progress.meta.update(meta);
            progress.unflushed_bytes += log_bytes;
            progress.unflushed_since.get_or_insert_with(Instant::now);
        }
        drop(write_lock);
        failpoint::hit("apply.after_write").map_err(io)
    }

    /// Makes everything applied so far durable.
    pub fn flush(&self) -> Result<(), StoreError> {
        let io = |error: std::io::Error| StoreError::io("flushing a state store", error);
        let before = self.progress();
        if before.applied == before.durable {
            return Ok(());
        }
        failpoint::hit("state.before_flush").map_err(io)?;
        let started = Instant::now();
        self.generation().db.flush().map_err(|error| StoreError::io("flushing a state store", error))?;
        self.generation().settle_if_simulated()?;
        if let Err(error) = self.generation().adapt_blob_collection() {
            tracing::warn!(%error, "cannot switch the collection of blob files; the next flush will try again");
        }
        #[cfg(any(test, feature = "testing"))]
        super::test_disk::synced(&self.directory);
        failpoint::hit("state.after_flush").map_err(io)?;
        metrics::histogram!(metric::STATE_FLUSH_SECONDS).record(started.elapsed().as_secs_f64());
        let mut progress = self.progress.lock();
        progress.durable = progress.durable.max(before.applied);
        progress.unflushed_bytes = progress.unflushed_bytes.saturating_sub(before.unflushed_bytes);
        progress.unflushed_since = (progress.applied > progress.durable).then(Instant::now);
        Ok(())
    }

    /// Adapts automatic compactions to the free disk space.
    pub fn adapt_compactions(&self, disk: DiskState) -> Result<(), StoreError> {
        self.generation().adapt_compactions(disk)
    }

    /// Returns the size of the store's files, without those that only its snapshot has.
    pub fn file_bytes(&self) -> u64 {
        self.generation().file_bytes()
    }

    /// Estimates the bytes of deleted data in the store's files that automatic compactions will not free.
    pub fn deleted_bytes(&self) -> u64 {
        self.generation().deleted.get()
    }

    /// Rewrites the store's files without the deleted rows. Writes go on meanwhile.
    pub fn compact(&self) -> Result<(), StoreError> {
        self.flush()?;
        self.generation().compact().map_err(|error| StoreError::io("compacting a state store", error))
    }

    /// Returns the newest complete snapshot.
    pub fn checkpoint(&self) -> Option<Arc<Checkpoint>> {
        self.newest.lock().clone()
    }

    /// Starts a snapshot by hard-linking the files of everything applied so far into a new directory. Writes are
    /// blocked during the final flush and the linking, so most rows are flushed beforehand.
    pub fn begin_checkpoint(&self) -> Result<UnfinishedCheckpoint, StoreError> {
        let io = |error: std::io::Error| StoreError::io("building a snapshot", error);
        self.flush()?;
        let number = self.number();
        let directory = self.directory.join(format!("tmp-{number}"));
        failpoint::hit("state.before_checkpoint").map_err(io)?;
        let _write_lock = self.write_lock.lock();
        self.flush()?;
        rocksdb::checkpoint::Checkpoint::new(&*self.generation().db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(&directory))
            .map_err(|error| StoreError::io("building a snapshot", error))?;
        let shard = tables::shard_row(&self.read_view()).map_err(|fault| StoreError::corrupt("row", fault))?;
        Ok(UnfinishedCheckpoint { number, directory, progress: self.progress(), format: shard.format })
    }

    /// Hashes a checkpoint's files and makes it the newest snapshot. If a newer snapshot was installed meanwhile,
    /// discards the checkpoint and returns that snapshot.
    pub fn finish_checkpoint(&self, unfinished: UnfinishedCheckpoint) -> Result<Arc<Checkpoint>, StoreError> {
        let io = |error: std::io::Error| StoreError::io("building a snapshot", error);
        let _snapshot_lock = self.snapshot_lock.lock();
        // Planted bug: the snapshot claims to include entries that were applied later, and so the log purges them.
        let progress = if cfg!(feature = "bug-purge-past-flush") { self.progress() } else { unfinished.progress };
        if let Some(newer) = self.checkpoint().filter(|newest| newest.last() > progress.applied) {
            fs_err::remove_dir_all(&unfinished.directory).map_err(io)?;
            return Ok(newer);
        }
        let scan = || super::verification::scan(&unfinished.directory, &self.resources, &Default::default());
        let manifest = peer::SnapshotManifest {
            last: progress.applied.map(|id| peer::LogId { term: id.term, leader: id.leader, index: id.index }),
            membership: progress.meta.membership.unwrap_or_default(),
            terms: progress.meta.terms.unwrap_or_default(),
            files: self
                .hashes
                .list(&unfinished.directory, file_hash::function_for(unfinished.format), scan)
                .map_err(io)?,
            is_checked: true,
        };
        write_manifest(&unfinished.directory, &manifest)?;
        failpoint::hit("state.after_checkpoint").map_err(io)?;
        let path = self.directory.join(format!("snap-{}", unfinished.number));
        fs_err::rename(&unfinished.directory, &path).and_then(|()| sync_dir(&self.directory)).map_err(io)?;
        #[cfg(any(test, feature = "testing"))]
        super::test_disk::synced(&self.directory);
        let checkpoint = Arc::new(Checkpoint::new(RemovableDirectory::new(path), manifest));
        self.cached_payloads.release_old(self.checkpoint().as_deref(), &checkpoint);
        self.replace_newest(checkpoint.clone());
        Ok(checkpoint)
    }

    /// Prepares a directory for a snapshot from another node.
    pub fn receive(&self, manifest: peer::SnapshotManifest) -> Result<SnapshotReceiver, StoreError> {
        let directory = self.directory.join(format!("tmp-{}", self.number()));
        create_dir(&directory).map_err(|error| StoreError::io("receiving a snapshot", error))?;
        SnapshotReceiver::new(RemovableDirectory::new(directory), manifest, self.resources.clone())
    }

    /// Replaces all rows by those of `checkpoint`, and keeps it as the newest snapshot. Atomic even if the node crashes meanwhile.
    pub fn install(&self, checkpoint: &Arc<Checkpoint>) -> Result<(), StoreError> {
        let io = |error: std::io::Error| StoreError::io("installing a snapshot", error);
        let _snapshot_lock = self.snapshot_lock.lock();
        let number = self.number();
        let name = format!("gen-{number}");
        let path = self.directory.join(&name);
        failpoint::hit("install.before_links").map_err(io)?;
        checkpoint.link_to(&path).map_err(io)?;
        failpoint::hit("install.after_links").map_err(io)?;
        let kept = self.directory.join(format!("snap-{number}"));
        let temporary = self.directory.join(format!("tmp-{number}"));
        checkpoint.link_to(&temporary).map_err(io)?;
        write_manifest(&temporary, checkpoint.manifest())?;

        let write_lock = self.write_lock.lock();
        failpoint::hit("install.before_marker").map_err(io)?;
        write_live(&self.directory, &name).map_err(io)?;
        failpoint::hit("install.after_marker").map_err(io)?;
        let generation = Arc::new(Generation::open(path, &self.resources)?);
        let progress = read_progress(&generation)?;
        if progress.applied != checkpoint.last() {
            return Err(StoreError::corrupt(
                "snapshot",
                format!("its rows end at {:?}, but its manifest says {:?}", progress.applied, checkpoint.last()),
            ));
        }
        *self.progress.lock() = progress;
        let old = std::mem::replace(&mut *self.generation.write(), generation);
        drop(write_lock);
        old.retire();
        self.note_replaced(old);
        self.hashes.reset_to(checkpoint).map_err(io)?;
        fs_err::rename(&temporary, &kept).and_then(|()| sync_dir(&self.directory)).map_err(io)?;
        #[cfg(any(test, feature = "testing"))]
        super::test_disk::synced(&self.directory);
        let kept = Checkpoint::new(RemovableDirectory::new(kept), checkpoint.manifest().clone());
        self.replace_newest(Arc::new(kept));
        Ok(())
    }

    /// Replaces the newest snapshot. The old one's files are removed by its last holder, after the lock is released.
    fn replace_newest(&self, checkpoint: Arc<Checkpoint>) {
        let old = self.newest.lock().replace(checkpoint);
        if let Some(old) = old {
            old.retire();
            self.note_replaced(old);
        }
    }

    fn note_replaced(&self, old: Arc<dyn Send + Sync>) {
        let mut replaced = self.replaced.lock();
        replaced.retain(|older| older.strong_count() > 0);
        replaced.push(Arc::downgrade(&old));
    }

    /// Returns whether a read view or a snapshot of this store is held anywhere.
    pub fn has_readers(&self) -> bool {
        Arc::strong_count(&self.generation.read()) > 1
            || self.newest.lock().iter().any(|newest| Arc::strong_count(newest) > 1)
            || self.replaced.lock().iter().any(|old| old.strong_count() > 0)
    }

    fn number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn generation(&self) -> Arc<Generation> {
        self.generation.read().clone()
    }
}

pub(super) fn read_progress(generation: &Generation) -> Result<Progress, StoreError> {
    let get = |key| generation.db.get(key).map_err(|error| StoreError::io("reading a state store", error));
    let applied = get(META_APPLIED)?.map(|value| log_rows::decode_log_id(&value)).transpose()?;
    let get = |key| get(key).map(|value| value.map(Bytes::from));
    let meta = Meta { membership: get(META_MEMBERSHIP)?, hashes: get(META_HASHES)?, terms: get(META_TERMS)? };
    Ok(Progress { applied, meta, durable: applied, unflushed_bytes: 0, unflushed_since: None })
}

/// Returns the name of the generation in use. Fails if `LIVE` is damaged, because the real one would be removed as a leftover.
fn live_generation(directory: &Path) -> Result<String, StoreError> {
    let (io, path) = (|error| StoreError::io("opening a state store", error), directory.join(LIVE));
    let stored = match fs_err::read(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        read => Some(String::from_utf8_lossy(&read.map_err(io)?).trim().to_owned()),
    };
    let live = stored.clone().unwrap_or_else(|| FIRST_GENERATION.to_owned());
    let names =
        fs_err::read_dir(directory).map_err(io)?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let generations = Vec::from_iter(names.filter(|name| name.starts_with("gen-")));
    let is_new = generations.is_empty() && live == FIRST_GENERATION;
    if !is_new && !generations.contains(&live) {
        let why = format!("{} does not name a database; replace this node", path.display());
        return Err(StoreError::corrupt("state store", why));
    }
    if stored.is_none() {
        write_live(directory, &live).map_err(io)?;
    }
    Ok(live)
}

/// Makes `name` the generation in use, atomically.
fn write_live(directory: &Path, name: &str) -> std::io::Result<()> {
    let temporary = directory.join("LIVE.tmp");
    fs_err::write(&temporary, name)?;
    fs_err::File::open(&temporary)?.sync_all()?;
    fs_err::rename(&temporary, directory.join(LIVE))?;
    sync_dir(directory)
}

/// Removes everything except the live generation and the newest complete snapshot. Returns that snapshot, and the highest number of any
/// directory.
fn clean(directory: &Path, live: &str) -> std::io::Result<(Option<Checkpoint>, u64)> {
    let mut newest: Option<Checkpoint> = None;
    let mut highest = 1;
    for entry in fs_err::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some((kind, number)) = name.split_once('-') else { continue };
        highest = highest.max(number.parse().unwrap_or(0));
        match (kind, Checkpoint::open(&entry.path())) {
            _ if name == live => {}
            ("snap", Some(found)) => {
                let is_newer = newest.as_ref().is_none_or(|newest| newest.last() < found.last());
                let older = if is_newer { newest.replace(found) } else { Some(found) };
                if let Some(older) = older {
                    older.retire();
                }
            }
            ("gen" | "snap" | "tmp", _) => fs_err::remove_dir_all(entry.path())?,
            (_, _) => {}
        }
    }
    Ok((newest, highest))
}
