//! Runs on the target's shard: receives signals and cancel requests from other workflows.

use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::{
    CancelExternalWorkflowExecutionFailedCause as CancelCause,
    SignalExternalWorkflowExecutionFailedCause as SignalCause,
};
use proto::temporal::api::history::v1::{
    WorkflowExecutionCancelRequestedEventAttributes, WorkflowExecutionSignaledEventAttributes,
};

use crate::op::op::Kind;
use crate::op::{CancelExternal, NamespaceMetadata, ReportExternal, Sender, SignalExternal};
use crate::reject::Decided;
use crate::workflow::run::{self, Extras};
use crate::workflow::{Run, close::SERVER_IDENTITY, request_cancel, retried_calls, signal as signals, task};
use crate::{Context, Rule, checked, outbox, tables};

/// Maximum number of earlier runs of the target that are searched for a repeated message.
const RUNS_SEARCHED_MAX: usize = 1000;

fn report(ctx: &mut Context<'_, '_>, sender: &Sender, request_id: &str, failed_cause: i32) -> Decided<()> {
    let request_id = if ctx.has(Rule::Resync) { request_id.into() } else { String::new() };
    let report = ReportExternal { sender: Some(sender.clone()), failed_cause, request_id };
    outbox::send(ctx, &sender.namespace_id, &sender.workflow_id, Kind::ReportExternal(report))?;
    Ok(())
}

fn as_execution(sender: &Sender) -> Option<WorkflowExecution> {
    Some(WorkflowExecution { workflow_id: sender.workflow_id.clone(), run_id: sender.run_id.clone() })
}

/// Returns the run that a message is for, unless the sender may not reach it: a workflow cannot reach itself, and
/// messages with `child_only` reach only the sender's children.
fn target(
    ctx: &Context<'_, '_>,
    namespace: &NamespaceMetadata,
    execution: &WorkflowExecution,
    sender: &Sender,
    child_only: bool,
) -> Decided<Option<Run>> {
    if namespace.id == sender.namespace_id && execution.workflow_id == sender.workflow_id {
        return Ok(None);
    }
    let found = run::find(ctx.txn, &namespace.id, &execution.workflow_id, &execution.run_id)?;
    Ok(found.filter(|run| {
        let parent = run.row.parent.as_ref();
        !child_only || parent.is_some_and(|p| p.workflow_id == sender.workflow_id && p.run_id == sender.run_id)
    }))
}

/// Returns whether a message was already applied, either to the run `found` or to an earlier run that was the workflow
/// id's latest at some point since the message was first sent. The request id is a UUID version 7, which contains that
/// send time.
fn has_arrived(
    ctx: &Context<'_, '_>,
    found: Option<&Run>,
    (execution, request_id): (&WorkflowExecution, &str),
    has_it: impl Fn(&Run) -> Decided<bool>,
) -> Decided<bool> {
    let Some(run) = found.filter(|_| ctx.has(Rule::Resync)) else { return Ok(false) };
    let sent = tables::id_time(request_id).saturating_sub(outbox::CLOCKS_DIFFER_MAX);
    if has_it(run)? {
        return Ok(true);
    }
    let runs_max = if execution.run_id.is_empty() { RUNS_SEARCHED_MAX } else { 0 };
    let ends_search = |earlier: &Run| Ok(ctx.txn.budget.is_low() || has_it(earlier)?);
    retried_calls::find_since(ctx, run, sent, runs_max, ends_search)?.map_or(Ok(false), |last| has_it(&last))
}

pub fn signal(ctx: &mut Context<'_, '_>, message: checked::SignalExternal<'_>) -> Decided<()> {
    let checked::SignalExternal { namespace, sender, .. } = message;
    let initiated = message.initiated.clone().unwrap_or_default();
    let execution = initiated.workflow_execution.unwrap_or_default();
    let found = target(ctx, namespace, &execution, sender, initiated.child_workflow_only)?;
    let has_it = |run: &Run| signals::is_repeated(ctx, run, &message.request_id);
    if has_arrived(ctx, found.as_ref(), (&execution, &message.request_id), has_it)? {
        return report(ctx, sender, &message.request_id, 0);
    }
    let Some(mut run) = found.filter(Run::is_open) else {
        return report(ctx, sender, &message.request_id, SignalCause::ExternalWorkflowExecutionNotFound as i32);
    };
    if signals::is_repeated(ctx, &run, &message.request_id)? {
        return report(ctx, sender, &message.request_id, 0);
    }
    if run.row.signals >= ctx.limits.signals {
        return report(ctx, sender, &message.request_id, SignalCause::SignalCountLimitExceeded as i32);
    }
    let signaled = WorkflowExecutionSignaledEventAttributes {
        signal_name: initiated.signal_name,
        input: initiated.input,
        identity: SERVER_IDENTITY.into(),
        header: initiated.header,
        external_workflow_execution: as_execution(sender),
        request_id: message.request_id.clone(),
        ..Default::default()
    };
    signals::receive(ctx, &mut run, signaled, Extras::default())?;
    if run.row.first_task_deadline == 0 {
        task::schedule(ctx, &mut run, 0)?;
    }
    run.finish(ctx)?;
    report(ctx, sender, &message.request_id, 0)
}

/// Records a cancel request. It also succeeds if the target is closed or was canceled before.
pub fn cancel(ctx: &mut Context<'_, '_>, message: checked::CancelExternal<'_>) -> Decided<()> {
    let checked::CancelExternal { namespace, sender, .. } = message;
    let initiated = message.initiated.clone().unwrap_or_default();
    let execution = initiated.workflow_execution.unwrap_or_default();
    let found = target(ctx, namespace, &execution, sender, initiated.child_workflow_only)?;
    let has_it = |run: &Run| Ok(run.row.cancel_request_id == message.request_id);
    if has_arrived(ctx, found.as_ref(), (&execution, &message.request_id), has_it)? {
        return report(ctx, sender, &message.request_id, 0);
    }
    let Some(run) = found else {
        return report(ctx, sender, &message.request_id, CancelCause::ExternalWorkflowExecutionNotFound as i32);
    };
    if run.is_open() && !run.row.cancel_requested {
        let requested = WorkflowExecutionCancelRequestedEventAttributes {
            cause: initiated.reason,
            external_initiated_event_id: sender.initiated_event_id,
            external_workflow_execution: as_execution(sender),
            identity: SERVER_IDENTITY.into(),
        };
        request_cancel::receive(ctx, run, requested, &message.request_id, Extras::default())?;
    }
    report(ctx, sender, &message.request_id, 0)
}

/// Discards a signal, and reports to its sender that the target was not found.
pub fn discard_signal(ctx: &mut Context<'_, '_>, message: &SignalExternal) -> Decided<()> {
    let cause = SignalCause::ExternalWorkflowExecutionNotFound as i32;
    report(ctx, &message.sender.clone().unwrap_or_default(), &message.request_id, cause)
}

/// Discards a cancel request, and reports to its sender that the target was not found.
pub fn discard_cancel(ctx: &mut Context<'_, '_>, message: &CancelExternal) -> Decided<()> {
    let cause = CancelCause::ExternalWorkflowExecutionNotFound as i32;
    report(ctx, &message.sender.clone().unwrap_or_default(), &message.request_id, cause)
}
