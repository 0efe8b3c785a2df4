//! Stores everything on disk: the node's Raft log, one state store per shard, and snapshots. Only this folder uses RocksDB.
//!
//! ```text
//!   append, vote ─► ShardLog (newest entries also in memory, readable at once) ─► syncer thread: one batch, one fsync ─► callbacks
//!   apply ─► StateStore::write (no WAL; rows and last-applied in one batch) ─► flush ─► durable ─► the log may be purged
//!   snapshot: hard links of a flushed store + manifest
//!   install: links in a new directory ─► an atomic rename makes it the live one
//! ```
//!
//! Entries and rows are opaque bytes here, except that `queue_heads` asks which keys belong to queues, and `large_entries` and
//! snapshots depend on the format.
//!
//! Invariants:
//! * **Callbacks run only after the fsync that covers their write.** One fsync covers the writes of all shards.
//! * **A payload file is synced before a row names it**, and removed after the purge of its last entry is synced.
//! * **A failed write or fsync ends the process**, because the contents of the disk are then unknown (`fatal`).
//! * **Rows and last-applied are written in one batch.** Rows lost in a crash are rebuilt by replaying the log.
//! * **A log that has lost acknowledged entries is never opened again**: either it ends before its watermark
//!   (`log_watermark`), or a leader has noticed the loss (`log_marker`).

mod cached_payloads;
pub mod checkpoint;
mod database;
mod deleted_bytes;
pub mod disk;
mod disk_state;
mod entry;
mod error;
pub mod failpoint;
pub mod fatal;
mod file_checksums;
mod file_hash;
mod generation;
pub mod identity;
mod inherited;
mod large_entries;
mod log_batch;
mod log_marker;
pub mod log_rows;
mod log_store;
pub mod log_watermark;
pub mod metric;
mod options;
mod payload_files;
mod queue_heads;
mod read_view;
mod receive;
mod replica_directory;
mod restoring;
mod send;
mod shard_log;
mod split;
mod state_store;
mod stopped;
mod sync_record;
mod syncer;
mod tail;
pub mod truncated;
mod verification;
mod waits;
pub mod wal;

pub use checkpoint::Checkpoint;
pub use database::OpenDatabases;
pub use disk::{DiskWatch, reserve_on};
pub use disk_state::{DiskState, Work};
pub use entry::{LogEntry, LogId, Vote};
pub use error::StoreError;
pub use everstep_base::blocking;
pub use everstep_base::config::StorageConfig;
pub use file_hash::FileHash;
pub use identity::{identify, record_cluster, recorded_cluster};
pub use inherited::inherited;
pub use log_store::LogStore;
pub use log_watermark::LogWatermark;
pub use options::{Resources, background_jobs, state_stores_max};
pub use read_view::ReadView;
pub use receive::SnapshotReceiver;
pub use replica_directory::ReplicaDirectory;
pub use restoring::{RestoringDirectory, check_finished};
pub use send::SnapshotReader;
pub use shard_log::ShardLog;
pub use split::FIRST_ENTRY;
pub use state_store::{Meta, Progress, StateStore, UnfinishedCheckpoint};
pub use stopped::{StoppedNode, StoredLog};
pub use syncer::Done;
pub use waits::DiskWaits;

#[cfg(test)]
mod large_entries_test;
#[cfg(test)]
mod log_race_test;
#[cfg(test)]
mod log_store_test;
#[cfg(test)]
mod power_loss_test;
#[cfg(test)]
mod queue_heads_test;
#[cfg(test)]
mod state_store_test;
#[cfg(any(test, feature = "testing"))]
pub mod test_disk;
