//! Moves a workflow's operation on: by a handler's reply, by its callback, or by a deadline. Ops for standalone
//! operations are passed on from here.

use proto::everstep::nexus::v1::{Complete, Completion, Operation, OperationRef, Settle, outcome};
use proto::temporal::api::common::v1::Link;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::failure::v1::{Failure, NexusOperationFailureInfo};
use proto::temporal::api::history::v1 as history;
use proto::temporal::api::history::v1::history_event::Attributes;

use super::operation::{self, Progress, is_started};
use super::standalone::{self, Execution, NO_EVENT};
use crate::reject::Decided;
use crate::tables::{self, DeadlineKey, NexusKey, RunKey};
use crate::workflow::run::{self, Extras};
use crate::workflow::{Run, close, task};
use crate::{Context, Fault, Kv, Reject, failure, trouble};

/// A pending operation, with the ids of its caller.
pub struct Pending {
    pub of: OperationRef,
    /// The name of the caller's namespace.
    pub namespace: String,
    pub row: Operation,
}

/// Returns an operation, if it is pending and its run is open.
fn pending(kv: &dyn Kv, key: RunKey, scheduled_event_id: i64) -> Result<Option<(Run, Operation)>, Fault> {
    let run = tables::run(kv, key)?.map(|row| Run::new(key, row));
    let Some(run) = run.filter(Run::is_open) else { return Ok(None) };
    Ok(tables::nexus_operation(kv, key, scheduled_event_id)?.map(|row| (run, row)))
}

/// Finds a pending operation of a workflow, or a standalone one.
fn of_any_caller(kv: &dyn Kv, key: RunKey, scheduled_event_id: i64) -> Result<Option<Pending>, Fault> {
    let found = match scheduled_event_id {
        NO_EVENT => Execution::stored(kv, key)?.filter(Execution::is_open).and_then(|Execution { row, .. }| {
            Some((row.namespace_id, row.namespace, row.operation_id, row.run_id, row.operation?))
        }),
        id => pending(kv, key, id)?
            .map(|(Run { row: run, .. }, row)| (run.namespace_id, run.namespace, run.workflow_id, run.run_id, row)),
    };
    Ok(found.map(|(namespace_id, namespace, workflow_id, run_id, row)| {
        let request_id = row.request_id.clone();
        Pending {
            of: OperationRef { namespace_id, workflow_id, run_id, scheduled_event_id, request_id },
            namespace,
            row,
        }
    }))
}

/// Returns the operation whose due request has this key.
pub fn of_request(kv: &dyn Kv, key: &NexusKey) -> Result<Option<Pending>, Fault> {
    let found = of_any_caller(kv, key.run, key.number as i64)?;
    Ok(found.filter(|found| operation::ready_key(key.run, &found.of.namespace_id, &found.row).as_ref() == Some(key)))
}

fn key_of(wanted: &OperationRef) -> Option<RunKey> {
    RunKey::new(&wanted.namespace_id, &wanted.workflow_id, &wanted.run_id)
}

/// Returns the encoded key of the request that a Settle op answers, if that request is still due.
pub fn ready_key_of(kv: &dyn Kv, op: &Settle) -> Result<Option<Vec<u8>>, Fault> {
    let Some((wanted, key)) = op.operation.as_ref().and_then(|wanted| Some((wanted, key_of(wanted)?))) else {
        return Ok(None);
    };
    let found = of_any_caller(kv, key, wanted.scheduled_event_id)?;
    Ok(found.and_then(|found| operation::ready_key(key, &found.of.namespace_id, &found.row)).map(|key| key.encode()))
}

/// Records the reply to a request. The reply to any other than the due request is ignored.
pub fn settle(ctx: &mut Context<'_, '_>, op: &Settle) -> Decided<()> {
    let Some((wanted, key)) = op.operation.as_ref().and_then(|wanted| Some((wanted, key_of(wanted)?))) else {
        return Ok(());
    };
    if wanted.scheduled_event_id == NO_EVENT {
        return standalone::progress::settle(ctx, wanted, op);
    }
    let found = pending(ctx.txn, key, wanted.scheduled_event_id)?;
    let Some((mut run, mut row)) = found.filter(|(_, row)| row.request_id == wanted.request_id) else { return Ok(()) };
    let Some(progress) = operation::progress(&row, op)? else { return Ok(()) };
    operation::disarm(ctx.txn, run.key, &run.row.namespace_id, &row);
    let event = match progress {
        Progress::Retry(error) => {
            operation::back_off(&mut row, ctx.now, error);
            store(ctx, &run, &row);
            if !is_started(&row) && operation::attempts(&row) >= trouble::RETRYING_ATTEMPT - 1 {
                let (kind, error_type) = (trouble::Kind::OperationRetries.into(), trouble::error_type(error));
                trouble::note(
                    &mut run,
                    row.scheduled_event_id,
                    Some(trouble::Trouble { kind, error_type, ..Default::default() }),
                );
            }
            return trouble::store(ctx, &mut run);
        }
        Progress::Started(token) => started(&row, token),
        Progress::Ended(outcome) => ended(ctx, &row, &outcome),
        Progress::CancelSettled(error) => cancel_settled(&row, error.map(|error| bounded(ctx, error.clone()))),
    };
    record(ctx, &mut run, event, &op.links)?;
    arm(ctx, &run, row.scheduled_event_id)?;
    wake(ctx, run)
}

/// Records the outcome of an asynchronous operation. After a reset, the workflow's latest run takes it. If the caller has
/// closed, the outcome is kept for a later reset, and the returned Reject must not undo that.
pub fn complete(ctx: &mut Context<'_, '_>, op: &Complete) -> Decided<Option<Reject>> {
    let (Some(wanted), Some(outcome)) = (&op.operation, op.outcome.as_ref().and_then(|outcome| outcome.kind.as_ref()))
    else {
        return Err(Reject::invalid_argument("a completion needs an operation and an outcome").into());
    };
    let sender = if op.sender.is_empty() { ctx.op_id.clone() } else { op.sender.clone().into_bytes() };
    if wanted.scheduled_event_id == NO_EVENT {
        return standalone::progress::complete(ctx, wanted, op, outcome, sender).map(|()| None);
    }
    let (id, mut refusal, mut closed) = (wanted.scheduled_event_id, Reject::workflow_completed(), Vec::new());
    for run_id in [wanted.run_id.as_str(), ""] {
        let Some(mut run) = run::find(ctx.txn, &wanted.namespace_id, &wanted.workflow_id, run_id)? else { continue };
        let received = tables::nexus_completion(ctx.txn, run.key, id)?;
        if received.as_ref().is_some_and(|received| !received.sender.is_empty() && received.sender == sender) {
            return Ok(None);
        }
        match tables::nexus_operation(ctx.txn, run.key, id)?.filter(|row| row.request_id == wanted.request_id) {
            Some(row) if run.is_open() => {
                operation::disarm(ctx.txn, run.key, &run.row.namespace_id, &row);
                take(ctx, &mut run, row, op)?;
                let complete = (!run.row.reset_request_id.is_empty()).then(|| op.clone());
                tables::put_nexus_completion(ctx.txn, run.key, id, &Completion { sender: sender.into(), complete });
                return wake(ctx, run).map(|()| None);
            }
            Some(_) if received.is_none() && !closed.contains(&run.key) => closed.push(run.key),
            None if run.is_open() => refusal = Reject::not_found("operation not found"),
            Some(_) | None => {}
        }
    }
    if closed.is_empty() {
        return Err(refusal.into());
    }
    let kept = Completion { complete: Some(op.clone()), ..Default::default() };
    for key in closed {
        tables::put_nexus_completion(ctx.txn, key, id, &kept);
    }
    Ok(Some(refusal))
}

/// Records the events of a completion. The operation must not be armed.
pub(super) fn take(ctx: &mut Context<'_, '_>, run: &mut Run, mut row: Operation, op: &Complete) -> Decided<()> {
    let Some(outcome) = op.outcome.as_ref().and_then(|outcome| outcome.kind.as_ref()) else { return Ok(()) };
    if !is_started(&row) {
        record(ctx, run, started(&row, &op.operation_token), &op.links)?;
        row.operation_token.clone_from(&op.operation_token);
    }
    let event = ended(ctx, &row, outcome);
    record(ctx, run, event, &[])
}

/// Times an operation out, or ends its backoff.
pub fn fire(ctx: &mut Context<'_, '_>, key: &DeadlineKey) -> Decided<()> {
    let Some((mut run, mut row)) = pending(ctx.txn, key.run, key.entity)? else { return Ok(()) };
    operation::disarm(ctx.txn, run.key, &run.row.namespace_id, &row);
    if let Some(cause) = operation::timed_out(&row, ctx.now) {
        let event = timed_out(ctx, &row, cause);
        record(ctx, &mut run, event, &[])?;
        return wake(ctx, run);
    }
    row.backing_off &= row.ready_time > ctx.now;
    store(ctx, &run, &row);
    Ok(())
}

/// Deletes a due request whose operation has ended. The release from a quarantine can leave one behind.
pub fn drop_request(ctx: &mut Context<'_, '_>, key: &[u8]) -> Decided<()> {
    let key = NexusKey::decode(key).map_err(|_| Reject::invalid_argument("not the key of a Nexus request"))?;
    if of_request(ctx.txn, &key)?.is_none() {
        key.delete(ctx.txn);
    }
    Ok(())
}

/// Arms an operation after an event has changed its row, unless the event has ended it.
pub(super) fn arm(ctx: &mut Context<'_, '_>, run: &Run, scheduled_event_id: i64) -> Decided<()> {
    if let Some(row) = tables::nexus_operation(ctx.txn, run.key, scheduled_event_id)? {
        operation::arm(ctx.txn, run.key, &run.row.namespace_id, &row);
    }
    Ok(())
}

fn store(ctx: &mut Context<'_, '_>, run: &Run, row: &Operation) {
    tables::put_nexus_operation(ctx.txn, run.key, row);
    operation::arm(ctx.txn, run.key, &run.row.namespace_id, row);
}

fn record(ctx: &mut Context<'_, '_>, run: &mut Run, event: Attributes, links: &[Link]) -> Decided<()> {
    run.record(ctx, event, Extras { links: links.to_vec(), ..Default::default() }).map(drop)
}

/// Gives the workflow a task for the new events, and stores the run.
fn wake(ctx: &mut Context<'_, '_>, mut run: Run) -> Decided<()> {
    close::enforce_buffer_limits(ctx, &mut run)?;
    task::schedule(ctx, &mut run, 0)?;
    run.finish(ctx)
}

#[expect(deprecated, reason = "older SDKs read the token as the operation's id")]
fn started(row: &Operation, token: &str) -> Attributes {
    Attributes::NexusOperationStartedEventAttributes(history::NexusOperationStartedEventAttributes {
        scheduled_event_id: row.scheduled_event_id,
        request_id: row.request_id.clone(),
        operation_id: token.into(),
        operation_token: token.into(),
    })
}

fn ended(ctx: &Context<'_, '_>, row: &Operation, outcome: &outcome::Kind) -> Attributes {
    let (scheduled_event_id, request_id) = (row.scheduled_event_id, row.request_id.clone());
    match outcome {
        outcome::Kind::Succeeded(success) => {
            let result = success.result.clone();
            let completed = history::NexusOperationCompletedEventAttributes { scheduled_event_id, result, request_id };
            Attributes::NexusOperationCompletedEventAttributes(completed)
        }
        outcome::Kind::Failed(cause) => {
            let failure = Some(unsuccessful(ctx, row, cause.clone()));
            let failed = history::NexusOperationFailedEventAttributes { scheduled_event_id, failure, request_id };
            Attributes::NexusOperationFailedEventAttributes(failed)
        }
        outcome::Kind::Canceled(cause) => {
            let failure = Some(unsuccessful(ctx, row, cause.clone()));
            let canceled = history::NexusOperationCanceledEventAttributes { scheduled_event_id, failure, request_id };
            Attributes::NexusOperationCanceledEventAttributes(canceled)
        }
    }
}

fn timed_out(ctx: &Context<'_, '_>, row: &Operation, cause: Failure) -> Attributes {
    Attributes::NexusOperationTimedOutEventAttributes(history::NexusOperationTimedOutEventAttributes {
        scheduled_event_id: row.scheduled_event_id,
        failure: Some(unsuccessful(ctx, row, cause)),
        request_id: row.request_id.clone(),
    })
}

fn cancel_settled(row: &Operation, failure: Option<Failure>) -> Attributes {
    let scheduled_event_id = row.scheduled_event_id;
    let requested_event_id = row.cancellation.as_ref().map_or(0, |cancellation| cancellation.requested_event_id);
    match failure {
        None => Attributes::NexusOperationCancelRequestCompletedEventAttributes(
            history::NexusOperationCancelRequestCompletedEventAttributes {
                requested_event_id,
                scheduled_event_id,
                ..Default::default()
            },
        ),
        failure => Attributes::NexusOperationCancelRequestFailedEventAttributes(
            history::NexusOperationCancelRequestFailedEventAttributes {
                requested_event_id,
                scheduled_event_id,
                failure,
                ..Default::default()
            },
        ),
    }
}

/// Wraps a cause in the failure that SDKs raise in the calling workflow.
#[expect(deprecated, reason = "older SDKs read the token as the operation's id")]
fn unsuccessful(ctx: &Context<'_, '_>, row: &Operation, cause: Failure) -> Failure {
    let info = NexusOperationFailureInfo {
        scheduled_event_id: row.scheduled_event_id,
        endpoint: row.endpoint.clone(),
        service: row.service.clone(),
        operation: row.operation.clone(),
        operation_id: row.operation_token.clone(),
        operation_token: row.operation_token.clone(),
    };
    Failure {
        message: "nexus operation completed unsuccessfully".into(),
        cause: Some(Box::new(bounded(ctx, cause))),
        failure_info: Some(FailureInfo::NexusOperationExecutionFailureInfo(info)),
        ..Default::default()
    }
}

pub(super) fn bounded(ctx: &Context<'_, '_>, failure: Failure) -> Failure {
    failure::for_event(&failure, ctx.limits.blob_bytes).unwrap_or(failure)
}
