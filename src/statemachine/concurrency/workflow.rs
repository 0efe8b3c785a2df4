//! A run takes a place when its first workflow task starts, and frees it when it closes. Its successor takes the place
//! in that same entry.

use super::{ACTIVITIES, Fence, HeldPlace};
use crate::op::TaskRef;
use crate::reject::Decided;
use crate::state::Run as Row;
use crate::tables::HolderKey;
use crate::workflow::{Run, task};
use crate::{Context, Fault, Reject, Rule, activity, legacy};

/// Returns the place that a run needs if its type is limited.
pub fn place_for(run: &Row) -> HeldPlace {
    let key = run.priority.as_ref().map(|priority| priority.fairness_key.clone()).unwrap_or_default();
    HeldPlace { task_queue: run.task_queue.clone(), workflow_type: run.workflow_type.clone(), key }
}

pub(crate) fn fence(ctx: &Context<'_, '_>, run: &Row) -> Result<Option<Fence>, Fault> {
    fence_of_type(ctx, &run.namespace_id, &run.task_queue, &run.workflow_type)
}

pub(crate) fn fence_of_type(
    ctx: &Context<'_, '_>,
    namespace_id: &str,
    queue: &str,
    name: &str,
) -> Result<Option<Fence>, Fault> {
    match name {
        ACTIVITIES => Ok(None),
        _ => super::fence(ctx, namespace_id, queue, name),
    }
}

/// Returns whether a run's first workflow task has yet to move to the lane in which it waits for a place.
pub(crate) fn must_begin_waiting(ctx: &Context<'_, '_>, run: &Row) -> Result<bool, Fault> {
    let is_first = run.previous_started_event_id == 0
        && run.task.as_ref().is_some_and(|task| task.started_event_id == 0 && !task.sticky);
    Ok(is_first && run.place.is_none() && !run.awaits_place && fence(ctx, run)?.is_some())
}

/// Lets a run wait for a place if it needs one.
pub(crate) fn wait_if_limited(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    if must_begin_waiting(ctx, &run.row)? {
        task::unqueue(ctx, run);
        run.row.awaits_place = true;
    }
    if run.row.awaits_place && !ctx.has(Rule::CanceledWaitersRun) {
        legacy::canceled_waiters::end(ctx, run)?;
    }
    Ok(())
}

/// Ends the wait of a run whose task is about to start.
pub(crate) fn admit(ctx: &mut Context<'_, '_>, run: &mut Run, wanted: &TaskRef) -> Decided<()> {
    if !run.row.awaits_place {
        return Ok(());
    }
    if let Some(fence) = fence(ctx, &run.row)? {
        if !run.row.task.as_ref().is_some_and(|task| task.queued && super::passes(&fence, wanted, task.enqueues)) {
            return Err(Reject::workflow_task_not_found().into());
        }
        take(ctx, run)?;
    }
    task::unqueue(ctx, run);
    run.row.awaits_place = false;
    activity::hand_out_all(ctx, run)
}

/// Gives a new run the place that its predecessor has freed in this entry, if that is the one it needs.
pub(crate) fn inherit(ctx: &mut Context<'_, '_>, run: &mut Run, freed: Option<&HeldPlace>) -> Result<(), Fault> {
    match freed {
        Some(place) if *place == place_for(&run.row) && fence(ctx, &run.row)?.is_some() => take(ctx, run),
        _ => Ok(()),
    }
}

/// Like [`inherit`], for the run of a reset. Without a place it waits, although its history has workflow tasks.
pub(crate) fn inherit_or_wait(ctx: &mut Context<'_, '_>, run: &mut Run, freed: Option<&HeldPlace>) -> Decided<()> {
    inherit(ctx, run, freed)?;
    if run.row.place.is_none() && fence(ctx, &run.row)?.is_some() {
        run.row.awaits_place = true;
        activity::withhold_all(ctx, run)?;
    }
    Ok(())
}

/// Frees the place of a closed run.
pub(crate) fn free(ctx: &mut Context<'_, '_>, run: &mut Run) -> Result<(), Fault> {
    run.row.awaits_place = false;
    run.row.place.take().map_or(Ok(()), |place| super::free(ctx, &holder(run, *place)))
}

pub(super) fn take(ctx: &mut Context<'_, '_>, run: &mut Run) -> Result<(), Fault> {
    run.row.place = Some(super::take(ctx, holder(run, place_for(&run.row)), &run.row.workflow_id, false)?);
    Ok(())
}

fn holder(run: &Run, place: HeldPlace) -> HolderKey {
    HolderKey { namespace_id: run.row.namespace_id.clone(), place, run: run.key, scheduled_event_id: 0 }
}
