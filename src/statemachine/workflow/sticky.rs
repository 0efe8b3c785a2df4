//! Moves a run's workflow tasks off a sticky queue: on the worker's request, or because no worker polls that queue.

use super::{Run, stale_cache, task};
use crate::op::{Done, UnqueueTask, answer};
use crate::reject::Decided;
use crate::{Context, Reject, Rule, checked};

/// Handles a worker that evicted the run from its cache: the next task goes to the normal queue.
pub fn reset(ctx: &mut Context<'_, '_>, op: checked::ResetSticky<'_>) -> Decided<answer::Kind> {
    let namespace = op.namespace;
    let mut run = Run::load_open(ctx, &namespace.id, &op.workflow_id, &op.run_id)?;
    if op.evicts && ctx.has(Rule::IdleRunsDistrustCaches) {
        stale_cache::refresh(ctx, &mut run)?;
        run.finish(ctx)?;
    } else if run.row.sticky.take().is_some() {
        run.finish(ctx)?;
    }
    Ok(answer::Kind::Done(Done {}))
}

/// Moves a ready sticky task that no worker will take to the normal queue, with the whole history. The run stays
/// sticky, since the worker may come back.
pub fn unqueue(ctx: &mut Context<'_, '_>, op: &UnqueueTask) -> Decided<answer::Kind> {
    let wanted = op.task.clone().unwrap_or_default();
    let mut run = Run::load_open(ctx, &wanted.namespace_id, &wanted.workflow_id, &wanted.run_id)?;
    let waits = run
        .row
        .task
        .as_ref()
        .is_some_and(|task| task.started_event_id == 0 && task.sticky && task.queued && task.stamp == wanted.stamp);
    if !waits {
        return Err(Reject::workflow_task_not_found().into());
    }
    if ctx.has(Rule::UnqueuedTaskKeepsDeadline) {
        // The task keeps its sticky schedule-to-start timeout while it waits in the normal queue.
        task::unqueue(ctx, &mut run);
    } else {
        task::disarm(ctx, &mut run);
    }
    let normal = run.row.task_queue.clone();
    if let Some(task) = run.row.task.as_mut() {
        task.queue = normal;
        task.sticky = false;
    }
    run.finish(ctx)?;
    Ok(answer::Kind::Done(Done {}))
}
