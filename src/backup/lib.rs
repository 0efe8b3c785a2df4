//! Backups of a whole cluster, to a folder or a bucket, while it runs.
//!
//! ```text
//!   nodes ── snapshots, log entries ─► Copies ─► Storage ─► restore ─► data directory of a new cluster
//!            (`cluster::BackupSource`)               ├─► standby ─► the log of a standby cluster
//!                                                   └─► list, verify, prune
//! ```
//!
//! A backup holds snapshots of every shard and the log after them, like a follower that lags behind. This allows
//! point-in-time recovery: to restore a moment, each shard installs an earlier snapshot and applies its entries up to
//! that time. The shards need no coordination to be consistent with each other. Every entry has a time, and a message
//! between shards is never applied with a time before it was sent, nor removed from the sender's outbox with a time
//! before it was applied.
//!
//! [`StoredCluster::ranges`] alone decides which moments can be restored. Code that finds a damaged object removes it
//! from the `StoredCluster` and calls `ranges` again.
//!
//! Backups are incremental: copying to the same storage again adds only new data. Two processes may copy at once,
//! because they write the same entries.

mod archiver;
mod catalog;
mod checks;
mod checksum;
mod copies;
mod encryption;
mod kept;
mod later_exports;
mod lineage;
mod log_copy;
pub mod log_segment;
mod metadata;
pub mod objects;
mod problem;
mod prune;
pub mod ranges;
mod rebuild;
mod recovery;
mod repair;
mod restore;
mod snapshot_copy;
mod source;
mod spread;
mod standby;
#[cfg(test)]
mod test_storage;
mod unchecked;
mod verify;

pub use archiver::archive;
pub use catalog::{StoredCluster, knows, select, stored_clusters};
pub use copies::{Copies, Gap};
pub use encryption::{open, open_existing, open_own, source_keys};
pub use everstep_objectstore::{Keys, Storage};
pub use later_exports::LaterExports;
pub use problem::{Lead, Problem};
pub use prune::{Pruned, delete, prune};
pub use ranges::{TimeRange, format_time};
pub use recovery::{LaterLog, goes_on};
pub use restore::{RestoreOptions, Restored, describe_successor, restore};
pub use source::{ClusterTime, Source, checks_snapshots};
pub use spread::rebuild_own_shards;
pub use standby::{Fence, Succeeded, Switch, claim_for_recovery, follow, later_members, refuse_rival};
pub use verify::{Rehearsal, Verified, rehearse, verify};
