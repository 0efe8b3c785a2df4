//! Executes the effects of committed ops: the work that a shard's leader does after a commit, and, on every node,
//! waking the requests that wait for a change.
//!
//! ```text
//!   raft::machine ─► EffectDispatcher
//!     on every replica:  Watchers (long polls), caches of the system shard
//!     on the leader:     DeadlineSet      ─► deadlines   ─► propose Tick when a deadline is due
//!                        TaskReady        ─► ready_tasks ─► matching.offer
//!                        OutboxReady      ─► outbox      ─► propose Deliver to the target's shard, then AckOutbox
//!                        CallbackReady    ─► callbacks   ─► HTTP request, then propose SettleCallback
//!                        NexusReady       ─► nexus       ─► a request to a worker or a URL, then propose its reply
//!                        BatchReady       ─► `src/batches` ─► propose the operation for each target
//!                        ArchiveFlushed   ─► `src/archive` ─► upload closed runs, then propose Settle
//!                        NamespaceChanged ─► sweep       ─► propose changes of its runs (system shard)
//!                        RoutingChanged   ─► deployments ─► propose copies of the routing, and moves of ready tasks
//!                        without effects:    queries     ─► wait for a run's next workflow task
//!                                            postings    ─► propose index entries for runs older than the list index
//!                                            trouble     ─► judge workers, note long waits, deliver the notices of hooks
//!                                            left_behind ─► after a loss of entries, delete the runs of deleted namespaces
//! ```
//!
//! An Effect is a hint and may be lost, so everything here is soft state. `recover` rebuilds that state from the tables
//! when this node becomes a shard's leader, and drops it when the leadership ends. Periodic table scans find work whose
//! Effect was lost. This folder changes stored state only by proposing ops.

mod backlog;
pub mod callbacks;
mod deadlines;
pub mod deployments;
mod dispatcher;
mod fences;
mod left_behind;
mod limits;
pub mod nexus;
mod outbound;
mod outbox;
mod passes;
mod postings;
mod queries;
mod queue_homes;
mod ready_tasks;
mod recover;
mod reservations;
mod running_tasks;
mod sweep;
mod task_proposals;
mod task_source;
mod trouble;
mod worker_commands;

pub use backlog::report_backlogs;
pub use callbacks::CallbackSender;
pub use dispatcher::{DispatcherParts, EffectDispatcher, LEADERSHIPS_MAX};
pub use nexus::NexusSender;
pub use queries::QueryRegistry;
pub use queue_homes::QueueHomes;
pub use recover::{LeaderContext, LedShard, ShardWork, lead_shards};
pub use reservations::PollerReservations;
pub use running_tasks::count_running_tasks;
pub use task_proposals::{TASK_REQUESTS_MAX, TaskProposer, TaskRequest};
pub use task_source::ReadyTaskSource;
pub use trouble::{HookSender, is_held, listen_to_workers};
