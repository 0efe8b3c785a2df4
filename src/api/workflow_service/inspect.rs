//! Reads that the web UI needs but Temporal's API has no RPC for. Each function takes the request type of the most
//! similar RPC, and requires the same role as that RPC.

use std::time::Duration;

use everstep_base::blocking;
use everstep_base::clock::now;
use everstep_reads::attention::{self, Attention, Reason};
use everstep_reads::pending::{self, Pending};
use everstep_reads::schedules;
use everstep_reads::trend::Trend;
use futures::{stream, StreamExt};
use proto::everstep::batch::v1::Job;
use proto::temporal::api::schedule::v1::ScheduleSpec;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::deployment::version;
use statemachine::{QueueKey, Reject};
use tokio::time::Instant;

use super::batch;
use super::visibility::search_shards;
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{Frontend, CALL_TIMEOUT};
use crate::{validate, BacklogHistory};

/// Time limit for scanning a namespace's runs. Runs not reached by then are left out, and the result is marked as
/// incomplete.
const SEARCH_TIME: Duration = Duration::from_secs(4);
/// Number of task queues that are described at the same time.
const QUEUES_TOGETHER: usize = 8;

pub async fn pending(
    frontend: &Frontend,
    call: Call<service::DescribeWorkflowExecutionRequest>,
) -> Result<Pending, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let execution = validate::execution(call.message.execution.as_ref())?;
    let rows = frontend.read(&namespace.id, &execution.workflow_id, call.until(CALL_TIMEOUT)).await?;
    Ok(blocking::in_place(|| pending::pending(&rows, &namespace.id, &execution.workflow_id, &execution.run_id))?)
}

pub async fn attention(
    frontend: &Frontend,
    call: Call<service::ListWorkflowExecutionsRequest>,
) -> Result<Attention, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let mut found = search_shards(frontend, &namespace, call.until(CALL_TIMEOUT), |shards, namespace, in_time| {
        let mut found = Attention::default();
        for rows in shards {
            attention::search(*rows, namespace, now(), &share(shards.len(), in_time), &mut found)?;
        }
        Ok(found)
    })
    .await?;
    let reasons: Vec<Reason> = found.groups.keys().cloned().collect();
    let served = stream::iter(reasons).map(|reason| async {
        let Reason::NoWorker { queue, task_type, version } = reason.clone() else { return None };
        let queue = QueueKey { namespace_id: namespace.id.clone(), task_type, name: queue };
        let version = version.split_once(':').map(|(name, build_id)| version::new(name, build_id));
        let last_poll = frontend.matching.last_poll(&[queue.for_version(version.as_ref())]).await;
        last_poll.is_some_and(|time| attention::is_recent_poll(time, now())).then_some(reason)
    });
    for reason in served.buffer_unordered(QUEUES_TOGETHER).collect::<Vec<_>>().await.into_iter().flatten() {
        found.groups.remove(&reason);
    }
    Ok(found)
}

pub async fn trend(
    frontend: &Frontend,
    backlogs: &BacklogHistory,
    call: Call<service::CountWorkflowExecutionsRequest>,
) -> Result<Trend, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let mut trend = search_shards(frontend, &namespace, call.until(CALL_TIMEOUT), |shards, namespace, in_time| {
        let mut trend = Trend::until(now());
        for (rows, closed) in shards.iter().flat_map(|rows| [(rows, false), (rows, true)]) {
            trend.count(*rows, namespace, closed, &share(2 * shards.len(), in_time))?;
        }
        Ok(trend)
    })
    .await?;
    backlogs.fill(&namespace.id, &mut trend);
    Ok(trend)
}

/// Returns a "may continue" check for one part of a search, which gets 1/`parts` of `SEARCH_TIME` from now.
fn share(parts: usize, in_time: &dyn Fn() -> bool) -> impl Fn() -> bool + '_ {
    let end = Instant::now() + SEARCH_TIME.div_f64(parts as f64);
    move || Instant::now() < end && in_time()
}

/// Returns a batch operation's job, and the request that started it.
pub async fn batch_job(
    frontend: &Frontend,
    call: Call<service::DescribeBatchOperationRequest>,
) -> Result<(Job, service::StartBatchOperationRequest), ApiError> {
    batch::read(frontend, call).await
}

/// Returns the canonical spec and the next action times of the schedule in a request, without creating the schedule.
pub async fn preview(
    frontend: &Frontend,
    call: Call<service::CreateScheduleRequest>,
) -> Result<(ScheduleSpec, Vec<i64>), ApiError> {
    frontend.namespace(&call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let spec = call.message.schedule.and_then(|schedule| schedule.spec).unwrap_or_default();
    let previewed: Result<_, Reject> =
        frontend.searches.run(deadline, move |_| schedules::preview(&spec, now())).await?;
    Ok(previewed?)
}
