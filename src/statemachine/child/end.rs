//! What a closing run sends to its relatives: its result to its parent, and the parent close policy to its children.

use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::ParentClosePolicy;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{
    WorkflowExecutionCancelRequestedEventAttributes, WorkflowExecutionTerminatedEventAttributes,
};

use super::start::reference;
use crate::op::op::Kind;
use crate::op::{ChildRef, EndChild, ReportChildClose, Sender};
use crate::reject::Decided;
use crate::state::Child;
use crate::tables;
use crate::workflow::run::{self, Extras};
use crate::workflow::{Run, close, request_cancel};
use crate::{Context, Rule, external, outbox};

const REASON: &str = "by parent close policy";
/// Maximum number of a child's earlier runs among which a reset is sought.
const PREDECESSORS_MAX: usize = 16;

/// Reports the result of a chain's last run to its parent, if it has a parent.
pub fn report_to_parent(ctx: &mut Context<'_, '_>, run: &Run) -> Decided<()> {
    let Some(parent) = parent_of(run) else { return Ok(()) };
    let closing = run.new_events().filter_map(|event| event.attributes.as_ref()).filter(|a| is_closing(a)).last();
    report(ctx, run, parent, closing)
}

/// Returns a run's parent, with the id of the parent's event that initiated the child.
pub fn parent_of(run: &Run) -> Option<Sender> {
    let parent = run.row.parent.clone()?;
    Some(Sender {
        namespace_id: parent.namespace_id,
        namespace: parent.namespace,
        workflow_id: parent.workflow_id,
        run_id: parent.run_id,
        initiated_event_id: parent.initiated_event_id,
    })
}

/// Sends a child's result to its parent. `run` is the last run of the child's chain.
pub fn report(ctx: &mut Context<'_, '_>, run: &Run, parent: Sender, closing: Option<&Attributes>) -> Decided<()> {
    use Attributes as A;
    let mut report = ReportChildClose { child: Some(reference(run)), status: run.row.status, ..Default::default() };
    match closing {
        Some(A::WorkflowExecutionCompletedEventAttributes(a)) => report.result.clone_from(&a.result),
        Some(A::WorkflowExecutionFailedEventAttributes(a)) => {
            report.failure.clone_from(&a.failure);
            report.retry_state = a.retry_state;
        }
        Some(A::WorkflowExecutionTimedOutEventAttributes(a)) => report.retry_state = a.retry_state,
        Some(A::WorkflowExecutionCanceledEventAttributes(a)) => report.result.clone_from(&a.details),
        _ => {}
    }
    let (namespace_id, workflow_id) = (parent.namespace_id.clone(), parent.workflow_id.clone());
    report.parent = Some(parent);
    outbox::send(ctx, &namespace_id, &workflow_id, Kind::ReportChildClose(report))?;
    Ok(())
}

fn is_closing(attributes: &Attributes) -> bool {
    use Attributes as A;
    matches!(
        attributes,
        A::WorkflowExecutionCompletedEventAttributes(_)
            | A::WorkflowExecutionFailedEventAttributes(_)
            | A::WorkflowExecutionTimedOutEventAttributes(_)
            | A::WorkflowExecutionCanceledEventAttributes(_)
            | A::WorkflowExecutionTerminatedEventAttributes(_)
    )
}

/// Applies the parent close policy to a closed run's child, even if the run has a successor. If the child's start is
/// not recorded yet, the `StartChild` message is withdrawn from the outbox instead.
pub fn apply_policy(ctx: &mut Context<'_, '_>, run: &Run, child: Child) -> Decided<()> {
    if child.run_id.is_empty() {
        outbox::withdraw(ctx, child.outbox_id)?;
        return Ok(());
    }
    let cancel = match child.parent_close_policy() {
        ParentClosePolicy::Abandon => return Ok(()),
        ParentClosePolicy::RequestCancel => true,
        ParentClosePolicy::Terminate | ParentClosePolicy::Unspecified => false,
    };
    let has_closed_at_source =
        run.row.imported.as_ref().is_some_and(|copy| copy.history_length + 1 == run.row.next_event_id);
    let end = EndChild {
        child: Some(ChildRef {
            namespace_id: child.namespace_id.clone(),
            workflow_id: child.workflow_id.clone(),
            run_id: child.run_id.clone(),
            first_run_id: child.run_id,
        }),
        parent: Some(external::sender(run, child.initiated_event_id)),
        cancel,
        orphan: false,
        unless_reset_since: if has_closed_at_source { run.row.close_time } else { 0 },
    };
    outbox::send(ctx, &child.namespace_id, &child.workflow_id, Kind::EndChild(end))?;
    Ok(())
}

/// Returns whether a child was terminated before its first task because no parent waited for it.
pub(super) fn was_ended_as_orphan(ctx: &Context<'_, '_>, run: &Run) -> Decided<bool> {
    if run.is_open() || !run.row.first_task_withheld {
        return Ok(false);
    }
    let closing = tables::event(ctx.txn, run.key, run.row.next_event_id - 1)?.attributes;
    Ok(matches!(closing, Some(Attributes::WorkflowExecutionTerminatedEventAttributes(terminated))
        if terminated.reason == REASON && terminated.identity == close::SERVER_IDENTITY))
}

/// Returns whether a reset after `time` has created a run or one of its predecessors.
fn was_reset_since(ctx: &Context<'_, '_>, latest: &Run, time: i64) -> Decided<bool> {
    let mut row = latest.row.clone();
    for _ in 0..PREDECESSORS_MAX {
        if row.last_reset_time > time || row.start_time <= time || row.replaced_run_id.is_empty() {
            break;
        }
        let Some(earlier) = run::find(ctx.txn, &row.namespace_id, &row.workflow_id, &row.replaced_run_id)? else {
            break;
        };
        row = earlier.row;
    }
    Ok(row.last_reset_time > time)
}

/// Terminates or cancels the open run of a child's chain, because its parent has closed.
pub fn decide(ctx: &mut Context<'_, '_>, message: &EndChild) -> Decided<()> {
    let child = message.child.clone().unwrap_or_default();
    let Some(mut run) = run::find(ctx.txn, &child.namespace_id, &child.workflow_id, "")? else { return Ok(()) };
    if !run.is_open() || run.row.first_run_id != child.first_run_id {
        return Ok(());
    }
    if message.orphan && !run.row.first_task_withheld && ctx.has(Rule::Resync) {
        return Ok(());
    }
    if message.unless_reset_since != 0 && was_reset_since(ctx, &run, message.unless_reset_since)? {
        return Ok(());
    }
    if message.cancel {
        let parent = message.parent.clone().unwrap_or_default();
        let requested = WorkflowExecutionCancelRequestedEventAttributes {
            external_workflow_execution: Some(WorkflowExecution {
                workflow_id: parent.workflow_id,
                run_id: parent.run_id,
            }),
            identity: close::SERVER_IDENTITY.into(),
            ..Default::default()
        };
        return request_cancel::receive(ctx, run, requested, "", Extras::default());
    }
    let terminated = WorkflowExecutionTerminatedEventAttributes {
        reason: REASON.into(),
        identity: close::SERVER_IDENTITY.into(),
        ..Default::default()
    };
    close::terminate(ctx, &mut run, terminated, Extras::default())?;
    close::finish(ctx, run)
}
