//! Workflow executions: one file per operation on them.
//!
//! ```text
//!   start, signal, cancel, …  ─┐
//!   start_task                 ├─► Run (a run being changed) ─ add/record ─► event ─► evolve ─► rows
//!   task_completed ─► commands ┘        │
//!                                       └─ finish: history batches, run row, visibility, ready task, effects
//! ```
//!
//! An op loads a [`Run`], adds events to it and calls [`Run::finish`]. Each event is applied to the run's rows as soon
//! as it is added (`evolve`), so later steps of the op see its result. Events that must not interrupt a running
//! workflow task are buffered (`buffer`) and enter the history when the task ends. Nothing here keeps state in memory
//! between ops.
//!
//! A *chain* is the sequence of runs that continue-as-new, retries and cron create from one start. The next run in a
//! chain is a run's *successor*. To *arm* a timer or timeout is to store its row in the deadline table.

pub mod buffer;
pub mod cleanup;
pub mod close;
pub mod commands;
pub mod continue_as_new;
pub mod cron;
pub mod delete;
pub mod events;
pub mod evolve;
pub mod external_payloads;
pub mod history_limits;
pub mod keywords;
pub mod next_run;
pub mod options;
pub mod pause;
pub mod pause_info;
pub mod problems;
pub mod request_cancel;
pub mod reset;
pub mod retention;
pub mod retried_calls;
pub mod run;
pub mod signal;
pub mod signal_with_start;
pub mod stale_cache;
pub mod start;
pub mod start_task;
pub mod sticky;
pub mod task;
pub mod task_completed;
pub mod task_failed;
pub mod terminate;
pub mod timeouts;
pub mod versions;

pub use run::Run;
