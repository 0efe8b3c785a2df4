//! Moves a ready task to another version's queue, after a change of routing.

use proto::everstep::deployment::v1::Reroute;

use super::Version;
use super::route::{self, Routes};
use crate::activity::owner::Owner;
use crate::reject::Decided;
use crate::standalone::{self, Execution};
use crate::tables::RunKey;
use crate::workflow::{Run, run, task};
use crate::{Context, Fault, Kv, TaskType, tables, task_queue};

pub(super) fn decide(ctx: &mut Context<'_, '_>, namespace_id: &str, task: &Reroute) -> Decided<()> {
    if !misrouted(ctx.txn, &*ctx, namespace_id, task)? {
        return Ok(());
    }
    if task.standalone {
        let execution = Execution::load(ctx, namespace_id, &task.workflow_id, &task.run_id)?;
        return move_activity(ctx, &execution, 0);
    }
    let mut run = Run::load(ctx, namespace_id, &task.workflow_id, &task.run_id)?;
    if task.task_type == TaskType::Activity as i32 {
        return move_activity(ctx, &run, task.scheduled_event_id);
    }
    task::unqueue(ctx, &mut run);
    run.finish(ctx)
}

/// Returns whether a task is ready, but waits for another version than the one that it is routed to now.
pub fn misrouted(kv: &dyn Kv, routes: &impl Routes, namespace_id: &str, task: &Reroute) -> Result<bool, Fault> {
    let of_activity = |key: RunKey, pinned: Option<&Version>| {
        let activity = tables::activity(kv, key, task.scheduled_event_id)?.filter(|activity| activity.queued);
        let Some(activity) = activity else { return Ok(false) };
        let routing = routes.routing(namespace_id, TaskType::Activity, &activity.task_queue)?;
        Ok(activity.queued_for != routing.for_activity(&task.workflow_id, pinned))
    };
    if task.standalone {
        let found = standalone::find(kv, namespace_id, &task.workflow_id, &task.run_id)?;
        return found.map_or(Ok(false), |(key, _)| of_activity(key, None));
    }
    let Some(run) = run::find(kv, namespace_id, &task.workflow_id, &task.run_id)?.filter(Run::is_open) else {
        return Ok(false);
    };
    if task.task_type == TaskType::Activity as i32 {
        return of_activity(run.key, route::pinned(&run.row));
    }
    let routed = route::of_workflow(routes, &run.row)?;
    Ok(run.row.task.as_ref().is_some_and(|task| task.queued && task.queued_for != routed))
}

fn move_activity(ctx: &mut Context<'_, '_>, owner: &impl Owner, scheduled_event_id: i64) -> Decided<()> {
    let key = owner.metadata().key;
    if let Some(mut activity) = tables::activity(ctx.txn, key, scheduled_event_id)? {
        task_queue::unqueue_activity(ctx, owner, &mut activity);
        task_queue::queue_activity(ctx, owner, &mut activity);
        tables::put_activity(ctx.txn, key, &activity);
    }
    Ok(())
}
