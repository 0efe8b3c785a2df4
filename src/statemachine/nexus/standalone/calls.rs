//! Clients' requests: start, cancel, terminate and delete. An operation id remembers its latest requests, so that a
//! retried one gets its first answer and does not act on a newer run.

use proto::everstep::nexus::v1::{Command, Execution as Row, Operation, Start, outcome};
use proto::everstep::standalone::v1::{Answer, Call, Request, Started, answer::Kind};
use proto::temporal::api::enums::v1::{
    NexusOperationExecutionStatus as Status, NexusOperationIdConflictPolicy as Conflict,
    NexusOperationIdReusePolicy as Reuse,
};
use proto::temporal::api::errordetails::v1::NexusOperationExecutionAlreadyStartedFailure;
use proto::temporal::api::failure::v1::{Failure, TerminatedFailureInfo, failure::FailureInfo};
use proto::temporal::api::workflowservice::v1::StartNexusOperationExecutionRequest as StartRequest;

use super::{Execution, NO_EVENT, list_entry, removal};
use crate::nexus::operation;
use crate::op::answer;
use crate::reject::{Decided, code};
use crate::tables::{self, RunKey};
use crate::time::{TIMEOUT_MAX, nanos_or_zero};
use crate::{Context, Fault, Reject};

/// Number of recent requests that an operation id remembers.
const CALLS_MAX: usize = 32;

/// Applies a request, unless it was applied before. `apply` returns the run, and whether it has started that run.
fn once(
    ctx: &mut Context<'_, '_>,
    (namespace_id, operation_id): (&str, &str),
    apply: impl FnOnce(&mut Context<'_, '_>) -> Decided<(String, bool)>,
) -> Decided<Call> {
    let mut latest = tables::latest_operation(ctx.txn, namespace_id, operation_id)?.unwrap_or_default();
    if let Some(call) = latest.calls.iter().find(|call| !call.id.is_empty() && call.id == ctx.op_id) {
        return Ok(call.clone());
    }
    let (run_id, started) = apply(ctx)?;
    // The id's row is removed with the run that it names, so it must name one.
    if started || latest.run_id.is_empty() {
        latest.run_id.clone_from(&run_id);
    }
    let call = Call { id: ctx.op_id.clone().into(), run_id, started };
    if latest.calls.len() >= CALLS_MAX {
        latest.calls.remove(0);
    }
    latest.calls.push(call.clone());
    tables::put_latest_operation(ctx.txn, namespace_id, operation_id, &latest);
    Ok(call)
}

pub fn start(ctx: &mut Context<'_, '_>, op: &Start) -> Decided<answer::Kind> {
    let (Some(namespace), Some(request)) = (&op.namespace, &op.request) else {
        return Err(Reject::invalid_argument("a start needs a namespace and a request").into());
    };
    let Call { run_id, started, .. } = once(ctx, (&namespace.id, &request.operation_id), |ctx| {
        if tables::namespace_here(ctx.txn, &namespace.id)?.dropped {
            return Err(Reject::namespace_not_found(&namespace.name).into());
        }
        if let Some(latest) = Execution::find(ctx.txn, &namespace.id, &request.operation_id, "")?
            && is_existing_wanted(&latest, request)?
        {
            return Ok((latest.row.run_id, false));
        }
        let run_id = ctx.new_id();
        let key = RunKey::new(&namespace.id, &request.operation_id, &run_id)
            .ok_or_else(|| Fault::corrupt("Nexus op", "the run id is not a UUID"))?;
        let row = Row {
            namespace_id: namespace.id.clone(),
            namespace: namespace.name.clone(),
            operation_id: request.operation_id.clone(),
            run_id: run_id.clone(),
            status: Status::Running as i32,
            start_request_id: request.request_id.clone(),
            operation: Some(scheduled(ctx, request, &op.endpoint_id)),
            retention: namespace.retention,
            ..Default::default()
        };
        let execution = Execution { key, row };
        tables::put_operation_request(ctx.txn, key, request);
        list_entry::add(ctx, &execution, request)?;
        execution.store(ctx);
        Ok((run_id, true))
    })?;
    Ok(answer::Kind::Standalone(Answer { kind: Some(Kind::Started(Started { run_id, started })) }))
}

/// The handler gets a request id of the server's, because it recognises repeated requests by it, and two clients may
/// choose the same one.
fn scheduled(ctx: &mut Context<'_, '_>, request: &StartRequest, endpoint_id: &str) -> Operation {
    let schedule_to_close = nanos_or_zero(request.schedule_to_close_timeout.as_ref()).clamp(0, TIMEOUT_MAX);
    let max = if schedule_to_close > 0 { schedule_to_close } else { TIMEOUT_MAX };
    Operation {
        scheduled_event_id: NO_EVENT,
        endpoint: request.endpoint.clone(),
        endpoint_id: endpoint_id.into(),
        service: request.service.clone(),
        operation: request.operation.clone(),
        request_id: ctx.new_id(),
        scheduled_time: ctx.now,
        schedule_to_close,
        schedule_to_start: nanos_or_zero(request.schedule_to_start_timeout.as_ref()).clamp(0, max),
        start_to_close: nanos_or_zero(request.start_to_close_timeout.as_ref()).clamp(0, max),
        ready_time: ctx.now,
        ..Default::default()
    }
}

/// Applies the id conflict and reuse policies. Returns `true` to use the latest run, and `false` to start a new one.
fn is_existing_wanted(latest: &Execution, request: &StartRequest) -> Result<bool, Reject> {
    match (latest.row.status(), request.id_conflict_policy(), request.id_reuse_policy()) {
        _ if latest.row.start_request_id == request.request_id => Ok(true),
        (Status::Running, Conflict::UseExisting, _) => Ok(true),
        (Status::Running, ..)
        | (_, _, Reuse::RejectDuplicate)
        | (Status::Completed, _, Reuse::AllowDuplicateFailedOnly) => {
            let (start_request_id, run_id) = (latest.row.start_request_id.clone(), latest.row.run_id.clone());
            let text =
                format!("nexus operation execution already started: request_id={start_request_id}, run_id={run_id}");
            let detail = NexusOperationExecutionAlreadyStartedFailure { start_request_id, run_id };
            Err(Reject::with_detail(code::ALREADY_EXISTS, text, &detail))
        }
        _ => Ok(false),
    }
}

fn command(
    ctx: &mut Context<'_, '_>,
    op: &Command,
    apply: impl FnOnce(&mut Context<'_, '_>, Execution, Request) -> Decided<()>,
) -> Decided<()> {
    let applied = once(ctx, (&op.namespace_id, &op.operation_id), |ctx| {
        let execution = Execution::load(ctx.txn, &op.namespace_id, &op.operation_id, &op.run_id)?;
        let run_id = execution.row.run_id.clone();
        apply(ctx, execution, op.request.clone().unwrap_or_default())?;
        Ok((run_id, false))
    });
    applied.map(drop)
}

fn refuse(why: impl Into<String>) -> Decided<()> {
    Err(Reject::failed_precondition(why).into())
}

/// Asks the handler to cancel the operation, as soon as the operation has started.
pub fn request_cancel(ctx: &mut Context<'_, '_>, op: &Command) -> Decided<()> {
    command(ctx, op, |ctx, mut execution, request| match &execution.row.cancel {
        Some(first) if first.request_id == request.request_id => Ok(()),
        _ if !execution.is_open() => refuse("operation already completed"),
        Some(first) => refuse(format!("cancellation already requested with request ID {}", first.request_id)),
        None => {
            execution.row.cancel = Some(request);
            let now = ctx.now;
            operation::request_cancel(execution.disarm(ctx), NO_EVENT, now);
            execution.store(ctx);
            Ok(())
        }
    })
}

/// Closes the execution at once. The handler is not told.
pub fn terminate(ctx: &mut Context<'_, '_>, op: &Command) -> Decided<()> {
    command(ctx, op, |ctx, mut execution, request| match execution.row.terminate_request_id.as_deref() {
        Some(first) if first == request.request_id => Ok(()),
        Some(first) => refuse(format!("already terminated with request ID {first}")),
        None if !execution.is_open() => refuse("operation already completed"),
        None => {
            execution.row.terminate_request_id = Some(request.request_id);
            execution.disarm(ctx);
            let info = FailureInfo::TerminatedFailureInfo(TerminatedFailureInfo { identity: request.identity });
            let failure = Failure { message: request.reason, failure_info: Some(info), ..Default::default() };
            execution.close(ctx, Status::Terminated, outcome::Kind::Failed(failure))
        }
    })
}

pub fn delete(ctx: &mut Context<'_, '_>, op: &Command) -> Decided<()> {
    command(ctx, op, |ctx, execution, _| removal::delete(ctx, execution))
}
