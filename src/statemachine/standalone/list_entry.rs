//! Visibility rows of standalone activities. They have the same form as a workflow's row, with the activity id as the
//! workflow id and the activity type as the workflow type.

use proto::everstep::standalone::v1::Definition;
use proto::temporal::api::common::v1::{WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::{ActivityExecutionStatus, WorkflowExecutionStatus};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;

use super::Execution;
use crate::reject::Decided;
use crate::tables::{List, VisibleKey};
use crate::time::{duration, timestamp};
use crate::{Context, Fault, visibility};

/// Corresponding statuses of activities and workflows.
const STATUSES: [(ActivityExecutionStatus, WorkflowExecutionStatus); 7] = [
    (ActivityExecutionStatus::Running, WorkflowExecutionStatus::Running),
    (ActivityExecutionStatus::Completed, WorkflowExecutionStatus::Completed),
    (ActivityExecutionStatus::Failed, WorkflowExecutionStatus::Failed),
    (ActivityExecutionStatus::Canceled, WorkflowExecutionStatus::Canceled),
    (ActivityExecutionStatus::Terminated, WorkflowExecutionStatus::Terminated),
    (ActivityExecutionStatus::TimedOut, WorkflowExecutionStatus::TimedOut),
    (ActivityExecutionStatus::Paused, WorkflowExecutionStatus::Paused),
];

/// Converts the workflow status in a visibility row back to an activity status.
pub fn activity_status(listed: WorkflowExecutionStatus) -> ActivityExecutionStatus {
    STATUSES.iter().find(|(_, status)| *status == listed).map(|(status, _)| *status).unwrap_or_default()
}

fn listed_status(status: ActivityExecutionStatus) -> WorkflowExecutionStatus {
    STATUSES.iter().find(|(known, _)| *known == status).map(|(_, listed)| *listed).unwrap_or_default()
}

fn key(execution: &Execution, closed: bool) -> VisibleKey {
    let row = &execution.row;
    let time = if closed { row.close_time } else { row.schedule_time };
    VisibleKey { list: List::Activities.id(&row.namespace_id), closed, time, run: execution.key }
}

/// Adds a new execution to the list.
pub fn add(ctx: &mut Context<'_, '_>, execution: &Execution, definition: &Definition) -> Decided<()> {
    let row = &execution.row;
    let scheduled = definition.scheduled.as_ref();
    let info = WorkflowExecutionInfo {
        execution: Some(WorkflowExecution { workflow_id: row.activity_id.clone(), run_id: row.run_id.clone() }),
        r#type: scheduled
            .and_then(|scheduled| scheduled.activity_type.clone())
            .map(|kind| WorkflowType { name: kind.name }),
        start_time: Some(timestamp(row.schedule_time)),
        execution_time: Some(timestamp(row.schedule_time.saturating_add(row.start_delay))),
        status: listed_status(row.status()) as i32,
        search_attributes: definition.search_attributes.clone(),
        task_queue: scheduled
            .and_then(|scheduled| scheduled.task_queue.clone())
            .map(|queue| queue.name)
            .unwrap_or_default(),
        ..Default::default()
    };
    Ok(visibility::set(ctx, None, Some((key(execution, false), info)))?)
}

/// Updates the visibility row of an execution that is still listed as open.
pub fn update(ctx: &mut Context<'_, '_>, execution: &Execution) -> Decided<()> {
    let row = &execution.row;
    let old = key(execution, false);
    let entry = old.get(ctx.txn)?.and_then(|entry| entry.info);
    let mut info = entry.ok_or_else(|| Fault::corrupt("list of activities", "an entry is missing"))?;
    info.status = listed_status(row.status()) as i32;
    info.execution_time = Some(timestamp(row.schedule_time.saturating_add(row.start_delay)));
    if let Some(queue) = &execution.queue {
        info.task_queue.clone_from(queue);
    }
    let closed = !execution.is_open();
    if closed {
        info.close_time = Some(timestamp(row.close_time));
        info.execution_duration = Some(duration(row.close_time - row.schedule_time));
        info.state_transition_count = row.writes;
    }
    Ok(visibility::set(ctx, Some(old), Some((key(execution, closed), info)))?)
}

/// Removes an execution from the list.
pub fn remove(ctx: &mut Context<'_, '_>, execution: &Execution) -> Decided<()> {
    Ok(visibility::set(ctx, Some(key(execution, !execution.is_open())), None)?)
}
