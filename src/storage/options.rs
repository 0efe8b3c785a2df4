//! RocksDB options of the log and of the state stores, and the resources that they share.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use everstep_base::platform::takes_direct_writes;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BlockBasedTablePinningTier, Cache, DBCompressionType, DBRecoveryMode,
    LogLevel, Options, WriteBatch, WriteBufferManager,
};

use super::{DiskWaits, OpenDatabases, StorageConfig, StoreError, file_checksums};

/// Returns the number of flush and compaction threads: one per core, but 2 to 4, because the disk reserve must have space for everything
/// that they write at the same time. A quarter of them flush, the others compact.
pub fn background_jobs(cores: usize) -> i32 {
    i32::try_from(cores.clamp(2, 4)).unwrap_or(2)
}

/// Returns for how many state stores this number of open table files is enough.
pub fn state_stores_max(table_files: u64) -> u64 {
    (table_files * 3 / 4 / TABLE_FILES_MIN).saturating_sub(1)
}

/// Values of at least this size are stored in blob files, smaller ones in tables.
const BLOB_BYTES_MIN: u64 = 4 << 10;
/// Fraction of the blob files, oldest first, that garbage collection rewrites. It can be small because payloads are
/// mostly deleted oldest first, which empties entire files.
pub(super) const BLOB_FILES_COLLECTED: f64 = 0.1;
/// Number of flushed tables of a state store that are compacted together.
pub(super) const FLUSHES_PER_COMPACTION: i32 = 8;
/// A state store's table file is compacted at once if it has this many tombstones among twice as many consecutive keys.
const TOMBSTONES_MAX: usize = 64 << 10;
/// RocksDB's own minimum for the open table files of a database.
const TABLE_FILES_MIN: u64 = 20;
/// Maximum open table files of one database.
const TABLE_FILES_MAX: u64 = 4096;

/// Resources shared by all databases of a node.
#[derive(Clone)]
pub struct Resources {
    pub config: StorageConfig,
    pub databases: OpenDatabases,
    pub waits: Arc<DiskWaits>,
    state_stores: Arc<AtomicU64>,
    /// Memory for the newest entries of each log.
    pub(super) log_tail_bytes: Arc<AtomicUsize>,
    cache: Cache,
    write_buffers: WriteBufferManager,
}

impl Resources {
    pub fn new(config: StorageConfig) -> Self {
        let cache = Cache::new_lru_cache(config.cache_bytes);
        let write_buffers = WriteBufferManager::new_write_buffer_manager(config.write_buffers_bytes, false);
        Self {
            log_tail_bytes: Arc::new(config.log_tail_bytes.into()),
            config,
            databases: OpenDatabases::default(),
            waits: Arc::default(),
            state_stores: Arc::new(AtomicU64::new(1)),
            cache,
            write_buffers,
        }
    }

    /// Limits compactions to one at a time, or allows as many as there are threads for. Applies to all databases of the process.
    pub fn compact_one_at_a_time(&self, one: bool) -> Result<(), StoreError> {
        let jobs = self.config.background_jobs;
        let mut threads = rocksdb::Env::new().map_err(|error| StoreError::io("limiting compactions", error))?;
        // RocksDB uses a quarter of the threads for flushes.
        threads.set_low_priority_background_threads(if one { 1 } else { jobs - (jobs / 4).max(1) });
        Ok(())
    }

    /// Sets the number of state stores among which the limit of open files is divided. Affects stores that are opened later.
    pub fn set_state_store_count(&self, count: u64) {
        if count > state_stores_max(self.config.table_files) {
            let shards = count;
            tracing::warn!(
                shards,
                "too few open files for this number of shards; raise `LimitNOFILE=` in the systemd unit, or `ulimit -n`"
            );
        }
        self.state_stores.store(count, Ordering::Relaxed);
        self.log_tail_bytes.store(
            self.config.log_tail_bytes / count.div_ceil(self.config.log_tails).max(1) as usize,
            Ordering::Relaxed,
        );
    }

    /// Returns how many table files each state store may keep open. The log gets a quarter of the total, and one
    /// store's share is kept spare, because a store is briefly open twice while it installs a snapshot.
    fn table_files_of_each(&self, state_stores: u64) -> u64 {
        self.config.table_files * 3 / 4 / (state_stores + 1)
    }

    /// Returns the options that all databases have in common.
    fn common_options(&self, table_files: u64) -> Options {
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_max_background_jobs(self.config.background_jobs);
        let table_files = table_files.clamp(TABLE_FILES_MIN, TABLE_FILES_MAX);
        options.set_max_open_files(i32::try_from(table_files).unwrap_or(i32::MAX));
        options.set_keep_log_file_num(2);
        options.set_max_log_file_size(1 << 20);
        options.set_log_level(LogLevel::Warn);
        options.set_stats_dump_period_sec(0);
        options.set_stats_persist_period_sec(0);
        options.set_arena_block_size(256 << 10);
        options.set_paranoid_checks(true);
        // Each database has a single writer.
        options.set_allow_concurrent_memtable_write(false);
        options.set_enable_write_thread_adaptive_yield(false);
        // Store large values in blob files, so that compactions do not rewrite them. Only state stores garbage-collect
        // blob files; a log's blob file disappears with its last entry.
        options.set_enable_blob_files(true);
        options.set_min_blob_size(BLOB_BYTES_MIN);
        options.set_blob_file_size(32 << 20);
        options
    }

    fn blocks(&self) -> BlockBasedOptions {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(&self.cache);
        blocks.set_cache_index_and_filter_blocks(true);
        blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
        blocks.set_format_version(5);
        blocks
    }

    fn state_blocks(&self) -> BlockBasedOptions {
        let mut blocks = self.blocks();
        blocks.set_bloom_filter(10.0, false);
        // A large store's indexes and filters do not fit in the cache. When partitioned, a cache miss reads 4 KiB
        // instead of a table's entire index or filter.
        blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        blocks.set_partition_filters(true);
        blocks
    }

    /// Returns options with which the state store in `directory` is read past the node's cache, and past the page cache if
    /// the file system allows that.
    pub(super) fn uncached_options(&self, directory: &Path) -> Options {
        let (mut options, mut blocks) = (self.common_options(TABLE_FILES_MIN), self.state_blocks());
        options.set_use_direct_reads(takes_direct_writes(directory));
        blocks.set_block_cache(&Cache::new_lru_cache(1 << 20));
        // Pinning makes RocksDB read a table's whole index and filter when it opens the table.
        blocks.set_partition_pinning_tier(BlockBasedTablePinningTier::All);
        options.set_block_based_table_factory(&blocks);
        options
    }

    /// Returns the options of the log in `directory`. The log tolerates an incomplete write at its end, which was never acknowledged, but
    /// does not open if anything before it is damaged.
    pub(super) fn log_options(&self, directory: &Path) -> Options {
        let mut options = self.common_options(self.config.table_files / 4);
        // Tables of the log are hardly ever read, so they need no place in the page cache.
        options.set_use_direct_io_for_flush_and_compaction(takes_direct_writes(directory));
        options.create_missing_column_families(true);
        options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        options.set_manual_wal_flush(true);
        options.set_max_total_wal_size(96 << 20);
        options
    }

    /// Returns the options of the log's column families, whose writer is never stalled.
    pub(super) fn log_family_options(&self) -> Options {
        // Keys begin with their shard, and ascend within it. So an insert can go on from that shard's last one.
        let hinted = self
            .common_options(self.config.table_files / 4)
            .get_options_from_string("memtable_insert_with_hint_prefix_extractor=capped:4");
        let mut options = hinted.expect("RocksDB has this option");
        options.set_write_buffer_size((self.config.write_buffers_bytes / 6).min(16 << 20));
        options.set_max_write_buffer_number(6);
        options.set_level_zero_file_num_compaction_trigger(8);
        options.set_level_zero_slowdown_writes_trigger(1 << 20);
        options.set_level_zero_stop_writes_trigger(1 << 20);
        options.set_soft_pending_compaction_bytes_limit(0);
        options.set_hard_pending_compaction_bytes_limit(0);
        options.set_compression_type(DBCompressionType::None);
        options.set_block_based_table_factory(&self.blocks());
        options
    }

    /// Returns a state store's options. It has no WAL: a crash loses unflushed rows, which are rebuilt from the log.
    pub(super) fn state_options(&self) -> Options {
        let mut options = self.common_options(self.table_files_of_each(self.state_stores.load(Ordering::Relaxed)));
        file_checksums::enable(&mut options);
        options.set_block_based_table_factory(&self.state_blocks());
        options.set_write_buffer_manager(&self.write_buffers);
        options.set_write_buffer_size((self.config.write_buffers_bytes / 3).min(32 << 20));
        options.set_max_write_buffer_number(3);
        // Use a memtable bloom filter, because each new workflow looks up rows that do not exist.
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(0.01);
        options.set_target_file_size_base(16 << 20);
        options.set_level_compaction_dynamic_level_bytes(true);
        // Run keys are random, so these two settings determine write amplification (docs/internals/storage-contract.md).
        options.set_level_zero_file_num_compaction_trigger(FLUSHES_PER_COMPACTION);
        options.set_max_bytes_for_level_multiplier(5.0);
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_blob_compression_type(DBCompressionType::Lz4);
        // These two apply while `Generation::adapt_blob_collection` has switched the collection on.
        options.set_blob_gc_force_threshold(0.5);
        options.set_blob_gc_age_cutoff(BLOB_FILES_COLLECTED);
        options.set_avoid_unnecessary_blocking_io(true);
        // Compact a table file at once if its tombstones would slow down scans, or if 80% of it is deletions. The
        // threshold must be above half: an ordinary flush is half tombstones of tasks and deadlines, and compacting it
        // would rewrite the entire next level.
        options.add_compact_on_deletion_collector_factory(2 * TOMBSTONES_MAX, TOMBSTONES_MAX, 0.8);
        options
    }
}

/// Returns a write batch preallocated for `rows` rows totalling `bytes`, because growing a batch copies it.
pub(super) fn batch_with_room(rows: usize, bytes: usize) -> WriteBatch {
    WriteBatch::with_capacity_bytes(bytes + 64 * (rows + 1))
}

/// Creates a directory and its missing parents, and syncs the directories that contain them.
pub(super) fn create_dir(path: &Path) -> std::io::Result<()> {
    let parent = match path.parent() {
        None => return Ok(()),
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
    };
    if !parent.is_dir() {
        create_dir(parent)?;
    }
    fs_err::create_dir_all(path)?;
    sync_dir(parent)
}

/// Syncs a directory, which makes its list of files durable.
pub(super) fn sync_dir(path: &Path) -> std::io::Result<()> {
    fs_err::File::open(path)?.sync_all()?;
    #[cfg(test)]
    tests::SYNCED.with_borrow_mut(|synced| synced.push(path.to_owned()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::path::PathBuf;

    use super::*;

    thread_local! {
        /// The directories that this thread has synced.
        pub(super) static SYNCED: RefCell<Vec<PathBuf>> = const { RefCell::new(Vec::new()) };
    }

    #[test]
    fn a_new_directory_and_those_above_it_survive_a_power_cut() {
        let root = tempfile::tempdir().expect("a directory");
        let (data, state) = (root.path().join("data"), root.path().join("data/state"));
        create_dir(&state.join("1")).expect("created");
        assert_eq!(SYNCED.take(), [root.path().to_owned(), data, state.clone()]);
        create_dir(&state.join("2")).expect("created");
        assert_eq!(SYNCED.take(), [state]);
    }
}
