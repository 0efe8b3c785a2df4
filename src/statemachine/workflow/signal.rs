//! Signals: recorded in order of arrival, once per request id.

use proto::temporal::api::enums::v1::{EventType, ResourceExhaustedCause};
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{HistoryEvent, WorkflowExecutionSignaledEventAttributes};

use super::run::Extras;
use super::{Run, close, retried_calls, task};
use crate::op::{Done, answer};
use crate::reject::Decided;
use crate::state::RequestIdInfo;
use crate::{Context, Reject, Rule, checked, tables};

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::SignalWorkflow<'_>) -> Decided<answer::Kind> {
    let checked::SignalWorkflow { namespace, request, .. } = op;
    let execution = request.workflow_execution.clone().unwrap_or_default();
    let request_id = request_id(ctx, &request.request_id);
    let mut run = Run::load(ctx, &namespace.id, &execution.workflow_id, &execution.run_id)?;
    if is_repeated(ctx, &run, &request_id)? || was_for_earlier(ctx, &run, &execution.run_id, &request_id)? {
        return Ok(answer::Kind::Done(Done {}));
    }
    if !run.is_open() {
        return Err(Reject::workflow_completed().into());
    }
    let signaled = WorkflowExecutionSignaledEventAttributes {
        signal_name: request.signal_name.clone(),
        input: request.input.clone(),
        identity: request.identity.clone(),
        header: request.header.clone(),
        request_id,
        ..Default::default()
    };
    let extras = Extras { links: request.links.clone(), ..Default::default() };
    receive(ctx, &mut run, signaled, extras)?;
    if run.row.first_task_deadline == 0 {
        task::schedule(ctx, &mut run, 0)?;
    }
    run.finish(ctx)?;
    Ok(answer::Kind::Done(Done {}))
}

/// Returns the id by which a signal is deduplicated: its request id, or an id derived from the op id if it has none.
pub fn request_id(ctx: &Context<'_, '_>, given: &str) -> String {
    if given.is_empty() && !ctx.op_id.is_empty() {
        return format!("call-{}", hex::encode(&ctx.op_id));
    }
    given.to_owned()
}

/// Returns whether a signal without a run id was received before by a run that is no longer the latest.
fn was_for_earlier(ctx: &Context<'_, '_>, run: &Run, run_id: &str, request_id: &str) -> Decided<bool> {
    Ok(run_id.is_empty()
        && retried_calls::find_earlier_run(ctx, run, |earlier| is_repeated(ctx, earlier, request_id))?.is_some())
}

/// Returns whether the run has received this request before.
pub fn is_repeated(ctx: &Context<'_, '_>, run: &Run, request_id: &str) -> Decided<bool> {
    if cfg!(feature = "bug-no-dedup") {
        return Ok(false); // Planted bug: retried signals are recorded again.
    }
    Ok(!request_id.is_empty() && tables::signal_seen(ctx.txn, run.key, request_id)?)
}

/// Records a signal on an open run. The caller schedules a task.
pub fn receive(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    mut signaled: WorkflowExecutionSignaledEventAttributes,
    extras: Extras,
) -> Decided<()> {
    if run.row.close_attempted && run.task_started() {
        return Err(Reject::resource_exhausted(
            ResourceExhaustedCause::BusyWorkflow,
            "workflow operation can not be applied because workflow is closing",
        )
        .into());
    }
    if run.row.signals >= ctx.limits.signals {
        return Err(Reject::invalid_argument("exceeded workflow execution limit for signal events").into());
    }
    let request_id = std::mem::take(&mut signaled.request_id);
    let has_rule = ctx.has(Rule::DetailsOfTemporal132);
    if has_rule && run.is_buffering() {
        // The buffered event carries the request id until `place` learns the event's id.
        signaled.request_id.clone_from(&request_id);
    }
    let event_id = run.record(ctx, Attributes::WorkflowExecutionSignaledEventAttributes(signaled), extras)?;
    if !request_id.is_empty() {
        let info = if has_rule { event_info(event_id) } else { RequestIdInfo::default() };
        tables::put_signal_seen(ctx.txn, run.key, &request_id, info);
    }
    close::enforce_buffer_limits(ctx, run)
}

/// Records the event id of a signal that leaves the buffer, and takes the request id out of its event.
pub(super) fn place(ctx: &mut Context<'_, '_>, run: &Run, event: &mut HistoryEvent) {
    let Some(Attributes::WorkflowExecutionSignaledEventAttributes(signaled)) = &mut event.attributes else { return };
    let request_id = std::mem::take(&mut signaled.request_id);
    if !request_id.is_empty() {
        tables::put_signal_seen(ctx.txn, run.key, &request_id, event_info(event.event_id));
    }
}

fn event_info(event_id: i64) -> RequestIdInfo {
    RequestIdInfo { event_type: EventType::WorkflowExecutionSignaled as i32, event_id, buffered: event_id == 0 }
}
