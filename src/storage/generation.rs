//! One generation of a state store: an open database and its directory. Installing a snapshot creates a new generation.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use everstep_base::simulation;
use parking_lot::{Mutex, RwLock};
use rocksdb::{DB, Options};
use statemachine::tables::{Access, ShardRow};

use super::database::Database;
use super::deleted_bytes::DeletedBytes;
use super::options::{BLOB_FILES_COLLECTED, FLUSHES_PER_COMPACTION};
use super::queue_heads::QueueHeads;
use super::split::OwnSlots;
use super::{DiskState, DiskWaits, OpenDatabases, Resources, StoreError};

/// Percentage of garbage in the blob files above which compactions move live payloads out of old blob files.
const BLOB_GARBAGE_PERCENT_MAX: u64 = 20;

/// An open database. The files of an old generation are removed when its last reader drops it.
pub(super) struct Generation {
    // Fields are dropped in this order: the database is closed before its files are removed.
    pub(super) db: Database,
    pub(super) queue_heads: QueueHeads,
    pub(super) deleted: DeletedBytes,
    pub(super) own_slots: RwLock<Option<OwnSlots>>,
    /// The access in the shard row that was written last, and the sequence number from which it has been the same.
    pub(super) access: RwLock<Option<(Access, u64)>>,
    pub(super) waits: Arc<DiskWaits>,
    /// The highest number of a file that had no checksum and was never verified when the database was opened.
    pub(super) last_unchecked: Option<u64>,
    disk: Mutex<DiskState>,
    collects_blobs: Mutex<bool>,
    directory: RemovableDirectory,
}

impl Generation {
    fn new(db: Database, directory: PathBuf) -> Result<Self, StoreError> {
        Ok(Self {
            own_slots: RwLock::new(OwnSlots::read(&db)?),
            db,
            queue_heads: QueueHeads::default(),
            deleted: DeletedBytes::default(),
            access: RwLock::default(),
            waits: Arc::default(),
            last_unchecked: None,
            disk: Mutex::new(DiskState::Enough),
            collects_blobs: Mutex::new(false),
            directory: RemovableDirectory::new(directory),
        })
    }

    pub(super) fn open(directory: PathBuf, resources: &Resources) -> Result<Self, StoreError> {
        let db = DB::open(&resources.state_options(), &directory)
            .map_err(|error| StoreError::io("opening a state store", error))?;
        let (waits, last_unchecked) = (resources.waits.clone(), super::verification::last_unchecked(&directory));
        let generation = Self { waits, last_unchecked, ..Self::new(resources.databases.add(db), directory)? };
        generation.settle_if_simulated()?;
        Ok(generation)
    }

    /// Waits for compactions in a simulation, so that the files of a snapshot do not depend on the timing of threads.
    pub(super) fn settle_if_simulated(&self) -> Result<(), StoreError> {
        let settled = simulation::current().map_or(Ok(()), |_| self.db.wait_for_compact(&Default::default()));
        settled.map_err(|error| StoreError::io("compacting a state store", error))
    }

    /// Opens a stopped node's database read-only, without changing its files.
    pub(super) fn open_stopped(directory: PathBuf) -> Result<Self, StoreError> {
        let db = DB::open_for_read_only(&Options::default(), &directory, false)
            .map_err(|error| StoreError::io("opening a state store", error))?;
        Self::new(OpenDatabases::default().add(db), directory)
    }

    /// Notes the shard row of the batch that begins at `sequence`. Call it before that batch is written.
    pub(super) fn note_shard_row(&self, value: Option<&[u8]>, sequence: u64) {
        let access = value.and_then(|value| ShardRow::decode(value).ok()).map(|row| row.access);
        if self.access.read().map(|(known, _)| known) != access {
            *self.access.write() = access.map(|access| (access, sequence));
        }
    }

    /// Adapts compactions to the free disk space. While space is short, every flush is compacted, so that deletions
    /// free space at once. While it is critical, compactions are off.
    pub(super) fn adapt_compactions(&self, disk: DiskState) -> Result<(), StoreError> {
        let mut adapted_to = self.disk.lock();
        // Skip unchanged options, because RocksDB rewrites its options file whenever an option is set.
        if *adapted_to != disk {
            let flushes = if disk == DiskState::Enough { FLUSHES_PER_COMPACTION } else { 1 }.to_string();
            let is_disabled = (disk >= DiskState::Critical).to_string();
            self.db
                .set_options(&[
                    ("level0_file_num_compaction_trigger", &flushes),
                    ("disable_auto_compactions", &is_disabled),
                ])
                .map_err(|error| StoreError::io("adapting compactions", error))?;
            *adapted_to = disk;
            self.settle_if_simulated()?;
        }
        Ok(())
    }

    /// Enables blob garbage collection only while there is enough garbage. RocksDB would otherwise rewrite old blob
    /// files even if all their payloads are live.
    pub(super) fn adapt_blob_collection(&self) -> Result<(), rocksdb::Error> {
        let bytes = |property| self.db.property_int_value(property).map(Option::unwrap_or_default);
        let (garbage, all) = (bytes("rocksdb.live-blob-file-garbage-size")?, bytes("rocksdb.live-blob-file-size")?);
        let is_wanted = garbage * 100 > all * BLOB_GARBAGE_PERCENT_MAX;
        // A manual `compact` holds this lock for its entire run, and a flush must not wait for that.
        let Some(mut collects) = self.collects_blobs.try_lock() else { return Ok(()) };
        if *collects != is_wanted {
            self.db.set_options(&[("enable_blob_garbage_collection", &is_wanted.to_string())])?;
            *collects = is_wanted;
        }
        Ok(())
    }

    /// Rewrites all tables and blob files without their deleted rows.
    pub(super) fn compact(&self) -> Result<(), rocksdb::Error> {
        let collects = self.collects_blobs.lock();
        let collect = |is_on: bool, share: f64| {
            let (is_on, share) = (is_on.to_string(), share.to_string());
            self.db.set_options(&[
                ("enable_blob_garbage_collection", &is_on),
                ("blob_garbage_collection_age_cutoff", &share),
            ])
        };
        self.deleted.clear();
        collect(true, 1.0)?;
        let mut options = rocksdb::CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(rocksdb::BottommostLevelCompaction::ForceOptimized);
        self.db.compact_range_opt(None::<&[u8]>, None::<&[u8]>, &options);
        collect(*collects, BLOB_FILES_COLLECTED)
    }

    /// Returns the size of the tables and blob files.
    pub(super) fn file_bytes(&self) -> u64 {
        let bytes = |property| self.db.property_int_value(property).ok().flatten().unwrap_or_default();
        bytes("rocksdb.live-sst-files-size") + bytes("rocksdb.live-blob-file-size")
    }

    pub(super) fn path(&self) -> &Path {
        self.directory.path()
    }

    pub(super) fn retire(&self) {
        self.directory.retire();
    }
}

/// A directory that is removed on drop if it was retired before.
pub(super) struct RemovableDirectory {
    path: PathBuf,
    retired: AtomicBool,
}

impl RemovableDirectory {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, retired: AtomicBool::new(false) }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn retire(&self) {
        self.retired.store(true, Ordering::Release);
    }
}

impl Drop for RemovableDirectory {
    fn drop(&mut self) {
        if self.retired.load(Ordering::Acquire)
            && let Err(error) = fs_err::remove_dir_all(&self.path)
        {
            tracing::warn!(%error, "cannot remove an old directory; the next start will try again");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StorageConfig;

    #[test]
    fn payloads_are_moved_only_to_free_the_space_of_deleted_ones() {
        let directory = tempfile::tempdir().expect("a directory");
        let resources = Resources::new(StorageConfig::default());
        let generation = Generation::open(directory.path().to_owned(), &resources).expect("it opens");
        let db = &generation.db;
        let compact = || {
            generation.adapt_blob_collection().expect("the option is set");
            let mut options = rocksdb::CompactOptions::default();
            options.set_bottommost_level_compaction(rocksdb::BottommostLevelCompaction::Force);
            db.compact_range_opt(None::<&[u8]>, None::<&[u8]>, &options);
        };
        let number = |property: &str| db.property_int_value(property).expect("it is known").expect("a number");
        for file in 0..30_u8 {
            for row in 0..4 {
                let payload: Vec<u8> = (0..8192).map(|_| rand::random()).collect();
                db.put([row, file], payload).expect("written");
            }
            db.flush().expect("flushed");
        }
        compact();
        assert_eq!(number("rocksdb.num-blob-files"), 30);
        let before = number("rocksdb.live-blob-file-size");
        for key in (0..30).flat_map(|file| [[0, file], [1, file], [2, file]]) {
            db.delete(key).expect("deleted");
        }
        (0..30).for_each(|_| compact());
        assert!(number("rocksdb.live-blob-file-size") < before / 2);
    }

    /// Flushes new rows and tombstones, and returns the number of tables that then wait for a compaction.
    fn uncompacted_after(generation: &Generation, rows: usize, tombstones: usize) -> u64 {
        let db = &generation.db;
        let key = |table: u8| [[table; 8], rand::random()].concat();
        (0..rows).for_each(|_| db.put(key(1), b"value").expect("written"));
        (0..tombstones).for_each(|_| db.delete(key(2)).expect("deleted"));
        db.flush().expect("flushed");
        db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).expect("compacted");
        db.property_int_value("rocksdb.num-files-at-level0").expect("it is known").expect("a number")
    }

    #[test]
    fn a_flush_is_compacted_at_once_only_for_many_tombstones_or_for_disk_space() {
        let directory = tempfile::tempdir().expect("a directory");
        let resources = Resources::new(StorageConfig::default());
        let generation = Generation::open(directory.path().to_owned(), &resources).expect("it opens");
        assert_eq!(uncompacted_after(&generation, 1000, 1000), 1);
        assert_eq!(uncompacted_after(&generation, 1000, 2000), 2);
        assert_eq!(uncompacted_after(&generation, 10, 100), 0, "mostly deletions");
        assert_eq!(uncompacted_after(&generation, 70_000, 70_000), 0, "too many for a scan");
        assert_eq!(uncompacted_after(&generation, 10, 10), 1);
        generation.adapt_compactions(DiskState::Low).expect("the options are set");
        assert_eq!(uncompacted_after(&generation, 10, 10), 0, "space is short");
        generation.adapt_compactions(DiskState::Enough).expect("the options are set");
        assert_eq!(uncompacted_after(&generation, 10, 10), 1);
    }

    #[test]
    fn tables_are_left_as_they_are_until_compactions_are_allowed() {
        let directory = tempfile::tempdir().expect("a directory");
        let resources = Resources::new(StorageConfig::default());
        let generation = Generation::open(directory.path().join("gen-1"), &resources).expect("it opens");
        let tables = || generation.db.property_int_value("rocksdb.num-files-at-level0").expect("a number");
        generation.adapt_compactions(DiskState::Critical).expect("paused");
        for number in 0..20_u8 {
            generation.db.put(b"key", [number]).expect("written");
            generation.db.flush().expect("flushed");
        }
        assert_eq!(tables(), Some(20));
        generation.adapt_compactions(DiskState::Enough).expect("they go on");
        generation.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).expect("compacted");
        assert!(tables() < Some(8), "{:?}", tables());
    }
}
