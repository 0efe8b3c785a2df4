//! Starts batch jobs. A job id cannot be reused until its job's retention has ended.

use proto::everstep::batch::v1::{Answer, Job, Started, answer::Kind};
use proto::temporal::api::common::v1::WorkflowType;
use proto::temporal::api::enums::v1::BatchOperationState as State;
use proto::temporal::api::errordetails::v1::WorkflowExecutionAlreadyStartedFailure;

use super::{info, is_running, running, type_of, visible_key};
use crate::op::answer;
use crate::reject::{Decided, code};
use crate::tables::{self, RunKey};
use crate::{Context, Fault, Reject, checked, visibility};

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::StartBatch<'_>) -> Decided<answer::Kind> {
    let checked::StartBatch { namespace, request, .. } = op;
    let started = answer::Kind::Batch(Answer { kind: Some(Kind::Started(Started {})) });
    if tables::namespace_here(ctx.txn, &namespace.id)?.dropped {
        return Err(Reject::namespace_not_found(&namespace.name).into());
    }
    if let Some((_, job)) = tables::batch_named(ctx.txn, &namespace.id, &request.job_id)? {
        return if job.start_call == ctx.call_id() { Ok(started) } else { Err(in_use(&job).into()) };
    }
    let run_id = ctx.new_id();
    let key = RunKey::new(&namespace.id, &request.job_id, &run_id)
        .ok_or_else(|| Fault::corrupt("batch op", "the new id is not a UUID"))?;
    let job = Job {
        namespace_id: namespace.id.clone(),
        job_id: request.job_id.clone(),
        run_id,
        state: State::Running as i32,
        start_time: ctx.now,
        retention: namespace.retention,
        start_call: ctx.call_id(),
        ..Default::default()
    };
    tables::put_batch(ctx.txn, key, &job);
    tables::put_batch_id(ctx.txn, key, &job);
    tables::put_batch_start(ctx.txn, key, &op);
    running(key, &job).put(ctx.txn);
    let kind = WorkflowType { name: type_of(request.operation.as_ref()).as_str_name().into() };
    visibility::set(ctx, None, Some((visible_key(key, &job), info(&job, Some(kind)))))?;
    Ok(started)
}

/// Returns the refusal for a job id that is in use. The message speaks of a workflow, as Temporal's jobs are workflows.
fn in_use(job: &Job) -> Reject {
    let (what, why) = match is_running(job) {
        true => ("Workflow execution is already running.", ""),
        false => ("Workflow execution already finished.", " Workflow Id reuse policy: reject duplicate workflow Id."),
    };
    Reject::with_detail(
        code::ALREADY_EXISTS,
        format!("{what} WorkflowId: {}, RunId: {}.{why}", job.job_id, job.run_id),
        &WorkflowExecutionAlreadyStartedFailure {
            start_request_id: job.start_call.clone(),
            run_id: job.run_id.clone(),
            ..Default::default()
        },
    )
}
