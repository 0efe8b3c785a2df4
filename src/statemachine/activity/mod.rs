//! Activities. Each pending activity is one row, and each operation on activities has its own file.
//!
//! ```text
//!                 schedule (a command)
//!                      │
//!                      ▼        start_task                answered, or out of time
//!      ┌──────────► ready ──────────────────► started ──────────────────────────► closed
//!      │               │                        │  ▲                               ▲
//!      │ backoff over  │ pause                  │  └─ heartbeat                    │
//!      │               ▼      unpause           │ may be retried                   │
//!   in backoff ──► paused ─────────► ready      │                                  │
//!      ▲                                        │                                  │
//!      └────────────────────────────────────────┘   cancelled or out of time before it started
//! ```
//!
//! The start of an attempt writes no event. `ActivityTaskStarted` is written together with the closing event, for the
//! last attempt only, so retries leave no trace in the history (golden: activity.retries_then_succeeds). All other
//! state is in the activity's row (`state::Activity`). Only the earliest due time of an activity has a deadline row. A
//! ready activity has a row in the ready table.

pub mod cancel;

pub mod control;
pub mod deadlines;
pub mod evolve;
pub mod finish;
pub mod heartbeat;
mod in_workflow;
pub mod lookup;
pub(crate) mod lost;
pub(crate) mod options;
pub mod owner;
pub mod schedule;
pub mod start;
mod texts;
pub(crate) mod transitions;
pub(crate) mod update_options;

#[cfg(test)]
mod tests;

use crate::reject::Decided;
use crate::state::Activity;
use crate::workflow::Run;
use crate::{Context, tables, task_queue};

/// The worker that is completing a workflow task, and can receive that task's activities in the response (eager
/// execution).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EagerTarget {
    pub identity: String,
    pub request_id: String,
    pub control_queue: String,
    pub worker: Option<crate::state::Worker>,
    pub version: Option<crate::deployment::Version>,
}

/// Removes the activities of a paused run from the ready table. Their deadlines stay.
pub fn withhold_all(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    if run.row.pending_activities == 0 {
        return Ok(());
    }
    for mut activity in tables::activities(ctx.txn, run.key)? {
        if activity.queued {
            task_queue::unqueue_activity(ctx, run, &mut activity);
            tables::put_activity(ctx.txn, run.key, &activity);
        }
    }
    Ok(())
}

/// Puts the activities that [`withhold_all`] removed back into the ready table, unless the run is paused.
pub fn hand_out_all(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    if run.row.pending_activities == 0 {
        return Ok(());
    }
    for mut activity in tables::activities(ctx.txn, run.key)? {
        let waits = !transitions::is_started(&activity) && activity.retry_due == 0 && activity.pause.is_none();
        if waits && !activity.queued {
            task_queue::queue_activity(ctx, run, &mut activity);
            tables::put_activity(ctx.txn, run.key, &activity);
        }
    }
    Ok(())
}

/// Makes all pending activities ready, in a run that a reset has rebuilt from events.
pub fn make_all_ready(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    for mut activity in tables::activities(ctx.txn, run.key)? {
        transitions::make_ready(ctx, run, &mut activity);
    }
    Ok(())
}

/// Removes the deadline and the ready row of an activity whose run has closed.
pub fn close(ctx: &mut Context<'_, '_>, run: &Run, mut activity: Activity) {
    cancel::tell_worker(ctx, run, &activity);
    transitions::release(ctx, run, &mut activity);
    tables::put_activity(ctx.txn, run.key, &activity);
}
