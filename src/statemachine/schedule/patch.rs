//! Patches a schedule: triggers an action, adds backfills, pauses or unpauses.

use proto::everstep::schedule::v1::{Backfill, WaitingStart};
use proto::temporal::api::schedule::v1::SchedulePatch;

use super::{BACKFILLS_MAX, Schedule, advance, due, suspend};
use crate::op::{Done, answer};
use crate::reject::Decided;
use crate::time::nanos_of_timestamp;
use crate::{Context, Reject, Rule, checked};

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::PatchSchedule<'_>) -> Decided<answer::Kind> {
    let checked::PatchSchedule { namespace, request, .. } = op;
    let mut schedule = Schedule::load(ctx.txn, &namespace.id, &request.schedule_id)?;
    if schedule.seen_before(&ctx.op_id, &request.request_id) {
        return Ok(answer::Kind::Done(Done {}));
    }
    due::take(ctx, &mut schedule)?;
    apply(ctx, &mut schedule, &request.patch.clone().unwrap_or_default())?;
    if ctx.has(Rule::PatchKeepsSchedule) {
        schedule.row.last_event_time = ctx.now;
    }
    advance::advance(ctx, schedule)?;
    Ok(answer::Kind::Done(Done {}))
}

/// Applies a patch. The caller continues with [`advance::advance`].
pub fn apply(ctx: &mut Context<'_, '_>, schedule: &mut Schedule, patch: &SchedulePatch) -> Decided<()> {
    if !patch.pause.is_empty() {
        suspend::require_none(schedule)?;
        due::end_backfills(ctx, schedule);
    }
    if schedule.row.backfills.len() + patch.backfill_request.len() > BACKFILLS_MAX {
        return Err(Reject::failed_precondition("too many concurrent backfillers").into());
    }
    if let Some(trigger) = &patch.trigger_immediately {
        let time = trigger.scheduled_time.as_ref().map_or(ctx.now, nanos_of_timestamp);
        let overlap_policy = trigger.overlap_policy;
        schedule.wait(ctx, WaitingStart { nominal: time, due: time, overlap_policy, manual: true, backfilled: false });
    }
    schedule.row.backfills.extend(patch.backfill_request.iter().map(|request| Backfill {
        after: request.start_time.as_ref().map(nanos_of_timestamp).unwrap_or_default().saturating_sub(1),
        end: request.end_time.as_ref().map(nanos_of_timestamp).unwrap_or_default(),
        overlap_policy: request.overlap_policy,
    }));
    if !patch.pause.is_empty() {
        set_paused(ctx, schedule, true, &patch.pause)?;
    }
    if !patch.unpause.is_empty() {
        set_paused(ctx, schedule, false, &patch.unpause)?;
    }
    Ok(())
}

fn set_paused(ctx: &mut Context<'_, '_>, schedule: &mut Schedule, paused: bool, notes: &str) -> Decided<()> {
    if suspend::end(ctx, schedule).is_none() && schedule.is_paused() && !paused {
        due::resume(ctx, schedule)?;
    }
    notes.clone_into(&mut schedule.state().notes);
    schedule.state().paused = paused;
    schedule.row.conflict_token += 1;
    Ok(schedule.write_visible(ctx)?)
}
