//! Everstep's own service for concurrency limits, which Temporal's API can set only for all of a queue's activities.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use everstep_cluster::Target;
use everstep_reads::requests::{CountRunning, FindHolders, LimitedQueue, Running};
use proto::everstep::concurrency::v1 as service;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use statemachine::concurrency::op::Kind;
use statemachine::concurrency::{self, Limit, limits, queue_of};
use statemachine::{QueueKey, Reject, Rule, TaskType, tables};
use tokio::time::{Instant, sleep};

use super::deployment;
use super::visibility::search_shards;
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend};
use crate::serve::serve;
use crate::validate;

const CHECK_INTERVAL: Duration = Duration::from_millis(20);

pub struct ConcurrencyService {
    pub frontend: Arc<Frontend>,
}

serve! {
    concurrency_service_server::ConcurrencyService {
        update_concurrency(UpdateConcurrencyRequest) -> UpdateConcurrencyResponse = update;
        describe_concurrency(DescribeConcurrencyRequest) -> DescribeConcurrencyResponse = describe;
    }
}

fn check_queue(name: &str) -> Result<(), Reject> {
    validate::task_queue(&mut Some(TaskQueue { name: name.into(), ..Default::default() })).map(drop)
}

async fn update(
    frontend: &Frontend,
    call: Call<service::UpdateConcurrencyRequest>,
) -> Result<service::UpdateConcurrencyResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let (deadline, request) = (call.until(CALL_TIMEOUT), call.message);
    frontend.require("concurrency limits for keys and workflows", Rule::KeyConcurrency)?;
    check_queue(&request.task_queue)?;
    validate::length("WorkflowType", &request.workflow_type)?;
    validate::length("Identity", &request.identity)?;
    limits::check(&request)?;
    let queue = queue_of(&namespace.id, &request.task_queue, &request.workflow_type);
    frontend.configure(&namespace.id, concurrency::to_op(&queue, Kind::Update(request.clone())), deadline).await?;
    let limit = await_fences(frontend, &queue, deadline).await?.remove(&request.workflow_type);
    Ok(service::UpdateConcurrencyResponse { limit })
}

/// Waits until all data shards enforce a queue's limits, and returns them.
pub(super) async fn await_fences(
    frontend: &Frontend,
    queue: &QueueKey,
    deadline: Instant,
) -> Result<BTreeMap<String, Limit>, ApiError> {
    while Instant::now() < deadline {
        let (version, limits) = stored(frontend, queue, deadline).await?;
        let version = (!limits.is_empty()).then_some(version);
        let found = count(frontend, queue, LimitedQueue::default(), deadline).await;
        if found.is_ok_and(|found| found.fences.iter().all(|fence| fence.version == version)) {
            return Ok(limits);
        }
        sleep(CHECK_INTERVAL).await;
    }
    Err(ApiError::Unavailable("the limit is stored, but not all shards enforce it yet".into()))
}

pub(super) async fn stored(
    frontend: &Frontend,
    queue: &QueueKey,
    deadline: Instant,
) -> Result<(i64, BTreeMap<String, Limit>), ApiError> {
    let row = tables::queue_config(&frontend.router.read(Target::System, deadline).await?, queue)?.unwrap_or_default();
    Ok((row.limits_version, limits::of_queue(&row)))
}

pub(super) async fn count(
    frontend: &Frontend,
    queue: &QueueKey,
    asked: LimitedQueue,
    deadline: Instant,
) -> Result<Running, ApiError> {
    let queues = vec![LimitedQueue { queue: Some(queue.clone().into()), ..asked }];
    frontend.search(CountRunning { queues }, deadline).await?.queues.pop().ok_or(ApiError::Internal("a count is empty"))
}

async fn describe(
    frontend: &Frontend,
    call: Call<service::DescribeConcurrencyRequest>,
) -> Result<service::DescribeConcurrencyResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let (deadline, request, mut by_workflow_type) = (call.until(CALL_TIMEOUT), call.message, BTreeMap::new());
    check_queue(&request.task_queue)?;
    validate::length("Key", request.key())?;
    for task_type in [TaskType::Workflow, TaskType::Activity] {
        let queue = QueueKey { namespace_id: namespace.id.clone(), task_type, name: request.task_queue.clone() };
        let (_, limits) = stored(frontend, &queue, deadline).await?;
        if !limits.is_empty() && !request.limits_only {
            let versions = deployment::versions_of(frontend, &queue)?;
            let search = FindHolders {
                of_versions: versions
                    .iter()
                    .map(Some)
                    .chain([None])
                    .map(|version| queue.for_version(version).name)
                    .collect(),
                queue: Some(queue.into()),
                workflow_types: limits.keys().cloned().collect(),
                key: request.key.clone(),
            };
            by_workflow_type.extend(search_shards(frontend, &namespace, search, deadline).await?.by_workflow_type);
        }
        for (workflow_type, limit) in limits {
            by_workflow_type.entry(workflow_type).or_default().limit = Some(limit);
        }
    }
    Ok(service::DescribeConcurrencyResponse { by_workflow_type })
}
