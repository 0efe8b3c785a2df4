//! Backups of a whole cluster, to a folder or a bucket, while it runs.
//!
//! ```text
//!   nodes ── snapshots, log entries ─► Copies ─► Storage ─► restore ─► data directory of a new cluster
//!            (`cluster::CopyService`)               └─► list, verify, prune
//! ```
//!
//! A backup has snapshots of every shard and the log after them, like a follower that lags behind. So it restores any moment that its log
//! covers: each shard applies its entries up to that time. Each entry has a time, and a message between shards never arrives before it was
//! sent, so that the shards fit together.
//!
//! Copying to the same storage again adds only what is new. Two processes may do it at once: they write the same entries.

mod archiver;
mod copies;
mod http;
pub mod log_piece;
pub mod objects;
mod pace;
mod prune;
mod restore;
mod shard_copy;
mod source;
mod storage;
mod verify;

pub use archiver::archive;
pub use copies::Copies;
pub use objects::{stored_clusters, StoredCluster, TimeRange};
pub use prune::prune;
pub use restore::{restore, Restored};
pub use source::Source;
pub use storage::Storage;
pub use verify::{verify, Verified};
