//! Stores the copy of an ended batch job from another server.

use proto::everstep::batch::v1::{Job, Start};
use proto::everstep::migration::v1::BatchRows;
use proto::temporal::api::common::v1::WorkflowType;
use proto::temporal::api::enums::v1::BatchOperationState as State;

use super::{info, remove, retention_end, type_of, visible_key};
use crate::migration::check::{self, require};
use crate::migration::standalone::incomplete;
use crate::op::NamespaceMetadata;
use crate::reject::Decided;
use crate::{Context, tables, visibility};

pub fn put(ctx: &mut Context<'_, '_>, namespace: &NamespaceMetadata, rows: &BatchRows) -> Decided<()> {
    let (job, request) = rows.job.as_ref().zip(rows.request.as_ref()).ok_or_else(incomplete)?;
    require(matches!(job.state(), State::Completed | State::Failed), || "it is running".into())?;
    let run_id = ctx.new_id();
    let key = check::key(&namespace.id, ("job id", &job.job_id), &run_id)?;
    check::time(ctx, job.start_time)?;
    check::time(ctx, job.close_time)?;
    if let Some((earlier, _)) = tables::batch_named(ctx.txn, &namespace.id, &job.job_id)? {
        remove(ctx, earlier)?;
    }
    let job = Job {
        namespace_id: namespace.id.clone(),
        run_id,
        retention: namespace.retention,
        done: check::count(job.done),
        failed: check::count(job.failed),
        ..job.clone()
    };
    tables::put_batch(ctx.txn, key, &job);
    tables::put_batch_id(ctx.txn, key, &job);
    tables::put_batch_start(
        ctx.txn,
        key,
        &Start { namespace: Some(namespace.clone()), request: Some(request.clone()), ..Default::default() },
    );
    retention_end(key, &job).inspect(|deadline| deadline.put(ctx.txn, ""));
    let kind = WorkflowType { name: type_of(request.operation.as_ref()).as_str_name().into() };
    Ok(visibility::set(ctx, None, Some((visible_key(key, &job), info(&job, Some(kind)))))?)
}
