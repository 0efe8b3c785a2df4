//! The deterministic state machine, with which every replica applies its shard's log entries.
//!
//! ```text
//!   Proposal { TimeAndSeed, Op } ──► apply(&mut Txn) ──► Outcome { Answer, Effects }
//!                                   │
//!                          decide: Op + rows ─► events | Reject
//!                          evolve: event ─► rows, as soon as it is recorded
//! ```
//!
//! The state machine depends only on the stored rows and the proposal: it has no clock, randomness, I/O, threads or
//! hash-ordered maps. The current time is the proposal's time, and never goes backwards within a shard. New ids are
//! derived from the proposal's seed. The work of each entry is bounded by a [`budget`].
//!
//! An op can fail in two ways. A [`Reject`] is a refusal that is the same on every replica; whatever the op has written
//! is rolled back. (Some refused requests change a run on purpose, for example by failing its workflow task. Such an op
//! succeeds with `answer::Kind::Reject` as its answer, and its writes stay.) A [`Fault`] or a panic stops the replica,
//! so that it does not diverge. If all replicas stop at the same entry, they agree to refuse that entry and continue
//! ([`quarantine`]).
//!
//! An [`Effect`] is a hint to the leader. No work is lost if effects are lost, because all state in memory can
//! be rebuilt from the tables.

#![cfg_attr(not(test), deny(clippy::string_slice, clippy::indexing_slicing))]

pub mod access;
pub mod activity;
pub mod apply;
pub mod archive;
pub mod batch;
pub mod budget;
pub mod callback;
pub mod checked;
pub mod child;
pub mod concurrency;
pub mod context;
pub mod deadline;
pub mod deployment;
pub mod duration;
pub mod effect;
pub mod external;
pub mod failure;
pub mod fault;
pub mod format;
pub mod kv;
mod legacy;
pub mod limits;
pub mod migration;
pub mod namespace;
pub mod nexus;
pub mod op_metadata;
pub mod outbox;
mod paging;
pub mod quarantine;
pub mod reject;
pub mod resync;
pub mod retention;
pub mod retry_policy;
pub mod rfc3339;
pub mod schedule;
pub mod settings;
pub mod slot;
pub mod split;
pub mod standalone;
pub mod standby;
pub mod system;
pub mod tables;
pub mod task_queue;
pub mod text;
pub mod time;
pub mod time_zones;
pub mod timer;
pub mod trouble;
pub mod txn;
pub mod update;
pub mod visibility;
pub mod workflow;

#[cfg(any(test, feature = "testing"))]
#[allow(clippy::string_slice, clippy::indexing_slicing, reason = "a wrong script should panic")]
pub mod testing;

pub use apply::{Outcome, apply, shard_row_for};
pub use context::Context;
pub use effect::{Effect, Ending, Labels, QueueKey, ScheduleEvent, TaskType};
pub use fault::Fault;
pub use format::{Format, Rule};
pub use kv::{Kv, MemoryKv};
pub use proto::everstep::op::v1 as op;
pub use proto::everstep::state::v1 as state;
pub use reject::Reject;
pub use slot::{SLOTS, slot_of};
pub use txn::Txn;
