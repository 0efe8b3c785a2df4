//! When a node without data may start, and when a pod may stop. An empty directory may be a new installation, a new disk, or a volume
//! that is not mounted yet, so it never founds a cluster by itself.
//!
//! ```text
//!   empty data directory ─► a cluster exists  ─► remove the member that had this address, take an unused id, join   (`entry`)
//!                        └► `everstep init`, and all nodes report that they are empty ─► create or restore one      (`init`)
//!   SIGTERM to a pod ─► serve until every shard has a quorum without this node                                      (`exit`)
//! ```
//!
//! Each node publishes its [`Phase`]. Before it creates a cluster or stops, it announces that intent, and only then
//! reads the other nodes' phases. If two nodes do so at the same time, at least one sees the other and waits.

mod entry;
mod exit;
mod init;
mod neighbours;
mod only_copy;
mod service;

pub use entry::{EmptyNode, Entry, is_successor, is_superseded, take_new_id};
pub use exit::{is_leaving, wait_until_dispensable};
pub use init::{check_all_empty, init};
pub use neighbours::Neighbours;
pub use only_copy::{check_if_obsolete, refuse_only_copy};
pub use proto::everstep::lifecycle::v1::Phase;
pub use service::{InitCall, LifecycleService, Waiting};

pub use super::superseded::give_up;
