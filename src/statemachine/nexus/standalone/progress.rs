//! Moves a standalone operation on: by a handler's reply, by its callback, or by a deadline.

use proto::everstep::nexus::v1::{Complete, OperationRef, Settle, outcome};
use proto::temporal::api::enums::v1::NexusOperationExecutionStatus as Status;

use super::{Execution, removal};
use crate::nexus::operation::{self, Progress};
use crate::nexus::progress::bounded;
use crate::reject::Decided;
use crate::tables::DeadlineKey;
use crate::{Context, Reject, failure};

fn named(ctx: &Context<'_, '_>, wanted: &OperationRef) -> Decided<Option<Execution>> {
    let found = Execution::find(ctx.txn, &wanted.namespace_id, &wanted.workflow_id, &wanted.run_id)?;
    Ok(found.filter(|found| found.row.operation.as_ref().is_some_and(|row| row.request_id == wanted.request_id)))
}

pub fn settle(ctx: &mut Context<'_, '_>, wanted: &OperationRef, op: &Settle) -> Decided<()> {
    let Some(mut execution) = named(ctx, wanted)? else { return Ok(()) };
    let Some(progress) = execution.pending().map(|row| operation::progress(row, op)).transpose()?.flatten() else {
        return Ok(());
    };
    if !op.cancel && !op.links.is_empty() {
        execution.row.links.clone_from(&op.links);
    }
    let (now, row) = (ctx.now, execution.disarm(ctx));
    match progress {
        Progress::Retry(error) => operation::back_off(row, now, error),
        Progress::Started(token) => operation::start(row, token, now),
        Progress::CancelSettled(error) => operation::finish_attempt(row, now, error.map(failure::for_retry)),
        Progress::Ended(outcome) => {
            operation::finish_attempt(row, now, None);
            return end(ctx, execution, outcome);
        }
    }
    execution.store(ctx);
    Ok(())
}

pub fn complete(
    ctx: &mut Context<'_, '_>,
    wanted: &OperationRef,
    op: &Complete,
    outcome: &outcome::Kind,
    sender: Vec<u8>,
) -> Decided<()> {
    let mut execution = match named(ctx, wanted)? {
        Some(found) if found.is_open() => found,
        Some(found) if !sender.is_empty() && found.row.completed_by == sender => return Ok(()),
        _ => return Err(Reject::not_found("operation not found").into()),
    };
    let (now, row) = (ctx.now, execution.disarm(ctx));
    if !operation::is_started(row) {
        operation::start(row, &op.operation_token, now);
        execution.row.links.clone_from(&op.links);
    }
    execution.row.completed_by = sender.into();
    end(ctx, execution, outcome.clone())
}

fn end(ctx: &mut Context<'_, '_>, execution: Execution, outcome: outcome::Kind) -> Decided<()> {
    let (status, outcome) = match outcome {
        outcome::Kind::Succeeded(_) => (Status::Completed, outcome),
        outcome::Kind::Failed(cause) => (Status::Failed, outcome::Kind::Failed(bounded(ctx, cause))),
        outcome::Kind::Canceled(cause) => (Status::Canceled, outcome::Kind::Canceled(bounded(ctx, cause))),
    };
    execution.close(ctx, status, outcome)
}

/// Times an operation out, ends its backoff, or removes it after its retention.
pub fn fire(ctx: &mut Context<'_, '_>, key: &DeadlineKey) -> Decided<()> {
    let Some(mut execution) = Execution::stored(ctx.txn, key.run)? else { return Ok(()) };
    if !execution.is_open() {
        return removal::expire(ctx, execution, key.due);
    }
    let (now, row) = (ctx.now, execution.disarm(ctx));
    if let Some(cause) = operation::timed_out(row, now) {
        return execution.close(ctx, Status::TimedOut, outcome::Kind::Failed(cause));
    }
    row.backing_off &= row.ready_time > now;
    execution.store(ctx);
    Ok(())
}
