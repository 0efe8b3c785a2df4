//! Hands a ready task to a poller, and takes it back from a poller that never received it. Both are operations in the
//! log, so two pollers can never get the same attempt.

use proto::temporal::api::enums::v1::TimeoutType;

use super::{Run, history_limits, task};
use crate::deployment::{route, version};
use crate::op::{Done, answer};
use crate::reject::Decided;
use crate::{Context, Reject, TaskType, activity, checked, concurrency};

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::StartTask<'_>) -> Decided<answer::Kind> {
    let wanted = op.task;
    if wanted.task_type == TaskType::Activity as i32 {
        return activity::start::decide(ctx, op);
    }
    let poller = op.poller.clone().unwrap_or_default();
    let mut run = Run::load_open(ctx, &wanted.namespace_id, &wanted.workflow_id, &wanted.run_id)?;
    let Some(waiting) = run.row.task.as_ref().filter(|task| task.stamp == wanted.stamp) else {
        return Err(Reject::workflow_task_not_found().into());
    };
    if waiting.started_event_id != 0 {
        let again = waiting.request_id == poller.request_id;
        let answer = task::started_answer(&run).filter(|_| again);
        return answer.map(answer::Kind::WorkflowTaskStarted).ok_or_else(|| Reject::workflow_task_not_found().into());
    }
    let worker = version::of_worker(ctx.format, poller.deployment.as_ref());
    if run.row.pause.is_some() || worker != route::of_workflow(&*ctx, &run.row)? {
        return Err(Reject::workflow_task_not_found().into());
    }
    if concurrency::workflow::must_begin_waiting(ctx, &run.row)? {
        // The limit is newer than the task. The writes stay, and the answer is the one that a repeated op gets.
        concurrency::workflow::wait_if_limited(ctx, &mut run)?;
        let reject = if run.is_open() { Reject::workflow_task_not_found() } else { Reject::workflow_completed() };
        run.finish(ctx)?;
        return Ok(reject.into());
    }
    concurrency::workflow::admit(ctx, &mut run, wanted)?;
    task::start(ctx, &mut run, &poller, worker.as_ref())?;
    history_limits::enforce(ctx, &mut run)?;
    if !run.is_open() {
        run.finish(ctx)?;
        return Ok(answer::Kind::Reject(*Reject::workflow_completed().0));
    }
    let answer = task::started_answer(&run).ok_or_else(Reject::workflow_task_not_found)?;
    run.finish(ctx)?;
    Ok(answer::Kind::WorkflowTaskStarted(answer))
}

/// Takes back a task whose poller went away before receiving it. An activity attempt simply becomes ready again,
/// because its start has no event. So does a workflow task without one. Any other is timed out at once.
pub fn return_task(ctx: &mut Context<'_, '_>, op: checked::ReturnTask<'_>) -> Decided<answer::Kind> {
    let given = op.task;
    if given.task_type == TaskType::Activity as i32 {
        return activity::start::return_task(ctx, given);
    }
    let mut run = Run::load_open(ctx, &given.namespace_id, &given.workflow_id, &given.run_id)?;
    if !task::is_running(&run, given) {
        return Err(Reject::workflow_task_not_found().into());
    }
    if task::is_start_unwritten(&run) {
        task::undo_start(ctx, &mut run)?;
    } else {
        task::time_out(ctx, &mut run, TimeoutType::StartToClose)?;
        task::schedule(ctx, &mut run, 0)?;
    }
    run.finish(ctx)?;
    Ok(answer::Kind::Done(Done {}))
}
