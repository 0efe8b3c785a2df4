//! Backups of a whole cluster, to a folder or a bucket, while it runs.
//!
//! ```text
//!   nodes ── snapshots, log entries ─► Copies ─► Storage ─► restore ─► data directory of a new cluster
//!            (`cluster::CopyService`)               └─► list, verify, prune
//! ```
//!
//! A backup has snapshots of every shard and the log after them, like a follower that lags behind. So it restores any moment that its log
//! covers: each shard applies its entries up to that time. Each entry has a time, and a message between shards is neither received before
//! it was sent nor removed before it was received, so that the shards fit together.
//!
//! [`StoredCluster::ranges`] alone says which moments can be restored. Whatever finds an object to be damaged takes it out of the
//! `StoredCluster`, and asks again.
//!
//! Copying to the same storage again adds only what is new. Two processes may do it at once: they write the same entries.

mod archiver;
mod catalog;
mod checks;
mod copies;
mod http;
mod log_copy;
pub mod log_segment;
pub mod objects;
mod prune;
pub mod ranges;
mod rebuild;
mod repair;
mod restore;
mod snapshot_copy;
mod source;
mod storage;
mod verify;

pub use archiver::archive;
pub use catalog::{select, stored_clusters, Problem, StoredCluster};
pub use copies::{Copies, Gap};
pub use prune::{delete, prune, Pruned};
pub use ranges::{format_time, TimeRange};
pub use restore::{restore, RestoreOptions, Restored};
pub use source::Source;
pub use storage::Storage;
pub use verify::{rehearse, verify, Rehearsal, Verified};
