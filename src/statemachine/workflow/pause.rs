//! Pauses and unpauses workflows. A paused workflow accepts signals, results and cancel requests, but none of its tasks
//! is handed to a worker.
//!
//! A scheduled workflow task keeps its place in the history but leaves the ready table. If it is sticky, its
//! schedule-to-start timeout starts again when the workflow is unpaused; all other timeouts keep running. A started
//! workflow task may still be completed. Started activities continue. Other activities are kept out of the ready table,
//! including those that become due during the pause.

use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{
    WorkflowExecutionPausedEventAttributes, WorkflowExecutionUnpausedEventAttributes,
};

use super::run::Extras;
use super::{Run, close, pause_info, task};
use crate::op::{Done, answer};
use crate::reject::Decided;
use crate::{Context, Reject, activity, checked};

pub fn pause(ctx: &mut Context<'_, '_>, op: checked::PauseWorkflow<'_>) -> Decided<answer::Kind> {
    let checked::PauseWorkflow { namespace, request, .. } = op;
    let mut run = Run::load(ctx, &namespace.id, &request.workflow_id, &request.run_id)?;
    if run.seen_before(&ctx.op_id) {
        return Ok(answer::Kind::Done(Done {}));
    }
    run.require_open()?;
    if let Some(pause) = &run.row.pause {
        if pause.request_id == request.request_id {
            return Ok(answer::Kind::Done(Done {}));
        }
        return Err(Reject::failed_precondition("workflow is already paused.").into());
    }
    let paused = WorkflowExecutionPausedEventAttributes {
        identity: request.identity.clone(),
        reason: request.reason.clone(),
        request_id: request.request_id.clone(),
    };
    run.record(ctx, Attributes::WorkflowExecutionPausedEventAttributes(paused), Extras::default())?;
    close::enforce_buffer_limits(ctx, &mut run)?;
    pause_info::update(ctx, &mut run, &[])?;
    task::withhold(ctx, &mut run);
    activity::withhold_all(ctx, &mut run)?;
    run.finish(ctx)?;
    Ok(answer::Kind::Done(Done {}))
}

pub fn unpause(ctx: &mut Context<'_, '_>, op: checked::UnpauseWorkflow<'_>) -> Decided<answer::Kind> {
    let checked::UnpauseWorkflow { namespace, request, .. } = op;
    let mut run = Run::load(ctx, &namespace.id, &request.workflow_id, &request.run_id)?;
    if run.seen_before(&ctx.op_id) {
        return Ok(answer::Kind::Done(Done {}));
    }
    run.require_open()?;
    if run.row.pause.is_none() {
        return Err(Reject::failed_precondition("workflow is not paused.").into());
    }
    let unpaused = WorkflowExecutionUnpausedEventAttributes {
        identity: request.identity.clone(),
        reason: request.reason.clone(),
        request_id: request.request_id.clone(),
    };
    run.record(ctx, Attributes::WorkflowExecutionUnpausedEventAttributes(unpaused), Extras::default())?;
    close::enforce_buffer_limits(ctx, &mut run)?;
    pause_info::update(ctx, &mut run, &[])?;
    activity::hand_out_all(ctx, &mut run)?;
    task::hand_out(ctx, &mut run);
    if run.row.first_task_deadline == 0 {
        task::schedule(ctx, &mut run, 0)?;
    }
    run.finish(ctx)?;
    Ok(answer::Kind::Done(Done {}))
}
