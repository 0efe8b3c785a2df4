//! Runs on the parent's shard: records the starts and results that children report.

use proto::temporal::api::common::v1::{WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{
    ChildWorkflowExecutionCanceledEventAttributes, ChildWorkflowExecutionCompletedEventAttributes,
    ChildWorkflowExecutionFailedEventAttributes, ChildWorkflowExecutionStartedEventAttributes,
    ChildWorkflowExecutionTerminatedEventAttributes, ChildWorkflowExecutionTimedOutEventAttributes,
    StartChildWorkflowExecutionFailedEventAttributes, StartChildWorkflowExecutionInitiatedEventAttributes as Initiated,
};

use super::{end, stored_attributes};
use crate::Rule;
use crate::op::op::Kind;
use crate::op::{ChildRef, EndChild, ReportChildClose, ReportChildStart, ScheduleFirstTask, Sender};
use crate::reject::Decided;
use crate::state::Child;
use crate::workflow::run::{self, Extras};
use crate::workflow::{Run, close as closing, task};
use crate::{Context, Fault, outbox, tables};

/// Records that a child has started, or that it could not be started.
pub fn start(ctx: &mut Context<'_, '_>, message: &ReportChildStart) -> Decided<()> {
    let parent = message.parent.clone().unwrap_or_default();
    let reference = message.child.clone().unwrap_or_default();
    let Some((mut run, child)) = pending(ctx, &parent, &reference)? else { return end_orphan(ctx, parent, reference) };
    if !child.run_id.is_empty() {
        return Ok(());
    }
    outbox::remove(ctx, child.outbox_id);
    if message.failed_cause == 0 {
        record_start(ctx, &mut run, &child, &reference.run_id)?;
        let (namespace_id, workflow_id) = (reference.namespace_id.clone(), reference.workflow_id.clone());
        let go = Kind::ScheduleFirstTask(ScheduleFirstTask { child: Some(reference) });
        outbox::send(ctx, &namespace_id, &workflow_id, go)?;
    } else {
        record_failed_start(ctx, &mut run, &child, message.failed_cause)?;
    }
    wake(ctx, run)
}

/// Returns the parent's open run, which a reset may have created, and the pending child that a report is about.
fn pending(ctx: &Context<'_, '_>, parent: &Sender, reported: &ChildRef) -> Decided<Option<(Run, Child)>> {
    let (namespace_id, workflow_id, event_id) = (&parent.namespace_id, &parent.workflow_id, parent.initiated_event_id);
    let found = run::open_run_for_event(ctx.txn, namespace_id, workflow_id, &parent.run_id, event_id)?;
    let Some(run) = found else { return Ok(None) };
    let child = tables::child(ctx.txn, run.key, parent.initiated_event_id)?;
    // A parent whose shard has lost log entries may have reused the event id for a different child.
    let is_reported = |child: &Child| !ctx.has(Rule::Resync) || child.workflow_id == reported.workflow_id;
    Ok(child.filter(is_reported).map(|child| (run, child)))
}

/// Returns the latest run with the parent's workflow id, and the child's row, if that run inherited the child through a
/// reset. This finds the parent even if the runs in between were deleted or reset again.
fn taken_over(ctx: &Context<'_, '_>, parent: &Sender, reported: &ChildRef) -> Decided<Option<(Run, Child)>> {
    let latest = run::find(ctx.txn, &parent.namespace_id, &parent.workflow_id, "")?;
    let Some(run) = latest.filter(|run| run.is_open() && run.row.last_reset_time != 0) else { return Ok(None) };
    let child = tables::child(ctx.txn, run.key, parent.initiated_event_id)?;
    Ok(child.filter(|child| child.run_id == reported.first_run_id).map(|child| (run, child)))
}

/// Terminates an orphan: a child that was created while its parent was closing. No run waits for the orphan, and it has
/// never had a workflow task.
fn end_orphan(ctx: &mut Context<'_, '_>, parent: Sender, child: ChildRef) -> Decided<()> {
    if child.run_id.is_empty() {
        return Ok(());
    }
    let (namespace_id, workflow_id) = (child.namespace_id.clone(), child.workflow_id.clone());
    let orphan = ctx.has(Rule::Resync);
    if let Some((run, recorded)) = orphan.then(|| recorded_by_closed(ctx, &parent, &child)).transpose()?.flatten() {
        // The closed parent had recorded the start, so this report is a repeat and the child is no orphan. The parent's
        // later messages may have been lost, so they are sent again.
        outbox::send(
            ctx,
            &namespace_id,
            &workflow_id,
            Kind::ScheduleFirstTask(ScheduleFirstTask { child: Some(child) }),
        )?;
        // The parent close policy does not apply to a parent that was reset: its children belong to the new run.
        return if run.row.reset_run_id.is_empty() { end::apply_policy(ctx, &run, recorded) } else { Ok(()) };
    }
    let message = EndChild { child: Some(child), parent: Some(parent), orphan, ..Default::default() };
    outbox::send(ctx, &namespace_id, &workflow_id, Kind::EndChild(message))?;
    Ok(())
}

/// Returns the closed parent run and its row for the child, if the parent had recorded the child's start.
fn recorded_by_closed(ctx: &Context<'_, '_>, parent: &Sender, reported: &ChildRef) -> Decided<Option<(Run, Child)>> {
    let found = run::find(ctx.txn, &parent.namespace_id, &parent.workflow_id, &parent.run_id)?;
    let Some(run) = found.filter(|run| !run.is_open()) else { return Ok(None) };
    let child = tables::child(ctx.txn, run.key, parent.initiated_event_id)?;
    Ok(child.filter(|child| child.run_id == reported.first_run_id).map(|child| (run, child)))
}

fn wake(ctx: &mut Context<'_, '_>, mut run: Run) -> Decided<()> {
    closing::enforce_buffer_limits(ctx, &mut run)?;
    task::schedule(ctx, &mut run, 0)?;
    run.finish(ctx)
}

fn initiated(ctx: &Context<'_, '_>, run: &Run, child: &Child) -> Decided<Initiated> {
    match stored_attributes(ctx, run, child.initiated_event_id)? {
        Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(initiated) => Ok(*initiated),
        _ => Err(Fault::corrupt("history", "the event of a child row has the wrong type").into()),
    }
}

fn record_start(ctx: &mut Context<'_, '_>, run: &mut Run, child: &Child, run_id: &str) -> Decided<()> {
    let initiated = initiated(ctx, run, child)?;
    let started = ChildWorkflowExecutionStartedEventAttributes {
        namespace: initiated.namespace,
        namespace_id: initiated.namespace_id,
        initiated_event_id: child.initiated_event_id,
        workflow_execution: Some(WorkflowExecution { workflow_id: initiated.workflow_id, run_id: run_id.into() }),
        workflow_type: initiated.workflow_type,
        header: initiated.header,
    };
    run.record(ctx, Attributes::ChildWorkflowExecutionStartedEventAttributes(started), Extras::default())?;
    Ok(())
}

#[expect(deprecated, reason = "control is still echoed")]
fn record_failed_start(ctx: &mut Context<'_, '_>, run: &mut Run, child: &Child, cause: i32) -> Decided<()> {
    let initiated = initiated(ctx, run, child)?;
    let failed = StartChildWorkflowExecutionFailedEventAttributes {
        namespace: initiated.namespace,
        namespace_id: initiated.namespace_id,
        workflow_id: initiated.workflow_id,
        workflow_type: initiated.workflow_type,
        cause,
        control: initiated.control,
        initiated_event_id: child.initiated_event_id,
        ..Default::default()
    };
    run.record(ctx, Attributes::StartChildWorkflowExecutionFailedEventAttributes(failed), Extras::default())?;
    Ok(())
}

/// Records a child's result in the parent's history.
pub fn close(ctx: &mut Context<'_, '_>, message: &ReportChildClose) -> Decided<()> {
    let parent = message.parent.clone().unwrap_or_default();
    let reference = message.child.clone().unwrap_or_default();
    let found = match pending(ctx, &parent, &reference)? {
        None if ctx.has(Rule::ResetFollowsChildren) => taken_over(ctx, &parent, &reference)?,
        found => found,
    };
    let Some((mut run, mut child)) = found else { return Ok(()) };
    if child.run_id.is_empty() {
        // The child's close report arrived before its start report, so the start is recorded first.
        outbox::remove(ctx, child.outbox_id);
        record_start(ctx, &mut run, &child, &reference.first_run_id)?;
        child = tables::child(ctx.txn, run.key, child.initiated_event_id)?.unwrap_or(child);
    } else if child.run_id != reference.first_run_id {
        return Ok(());
    }
    let namespace = initiated(ctx, &run, &child)?.namespace;
    let ended = event(&child, namespace, reference, message);
    run.record(ctx, ended, Extras::default())?;
    wake(ctx, run)
}

/// Returns the parent's event for a closed child. The event names the last run of the child's chain.
fn event(child: &Child, namespace: String, last: ChildRef, message: &ReportChildClose) -> Attributes {
    let namespace_id = child.namespace_id.clone();
    let workflow_execution = Some(WorkflowExecution { workflow_id: last.workflow_id, run_id: last.run_id });
    let workflow_type = Some(WorkflowType { name: child.workflow_type.clone() });
    let (initiated_event_id, started_event_id) = (child.initiated_event_id, child.started_event_id);
    macro_rules! event {
        ($variant:ident { $($field:ident: $value:expr),* }) => {
            Attributes::$variant($variant {
                namespace,
                namespace_id,
                workflow_execution,
                workflow_type,
                initiated_event_id,
                started_event_id,
                $($field: $value),*
            })
        };
    }
    match message.status() {
        Status::Completed => event!(ChildWorkflowExecutionCompletedEventAttributes { result: message.result.clone() }),
        Status::Failed => event!(ChildWorkflowExecutionFailedEventAttributes {
            failure: message.failure.clone(),
            retry_state: message.retry_state
        }),
        Status::Canceled => event!(ChildWorkflowExecutionCanceledEventAttributes { details: message.result.clone() }),
        Status::TimedOut => {
            event!(ChildWorkflowExecutionTimedOutEventAttributes { retry_state: message.retry_state })
        }
        _ => event!(ChildWorkflowExecutionTerminatedEventAttributes {}),
    }
}
