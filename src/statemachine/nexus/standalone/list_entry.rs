//! Visibility rows of standalone operations. They have the form of a workflow's row: the operation id is the workflow
//! id, the operation the workflow type, and the endpoint the task queue.

use proto::temporal::api::common::v1::{WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::{NexusOperationExecutionStatus as Status, WorkflowExecutionStatus as Listed};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::StartNexusOperationExecutionRequest;

use super::Execution;
use crate::tables::{List, VisibleKey};
use crate::time::{duration, timestamp};
use crate::workflow::keywords::keyword_payload;
use crate::{Context, Fault, visibility};

/// The search attributes that hold the service and the request id. No custom attribute can have these names.
pub const SERVICE: &str = "TemporalNexusService";
pub const REQUEST_ID: &str = "TemporalNexusRequestId";

const STATUSES: [(Status, Listed); 6] = [
    (Status::Running, Listed::Running),
    (Status::Completed, Listed::Completed),
    (Status::Failed, Listed::Failed),
    (Status::Canceled, Listed::Canceled),
    (Status::Terminated, Listed::Terminated),
    (Status::TimedOut, Listed::TimedOut),
];

pub fn status_of(listed: Listed) -> Status {
    STATUSES.into_iter().find(|(_, known)| *known == listed).unwrap_or_default().0
}

fn scheduled_time(execution: &Execution) -> i64 {
    execution.row.operation.as_ref().map_or(0, |row| row.scheduled_time)
}

fn key(execution: &Execution, closed: bool) -> VisibleKey {
    let time = if closed { execution.row.close_time } else { scheduled_time(execution) };
    VisibleKey { list: List::Operations.id(&execution.row.namespace_id), closed, time, run: execution.key }
}

pub(super) fn add(
    ctx: &mut Context<'_, '_>,
    execution: &Execution,
    request: &StartNexusOperationExecutionRequest,
) -> Result<(), Fault> {
    let mut attributes = request.search_attributes.clone().unwrap_or_default();
    let request_id = execution.row.operation.as_ref().map_or("", |row| &row.request_id);
    for (name, value) in [(SERVICE, request.service.as_str()), (REQUEST_ID, request_id)] {
        attributes.indexed_fields.insert(name.into(), keyword_payload(value));
    }
    let info = WorkflowExecutionInfo {
        execution: Some(WorkflowExecution {
            workflow_id: request.operation_id.clone(),
            run_id: execution.row.run_id.clone(),
        }),
        r#type: Some(WorkflowType { name: request.operation.clone() }),
        task_queue: request.endpoint.clone(),
        start_time: Some(timestamp(scheduled_time(execution))),
        execution_time: Some(timestamp(scheduled_time(execution))),
        status: Listed::Running as i32,
        search_attributes: Some(attributes),
        ..Default::default()
    };
    visibility::set(ctx, None, Some((key(execution, false), info)))
}

pub(super) fn close(ctx: &mut Context<'_, '_>, execution: &Execution) -> Result<(), Fault> {
    let (old, row) = (key(execution, false), &execution.row);
    let info = old.get(ctx.txn)?.and_then(|entry| entry.info);
    let info = WorkflowExecutionInfo {
        status: STATUSES.into_iter().find(|(known, _)| *known == row.status()).unwrap_or_default().1 as i32,
        close_time: Some(timestamp(row.close_time)),
        execution_duration: Some(duration(row.close_time - scheduled_time(execution))),
        state_transition_count: row.writes + 1,
        ..info.ok_or_else(|| Fault::corrupt("list of Nexus operations", "an entry is missing"))?
    };
    visibility::set(ctx, Some(old), Some((key(execution, true), info)))
}

pub(super) fn remove(ctx: &mut Context<'_, '_>, execution: &Execution) -> Result<(), Fault> {
    visibility::set(ctx, Some(key(execution, !execution.is_open())), None)
}
