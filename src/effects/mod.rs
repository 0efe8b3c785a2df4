//! Executes the effects of committed ops: the work of a shard's leader after a commit, and the notification of waiting
//! calls on every node.
//!
//! ```text
//!   raft::machine ─► EffectDispatcher
//!     on every replica:  Watchers (long polls), caches of the system shard
//!     on the leader:     DeadlineSet      ─► deadlines   ─► propose Tick when a deadline is due
//!                        TaskReady        ─► ready_tasks ─► matching.offer
//!                        OutboxReady      ─► outbox      ─► propose Deliver to the target's shard, then AckOutbox
//!                        CallbackReady    ─► callbacks   ─► HTTP request, then propose SettleCallback
//!                        BatchReady       ─► `src/batches` ─► propose the operation for each target
//!                        NamespaceChanged ─► sweep       ─► propose changes of its runs (system shard)
//!                        without effects:    queries     ─► wait for a run's next workflow task
//!                                            postings    ─► propose index entries for runs older than the index of lists
//! ```
//!
//! An Effect is a hint and may be lost. Everything here is soft state: `recover` builds it from the tables when this
//! node becomes the leader of a shard, and drops it when the leadership ends. Regular scans of the tables find work
//! whose Effect was lost. This folder never writes state except by proposing an op.

mod backlog;
pub mod callbacks;
mod deadlines;
mod dispatcher;
pub mod json;
mod outbox;
mod postings;
mod queries;
mod queue_homes;
mod ready_tasks;
mod recover;
mod reservations;
mod sweep;
mod task_proposals;
mod task_source;
mod watch;

pub use backlog::report_backlogs;
pub use callbacks::CallbackCaller;
pub use dispatcher::{DispatcherParts, EffectDispatcher, LEADERSHIPS_MAX};
pub use queries::QueryRegistry;
pub use queue_homes::QueueHomes;
pub use recover::{lead_shards, BatchProcessor, LeaderContext, LedShard};
pub use reservations::PollerReservations;
pub use task_proposals::{TaskProposer, TaskRequest, TASK_REQUESTS_MAX};
pub use task_source::ReadyTaskSource;
pub use watch::{Progress, Watch, Watchers};
