//! Schedules: start workflows at the times of a specification.
//!
//! A schedule is a row in the shard that its id hashes to, woken by a deadline. Each due time, trigger or backfill
//! becomes an action, which waits until the overlap policy lets it start a workflow. That workflow may be on another
//! shard, so the named arrows below are outbox messages.
//!
//! ```text
//!   deadline, trigger ──► waiting ── overlap policy ──► start
//!   or backfill                                           └─────Start────────► workflow: created
//!                         the start is counted ◄────────────────ReportStart─── ┘
//!                         a later action ends the workflow ─────Stop─────────► workflow: asked to cancel, or terminated
//!                         the next one can start ◄──────────────ReportClose─── the last run of its chain closed
//! ```
//!
//! Every change of a schedule ends with [`advance`], which does everything that can be done now and sets the deadline for
//! the rest.

mod action;
mod advance;
mod create;
mod delete;
mod due;
mod entity;
pub mod import;
mod overlap;
mod patch;
mod search;
pub mod spec;
pub mod suspend;
mod update;
pub mod workflow;

pub use due::upcoming;
pub use entity::{PAUSED, Schedule, is_open, is_starting, payload};
use proto::everstep::schedule::v1::{Op, op::Kind};

use crate::op::answer;
use crate::op_metadata::Purpose;
use crate::reject::{Decided, code};
use crate::tables::{DeadlineKey, RunKey};
use crate::{Context, Reject, Rule};

/// Maximum number of a schedule's waiting actions. Further actions are dropped and counted.
pub const WAITING_MAX: usize = 1000;
/// Number of started actions that a schedule shows.
pub const RECENT_MAX: usize = 10;
/// Maximum number of backfills in progress. A patch with more is refused.
pub const BACKFILLS_MAX: usize = 100;
/// Maximum size of the note that a patch sets (Temporal: ScheduleNotesSizeLimit).
pub const NOTES_BYTES_MAX: usize = 1000;

/// Applies a client's request to create, update, patch, delete, suspend or resume a schedule.
pub fn decide(ctx: &mut Context<'_, '_>, op: &Op) -> Decided<answer::Kind> {
    match &op.kind {
        Some(Kind::Create(op)) => create::decide(ctx, op.try_into()?),
        Some(Kind::Update(op)) => update::decide(ctx, op.try_into()?),
        Some(Kind::Patch(op)) => patch::decide(ctx, op.try_into()?),
        Some(Kind::Delete(op)) => delete::decide(ctx, op.try_into()?),
        Some(Kind::Suspend(_) | Kind::Resume(_)) if !ctx.has(Rule::SuspendedSchedules) => Err(unknown().into()),
        Some(Kind::Suspend(op)) => suspend::suspend(ctx, op.try_into()?),
        Some(Kind::Resume(op)) => suspend::resume(ctx, op.try_into()?),
        Some(Kind::Start(_) | Kind::Stop(_) | Kind::Ask(_) | Kind::ReportStart(_) | Kind::ReportClose(_)) => {
            Err(Reject::invalid_argument("this operation can only be delivered from an outbox").into())
        }
        None => Err(unknown().into()),
    }
}

/// Applies a message that an outbox delivered.
pub fn deliver(ctx: &mut Context<'_, '_>, message: &Op) -> Decided<()> {
    match &message.kind {
        // This shard is still on a format without schedules. The source sends the message again.
        _ if !ctx.has(Rule::Schedules) => Err(unknown().into()),
        Some(Kind::Start(message)) => workflow::start(ctx, message),
        Some(Kind::Stop(message)) => workflow::stop(ctx, message),
        Some(Kind::Ask(_)) if !ctx.has(Rule::Resync) => Err(unknown().into()),
        Some(Kind::Ask(message)) => workflow::report_again(ctx, message),
        Some(Kind::ReportStart(message)) => action::started(ctx, message),
        Some(Kind::ReportClose(message)) => action::closed(ctx, message),
        Some(Kind::Create(_) | Kind::Update(_) | Kind::Patch(_) | Kind::Delete(_)) => Err(unknown().into()),
        Some(Kind::Suspend(_) | Kind::Resume(_)) | None => Err(unknown().into()),
    }
}

/// Handles a due deadline.
pub fn fire(ctx: &mut Context<'_, '_>, key: &DeadlineKey) -> Decided<()> {
    let Some(mut schedule) = Schedule::stored(ctx.txn, key.run)? else { return Ok(()) };
    if schedule.row.wake_time != key.due {
        return Ok(());
    }
    schedule.row.wake_time = 0;
    advance::advance(ctx, schedule)
}

/// Asks for new reports about a schedule's open workflows, because shards have lost log entries.
pub fn ask_again(ctx: &mut Context<'_, '_>, key: RunKey) -> Decided<()> {
    let schedule = Schedule::stored(ctx.txn, key)?.filter(|schedule| !schedule.row.dormant);
    schedule.map_or(Ok(()), |schedule| action::ask_again(ctx, &schedule))
}

/// Computes a schedule's next time again, because the rules of time zones have changed.
pub fn replan(ctx: &mut Context<'_, '_>, key: RunKey) -> Decided<()> {
    let Some(mut schedule) = Schedule::stored(ctx.txn, key)?.filter(Schedule::has_named_zone) else { return Ok(()) };
    schedule.row.next_due = 0;
    advance::advance(ctx, schedule)
}

/// Deletes a schedule's rows, because its namespace is deleted.
pub fn remove(ctx: &mut Context<'_, '_>, key: RunKey) -> Decided<()> {
    match Schedule::stored(ctx.txn, key)? {
        Some(schedule) => schedule.remove(ctx),
        None => Ok(()),
    }
}

/// Classifies a schedule op as new work, running work or upkeep. On a nearly full disk, new work stops first.
pub fn purpose(op: &Op) -> Purpose {
    match &op.kind {
        Some(Kind::Create(_)) => Purpose::New,
        Some(Kind::Delete(_)) => Purpose::Upkeep,
        _ => Purpose::Running,
    }
}

fn unknown() -> Reject {
    Reject::new(code::UNIMPLEMENTED, "unknown operation on a schedule: this node may run an older version of Everstep")
}
