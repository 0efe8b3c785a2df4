//! Finds shards and their leaders, and routes ops and reads there.
//!
//! ```text
//!   api, effects ─► Router ──propose──► leader here:  TimeAndSeed + Limits + Op ─► raft::Group
//!                     │                 elsewhere:    peer stream `Proposals` ─► that node's ClusterService
//!                     ├────fetch───► replica here: barrier (ReadIndex, coalesced) ─► wait applied ─► ReadView
//!                     │                 none:         peer RPC `Read` ─► the same at the shard's leader
//!                     ▼
//!                 Directory: nodes, the slot map, leaders, rows of the local replicas
//! ```
//!
//! Routing never decides the outcome of an op, and treats ops as opaque: the state machine's `op_metadata` says what it
//! needs to know. An op is retried with the same op id until its deadline: the caller sees an election as latency, not
//! as an error.

pub(crate) mod callers;
pub(crate) mod directory;
pub(crate) mod error;
pub(crate) mod leader;
pub(crate) mod leader_hints;
pub(crate) mod namespaces;
mod node_addresses;
pub(crate) mod peers;
mod proposal_client;
pub(crate) mod proposal_server;
#[cfg(test)]
mod proposal_stream_test;
mod read_barrier;
pub(crate) mod read_only;
pub(crate) mod reads;
pub(crate) mod relay;
pub(crate) mod reservations;
mod retries;
pub(crate) mod router;
pub(crate) mod row_versions;
mod sealed_namespaces;
mod searches;
pub mod sessions;
pub(crate) mod slots;
pub(crate) mod target;
mod test_delays;
mod test_partition;
pub(crate) mod watch;
