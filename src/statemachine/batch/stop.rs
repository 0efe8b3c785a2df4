//! Stops batch jobs. The leader finishes the targets that it has begun, and reports their results in a last Advance op.

use proto::everstep::batch::v1::{Answer, Stopped, answer::Kind};
use proto::temporal::api::enums::v1::BatchOperationState as State;

use super::{close, is_running};
use crate::op::answer;
use crate::reject::Decided;
use crate::{Context, Reject, checked, tables};

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::StopBatch<'_>) -> Decided<answer::Kind> {
    let request = op.request;
    let job_id = &request.job_id;
    let (key, mut job) = tables::batch_named(ctx.txn, &op.namespace_id, job_id)?
        .ok_or_else(|| Reject::not_found(format!("workflow not found for ID: {job_id}")))?;
    if job.stop_call != ctx.call_id() {
        if !is_running(&job) {
            return Err(Reject::workflow_completed().into());
        }
        job.stop_call = ctx.call_id();
        job.stop_reason.clone_from(&request.reason);
        job.stop_identity.clone_from(&request.identity);
        close(ctx, key, &mut job, State::Failed)?;
        tables::put_batch(ctx.txn, key, &job);
    }
    Ok(answer::Kind::Batch(Answer { kind: Some(Kind::Stopped(Stopped {})) }))
}
