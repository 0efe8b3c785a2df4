//! Replicates shards with Raft. A [`Group`] is this node's replica of one shard, [`Groups`] are all of them over one log store.
//! Only this folder uses openraft.
//!
//! ```text
//!   Group::propose ─► openraft ─► log store (one fsync covers the appends of all shards) ─► callback: durable on this node
//!                        │  └──► network: log entries │ heartbeats and votes │ snapshots   (three connections per peer)
//!                    committed
//!                        └─► apply thread of the shard: statemachine::apply ─► one batch in its state store
//!                               ├─► Effects to the EffectSink
//!                               └─► Answer to the proposer
//! ```
//!
//! **Writes.** The leader appends a proposal to its log and sends it to the followers. It is committed once a majority of the voters
//! has it on disk, and `Group::propose` returns once the leader has applied it.
//!
//! **Reads** use Raft's ReadIndex. In `read_index`, the leader has a quorum confirm that it still
//! leads, and returns its commit index. A reader waits until a replica has applied that index (`wait_applied`) and then reads a
//! `read_view` of the rows.
//!
//! **Applying.** Each shard has one apply thread. It runs committed entries through the state machine, writes what they changed as
//! one batch, and only then publishes effects and answers. Followers without a [`Reader`] gather larger batches.
//!
//! Invariants:
//! * **Nothing is acknowledged before it is on disk**: neither an entry to the leader nor a vote to a candidate.
//! * **No read relies on a lease.** A leader that was replaced without noticing finds no quorum, and so returns no index.
//! * **Only the apply thread calls `statemachine::apply`, in log order.**
//! * **Rows and the id of the last applied entry are written in the same batch**, so that replay starts exactly where the rows end.
//! * **No replica passes an entry on its own.** A fault of this node stops the group here. At an entry that may fail everywhere, the
//!   replica waits until the others have agreed (`failed_entry`).
//! * **A committed entry is never replaced.** If a leader's log lacks one, this node stops and keeps its data (`divergence`).
//! * **openraft determines no stored or sent byte.** Entries, votes and memberships have our own encoding (`codec`), and no type of
//!   openraft leaves this folder.
//!
//! Ops are opaque here; of the shard's rows, this folder reads only the shard's time (`shard_time`).

pub mod applied_hash;
mod applier;
mod binary;
mod captures;
pub mod codec;
mod copy;
mod deferred_commit;
mod divergence;
mod early_election;
mod error;
mod failed_entry;
mod failing_deadlines;
mod flow_control;
mod group;
mod groups;
mod heartbeats;
mod identity;
mod leadership;
mod log;
mod log_hold;
mod log_repair;
mod machine;
mod maintenance;
pub mod metric;
mod network;
mod options;
mod outbound;
mod purge;
mod read_index;
mod rebuild;
mod recent_commits;
mod recent_rows;
mod reclaim;
mod recover;
mod removal;
mod server;
mod shard_time;
mod status;
mod transfer;
mod truncation;
mod types;
mod waiting_leader;

// The cluster simulation compiles this package as a module, beside a `storage` and a `periodic` of its own. So the code
// reaches these two through `crate::`, and the rest of this package through `super::`.
pub use binary::Binary;
pub use deferred_commit::Reader;
pub use divergence::too_old;
pub use error::{ChangeError, OpenError, ProposeError, ReadError};
pub use everstep_base::config::RaftConfig;
use everstep_base::{periodic, transport};
use everstep_storage as storage;
pub use failed_entry::{FailedEntry, Stage};
pub use group::{Applied, Group, Leadership, answer_timeout};
pub use groups::Groups;
pub use identity::{Identity, Origin};
pub use log_hold::{LogHold, LogHoldOptions};
pub use options::RaftOptions;
pub use outbound::{OutboundRequests, Paused, UnderWay};
pub use rebuild::Rebuild;
pub use recover::{LOG_READ_BYTES, Replica, StoppedNode, first_membership};
use statemachine::Effect;
pub use status::{FollowerStatus, GroupStatus};
pub use types::Command;

pub use crate::storage::{DiskState, ReadView, Work};

/// Receives the effects of applied entries. Called on the shard's apply thread, so implementations must return at once and do the
/// work elsewhere.
pub trait EffectSink: Send + Sync + 'static {
    /// Takes the effects of entries applied on this node, in log order: after their rows can be read, and before proposers and
    /// `wait_applied` return. `is_leader` is a hint: this node believed that it led. After a snapshot has replaced the shard's rows,
    /// the only effect is `ClusterChanged`.
    fn applied(&self, shard: u32, is_leader: bool, effects: Vec<Effect>);

    /// Reports a change of leadership. `Some(term)`: this node leads the shard in that term and has applied every entry of earlier
    /// terms, so its tables can be scanned for work. `None`: this node no longer leads.
    fn leadership(&self, shard: u32, term: Option<u64>);
}

/// Finds the other nodes of the cluster.
pub trait PeerDirectory: Send + Sync + 'static {
    /// Returns `host:port` of a node's peer server. A node without a known address counts as unreachable.
    fn address(&self, node: u64) -> Option<String>;

    /// Returns true while a test partitions this node from `node`.
    fn is_cut(&self, _node: u64) -> bool {
        false
    }

    /// Returns what opens connections to a node. The cluster simulation has its own network.
    fn opener(&self, _node: u64) -> transport::Open {
        transport::tcp()
    }
}

#[cfg(test)]
mod cluster_test;
#[cfg(test)]
mod crash_test;
#[cfg(test)]
mod damaged_snapshot_test;
#[cfg(test)]
mod deferred_commit_test;
#[cfg(test)]
mod failed_entry_test;
#[cfg(test)]
mod heartbeats_test;
#[cfg(test)]
mod log_repair_test;
#[cfg(test)]
mod lost_log_test;
#[cfg(test)]
mod network_test;
#[cfg(test)]
mod power_loss_test;
#[cfg(test)]
mod reclaim_test;
#[cfg(test)]
mod recover_test;
#[cfg(test)]
mod scripts_test;
#[cfg(test)]
mod short_disk_test;
#[cfg(test)]
mod stale_read_test;
#[cfg(test)]
mod stalled_disk_test;
#[cfg(test)]
mod suite_test;
#[cfg(test)]
mod test_kit;
