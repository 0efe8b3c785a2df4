//! Replaces the definition of a schedule.

use super::{Schedule, advance, create, due, suspend};
use crate::op::{Done, answer};
use crate::reject::Decided;
use crate::{Context, Reject, checked};

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::UpdateSchedule<'_>) -> Decided<answer::Kind> {
    let checked::UpdateSchedule { namespace, request, .. } = op;
    let mut schedule = Schedule::load(ctx.txn, &namespace.id, &request.schedule_id)?;
    if schedule.seen_before(&ctx.op_id, &request.request_id) {
        return Ok(answer::Kind::Done(Done {}));
    }
    if !request.conflict_token.is_empty()
        && request.conflict_token != schedule.row.conflict_token.to_be_bytes().as_slice()
    {
        return Err(Reject::failed_precondition("mismatched conflict token").into());
    }
    suspend::require_none(&schedule)?;
    due::take(ctx, &mut schedule)?;
    let (spec, acted, was_paused) = (schedule.spec(), schedule.may_act(), schedule.is_paused());
    schedule.row.schedule = Some(create::with_defaults(ctx, request.schedule.clone()));
    if request.search_attributes.is_some() {
        schedule.row.search_attributes.clone_from(&request.search_attributes);
    }
    if request.memo.is_some() {
        schedule.row.memo.clone_from(&request.memo);
    }
    let has_new_spec = schedule.spec() != spec;
    if schedule.is_paused() && !was_paused {
        due::end_backfills(ctx, &mut schedule);
    }
    if has_new_spec {
        schedule.row.last_taken = None;
    }
    if !acted || has_new_spec {
        due::resume(ctx, &mut schedule)?;
    }
    schedule.row.update_time = ctx.now;
    schedule.row.last_event_time = ctx.now;
    schedule.row.conflict_token += 1;
    schedule.write_visible(ctx)?;
    advance::advance(ctx, schedule)?;
    Ok(answer::Kind::Done(Done {}))
}
