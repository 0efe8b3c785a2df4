//! Child starts, signals and cancel requests to other workflows during a reset. The old run withdraws its undelivered
//! messages, and the new run resends each message whose result is not in its history. Resent messages keep their
//! request ids, so a target that has already applied a message replies without applying it twice.

use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::history::v1::history_event::Attributes;

use crate::child::stored_event;
use crate::op::op::Kind;
use crate::op::{AskChild, CancelExternal, ChildRef, NamespaceMetadata, SignalExternal, StartChild};
use crate::reject::Decided;
use crate::state::{Child, External};
use crate::workflow::Run;
use crate::{Context, Fault, Rule, child, external, outbox, tables};

/// Withdraws the old run's messages that are still in the outbox.
pub fn withdraw(ctx: &mut Context<'_, '_>, run: &Run) -> Decided<()> {
    for child in tables::children(ctx.txn, run.key)?.into_iter().filter(|child| child.run_id.is_empty()) {
        outbox::withdraw(ctx, child.outbox_id)?;
    }
    for external in tables::externals(ctx.txn, run.key)? {
        outbox::withdraw(ctx, external.outbox_id)?;
    }
    Ok(())
}

/// Resends the messages whose results the new run awaits, and asks its started children whether they have closed.
pub fn repeat(ctx: &mut Context<'_, '_>, run: &mut Run, base: &Run) -> Decided<()> {
    for child in tables::children(ctx.txn, run.key)? {
        if child.run_id.is_empty() {
            repeat_start(ctx, run, base, child)?;
        } else if ctx.has(Rule::ResetAsksChildren) {
            ask_child(ctx, run, child)?;
        }
    }
    for external in tables::externals(ctx.txn, run.key)? {
        repeat_external(ctx, run, base, external)?;
    }
    Ok(())
}

/// Returns the metadata of a message's target namespace, assuming that its retention equals the sender's.
fn metadata(run: &Run, id: &str, name: &str) -> NamespaceMetadata {
    let name = if name.is_empty() { run.row.namespace.clone() } else { name.to_owned() };
    NamespaceMetadata { id: id.into(), name, retention: run.row.retention, ..Default::default() }
}

/// Asks a child whether it has closed. It may have closed after the base run did, when no parent was open to record it.
fn ask_child(ctx: &mut Context<'_, '_>, run: &Run, child: Child) -> Decided<()> {
    let parent = Some(external::sender(run, child.initiated_event_id));
    let (namespace_id, workflow_id) = (child.namespace_id.clone(), child.workflow_id.clone());
    let child = Some(ChildRef {
        namespace_id: child.namespace_id,
        workflow_id: child.workflow_id,
        first_run_id: child.run_id.clone(),
        run_id: child.run_id,
    });
    outbox::send(ctx, &namespace_id, &workflow_id, Kind::AskChild(AskChild { child, parent }))?;
    Ok(())
}

/// Resends a child's `StartChild` message with the original request id. A child that already exists reports its state
/// instead of starting again.
pub fn repeat_start(ctx: &mut Context<'_, '_>, run: &Run, base: &Run, mut child: Child) -> Decided<()> {
    let event = stored_event(ctx, run, child.initiated_event_id)?;
    let Some(Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(initiated)) = event.attributes else {
        return Err(Fault::corrupt("history", "the event of a child row has the wrong type").into());
    };
    let before = tables::child(ctx.txn, base.key, child.initiated_event_id)?.unwrap_or_default();
    child.request_id = match before.request_id {
        given if given.is_empty() => child::start::request_id(&base.row.run_id, child.initiated_event_id),
        given => given,
    };
    let own = WorkflowExecution { workflow_id: run.row.workflow_id.clone(), run_id: run.row.run_id.clone() };
    let message = StartChild {
        namespace: Some(metadata(run, &initiated.namespace_id, &initiated.namespace)),
        parent: Some(external::sender(run, child.initiated_event_id)),
        root: Some(run.row.root.clone().unwrap_or(own)),
        initiated: Some(*initiated),
        user_metadata: event.user_metadata,
        parent_priority: run.row.priority.clone(),
        versioning: crate::deployment::inherit::for_child(&run.row, &child.namespace_id),
        request_id: child.request_id.clone(),
        run_id: child.run_id.clone(),
    };
    child.outbox_id = outbox::send(ctx, &child.namespace_id, &child.workflow_id, Kind::StartChild(message))?;
    if child.run_id.is_empty() {
        tables::put_child(ctx.txn, run.key, &child);
    }
    Ok(())
}

/// Sends a signal or a cancel request again.
pub fn repeat_external(ctx: &mut Context<'_, '_>, run: &Run, base: &Run, mut external: External) -> Decided<()> {
    let before = tables::external(ctx.txn, base.key, external.initiated_event_id)?.unwrap_or_default();
    external.request_id = if before.request_id.is_empty() { ctx.new_id() } else { before.request_id };
    let sender = Some(external::sender(run, external.initiated_event_id));
    let request_id = external.request_id.clone();
    let event = stored_event(ctx, run, external.initiated_event_id)?;
    let (namespace_id, target, message) = match event.attributes {
        Some(Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(initiated)) => {
            let namespace = Some(metadata(run, &initiated.namespace_id, &initiated.namespace));
            let namespace_id = initiated.namespace_id.clone();
            let target = initiated.workflow_execution.clone().unwrap_or_default().workflow_id;
            let message = SignalExternal { sender, namespace, initiated: Some(initiated), request_id };
            (namespace_id, target, Kind::SignalExternal(message))
        }
        Some(Attributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(initiated)) => {
            let namespace = Some(metadata(run, &initiated.namespace_id, &initiated.namespace));
            let namespace_id = initiated.namespace_id.clone();
            let target = initiated.workflow_execution.clone().unwrap_or_default().workflow_id;
            let message = CancelExternal { sender, namespace, initiated: Some(initiated), request_id };
            (namespace_id, target, Kind::CancelExternal(message))
        }
        _ => return Err(Fault::corrupt("history", "the event of an external row has the wrong type").into()),
    };
    external.outbox_id = outbox::send(ctx, &namespace_id, &target, message)?;
    tables::put_external(ctx.txn, run.key, &external);
    Ok(())
}
