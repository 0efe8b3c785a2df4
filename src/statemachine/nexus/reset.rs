//! Nexus operations in the run that a reset creates.

use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::HistoryEvent;

use super::{evolve, operation};
use crate::reject::Decided;
use crate::workflow::run::Extras;
use crate::workflow::Run;
use crate::{tables, Context};

/// Reapplies an event from after the reset point, if it tells what became of an operation or a cancel request that is
/// pending in the new run. The new run has scheduled nothing of its own yet, so event ids identify operations.
pub fn reapply(ctx: &mut Context<'_, '_>, run: &mut Run, event: &HistoryEvent) -> Decided<()> {
    let Some(attributes) = &event.attributes else { return Ok(()) };
    let (id, is_about_cancel) = match attributes {
        Attributes::NexusOperationStartedEventAttributes(a) => (Some(a.scheduled_event_id), false),
        Attributes::NexusOperationCancelRequestCompletedEventAttributes(a) => (Some(a.scheduled_event_id), true),
        Attributes::NexusOperationCancelRequestFailedEventAttributes(a) => (Some(a.scheduled_event_id), true),
        other => (evolve::ended(other), false),
    };
    let Some(id) = id else { return Ok(()) };
    let row = tables::nexus_operation(ctx.txn, run.key, id)?;
    if row.is_some_and(|row| !is_about_cancel || row.cancellation.is_some()) {
        run.add_with(ctx, attributes.clone(), Extras { links: event.links.clone(), ..Default::default() })?;
    }
    Ok(())
}

/// Arms the pending operations. One that had not started is sent again, with its old request id.
pub fn arm_all(ctx: &mut Context<'_, '_>, run: &Run) -> Decided<()> {
    if run.row.pending_nexus_operations == 0 {
        return Ok(());
    }
    for row in tables::nexus_operations(ctx.txn, run.key)? {
        operation::arm(ctx.txn, run.key, &run.row.namespace_id, &row);
        ctx.txn.budget.check()?;
    }
    Ok(())
}
