//! Concurrency limits: at most so many of a queue's activities, or of its workflows of one type, run at once
//! (docs/internals/adr/0019-concurrency-limits.md).
//!
//! The tasks are spread over all data shards, so no shard can enforce a limit. A shard records the *holders* of places,
//! in the entries that start and end them, and the queue's home adds them up (`matching::concurrency`). A shard's *fence*
//! lets a limited task start only if the home has dispatched it in the latest *epoch*. So a home that has begun an epoch
//! on all shards, and has counted afterwards, knows of every task that runs or can still start.

pub(crate) mod activity;
pub mod adopt;
pub mod lane;
pub mod limits;
#[cfg(test)]
mod tests;
pub mod workflow;

pub use proto::everstep::concurrency::v1::*;

use crate::op::{Done, TaskRef, answer};
use crate::reject::Decided;
use crate::system::calls::once;
use crate::tables::{self, HolderKey, RunKey};
use crate::{Context, Effect, Fault, Kv, QueueKey, Reject, Rule, TaskType};

/// The workflow type that stands for a queue's activities.
pub const ACTIVITIES: &str = "";

/// Returns the queue that has the limit for this workflow type.
pub fn queue_of(namespace_id: &str, name: &str, workflow_type: &str) -> QueueKey {
    let task_type = if workflow_type == ACTIVITIES { TaskType::Activity } else { TaskType::Workflow };
    QueueKey { namespace_id: namespace_id.into(), task_type, name: name.into() }
}

impl From<QueueKey> for Queue {
    fn from(QueueKey { namespace_id, task_type, name }: QueueKey) -> Self {
        Self { namespace_id, task_type: task_type as i32, name }
    }
}

pub fn queue_key(queue: Option<&Queue>) -> Option<QueueKey> {
    let Queue { namespace_id, task_type, name } = queue?.clone();
    Some(QueueKey { namespace_id, task_type: TaskType::from_number(task_type)?, name })
}

pub fn to_op(queue: &QueueKey, kind: op::Kind) -> crate::op::op::Kind {
    crate::op::op::Kind::Concurrency(Op { queue: Some(queue.clone().into()), kind: Some(kind) })
}

pub(crate) fn decide(ctx: &mut Context<'_, '_>, op: &Op) -> Decided<answer::Kind> {
    let parts = queue_key(op.queue.as_ref()).zip(op.kind.as_ref());
    let (queue, kind) = parts.ok_or_else(|| Reject::invalid_argument("the operation lacks its queue or its kind"))?;
    let stored = tables::fence(ctx.txn, &queue)?;
    let changed = match kind {
        op::Kind::Update(request) => return once(ctx, |ctx| limits::update(ctx, &queue, request)),
        op::Kind::Copy(copy) => (stored.as_ref().map(|fence| fence.version) == copy.replaces).then(|| {
            let before = stored.unwrap_or_default();
            let has_new_type = copy.workflow_types.iter().any(|limited| !before.workflow_types.contains(limited));
            Fence {
                queue: op.queue.clone(),
                version: copy.version,
                workflow_types: copy.workflow_types.clone(),
                is_adopting: before.is_adopting || has_new_type && ctx.has(Rule::LimitsAdoptRunningWork),
                ..Default::default()
            }
        }),
        &op::Kind::BeginEpoch(BeginEpoch { version, epoch, node }) => stored
            .filter(|fence| fence.version == version && fence.epoch < epoch && !fence.is_adopting)
            .map(|fence| Fence { epoch, node, ..fence }),
        op::Kind::Adopt(op) => {
            let fence = stored.filter(|fence| fence.version == op.version && fence.is_adopting);
            fence.iter().try_for_each(|fence| adopt::decide(ctx, (&queue, fence), op))?;
            fence.filter(|_| op.is_finished).map(|fence| Fence { is_adopting: false, ..fence })
        }
    };
    changed.iter().for_each(|fence| tables::put_fence(ctx.txn, &queue, fence));
    Ok(answer::Kind::Done(Done {}))
}

/// Returns the fence that the tasks of this workflow type must pass, or `None` if they have no limit.
fn fence(ctx: &Context<'_, '_>, namespace_id: &str, queue: &str, workflow_type: &str) -> Result<Option<Fence>, Fault> {
    if !ctx.has(Rule::KeyConcurrency) {
        return Ok(None);
    }
    let fence = tables::fence(ctx.txn, &queue_of(namespace_id, queue, workflow_type))?;
    Ok(fence.filter(|fence| fence.workflow_types.iter().any(|limited| limited == workflow_type)))
}

/// Returns whether the home still counts on this start. It forgets a task that has left the ready table, so a start from
/// before the task's return must not pass.
fn passes(fence: &Fence, task: &TaskRef, enqueues: u32) -> bool {
    fence.epoch != 0 && fence.epoch == task.epoch && task.enqueues == enqueues
}

/// Returns whether this shard has the task, and the task can still start.
pub fn is_ready(kv: &dyn Kv, task: &TaskRef) -> Result<bool, Fault> {
    let Some(run) = RunKey::new(&task.namespace_id, &task.workflow_id, &task.run_id) else { return Ok(false) };
    let stored = match task.task_type == TaskType::Activity as i32 {
        true => tables::activity(kv, run, task.scheduled_event_id)?.map(|it| (it.queued, it.stamp, it.enqueues)),
        false => tables::run(kv, run)?.and_then(|run| run.task).map(|it| (it.queued, it.stamp, it.enqueues)),
    };
    Ok(stored == Some((true, task.stamp, task.enqueues)))
}

/// Returns a shard's part of the running tasks of one key, or of all keys. The parts must be added with wrapping.
pub fn running(kv: &dyn Kv, queue: &QueueKey, workflow_type: &str, key: Option<&str>) -> Result<u64, Fault> {
    let holders = tables::holder_count(kv, queue, workflow_type, key)?;
    match (workflow_type, key) {
        (ACTIVITIES, None) => Ok(holders.wrapping_add(tables::running_tasks(kv, &queue.namespace_id, &queue.name)?)),
        _ => Ok(holders),
    }
}

/// Records a holder, and returns the place for the holder's own row.
fn take(ctx: &mut Context<'_, '_>, holder: HolderKey, id: &str, is_standalone: bool) -> Result<Box<HeldPlace>, Fault> {
    let (run_id, key) = (tables::id_text(&holder.run.run), holder.place.key.clone());
    holder.put(ctx.txn, &Execution { id: id.into(), run_id, key, since: ctx.now, is_standalone })?;
    Ok(Box::new(holder.place))
}

fn free(ctx: &mut Context<'_, '_>, holder: &HolderKey) -> Result<(), Fault> {
    let lane = lane::name(&holder.place.workflow_type, &holder.place.key);
    ctx.txn.effect(Effect::PlaceFreed { queue: holder.queue(), lane });
    holder.delete(ctx.txn)
}
