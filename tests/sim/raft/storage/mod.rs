//! Replaces the server's `src/storage` by logs and rows in memory that know what a crash leaves of them. There are no threads, files or
//! RocksDB; `src/storage/*_test.rs` and `src/raft/crash_test.rs` test the real ones.
//!
//! ```text
//!   ShardLog ─► queue ─► syncer (a task): written ── after the duration of a sync ─► durable ─► callbacks
//!   StateStore::write ─► a version of the rows ── flush ─► durable
//!   a power cut keeps durable data and any prefix of the rest;  a killed process loses only rows that were not flushed
//! ```

pub mod blocking;
mod checkpoint;
pub mod disk;
pub mod fatal;
mod log;
mod log_watermark;
mod options;
mod rows;
mod state;
mod syncer;

pub use checkpoint::{Checkpoint, SnapshotReader, SnapshotReceiver};
pub use everstep_storage::{
    DiskState, DiskWaits, FIRST_ENTRY, LogEntry, LogId, Meta, ReplicaDirectory, StorageConfig, StoreError, Vote, Work,
    metric,
};
pub use log::{LogStore, ShardLog};
pub use log_watermark::LogWatermark;
pub use options::{DiskWatch, Resources};
pub use rows::ReadView;
pub use state::{StateStore, UnfinishedCheckpoint};
pub use syncer::Done;

/// Does nothing, because all simulated nodes always run the same version.
pub fn inherited(_directory: &std::path::Path, _log: &ShardLog, _program: &str) -> Result<Option<LogId>, StoreError> {
    Ok(None)
}
