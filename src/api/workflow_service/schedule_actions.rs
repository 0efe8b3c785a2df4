//! Makes a schedule request wait until the schedule has caught up with its workflows.
//!
//! A schedule and its workflows may live on different shards, so the schedule learns of a start or a close with a
//! delay. Without this wait, a client that has just triggered the schedule, or has seen its workflow close, could get a
//! description that does not show it. The overlap policy could also apply the next trigger against a workflow that has
//! already closed.

use std::time::Duration;

use everstep_reads::requests::{GetCurrent, GetSchedule};
use proto::everstep::schedule::v1::Action;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use statemachine::schedule::{is_open, is_starting};
use tokio::time::{Instant, sleep};

use crate::errors::ApiError;
use crate::frontend::{Frontend, Namespace};

/// Maximum wait for a schedule to catch up. The wait is bounded because the workflow's shard may have no leader.
const WAIT_MAX: Duration = Duration::from_secs(1);
const READ_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until the schedule has recorded the outcome of its starts in progress,
/// and the close of each workflow that later actions wait for. After `WAIT_MAX`, returns anyway.
pub(super) async fn await_actions(
    frontend: &Frontend,
    namespace: &Namespace,
    schedule_id: &str,
    deadline: Instant,
) -> Result<(), ApiError> {
    let end = deadline.min(Instant::now() + WAIT_MAX);
    let schedule = GetSchedule { namespace_id: namespace.id.clone(), schedule_id: schedule_id.into() };
    let read = || frontend.read(&namespace.id, schedule_id, schedule.clone(), deadline);
    // The number and current status of each action whose status is about to change.
    let mut outdated = Vec::new();
    for action in &read().await?.actions {
        let is_awaited = is_open(action) && !action.overlapping;
        if is_starting(action) || is_awaited && has_closed(frontend, namespace, action, deadline).await? {
            outdated.push((action.number, action.status));
        }
    }
    while !outdated.is_empty() && Instant::now() < end {
        sleep(READ_INTERVAL).await;
        let actions = read().await?.actions;
        outdated.retain(|old| actions.iter().any(|action| (action.number, action.status) == *old));
    }
    Ok(())
}

/// Returns true if the workflow that a schedule action started has closed, including all later runs of its chain.
async fn has_closed(
    frontend: &Frontend,
    namespace: &Namespace,
    action: &Action,
    deadline: Instant,
) -> Result<bool, ApiError> {
    let read = GetCurrent { namespace_id: namespace.id.clone(), workflow_id: action.workflow_id.clone() };
    let current = frontend.read(&namespace.id, &action.workflow_id, read, deadline).await?.current;
    let is_open = current.is_some_and(|current| {
        current.first_run_id == action.run_id && matches!(current.status(), Status::Running | Status::Paused)
    });
    Ok(!is_open)
}
