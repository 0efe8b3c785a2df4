//! Runs on the sender's shard: records the result of a signal or cancel request to another workflow.

use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{
    ExternalWorkflowExecutionCancelRequestedEventAttributes, ExternalWorkflowExecutionSignaledEventAttributes,
    RequestCancelExternalWorkflowExecutionFailedEventAttributes, SignalExternalWorkflowExecutionFailedEventAttributes,
};

use crate::child::stored_attributes;
use crate::op::ReportExternal;
use crate::reject::Decided;
use crate::workflow::run::{self, Extras};
use crate::workflow::{Run, close, task};
use crate::{Context, Fault, outbox, tables};

pub fn decide(ctx: &mut Context<'_, '_>, message: &ReportExternal) -> Decided<()> {
    let sender = message.sender.clone().unwrap_or_default();
    let (namespace_id, workflow_id, event_id) = (&sender.namespace_id, &sender.workflow_id, sender.initiated_event_id);
    let Some(mut run) = run::open_run_for_event(ctx.txn, namespace_id, workflow_id, &sender.run_id, event_id)? else {
        return Ok(());
    };
    let Some(row) = tables::external(ctx.txn, run.key, sender.initiated_event_id)? else { return Ok(()) };
    // A sender whose shard has lost log entries may have reused the event id for a different message.
    if !message.request_id.is_empty() && message.request_id != row.request_id {
        return Ok(());
    }
    outbox::remove(ctx, row.outbox_id);
    let event = event(ctx, &run, row.initiated_event_id, message.failed_cause)?;
    run.record(ctx, event, Extras::default())?;
    close::enforce_buffer_limits(ctx, &mut run)?;
    task::schedule(ctx, &mut run, 0)?;
    run.finish(ctx)
}

/// Returns the event that records the result of an outgoing signal or cancel request; `cause` is 0 on success. The
/// Initiated event's `control` field is copied for a signal, but not for a cancel request.
#[expect(deprecated, reason = "control is still echoed")]
fn event(ctx: &Context<'_, '_>, run: &Run, initiated_event_id: i64, cause: i32) -> Decided<Attributes> {
    use Attributes as A;
    let or_own = |name: String| if name.is_empty() { run.row.namespace.clone() } else { name };
    Ok(match stored_attributes(ctx, run, initiated_event_id)? {
        A::SignalExternalWorkflowExecutionInitiatedEventAttributes(sent) if cause == 0 => {
            A::ExternalWorkflowExecutionSignaledEventAttributes(ExternalWorkflowExecutionSignaledEventAttributes {
                initiated_event_id,
                namespace: or_own(sent.namespace),
                namespace_id: sent.namespace_id,
                workflow_execution: sent.workflow_execution,
                control: sent.control,
            })
        }
        A::SignalExternalWorkflowExecutionInitiatedEventAttributes(sent) => {
            A::SignalExternalWorkflowExecutionFailedEventAttributes(
                SignalExternalWorkflowExecutionFailedEventAttributes {
                    cause,
                    initiated_event_id,
                    namespace: or_own(sent.namespace),
                    namespace_id: sent.namespace_id,
                    workflow_execution: sent.workflow_execution,
                    control: sent.control,
                    ..Default::default()
                },
            )
        }
        A::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(sent) if cause == 0 => {
            A::ExternalWorkflowExecutionCancelRequestedEventAttributes(
                ExternalWorkflowExecutionCancelRequestedEventAttributes {
                    initiated_event_id,
                    namespace: or_own(sent.namespace),
                    namespace_id: sent.namespace_id,
                    workflow_execution: sent.workflow_execution,
                },
            )
        }
        A::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(sent) => {
            A::RequestCancelExternalWorkflowExecutionFailedEventAttributes(
                RequestCancelExternalWorkflowExecutionFailedEventAttributes {
                    cause,
                    initiated_event_id,
                    namespace: or_own(sent.namespace),
                    namespace_id: sent.namespace_id,
                    workflow_execution: sent.workflow_execution,
                    ..Default::default()
                },
            )
        }
        _ => return Err(Fault::corrupt("history", "the event of an external row has the wrong type").into()),
    })
}
