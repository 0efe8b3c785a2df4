//! Reads that the web UI needs but Temporal's API has no RPC for. Each function takes the request type of the most
//! similar RPC, and requires the same role as that RPC.

use everstep_base::clock::now;
use everstep_cluster::Target;
use everstep_reads::attention::{self, Attention, Reason};
use everstep_reads::pending::Pending;
use everstep_reads::requests::{Cost, CountTrend, FindStuckRuns, GetPending, ListKind, scope};
use everstep_reads::schedules;
use everstep_reads::trend::Trend;
use futures::{StreamExt, stream};
use proto::everstep::batch::v1::Job;
use proto::temporal::api::schedule::v1::ScheduleSpec;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::deployment::version;
use statemachine::{QueueKey, tables};

use super::batch;
use super::visibility::search_shards;
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend};
use crate::{BacklogHistory, validate};

/// Number of task queues that are described at the same time.
const QUEUES_TOGETHER: usize = 8;
const QUEUES_LISTED: usize = 1000;

pub async fn pending(
    frontend: &Frontend,
    call: Call<service::DescribeWorkflowExecutionRequest>,
) -> Result<Pending, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let execution = validate::execution(call.message.execution.as_ref(), &frontend.settings(&namespace).limits)?;
    let read = GetPending {
        namespace_id: namespace.id.clone(),
        workflow_id: execution.workflow_id.clone(),
        run_id: execution.run_id.clone(),
    };
    super::archive::read(frontend, (&call, &namespace), (&execution.workflow_id, &execution.run_id), read).await
}

pub async fn attention(
    frontend: &Frontend,
    call: Call<service::ListWorkflowExecutionsRequest>,
) -> Result<Attention, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let search = FindStuckRuns { scope: Some(scope(&namespace, ListKind::Workflows)) };
    let mut found = Attention::from(search_shards(frontend, &namespace, search, call.until(CALL_TIMEOUT)).await?);
    let reasons: Vec<Reason> = found.groups.keys().cloned().collect();
    let served = stream::iter(reasons).map(|reason| async {
        let Reason::NoWorker { queue, task_type, version } = reason.clone() else { return None };
        let queue = QueueKey { namespace_id: namespace.id.clone(), task_type, name: queue };
        let version = version.split_once(':').map(|(name, build_id)| version::new(name, build_id));
        let last_poll = frontend.matching.last_poll(&[queue.for_version(version.as_ref())]).await.time;
        last_poll.is_some_and(|time| attention::is_recent_poll(time, now())).then_some(reason)
    });
    for reason in served.buffer_unordered(QUEUES_TOGETHER).collect::<Vec<_>>().await.into_iter().flatten() {
        found.groups.remove(&reason);
    }
    super::blocked_children::keep_blocked(frontend, &namespace.id, &mut found, call.until(CALL_TIMEOUT)).await?;
    Ok(found)
}

pub async fn trend(
    frontend: &Frontend,
    backlogs: &BacklogHistory,
    call: Call<service::CountWorkflowExecutionsRequest>,
) -> Result<Trend, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let scope = scope(&namespace, ListKind::Workflows);
    let mut trend = Trend::until(scope.now);
    let counts =
        search_shards(frontend, &namespace, CountTrend { scope: Some(scope) }, call.until(CALL_TIMEOUT)).await?;
    let periods = |counts: Vec<u64>| counts.try_into().map_err(|_| ApiError::Internal("a trend has other periods"));
    (trend.started, trend.failed) = (periods(counts.started)?, periods(counts.failed)?);
    trend.counted_from = counts.counted_from;
    backlogs.fill(&namespace.id, &mut trend);
    Ok(trend)
}

pub async fn configured_queues(
    frontend: &Frontend,
    call: Call<service::DescribeTaskQueueRequest>,
) -> Result<Vec<String>, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let rows = frontend.router.read(Target::System, call.until(CALL_TIMEOUT)).await?;
    Ok(tables::queue_configs(&rows, Some(&namespace.id), QUEUES_LISTED)?.into_iter().map(|row| row.name).collect())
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
    let cost = (Cost::Blocking, frontend.namespace(&call, &call.message.namespace).await?.id.clone());
    let deadline = call.until(CALL_TIMEOUT);
    let spec = call.message.schedule.and_then(|schedule| schedule.spec).unwrap_or_default();
    Ok(frontend.router.run(cost, deadline, move |_| Ok(schedules::preview(&spec, now())?)).await?)
}
