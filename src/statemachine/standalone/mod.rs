//! Standalone activities: activities that a client starts without a workflow.
//!
//! ```text
//!   start ──► scheduled ──► started ──► closed ──► removed, when its retention ends
//!                 ▲            │
//!                 └── retried ─┘
//! ```
//!
//! An execution has no history. Its attempts use the same row, ready tasks and timeouts as a workflow's activities (see
//! [`crate::activity`]), with [`Execution`] as their `Owner`. A second row holds the status and outcome, and a third
//! the start request's parameters. Requests without a run id apply to the activity id's latest run.
//!
//! Pauses and resets (`control`), changes of options (`options`) and their effect on retries (`attempts`) have rules of
//! their own, as on Temporal.

mod attempts;
mod callbacks;
mod control;
mod end;
mod execution;
pub(crate) mod import;
mod list_entry;
pub mod options;
pub mod start;
mod task;
#[cfg(test)]
mod tests;

pub use execution::{Execution, find, is_open, missing};
pub use list_entry::activity_status;
use proto::everstep::standalone::v1::{Op, op};
pub use task::{decide as decide_task, has_task};

use crate::op::answer;
use crate::reject::Decided;
use crate::tables::{self, DeadlineKey, RunKey};
use crate::{Context, Fault, activity};

/// Entity number in the key of the deadline that removes a closed execution. Attempt deadlines use entity 0.
pub(crate) const REMOVAL: i64 = 1;

pub fn decide(ctx: &mut Context<'_, '_>, op: &Op) -> Decided<answer::Kind> {
    match &op.kind {
        Some(op::Kind::Start(op)) => start::decide(ctx, op.try_into()?),
        Some(op::Kind::RequestCancel(op)) => end::request_cancel(ctx, op.try_into()?),
        Some(op::Kind::Terminate(op)) => end::terminate(ctx, op.try_into()?),
        Some(op::Kind::Delete(op)) => end::delete(ctx, op.try_into()?),
        Some(op::Kind::Pause(op)) => control::pause(ctx, op.try_into()?),
        Some(op::Kind::Unpause(op)) => control::unpause(ctx, op.try_into()?),
        Some(op::Kind::Reset(op)) => control::reset(ctx, op.try_into()?),
        Some(op::Kind::UpdateOptions(op)) => options::update(ctx, op.try_into()?),
        None => Err(Fault::corrupt("standalone op", "unknown kind").into()),
    }
}

/// Handles a due deadline.
pub fn fire(ctx: &mut Context<'_, '_>, key: &DeadlineKey) -> Decided<()> {
    let Some(row) = tables::standalone(ctx.txn, key.run)? else { return Ok(()) };
    let execution = Execution::stored(ctx, key.run, row)?;
    if key.entity == REMOVAL {
        return end::expire(ctx, execution, key);
    }
    match activity::deadlines::due_activity(ctx, key)? {
        Some(attempt) => activity::deadlines::fire(ctx, execution, attempt),
        None => Ok(()),
    }
}

/// Deletes a standalone activity's rows, because its namespace is deleted.
pub fn remove(ctx: &mut Context<'_, '_>, key: RunKey) -> Decided<()> {
    let Some(row) = tables::standalone(ctx.txn, key)? else { return Ok(()) };
    let execution = Execution::stored(ctx, key, row)?;
    end::remove(ctx, execution)
}
