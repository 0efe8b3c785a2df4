//! Advances a schedule: starts the actions that are due, and sets the deadline for its next work.

use proto::Message;
use proto::everstep::schedule::v1::WaitingStart;

use super::{Schedule, action, due, overlap};
use crate::Context;
use crate::reject::Decided;
use crate::time::DAY;

/// How long a schedule without further actions is kept after its last event.
const RETENTION: i64 = 7 * DAY;
/// Approximate size of a start message without the workflow's definition.
const MESSAGE_BYTES_MIN: u64 = 512;

/// Queues the due actions, starts the workflows that the overlap policy allows, and stores the schedule. Deletes a
/// schedule that has no further actions once `RETENTION` has passed.
pub fn advance(ctx: &mut Context<'_, '_>, mut schedule: Schedule) -> Decided<()> {
    if schedule.is_deleted() {
        return schedule.remove(ctx);
    }
    if schedule.row.dormant || schedule.row.suspension.is_some() {
        schedule.store(ctx, 0);
        return Ok(());
    }
    let searched = due::take(ctx, &mut schedule)?.max(due::take_backfills(ctx, &mut schedule)?);
    start_waiting(ctx, &mut schedule)?;
    let wake = due::next_wake(ctx, &mut schedule, searched)?;
    let is_over = wake.is_none() && !schedule.is_paused() && !schedule.has_work();
    let expires = schedule.row.last_event_time.saturating_add(RETENTION);
    if is_over && expires <= ctx.now {
        return schedule.remove(ctx);
    }
    schedule.store(ctx, wake.unwrap_or(if is_over { expires } else { 0 }));
    Ok(())
}

/// Starts the waiting actions that the overlap policies let start now.
fn start_waiting(ctx: &mut Context<'_, '_>, schedule: &mut Schedule) -> Decided<()> {
    loop {
        let mut waiting = std::mem::take(&mut schedule.row.waiting);
        let is_busy = schedule.is_busy();
        // A paused or exhausted schedule drops its waiting actions when they could start, except triggers and
        // backfills.
        if !is_busy && !schedule.may_act() {
            waiting.retain(|start| start.manual);
        }
        if waiting.is_empty() {
            return Ok(());
        }
        let starts_max = due::starts_left(schedule).min(affordable_starts(ctx, schedule));
        let turn = overlap::turn(waiting, is_busy, starts_max, |policy| schedule.resolved(policy));
        schedule.row.waiting = turn.waiting;
        schedule.row.overlap_skipped += turn.skipped;
        let mut is_refused = false;
        for start in &turn.overlapping {
            is_refused |= !start_one(ctx, schedule, start, true)?;
        }
        if let Some(start) = &turn.alone {
            is_refused |= !start_one(ctx, schedule, start, false)?;
        }
        if let Some(ending) = turn.ending {
            action::end_running(ctx, schedule, ending)?;
        }
        // A refused start means that the schedule has used up its actions. Loop again: triggered actions may still
        // start.
        if !is_refused {
            return Ok(());
        }
    }
}

/// Returns how many workflows fit into one entry's budget, as each start message holds the workflow's input. The start
/// reports wake the schedule to start the rest.
fn affordable_starts(ctx: &Context<'_, '_>, schedule: &Schedule) -> usize {
    // A message is held in memory three times, and copying it may cost a step for every few bytes.
    let bytes = schedule.workflow().map_or(0, Message::encoded_len) as u64 + MESSAGE_BYTES_MIN;
    let part = ctx.txn.budget.size().part(8);
    usize::try_from((part.bytes / (3 * bytes)).min(part.steps / (bytes / 4))).unwrap_or(usize::MAX).max(1)
}

/// Starts an action. Returns false if the schedule is paused or has no actions left.
fn start_one(
    ctx: &mut Context<'_, '_>,
    schedule: &mut Schedule,
    start: &WaitingStart,
    overlapping: bool,
) -> Decided<bool> {
    let is_allowed = schedule.use_action(start);
    if is_allowed {
        action::start(ctx, schedule, start, overlapping)?;
    }
    Ok(is_allowed)
}
