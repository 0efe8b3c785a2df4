//! Lets a schedule catch up with its workflows before a call. A client that has triggered a schedule or has seen its workflow end then
//! finds that in the description, and the overlap policy of its next trigger meets no workflow that is already closed.

use std::time::Duration;

use proto::everstep::schedule::v1::Action;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use statemachine::schedule::{is_open, is_starting, Schedule};
use statemachine::tables;
use tokio::time::{sleep, Instant};

use crate::api::errors::ApiError;
use crate::api::frontend::{Frontend, Namespace};
use crate::raft::ReadView;

/// Maximum delay of a call. The workflow's shard may have no leader.
const WAIT_MAX: Duration = Duration::from_secs(1);
const READ_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the rows of a schedule's shard, once they have every start that was under way and every end of a workflow that others wait
/// for.
pub(super) async fn up_to_date_rows(
    frontend: &Frontend,
    namespace: &Namespace,
    schedule_id: &str,
    deadline: Instant,
) -> Result<ReadView, ApiError> {
    let end = deadline.min(Instant::now() + WAIT_MAX);
    let mut rows = frontend.read(&namespace.id, schedule_id, deadline).await?;
    // Numbers and statuses that are about to change.
    let mut outdated = Vec::new();
    for action in &Schedule::load(&rows, &namespace.id, schedule_id)?.row.actions {
        let is_awaited = is_open(action) && !action.overlapping;
        if is_starting(action) || is_awaited && has_closed(frontend, namespace, action, deadline).await? {
            outdated.push((action.number, action.status));
        }
    }
    while !outdated.is_empty() && Instant::now() < end {
        drop(rows);
        sleep(READ_INTERVAL).await;
        rows = frontend.read(&namespace.id, schedule_id, deadline).await?;
        let actions = Schedule::load(&rows, &namespace.id, schedule_id)?.row.actions;
        outdated.retain(|old| actions.iter().any(|action| (action.number, action.status) == *old));
    }
    Ok(rows)
}

/// Returns true if the workflow of an action has closed, with all its later runs.
async fn has_closed(
    frontend: &Frontend,
    namespace: &Namespace,
    action: &Action,
    deadline: Instant,
) -> Result<bool, ApiError> {
    let rows = frontend.read(&namespace.id, &action.workflow_id, deadline).await?;
    let current = tables::current(&rows, &namespace.id, &action.workflow_id)?;
    let is_open = current.is_some_and(|current| {
        current.first_run_id == action.run_id && matches!(current.status(), Status::Running | Status::Paused)
    });
    Ok(!is_open)
}
