//! What a seal has done to a standalone activity or Nexus operation.

use proto::everstep::migration::v1::StandaloneRef;
use proto::everstep::migration::v1::standalone::Kind as Rows;
use proto::temporal::api::enums::v1::{ActivityExecutionStatus as Status, NexusOperationExecutionStatus};

use super::{Harm, Pending, Task};
use crate::attempts::is_timeout;
use crate::server::{Failed, Server};
use crate::standalone::read;

pub(super) async fn pending(source: &Server, named: &StandaloneRef, began: i64) -> Result<Pending, Failed> {
    let Some(Rows::Activity(rows)) = read(source, named).await?.and_then(|rows| rows.kind) else {
        return Ok(Pending::default());
    };
    let it = rows.activity.unwrap_or_default();
    let is_retried =
        it.started_time == 0 && is_timeout(it.last_failure.as_ref()) && it.last_attempt_complete_time >= began;
    let task = Task {
        activity_id: Some(named.id.clone()),
        attempt: it.attempt,
        started: it.started_time,
        last_heartbeat: it.last_heartbeat_time,
    };
    Ok(Pending {
        harm: is_retried.then_some(Harm::Retried),
        running: Vec::from_iter((task.started > 0).then_some(task)),
    })
}

pub(super) async fn harm(
    source: &Server,
    named: &StandaloneRef,
    (_, ended): (i64, i64),
    running: &[Task],
) -> Result<Option<Harm>, Failed> {
    let (timed_out_at, is_reported) = match read(source, named).await?.and_then(|rows| rows.kind) {
        Some(Rows::Activity(rows)) => {
            let (row, it) = (rows.execution.unwrap_or_default(), rows.activity.unwrap_or_default());
            let has_result = matches!(row.status(), Status::Completed | Status::Failed | Status::Canceled);
            let is_reported = |task: &Task| {
                has_result && it.attempt == task.attempt
                    || task.is_reported(it.attempt, it.started_time, it.last_heartbeat_time, it.last_failure.as_ref())
            };
            ((row.status() == Status::TimedOut).then_some(row.close_time), running.iter().all(is_reported))
        }
        Some(Rows::Operation(rows)) => {
            let row = rows.execution.unwrap_or_default();
            ((row.status() == NexusOperationExecutionStatus::TimedOut).then_some(row.close_time), true)
        }
        _ => (None, running.is_empty()),
    };
    Ok(timed_out_at
        .filter(|time| *time <= ended)
        .map(|_| Harm::TimedOut)
        .or((!is_reported).then_some(Harm::Unreported)))
}
