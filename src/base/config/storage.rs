//! The `[storage]` section.

use std::time::Duration;

/// Default disk reserve: space for everything that is still written after new work is refused. That is the memtables
/// (96 MiB), the log's WAL and the tables made from it (2 × 96 MiB) and one compaction (512 MiB), plus a quarter for
/// running workflows.
const DISK_RESERVE_BYTES: u64 = ((96 + 2 * 96 + 512) * 5 / 4) << 20;

setting::section! {
    /// Memory limits and flush intervals of a node's stores, for all shards together.
    pub struct StorageConfig: "storage." {
        /// Cache for blocks, indexes and filters read from files.
        cache_bytes: usize as "setting::amount" = 32 << 20, min 1 << 20;
        /// Write buffers (memtables) of all shards together.
        write_buffers_bytes: usize as "setting::amount" = 96 << 20, min 4 << 20;
        /// Memory for the newest log entries of each shard, from which followers are served.
        log_tail_bytes: usize as "setting::amount" = 8 << 20, min 1 << 20;
        /// Longest time that new rows stay in memory only. Limits the log to replay after a crash.
        flush_every: Duration as "setting::duration" = Duration::from_secs(30), min Duration::from_millis(1);
        /// Flush rows to files after this much new log, even before `flush_every`.
        flush_log_bytes: u64 as "setting::amount" = 64 << 20, min 1;
        /// With less free disk space than this, new work is refused with ResourceExhausted; running workflows, deletions and reads
        /// go on ([disk and files](disk-and-files.md)). Never more than half of the file system. Raise it by as much as you raise
        /// `write_buffers_bytes`.
        disk_reserve_bytes: u64 as "setting::amount" = DISK_RESERVE_BYTES;
    }
    computed {
        /// Maximum table files that all databases together keep open.
        table_files: u64 = 2560;
        /// Threads that flush and compact, for all databases together.
        background_jobs: i32 = 2;
        /// The number of logs for which memory is set aside. If splits make more, they share it.
        log_tails: u64 = 4;
    }
}
