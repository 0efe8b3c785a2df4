//! Batch operations: jobs that apply one operation to many executions, selected by a query or listed by id.
//!
//! ```text
//!   start ─► RUNNING ─► effect: `src/batches` reads targets and proposes the operation for each
//!               │            advance: results of targets, next targets ◄──┘
//!               ├── no target is left ──► COMPLETED ─┬─ retention ─► deleted
//!               └── stop, or an error ──► FAILED ────┘
//! ```
//!
//! A job stores its targets before the leader processes them. So a new leader repeats exactly the targets without a
//! result, and the counts are right even for targets that no longer match the query after the operation.

mod advance;
pub(crate) mod import;
mod start;
mod stop;

use proto::everstep::batch::v1::Advance;
use proto::everstep::batch::v1::{Job, Op, op::Kind};
use proto::temporal::api::common::v1::{WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::{
    BatchOperationState as State, BatchOperationType, WorkflowExecutionStatus as Status,
};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;

use crate::op::answer;
use crate::reject::{Decided, code};
use crate::tables::{self, DeadlineKey, DeadlineKind, List, RunKey, RunningBatch, VisibleKey};
use crate::time::{timestamp, timestamp_if_set};
use crate::{Context, Reject, visibility};
use crate::{Fault, Kv};

pub fn decide(ctx: &mut Context<'_, '_>, op: &Op) -> Decided<answer::Kind> {
    match &op.kind {
        Some(Kind::Start(op)) => start::decide(ctx, op.try_into()?),
        Some(Kind::Stop(op)) => stop::decide(ctx, op.try_into()?),
        Some(Kind::Advance(op)) => advance::decide(ctx, op),
        None => Err(Reject::new(code::UNIMPLEMENTED, "unknown operation on a batch operation").into()),
    }
}

/// Deletes a job whose retention has ended.
pub fn fire(ctx: &mut Context<'_, '_>, key: &DeadlineKey) -> Decided<()> {
    remove(ctx, key.run)
}

/// Deletes all rows of a job.
pub fn remove(ctx: &mut Context<'_, '_>, key: RunKey) -> Decided<()> {
    let Some(job) = tables::batch(ctx.txn, key)? else { return Ok(()) };
    visibility::set(ctx, Some(visible_key(key, &job)), None)?;
    match is_running(&job) {
        true => running(key, &job).delete(ctx.txn),
        false => retention_end(key, &job).into_iter().for_each(|deadline| deadline.delete(ctx.txn)),
    }
    tables::delete_batch(ctx.txn, key, &job)?;
    Ok(())
}

pub fn is_running(job: &Job) -> bool {
    job.state() == State::Running
}

/// Returns the type of an operation in the API's terms, as a job's visibility record stores it.
#[expect(deprecated, reason = "stored records have the older names")]
pub fn type_of(operation: Option<&Operation>) -> BatchOperationType {
    match operation {
        None
        | Some(
            Operation::CancelNexusOperationsOperation(_)
            | Operation::TerminateNexusOperationsOperation(_)
            | Operation::DeleteNexusOperationsOperation(_),
        ) => BatchOperationType::Unspecified,
        Some(Operation::TerminationOperation(_)) => BatchOperationType::Terminate,
        Some(Operation::SignalOperation(_)) => BatchOperationType::Signal,
        Some(Operation::CancellationOperation(_)) => BatchOperationType::Cancel,
        Some(Operation::DeletionOperation(_)) => BatchOperationType::Delete,
        Some(Operation::ResetOperation(_)) => BatchOperationType::Reset,
        Some(Operation::UpdateWorkflowOptionsOperation(_)) => BatchOperationType::UpdateExecutionOptions,
        Some(Operation::UnpauseActivitiesOperation(_)) => BatchOperationType::UnpauseActivity,
        Some(Operation::ResetActivitiesOperation(_)) => BatchOperationType::ResetActivity,
        Some(Operation::UpdateActivityOptionsOperation(_)) => BatchOperationType::UpdateActivityOptions,
        Some(Operation::CancelActivitiesOperation(_)) => BatchOperationType::CancelActivity,
        Some(Operation::TerminateActivitiesOperation(_)) => BatchOperationType::TerminateActivity,
        Some(Operation::DeleteActivitiesOperation(_)) => BatchOperationType::DeleteActivity,
    }
}

/// Closes a job and sets its retention deadline. The caller stores the job's row.
fn close(ctx: &mut Context<'_, '_>, key: RunKey, job: &mut Job, state: State) -> Decided<()> {
    let old = visible_key(key, job);
    running(key, job).delete(ctx.txn);
    job.set_state(state);
    job.close_time = ctx.now;
    let latest = tables::namespace_here(ctx.txn, &job.namespace_id)?.retention;
    if latest > 0 {
        job.retention = latest;
    }
    if let Some(deadline) = retention_end(key, job) {
        deadline.put(ctx.txn, "");
    }
    let kind = old.get(ctx.txn)?.and_then(|row| row.info).and_then(|info| info.r#type);
    let info = info(job, kind);
    visibility::set(ctx, Some(old), Some((visible_key(key, job), info)))?;
    Ok(())
}

fn running(key: RunKey, job: &Job) -> RunningBatch {
    RunningBatch { start_time: job.start_time, key }
}

/// Returns the encoded key of the row that makes the leader advance a job.
pub fn running_key_of(kv: &dyn Kv, op: &Advance) -> Result<Option<Vec<u8>>, Fault> {
    let Some(key) = RunKey::new(&op.namespace_id, &op.job_id, &op.run_id) else { return Ok(None) };
    Ok(tables::batch(kv, key)?.map(|job| running(key, &job).encode()))
}

/// Returns the deadline that deletes an ended job, or `None` if its namespace keeps jobs for ever.
fn retention_end(key: RunKey, job: &Job) -> Option<DeadlineKey> {
    let due = job.close_time.saturating_add(job.retention);
    (job.retention > 0).then_some(DeadlineKey { due, kind: DeadlineKind::Batch, run: key, entity: 0, stamp: 0 })
}

fn visible_key(key: RunKey, job: &Job) -> VisibleKey {
    let closed = !is_running(job);
    let time = if closed { job.close_time } else { job.start_time };
    VisibleKey { list: List::Batches.id(&job.namespace_id), closed, time, run: key }
}

/// Returns a job's visibility record, which lists show.
fn info(job: &Job, kind: Option<WorkflowType>) -> WorkflowExecutionInfo {
    let status = match job.state() {
        State::Running => Status::Running,
        State::Completed => Status::Completed,
        State::Failed | State::Unspecified => Status::Failed,
    };
    WorkflowExecutionInfo {
        execution: Some(WorkflowExecution { workflow_id: job.job_id.clone(), run_id: job.run_id.clone() }),
        r#type: kind,
        start_time: Some(timestamp(job.start_time)),
        close_time: timestamp_if_set(job.close_time),
        status: status as i32,
        ..Default::default()
    }
}
