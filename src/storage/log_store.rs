//! The node's log store: one RocksDB database with the Raft logs and votes of all shards, and the thread that writes
//! it.
//!
//! The shards share one WAL, so a single fsync covers the appends of them all (`syncer`). Each shard accesses its part
//! through a `ShardLog`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use everstep_base::simulation::{self, Simulator};
use parking_lot::Mutex;
use rocksdb::{ColumnFamilyDescriptor, DB, IteratorMode, Options};

use super::database::Database;
use super::large_entries::LargeEntries;
use super::log_marker::{DIVERGED, LOST};
use super::log_rows::{ENTRIES, META, family};
use super::options::create_dir;
use super::syncer::{self, Queue};
use super::truncated::Truncated;
use super::{Resources, ShardLog, StoreError, fatal, log_marker, sync_record, wal};

/// The log of all shards of a node.
pub struct LogStore {
    directory: PathBuf,
    db: Arc<Database>,
    queue: Arc<Queue>,
    tail_bytes_max: Arc<AtomicUsize>,
    shards: Mutex<BTreeMap<u32, Arc<ShardLog>>>,
    syncer: Mutex<Option<JoinHandle<()>>>,
    compacts: AtomicBool,
    pub truncated: Truncated,
}

impl LogStore {
    /// Opens or creates the log in `directory`. Fails if the log is damaged, because acknowledged entries may be missing.
    pub fn open(directory: &Path, resources: &Resources) -> Result<Arc<Self>, StoreError> {
        log_marker::check(directory, DIVERGED)?;
        Self::open_with(directory, resources, simulation::current())
    }

    /// Opens the log of a node that is not running, even if it has diverged. The caller may block until a write is done.
    pub fn open_offline(directory: &Path, resources: &Resources) -> Result<Arc<Self>, StoreError> {
        Self::open_with(directory, resources, None)
    }

    fn open_with(
        directory: &Path,
        resources: &Resources,
        simulator: Option<&'static dyn Simulator>,
    ) -> Result<Arc<Self>, StoreError> {
        create_dir(directory).map_err(|error| StoreError::io("log directory", error))?;
        log_marker::check(directory, LOST)?;
        let db = resources.databases.add(open_database(directory, resources)?);
        let truncated = Truncated::open(directory.parent().unwrap_or(directory));
        let truncated = truncated.map_err(|error| StoreError::io("truncated entries", error))?;
        let mut large = LargeEntries::open(&db)?;
        let (db, queue) = (Arc::new(db), Arc::new(Queue::new(resources.waits.clone(), simulator.is_some())));
        let syncer = if let Some(simulator) = simulator {
            tokio::spawn(syncer::simulate(simulator, db.clone(), large, queue.clone()));
            None
        } else {
            let (db, queue) = (db.clone(), queue.clone());
            let thread = std::thread::Builder::new().name("log-sync".to_owned());
            let started = thread.spawn(move || syncer::run_or_stop(&db, &mut large, &queue));
            Some(started.map_err(|error| StoreError::io("starting the log thread", error))?)
        };
        let tail_bytes_max = resources.log_tail_bytes.clone();
        Ok(Arc::new(Self {
            directory: directory.to_path_buf(),
            db,
            queue,
            tail_bytes_max,
            shards: Mutex::default(),
            syncer: Mutex::new(syncer),
            compacts: AtomicBool::new(true),
            truncated,
        }))
    }

    /// Returns the log of a shard, which is empty if the node never had one.
    pub fn shard(&self, shard: u32) -> Result<Arc<ShardLog>, StoreError> {
        let mut shards = self.shards.lock();
        if let Some(log) = shards.get(&shard) {
            return Ok(log.clone());
        }
        let log = ShardLog::open(shard, self.db.clone(), self.queue.clone(), self.tail_bytes_max.clone())?;
        shards.insert(shard, log.clone());
        Ok(log)
    }

    /// Returns the shards that have a log or a tombstone.
    pub fn stored_shards(&self) -> Result<BTreeSet<u32>, StoreError> {
        let mut shards = BTreeSet::new();
        for row in self.db.iterator_cf(family(&self.db, META)?, IteratorMode::Start) {
            let (key, _) = row.map_err(|error| StoreError::io("reading the log", error))?;
            shards.extend(key.first_chunk().copied().map(u32::from_be_bytes));
        }
        Ok(shards)
    }

    /// Returns whether the log is known to have all that the process which began at `started` has synced, and fails if
    /// it is known not to. Must run before any write.
    pub fn is_as_left_by(&self, started: i64) -> Result<bool, StoreError> {
        sync_record::check(&self.directory, started, self.db.latest_sequence_number())
    }

    /// Lets the next process on this machine ask `is_as_left_by`.
    pub fn record_syncs(&self, started: i64) -> std::io::Result<()> {
        self.queue.record.lock().publish(&self.directory, started)
    }

    /// Returns the median time of the last syncs; zero before the first one.
    pub fn sync_time(&self) -> Duration {
        self.queue.sync_time()
    }

    /// Switches automatic compactions on or off.
    pub fn allow_compactions(&self, allowed: bool) -> Result<(), StoreError> {
        // Skip an unchanged option, because RocksDB rewrites its options file whenever an option is set.
        if self.compacts.swap(allowed, Ordering::Relaxed) == allowed {
            return Ok(());
        }
        self.db
            .set_options_cf(family(&self.db, ENTRIES)?, &[("disable_auto_compactions", &(!allowed).to_string())])
            .map_err(|error| StoreError::io("switching compactions", error))
    }

    /// Frees the space that purged entries still take up, in the WAL and in table files that also hold live entries.
    pub fn compact(&self) -> Result<(), StoreError> {
        let (entries, meta) = (family(&self.db, ENTRIES)?, family(&self.db, META)?);
        let flushed = self.db.flush_cf(entries).and_then(|()| self.db.flush_cf(meta));
        flushed.map_err(|error| StoreError::io("flushing the log", error))?;
        if self.compacts.load(Ordering::Relaxed) {
            let mut options = rocksdb::CompactOptions::default();
            options.set_bottommost_level_compaction(rocksdb::BottommostLevelCompaction::ForceOptimized);
            self.db.compact_range_cf_opt(entries, None::<&[u8]>, None::<&[u8]>, &options);
        }
        Ok(())
    }

    /// Stops the process and marks the log, so that it is never opened again. This affects all shards, because they share the WAL.
    pub fn forbid_reopening(&self, why: &str) -> ! {
        self.stop_with(&[LOST], why)
    }

    /// Stops the process and marks the log, so that only a recovery opens it again.
    pub fn stop_diverged(&self, why: &str) -> ! {
        self.stop_with(&[DIVERGED, LOST], why)
    }

    /// Lets a diverged node start again, once it has become a cluster of its own.
    pub fn forget_divergence(&self) -> Result<(), StoreError> {
        [LOST, DIVERGED].iter().try_for_each(|marker| super::identity::remove_note(&self.directory, marker))
    }

    fn stop_with(&self, markers: &[&str], why: &str) -> ! {
        if let Err(error) = markers.iter().try_for_each(|marker| log_marker::set(&self.directory, marker, why)) {
            fatal::stop("the log", format!("{why}; cannot mark the log as damaged: {error}"));
        }
        fatal::stop("the log", why)
    }

    /// Writes everything that is queued and ends the syncer thread. Later writes are refused.
    pub fn close(&self) {
        self.queue.stop();
        let syncer = self.syncer.lock().take();
        if let Some(syncer) = syncer
            && syncer.join().is_err()
        {
            fatal::stop("the log thread", "it panicked");
        }
        self.queue.discard();
    }
}

fn open_database(directory: &Path, resources: &Resources) -> Result<DB, StoreError> {
    let open = || {
        let mut meta_options: Options = resources.log_family_options();
        meta_options.set_write_buffer_size(1 << 20);
        let families = [
            ColumnFamilyDescriptor::new("default", meta_options.clone()),
            ColumnFamilyDescriptor::new(ENTRIES, resources.log_family_options()),
            ColumnFamilyDescriptor::new(META, meta_options),
        ];
        DB::open_cf_descriptors(&resources.log_options(directory), directory, families)
    };
    let opened = match open() {
        Err(error) if error.kind() == rocksdb::ErrorKind::Corruption => {
            let is_cut = wal::cut_unfinished_write(directory)
                .map_err(|error| StoreError::io("repairing the log's WAL", error))?;
            if is_cut { open() } else { Err(error) }
        }
        opened => opened,
    };
    opened.map_err(not_opened)
}

/// Converts an error from opening the log database. RocksDB reports a directory locked by another process only in the
/// message text.
fn not_opened(error: rocksdb::Error) -> StoreError {
    let why = error.to_string();
    let taken = ["While lock file", "lock hold by current process"].iter().any(|text| why.contains(text));
    StoreError::io(
        "opening the log",
        if taken { "another everstep process is using this data directory".to_owned() } else { why },
    )
}

impl Drop for LogStore {
    fn drop(&mut self) {
        self.close();
    }
}
