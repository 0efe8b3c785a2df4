//! Fails a workflow task that a worker could not complete.

use proto::temporal::api::enums::v1::WorkflowTaskFailedCause as Cause;

use super::{Run, close, task};
use crate::op::{Done, answer};
use crate::reject::Decided;
use crate::{Context, Reject, Rule, checked};

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::FailWorkflowTask<'_>) -> Decided<answer::Kind> {
    let checked::FailWorkflowTask { task: wanted, request, .. } = op;
    let mut run = Run::load(ctx, &wanted.namespace_id, &wanted.workflow_id, &wanted.run_id)?;
    if run.seen_before(&ctx.op_id) {
        return Ok(answer::Kind::Done(Done {}));
    }
    if !run.is_open() {
        return Err(Reject::workflow_completed().into());
    }
    if !task::is_running(&run, wanted) {
        return Err(Reject::workflow_task_not_found().into());
    }
    let is_too_large = matches!(request.cause(), Cause::GrpcMessageTooLarge | Cause::RequestTooLarge);
    let may_get_smaller = is_too_large && crate::update::send_singly(ctx, &mut run);
    if request.cause() == Cause::GrpcMessageTooLarge && !may_get_smaller {
        // The worker's response would exceed the gRPC size limit on every retry, so the run is terminated (Temporal:
        // respondworkflowtaskfailed/api.go).
        close::terminate_by_server(ctx, &mut run, "GrpcMessageTooLarge")?;
        close::finish(ctx, run)?;
        return Ok(answer::Kind::Done(Done {}));
    }
    #[expect(deprecated, reason = "older SDKs send checksums")]
    let checksum = request.binary_checksum.as_str();
    let cause = match request.cause() {
        // The server and the SDKs would mistake a WorkflowTaskFailed event with this cause for a real reset.
        Cause::ResetWorkflow if ctx.has(Rule::WorkerCannotClaimReset) => Cause::Unspecified,
        cause => cause,
    };
    task::fail(ctx, &mut run, cause, request.failure.clone(), &request.identity, checksum)?;
    task::schedule(ctx, &mut run, 0)?;
    run.finish(ctx)?;
    Ok(answer::Kind::Done(Done {}))
}
