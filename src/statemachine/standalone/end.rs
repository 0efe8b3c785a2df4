//! Cancellation, termination, deletion and retention of standalone activities.

use bytes::Bytes;
use proto::everstep::standalone::v1::{Execution as Row, Request};
use proto::temporal::api::activity::v1::activity_execution_outcome::Value;
use proto::temporal::api::common::v1::{Payload, Payloads};
use proto::temporal::api::enums::v1::ActivityExecutionStatus as Status;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::failure::v1::{Failure, TerminatedFailureInfo};

use super::{Execution, REMOVAL, control, list_entry};
use crate::activity::owner::{End, Owner};
use crate::activity::transitions::{self, is_started};
use crate::op::{Done, answer};
use crate::reject::Decided;
use crate::tables::{self, DeadlineKey, DeadlineKind};
use crate::time::SECOND;
use crate::{Context, Reject, Rule, checked, retention};

const DONE: Decided<answer::Kind> = Ok(answer::Kind::Done(Done {}));
/// How long a deleted execution's ids are kept to recognise retries. No node retries a request for this long.
const CALLS_KEPT: i64 = 120 * SECOND;

/// Requests an activity's cancellation. An activity that no worker has started closes at once; otherwise the worker
/// learns of the request from its next heartbeat.
pub fn request_cancel(ctx: &mut Context<'_, '_>, op: checked::RequestCancelStandalone<'_>) -> Decided<answer::Kind> {
    let request = op.request;
    let ids = (request.activity_id.as_str(), request.run_id.as_str());
    let op_id = ctx.op_id.clone();
    let Some(mut execution) = Execution::of_call(ctx, op.namespace, ids, &op_id)? else { return DONE };
    if let Some(first) = &execution.row.cancel {
        if first.request_id == request.request_id {
            return DONE;
        }
        if execution.is_open() {
            let why = format!("cancellation already requested with request ID {}", first.request_id);
            return Err(Reject::failed_precondition(why).into());
        }
    }
    let mut activity = execution.open_activity(ctx)?;
    execution.touch().cancel = Some(Request {
        request_id: request.request_id.clone(),
        identity: request.identity.clone(),
        reason: request.reason.clone(),
    });
    activity.cancel_requested = true;
    crate::activity::cancel::tell_worker(ctx, &execution, &activity);
    if is_started(&activity) {
        if ctx.has(Rule::ActivityCommandsOfTemporal132) {
            control::yield_to_cancellation(ctx, &execution, &mut activity);
        }
        execution.save(ctx.txn, &activity);
        execution.finish(ctx)?;
    } else {
        transitions::release(ctx, &execution, &mut activity);
        let details = Some(text_payloads(&request.reason));
        execution.close(ctx, &activity, End::Canceled { details, identity: request.identity.clone() })?;
    }
    DONE
}

/// Encodes a text as JSON payloads, as the SDKs do.
fn text_payloads(text: &str) -> Payloads {
    let payload = Payload {
        metadata: [("encoding".to_owned(), Bytes::from_static(b"json/plain"))].into(),
        data: serde_json::Value::from(text).to_string().into(),
        ..Default::default()
    };
    Payloads { payloads: vec![payload] }
}

/// Closes an activity at once, whatever its worker does.
pub fn terminate(ctx: &mut Context<'_, '_>, op: checked::TerminateStandalone<'_>) -> Decided<answer::Kind> {
    let request = op.request;
    let ids = (request.activity_id.as_str(), request.run_id.as_str());
    let op_id = ctx.op_id.clone();
    let Some(mut execution) = Execution::of_call(ctx, op.namespace, ids, &op_id)? else { return DONE };
    if let Some(first) = &execution.row.terminate {
        if first.request_id == request.request_id {
            return DONE;
        }
        let why = format!("already terminated with request ID {}", first.request_id);
        return Err(Reject::failed_precondition(why).into());
    }
    let mut activity = execution.open_activity(ctx)?;
    transitions::release(ctx, &execution, &mut activity);
    crate::activity::cancel::tell_worker(ctx, &execution, &activity);
    execution.touch().terminate = Some(Request {
        request_id: request.request_id.clone(),
        identity: request.identity.clone(),
        reason: request.reason.clone(),
    });
    let info = TerminatedFailureInfo { identity: request.identity.clone() };
    let failure = Failure {
        message: request.reason.clone(),
        failure_info: Some(FailureInfo::TerminatedFailureInfo(info)),
        ..Default::default()
    };
    execution.set_outcome(ctx, Status::Terminated, Value::Failure(failure))?;
    execution.save(ctx.txn, &activity);
    execution.finish(ctx)?;
    DONE
}

/// Deletes an execution, open or closed. Its ids stay for a while, so that a retried request does not delete a newer
/// run.
pub fn delete(ctx: &mut Context<'_, '_>, op: checked::DeleteStandalone<'_>) -> Decided<answer::Kind> {
    let request = op.request;
    let ids = (request.activity_id.as_str(), request.run_id.as_str());
    let op_id = ctx.op_id.clone();
    let Some(mut execution) = Execution::of_call(ctx, op.namespace, ids, &op_id)? else { return DONE };
    clear(ctx, &mut execution)?;
    if ctx.has(Rule::DeletedActivityLeavesNoRow) {
        execution.claim_unused_id();
    }
    let removal_due = ctx.now.saturating_add(CALLS_KEPT);
    let row = execution.touch();
    *row = Row {
        namespace_id: std::mem::take(&mut row.namespace_id),
        activity_id: std::mem::take(&mut row.activity_id),
        run_id: std::mem::take(&mut row.run_id),
        deleted: true,
        removal_due,
        ..Default::default()
    };
    removal(&execution).put(ctx.txn, "");
    execution.store(ctx.txn);
    execution.tell(ctx.txn);
    DONE
}

/// Deletes an execution's tasks, deadlines, visibility row, attempt state and definition. The rows with its ids stay.
fn clear(ctx: &mut Context<'_, '_>, execution: &mut Execution) -> Decided<()> {
    if execution.row.removal_due != 0 {
        removal(execution).delete(ctx.txn);
    }
    if execution.row.deleted {
        return Ok(());
    }
    let mut activity = execution.activity(ctx)?;
    if execution.is_open() {
        crate::activity::cancel::tell_worker(ctx, execution, &activity);
    }
    transitions::release(ctx, execution, &mut activity);
    tables::delete_activity(ctx.txn, execution.key, &activity)?;
    tables::delete_definition(ctx.txn, execution.key);
    super::callbacks::remove(ctx, execution)?;
    list_entry::remove(ctx, execution)
}

/// Deletes all rows of an execution.
pub fn remove(ctx: &mut Context<'_, '_>, mut execution: Execution) -> Decided<()> {
    clear(ctx, &mut execution)?;
    tables::delete_standalone(ctx.txn, execution.key);
    if execution.is_latest() {
        tables::delete_latest_standalone(ctx.txn, &execution.row.namespace_id, &execution.row.activity_id);
    }
    execution.tell(ctx.txn);
    Ok(())
}

fn removal(execution: &Execution) -> DeadlineKey {
    let due = execution.row.removal_due;
    DeadlineKey { due, kind: DeadlineKind::Standalone, run: execution.key, entity: REMOVAL, stamp: 0 }
}

fn end_of_retention(ctx: &Context<'_, '_>, row: &Row) -> Decided<Option<i64>> {
    retention::end(ctx, &row.namespace_id, row.retention, row.close_time)
}

/// Sets the deadline that removes a closing execution when its retention ends.
pub fn arm_removal(ctx: &mut Context<'_, '_>, execution: &mut Execution) -> Decided<()> {
    if let Some(due) = end_of_retention(ctx, &execution.row)? {
        execution.touch().removal_due = due;
        removal(execution).put(ctx.txn, "");
    }
    Ok(())
}

/// Removes an execution whose retention has ended, or sets a later deadline if the retention has become longer.
pub fn expire(ctx: &mut Context<'_, '_>, mut execution: Execution, key: &DeadlineKey) -> Decided<()> {
    if execution.row.removal_due != key.due {
        return Ok(());
    }
    let end = if execution.row.deleted { None } else { end_of_retention(ctx, &execution.row)? };
    match end {
        Some(due) if due > ctx.now => {
            execution.touch().removal_due = due;
            removal(&execution).put(ctx.txn, "");
            execution.store(ctx.txn);
            Ok(())
        }
        _ => remove(ctx, execution),
    }
}
