//! Locates everything in the cluster (nodes, the slot map, shard leaders) and routes operations and reads there.
//!
//! ```text
//!   api, effects ─► Router ──propose──► leader here:  TimeAndSeed + Limits + Op ─► raft::Group
//!                     │                 elsewhere:    peer stream `Proposals` ─► that node's ClusterService
//!                     ├────read────► barrier (ReadIndex, coalesced) ─► wait applied here ─► local ReadView
//!                     ▼
//!                 Directory: nodes, the slot map, leaders, rows of the local replicas
//!
//!   bootstrap ─► groups 0..=N, the cluster record, the slot map, the first namespaces
//!   balance   ─► spreads leaderships over the nodes       drain ─► hands them over before this node stops
//!   members   ─► adds, removes and replaces nodes         admin ─► serves operators' requests
//!   health    ─► reports nodes and shards that have been unavailable for some seconds
//!   lifecycle ─► decides when a node that Kubernetes runs joins, creates a cluster and stops
//!   failed_entries ─► lets the replicas agree on an entry that none of them can apply
//!   survival  ─► says which losses of nodes, zones and regions the cluster survives
//!   access, succession ─► tell the shards their slots; seal the cluster for a switch to its standby
//!   time_zones ─► brings the latest time zone database to every data shard
//! ```
//!
//! This folder never decides the outcome of an op, and treats other folders' ops as opaque: the state machine's
//! `op_metadata` says what routing needs to know. It never holds state that cannot be read again from the system shard,
//! which every node replicates. An op is retried with the same op id until its deadline: the caller sees an election as
//! latency, not as an error.

mod access;
mod admin;
mod at_risk;
mod backup_status;
mod balance;
mod bootstrap;
mod callers;
mod copies;
mod digests;
mod directory;
mod divergence;
mod drain;
mod error;
mod failed_entries;
mod health;
mod leader;
pub mod lifecycle;
mod members;
mod namespaces;
mod node_addresses;
mod origin;
mod peers;
mod problems;
mod proposal_client;
mod proposal_server;
#[cfg(test)]
mod proposal_stream_test;
mod quarantined;
mod read_barrier;
mod recover;
mod retries;
mod round_trips;
mod router;
mod row_versions;
mod service;
pub mod sessions;
mod slots;
mod standstill;
mod status;
pub mod succession;
pub mod survival;
mod target;
pub mod tasks;
mod test_delays;
mod test_partition;
mod time_zones;
mod verdict;

pub use admin::AdminService;
pub use balance::balance;
pub use bootstrap::{bootstrap, Bootstrap, BootstrapError};
pub use copies::CopyService;
pub use directory::Directory;
pub use drain::{drain, Draining};
pub use error::RouteError;
pub use everstep_base::clock::now;
pub use health::Troubles;
pub use leader::{LeaderHooks, Reservations};
pub use members::{has_planned_voters, says_removed};
pub use namespaces::{NamespaceError, Namespaces};
pub use peers::{Peer, Peers, Traffic};
pub use problems::{problems, NodeState, VOTERS_MIN};
pub use recover::Recovery;
pub use router::{Router, RouterOptions};
pub use row_versions::RowVersions;
pub use service::ClusterService;
pub use slots::SlotMap;
pub use standstill::Standstill;
pub use status::NodeMetadata;
pub use succession::Succession;
pub use target::{Buffered, Committed, Queries, QueryResults, Target, SYSTEM_SHARD};
