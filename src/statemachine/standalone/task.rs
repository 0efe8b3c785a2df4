//! Workers' requests for standalone activity tasks: start, heartbeat, completion, failure and cancellation.

use proto::everstep::standalone::v1::Definition;

use super::{Execution, attempts};
use crate::activity::owner::Owner;
use crate::activity::{finish, heartbeat, start, transitions};
use crate::op::{ActivityTaskStarted, Done, TaskRef, answer, op::Kind};
use crate::reject::Decided;
use crate::state::Activity;
use crate::tables;
use crate::time::{duration, timestamp};
use crate::{Context, Fault, Rule, checked};

/// Returns the task that an op names, if the op can apply to an activity.
fn task_of(op: &Kind) -> Option<&TaskRef> {
    match op {
        Kind::StartTask(op) => op.task.as_ref(),
        Kind::ReturnTask(op) => op.task.as_ref(),
        Kind::HeartbeatActivity(op) => op.task.as_ref(),
        Kind::CompleteActivity(op) => op.task.as_ref(),
        Kind::FailActivity(op) => op.task.as_ref(),
        Kind::CancelActivity(op) => op.task.as_ref(),
        _ => None,
    }
}

/// Returns whether the op is on the task of a standalone activity.
pub fn has_task(op: &Kind) -> bool {
    task_of(op).is_some_and(|task| task.standalone)
}

/// Starts, returns or answers a task, as its worker asks.
pub fn decide(ctx: &mut Context<'_, '_>, op: &Kind) -> Decided<answer::Kind> {
    let task = task_of(op).ok_or_else(|| Fault::corrupt("standalone op", "no task"))?;
    let execution = Execution::load(ctx, &task.namespace_id, &task.workflow_id, &task.run_id)?;
    match op {
        Kind::StartTask(op) => start(ctx, execution, op.try_into()?),
        Kind::ReturnTask(op) => take_back(ctx, execution, op.try_into()?),
        Kind::HeartbeatActivity(op) => heartbeat::decide_of(ctx, execution, op.try_into()?),
        Kind::CompleteActivity(op) => finish::complete_of(ctx, execution, op.try_into()?),
        Kind::FailActivity(op) => finish::fail_of(ctx, execution, op.try_into()?),
        Kind::CancelActivity(op) => finish::cancel_of(ctx, execution, op.try_into()?),
        _ => Err(Fault::corrupt("standalone op", "it is not on a task").into()),
    }
}

fn start(ctx: &mut Context<'_, '_>, mut execution: Execution, op: checked::StartTask<'_>) -> Decided<answer::Kind> {
    let activity = tables::activity(ctx.txn, execution.key, 0)?;
    let activity = start::hand_out(ctx, &mut execution, activity, op)?;
    started(ctx, &execution, &activity)
}

/// Answers with the task of a started attempt.
pub(super) fn started(ctx: &Context<'_, '_>, execution: &Execution, activity: &Activity) -> Decided<answer::Kind> {
    let definition = tables::definition(ctx.txn, execution.key)?;
    Ok(answer::Kind::ActivityTaskStarted(of_attempt(execution, activity, definition)))
}

pub(super) fn of_attempt(execution: &Execution, activity: &Activity, definition: Definition) -> ActivityTaskStarted {
    let mut scheduled = definition.scheduled.unwrap_or_default();
    // Send the current timeouts, which may differ from the original options: the worker paces its heartbeats by them.
    scheduled.schedule_to_close_timeout = Some(duration(activity.schedule_to_close));
    scheduled.start_to_close_timeout = Some(duration(activity.start_to_close));
    scheduled.heartbeat_timeout = Some(duration(activity.heartbeat));
    let mut started = start::answer(execution, activity, &scheduled);
    if let Some(response) = started.response.as_mut() {
        response.scheduled_time = Some(timestamp(execution.row.schedule_time));
        response.propagated_nexus_serialization_context = definition.serialization_context;
    }
    started
}

fn take_back(
    ctx: &mut Context<'_, '_>,
    mut execution: Execution,
    op: checked::ReturnTask<'_>,
) -> Decided<answer::Kind> {
    let given = op.task;
    let is_over = !execution.is_open() && ctx.has(Rule::ReturnedActivityStaysClosed);
    let activity = tables::activity(ctx.txn, execution.key, 0)?.filter(|_| !is_over);
    let is_reset = activity.as_ref().is_some_and(|activity| activity.reset_requested);
    start::take_back(ctx, &mut execution, activity, given)?;
    if is_reset && ctx.has(Rule::ActivityCommandsOfTemporal132) {
        // The reset was waiting for the end of an attempt that no worker has received.
        let mut activity = execution.activity(ctx)?;
        transitions::release(ctx, &execution, &mut activity);
        attempts::start_over(&mut execution, &mut activity);
        attempts::wait(ctx, &mut execution, &mut activity, ctx.now);
    }
    execution.finish(ctx)?;
    Ok(answer::Kind::Done(Done {}))
}
