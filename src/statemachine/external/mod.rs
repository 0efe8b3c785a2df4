//! Signals and cancel requests from one workflow to another.
//!
//! ```text
//!   sender: command ─ Initiated ──SignalExternal | CancelExternal──► target: Signaled | CancelRequested
//!           ExternalSignaled | …Failed ◄──────ReportExternal──────── ┘
//! ```
//!
//! Sender and target may be on different shards, so both arrows are messages through the outbox. The sender keeps a row
//! for each message until the target's report arrives. Each message has a request id, by which the target recognises a
//! repeat after a reset or a resync.

pub mod command;
pub mod evolve;
pub mod receive;
pub mod report;

use proto::temporal::api::enums::v1::WorkflowTaskFailedCause as Cause;

use crate::op::{NamespaceMetadata, Sender};
use crate::reject::Decided;
use crate::workflow::Run;
use crate::workflow::commands::{Refused, Scope};
use crate::{Context, Reject, outbox, tables};

/// Returns the `Sender` for a message that this run sends because of the event `initiated_event_id`.
pub fn sender(run: &Run, initiated_event_id: i64) -> Sender {
    Sender {
        namespace_id: run.row.namespace_id.clone(),
        namespace: run.row.namespace.clone(),
        workflow_id: run.row.workflow_id.clone(),
        run_id: run.row.run_id.clone(),
        initiated_event_id,
    }
}

/// Withdraws from the outbox the signals and cancel requests of a closing run's last workflow task. Temporal does not
/// send them either, because it checks that the sender is still open before sending.
pub fn withdraw_after(ctx: &mut Context<'_, '_>, run: &Run, event_id: i64) -> Decided<()> {
    if run.row.pending_signals == 0 && run.row.pending_cancels == 0 {
        return Ok(());
    }
    for row in tables::externals(ctx.txn, run.key)?.into_iter().filter(|row| row.initiated_event_id > event_id) {
        outbox::withdraw(ctx, row.outbox_id)?;
    }
    Ok(())
}

/// Returns the namespace that a command names, or the run's own if it names none. Another namespace must exist, and the
/// limits must allow commands across namespaces.
pub fn target_namespace<'s>(
    ctx: &Context<'_, '_>,
    named: &str,
    scope: &Scope<'s>,
    cause: Cause,
) -> Result<&'s NamespaceMetadata, Refused> {
    if named.is_empty() || named == scope.namespace.name {
        return Ok(scope.namespace);
    }
    let known = scope.other_namespaces.iter().find(|namespace| namespace.name == named);
    let namespace = known.ok_or_else(|| Reject::namespace_not_found(named))?;
    if !ctx.limits.cross_namespace_commands {
        return Err(Refused::task(cause, "cross namespace commands are not allowed"));
    }
    Ok(namespace)
}
