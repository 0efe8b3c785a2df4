//! Nexus operations in the run that a reset creates.

use proto::everstep::nexus::v1::{Complete, Operation};
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;

use super::{evolve, operation, progress};
use crate::Context;
use crate::reject::Decided;
use crate::tables::{self, RunKey};
use crate::workflow::Run;
use crate::workflow::run::{self, Extras};

/// Maximum number of a workflow's latest runs in which a reset looks for completions.
const RUNS_SEARCHED_MAX: usize = 16;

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

/// Returns the runs that may have received an outcome which is not in the base run's history, because it arrived after
/// that run had closed or went to the run of an earlier reset.
pub fn runs_with_outcomes(ctx: &Context<'_, '_>, run: &Run, base: RunKey) -> Decided<Vec<RunKey>> {
    let (mut runs, mut next) = (vec![base], Some(String::new()));
    while let Some(run_id) = next.filter(|_| runs.len() <= RUNS_SEARCHED_MAX) {
        let Some(found) = run::find(ctx.txn, &run.row.namespace_id, &run.row.workflow_id, &run_id)? else { break };
        runs.push(found.key);
        next = Some(found.row.replaced_run_id).filter(|id| !id.is_empty());
    }
    Ok(runs)
}

/// Completes a pending operation with the outcome that one of `runs` has received. Returns whether there was one.
pub fn complete_from(ctx: &mut Context<'_, '_>, run: &mut Run, row: Operation, runs: &[RunKey]) -> Decided<bool> {
    let id = row.scheduled_event_id;
    for key in runs {
        ctx.txn.budget.check()?;
        let Some(received) = tables::nexus_completion(ctx.txn, *key, id)? else { continue };
        let is_its = |op: &&Complete| op.operation.as_ref().is_some_and(|of| of.request_id == row.request_id);
        if let Some(op) = received.complete.as_ref().filter(is_its) {
            progress::take(ctx, run, row, op)?;
            tables::put_nexus_completion(ctx.txn, run.key, id, &received);
            return Ok(true);
        }
    }
    Ok(false)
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
