//! Counts the running attempts of task queues that have a concurrency limit.
//!
//! A queue's tasks are spread over all data shards, so no shard can enforce the limit. Each shard only keeps its part
//! of the count, and the queue's home adds the parts up (`matching::concurrency`). The home marks the tasks that it
//! dispatches under a limit, so queues without a limit cost nothing here.

use super::owner::Owner;
use crate::op::TaskRef;
use crate::state::Activity;
use crate::tables::{self, RunKey};
use crate::{Context, Fault, Kv, Rule};

/// Counts an attempt that is about to start. The caller stores the activity's row.
pub(super) fn count(ctx: &mut Context<'_, '_>, owner: &impl Owner, activity: &mut Activity) {
    if ctx.has(Rule::QueueConcurrency) {
        activity.counted_in.clone_from(&activity.task_queue);
        add(ctx, owner, &activity.counted_in, 1);
    }
}

/// Takes an attempt that has ended out of the count, if it was counted. The caller stores the activity's row.
pub(super) fn uncount(ctx: &mut Context<'_, '_>, owner: &impl Owner, activity: &mut Activity) {
    let queue = std::mem::take(&mut activity.counted_in);
    if !queue.is_empty() {
        add(ctx, owner, &queue, -1);
    }
}

fn add(ctx: &mut Context<'_, '_>, owner: &impl Owner, queue: &str, change: i64) {
    let namespace_id = owner.metadata().namespace_id;
    let read = tables::running_tasks(ctx.txn, namespace_id, queue);
    let add = if ctx.has(Rule::Splits) { u64::wrapping_add_signed } else { u64::saturating_add_signed };
    let count = add(ctx.defer(read), change);
    tables::put_running_tasks(ctx.txn, namespace_id, queue, count);
}

/// Returns whether this shard has the task, and the task can still start.
pub fn is_ready(kv: &dyn Kv, task: &TaskRef) -> Result<bool, Fault> {
    let Some(run) = RunKey::new(&task.namespace_id, &task.workflow_id, &task.run_id) else { return Ok(false) };
    let activity = tables::activity(kv, run, task.scheduled_event_id)?;
    Ok(activity.is_some_and(|activity| activity.queued && activity.stamp == task.stamp))
}
