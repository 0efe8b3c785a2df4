//! Copies of what has no history: standalone activities, standalone Nexus operations and batch operations. A copy is the
//! rows that store it, so nothing is lost between two Everstep clusters.

use proto::everstep::migration::v1::standalone::Kind as Rows;
use proto::everstep::migration::v1::{
    ActivityRows, BatchRows, OperationRows, Standalone, StandaloneRef, standalone_ref::Kind,
};

use crate::nexus::standalone as operation;
use crate::op::NamespaceMetadata;
use crate::reject::Decided;
use crate::{Context, Fault, Kv, Reject, batch, standalone, tables};

pub(super) fn put(ctx: &mut Context<'_, '_>, namespace: &NamespaceMetadata, copy: &Standalone) -> Decided<()> {
    match copy.kind.as_ref().ok_or_else(incomplete)? {
        Rows::Activity(rows) => standalone::import::put(ctx, namespace, rows),
        Rows::Operation(rows) => operation::import::put(ctx, namespace, rows),
        Rows::Batch(rows) => batch::import::put(ctx, namespace, rows),
    }
}

pub(crate) fn incomplete() -> Reject {
    Reject::invalid_argument("the copy is incomplete")
}

pub(super) fn remove(ctx: &mut Context<'_, '_>, namespace_id: &str, named: &StandaloneRef) -> Decided<()> {
    let StandaloneRef { id, run_id, .. } = named;
    match named.kind() {
        Kind::Activity => {
            standalone::find(ctx.txn, namespace_id, id, run_id)?.map_or(Ok(()), |(key, _)| standalone::remove(ctx, key))
        }
        Kind::Operation => operation::Execution::find(ctx.txn, namespace_id, id, run_id)?
            .map_or(Ok(()), |found| operation::removal::remove(ctx, found.key)),
        Kind::Batch => {
            tables::batch_named(ctx.txn, namespace_id, id)?.map_or(Ok(()), |(key, _)| batch::remove(ctx, key))
        }
    }
}

/// Reads the rows that a copy consists of.
pub fn rows(kv: &dyn Kv, namespace_id: &str, named: &StandaloneRef) -> Result<Option<Standalone>, Fault> {
    let StandaloneRef { id, run_id, .. } = named;
    let rows = match named.kind() {
        Kind::Activity => {
            let Some((key, execution)) = standalone::find(kv, namespace_id, id, run_id)? else { return Ok(None) };
            Rows::Activity(Box::new(ActivityRows {
                definition: Some(tables::definition(kv, key)?),
                activity: tables::activity(kv, key, 0)?,
                callbacks: tables::callbacks(kv, key)?,
                execution: Some(execution),
            }))
        }
        Kind::Operation => {
            let Some(found) = operation::Execution::find(kv, namespace_id, id, run_id)? else { return Ok(None) };
            let request = Some(tables::operation_request(kv, found.key)?);
            Rows::Operation(Box::new(OperationRows { execution: Some(found.row), request }))
        }
        Kind::Batch => {
            let Some((key, job)) = tables::batch_named(kv, namespace_id, id)? else { return Ok(None) };
            let request = tables::batch_start(kv, key)?.and_then(|start| start.request);
            Rows::Batch(Box::new(BatchRows { job: Some(job), request }))
        }
    };
    Ok(Some(Standalone { kind: Some(rows) }))
}

/// Returns what a copy is of, and its close time, which is 0 while it is open.
pub fn identify(copy: &Standalone) -> Option<(StandaloneRef, i64)> {
    let (kind, id, run_id, close_time) = match copy.kind.as_ref()? {
        Rows::Activity(rows) => {
            rows.execution.as_ref().map(|row| (Kind::Activity, &row.activity_id, row.run_id.as_str(), row.close_time))
        }
        Rows::Operation(rows) => {
            rows.execution.as_ref().map(|row| (Kind::Operation, &row.operation_id, row.run_id.as_str(), row.close_time))
        }
        Rows::Batch(rows) => rows.job.as_ref().map(|job| (Kind::Batch, &job.job_id, "", job.close_time)),
    }?;
    Some((StandaloneRef { kind: kind as i32, id: id.clone(), run_id: run_id.into() }, close_time))
}
