//! Notes why a task has been in the ready table for long. Only matching knows that, so the shard's leader proposes it.

use crate::activity::owner::Owner;
use crate::op::{Done, NoteWait, answer};
use crate::reject::Decided;
use crate::state::ReadyTask;
use crate::tables::{self, ReadyKey};
use crate::workflow::Run;
use crate::{Context, Reject, TaskType};

pub fn note(ctx: &mut Context<'_, '_>, op: &NoteWait) -> Decided<answer::Kind> {
    let gone = || Reject::not_found("the task is not waiting");
    let task = op.task.as_ref().filter(|task| !task.standalone).ok_or_else(gone)?;
    let key = ReadyKey::of_task(task, op.lane.clone()).ok_or_else(gone)?;
    let (_, row) = key.rest_of_lane(ctx.txn, 1)?.pop().filter(|(found, _)| *found == key).ok_or_else(gone)?;
    let mut run = Run::load_open(ctx, &task.namespace_id, &task.workflow_id, &task.run_id)?;
    key.put(ctx.txn, &ReadyTask { is_noted: true, ..row });
    if key.queue.task_type == TaskType::Workflow {
        run.row.task.as_mut().ok_or_else(gone)?.set_waits_for(op.kind());
        tables::put_run(ctx.txn, run.key, &run.row);
    } else {
        let mut activity = tables::activity(ctx.txn, run.key, key.scheduled_event_id)?.ok_or_else(gone)?;
        activity.set_waits_for(op.kind());
        run.save(ctx.txn, &activity);
    }
    super::store(ctx, &mut run)?;
    Ok(answer::Kind::Done(Done {}))
}
