//! Describes task queues: pollers, backlog and rates.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use everstep_cluster::Target;
use everstep_matching::{QueueInfo, QueueLevel, RATE_UNLIMITED};
use proto::temporal::api::enums::v1::{BuildIdTaskReachability, DescribeTaskQueueMode, RateLimitSource, TaskQueueType};
use proto::temporal::api::taskqueue::v1::{
    PollerInfo, TaskQueueConfig, TaskQueuePartitionMetadata, TaskQueueStats, TaskQueueStatus, TaskQueueTypeInfo,
    TaskQueueVersionInfo, TaskQueueVersioningInfo,
};
use proto::temporal::api::workflowservice::v1::describe_task_queue_response::EffectiveRateLimit;
use proto::temporal::api::workflowservice::v1::{
    DescribeTaskQueueRequest, DescribeTaskQueueResponse, ListTaskQueuePartitionsRequest,
    ListTaskQueuePartitionsResponse,
};
use statemachine::deployment::routing::QueueRouting;
use statemachine::deployment::version;
use statemachine::deployment::version::{UNVERSIONED, dotted};
use statemachine::time::{duration, nanos_of_timestamp, timestamp};
use statemachine::{QueueKey, Reject, Rule, TaskType, tables};
use tokio::time::{Instant, sleep};

use super::deployment;
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend};
use crate::validate;

/// Priority level shown for an empty queue.
const PRIORITY_DEFAULT: i32 = 3;
const BUILD_IDS_MAX: usize = 1000;
/// How long the count of a backlog waits for an election or a split.
const COUNT_WAIT: Duration = Duration::from_secs(5);
const COUNT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub async fn describe(
    frontend: &Frontend,
    mut call: Call<DescribeTaskQueueRequest>,
) -> Result<DescribeTaskQueueResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let enhanced_mode = call.message.api_mode() == DescribeTaskQueueMode::Enhanced;
    let name = call.message.task_queue.as_ref().map(|queue| queue.name.clone()).unwrap_or_default();
    // Tools also describe Temporal's non-root task queue partitions. Everstep has no partitions, so it reports them as
    // empty.
    let other_partition = !enhanced_mode && validate::is_partition(&name);
    if !other_partition {
        validate::task_queue(&mut call.message.task_queue)?;
    }
    if enhanced_mode {
        return enhanced(frontend, &namespace.id, &call.message).await;
    }
    let deadline = call.until(CALL_TIMEOUT);
    let request = call.message;
    let key = (!other_partition).then(|| queue_key(&namespace.id, &name, request.task_queue_type));
    #[expect(deprecated, reason = "clients still ask for the older fields")]
    let shows_backlog = request.report_stats || request.include_task_queue_status;
    let (info, routing) = queue_info(frontend, key.as_ref(), shows_backlog).await?;
    let config = match &key {
        Some(key) => config(frontend, key, deadline).await?,
        None => None,
    };
    #[expect(deprecated, reason = "clients still read the older fields")]
    let response = DescribeTaskQueueResponse {
        pollers: info.pollers.iter().map(poller).collect(),
        stats: request.report_stats.then(|| stats(&info.levels.total())),
        stats_by_priority_key: if request.report_stats { stats_by_priority(&info) } else { BTreeMap::new() },
        versioning_info: Some(versioning_info(&routing)),
        effective_rate_limit: Some(rate_limit(&info, config.as_ref())),
        config: config.filter(|_| request.report_config),
        task_queue_status: request
            .include_task_queue_status
            .then(|| TaskQueueStatus { backlog_count_hint: info.levels.total().tasks, ..Default::default() }),
        ..Default::default()
    };
    Ok(response)
}

fn queue_key(namespace_id: &str, name: &str, task_queue_type: i32) -> QueueKey {
    let task_type = TaskType::from_number(task_queue_type).unwrap_or(TaskType::Workflow);
    QueueKey { namespace_id: namespace_id.into(), task_type, name: name.into() }
}

/// Describes a task queue over all its versions.
async fn queue_info(
    frontend: &Frontend,
    key: Option<&QueueKey>,
    needs_backlog: bool,
) -> Result<(QueueInfo, QueueRouting), ApiError> {
    let Some(key) = key else { return Ok(Default::default()) };
    let routing = deployment::routing_of(frontend, key)?;
    let queues: Vec<_> = deployment::versions_of(frontend, key)?
        .into_iter()
        .map(|version| key.for_version(Some(&version)))
        .chain([key.clone()])
        .collect();
    Ok((describe_together(frontend, &queues, needs_backlog).await?, routing))
}

/// Describes queues as one. With `needs_backlog`, fails rather than leave out the tasks of a shard, or count them twice.
pub(super) async fn describe_together(
    frontend: &Frontend,
    queues: &[QueueKey],
    needs_backlog: bool,
) -> Result<QueueInfo, ApiError> {
    // Nodes of earlier versions do not say which shards they have counted.
    let (is_checked, deadline) = (needs_backlog && frontend.has(Rule::ReplicasOnVoters), Instant::now() + COUNT_WAIT);
    loop {
        let (shards, info) =
            (frontend.router.directory.data_shards(), frontend.matching.describe_together(queues).await);
        let Some(shard) = info.miscounted(&shards, queues.len()).filter(|_| is_checked) else { return Ok(info) };
        if Instant::now() >= deadline {
            return Err(ApiError::Unavailable(format!(
                "the backlog is unknown, because the leader of shard {shard} does not answer, or is changing"
            )));
        }
        sleep(COUNT_RETRY_DELAY).await;
    }
}

#[expect(deprecated, reason = "clients still read versions as strings")]
fn versioning_info(routing: &QueueRouting) -> TaskQueueVersioningInfo {
    let (current, ramping) =
        (routing.current().cloned().unwrap_or_default(), routing.ramping().cloned().unwrap_or_default());
    let changes = [current.current_version_changed_time, ramping.ramping_version_percentage_changed_time];
    TaskQueueVersioningInfo {
        current_version: current.current_deployment_version.as_ref().map_or(UNVERSIONED.into(), dotted),
        current_deployment_version: current.current_deployment_version,
        ramping_version: ramping.ramping_version,
        ramping_deployment_version: ramping.ramping_deployment_version,
        ramping_version_percentage: ramping.ramping_version_percentage,
        update_time: Some(timestamp(changes.iter().flatten().map(nanos_of_timestamp).max().unwrap_or_default())),
    }
}

/// Reads the settings made with UpdateTaskQueueConfig.
async fn config(frontend: &Frontend, key: &QueueKey, deadline: Instant) -> Result<Option<TaskQueueConfig>, ApiError> {
    let rows = frontend.router.read(Target::System, deadline).await?;
    Ok(tables::queue_config(&rows, key)?.and_then(|row| row.config))
}

/// Builds the response for the deprecated "enhanced" mode, grouped by version (`deployment:build`) and by task type.
/// A request that selects no versions gets their sum, under the empty name.
#[expect(deprecated, reason = "clients still ask in the older way")]
async fn enhanced(
    frontend: &Frontend,
    namespace_id: &str,
    request: &DescribeTaskQueueRequest,
) -> Result<DescribeTaskQueueResponse, ApiError> {
    let name = request.task_queue.as_ref().map(|queue| queue.name.as_str()).unwrap_or_default();
    let all = [TaskQueueType::Workflow as i32, TaskQueueType::Activity as i32, TaskQueueType::Nexus as i32];
    let asked = &request.task_queue_types;
    let types = if asked.is_empty() { &all[..2] } else { asked.as_slice() };
    let selection = request.versions.clone().unwrap_or_default();
    if selection.build_ids.len() > BUILD_IDS_MAX {
        return Err(Reject::invalid_argument(format!("at most {BUILD_IDS_MAX} build ids can be selected")).into());
    }
    let unversioned = request.versions.is_none() || selection.unversioned || selection.all_active;
    let named = BTreeSet::from_iter(selection.build_ids.into_iter().chain(unversioned.then(String::new)));
    let mut versions_info = BTreeMap::<String, TaskQueueVersionInfo>::new();
    for task_type in all.into_iter().filter(|kind| types.contains(kind)) {
        let key = queue_key(namespace_id, name, task_type);
        let versions = deployment::versions_of(frontend, &key)?
            .into_iter()
            .map(|it| (version::text(&it), key.for_version(Some(&it))));
        let queues = BTreeMap::from_iter(versions.chain([(String::new(), key.clone())]));
        for id in BTreeSet::from_iter(named.iter().chain(queues.keys().filter(|_| selection.all_active))) {
            let info = match queues.get(id) {
                _ if request.versions.is_none() => queue_info(frontend, Some(&key), request.report_stats).await?.0,
                Some(queue) => describe_together(frontend, std::slice::from_ref(queue), request.report_stats).await?,
                None => QueueInfo::default(),
            };
            if !named.contains(id) && info.pollers.is_empty() && info.levels.total().tasks == 0 {
                continue;
            }
            let pollers = if request.report_pollers { info.pollers.iter().map(poller).collect() } else { Vec::new() };
            let (shown, stats) = (
                versions_info.entry(id.clone()).or_default(),
                request.report_stats.then(|| stats(&info.levels.total())),
            );
            shown.types_info.insert(task_type, TaskQueueTypeInfo { pollers, stats });
            if request.report_task_reachability && shown.task_reachability() != BuildIdTaskReachability::Reachable {
                shown.set_task_reachability(match queues.contains_key(id) {
                    true => BuildIdTaskReachability::Reachable,
                    false => BuildIdTaskReachability::Unreachable,
                });
            }
        }
    }
    Ok(DescribeTaskQueueResponse { versions_info, ..Default::default() })
}

#[expect(deprecated, reason = "clients still read the older fields")]
fn poller(info: &everstep_matching::PollerInfo) -> PollerInfo {
    let rate_per_second = if info.rate > 0.0 { info.rate } else { RATE_UNLIMITED };
    PollerInfo {
        last_access_time: Some(timestamp(info.last_access)),
        identity: info.identity.clone(),
        rate_per_second,
        worker_version_capabilities: info.version.clone(),
        deployment_options: info.deployment.clone(),
    }
}

pub(super) fn stats(level: &QueueLevel) -> TaskQueueStats {
    let age = if level.oldest > 0 { (everstep_base::clock::now() - level.oldest).max(0) } else { 0 };
    TaskQueueStats {
        approximate_backlog_count: level.tasks,
        approximate_backlog_age: Some(duration(age)),
        tasks_add_rate: level.add_rate,
        tasks_dispatch_rate: level.dispatch_rate,
        ..Default::default()
    }
}

pub(super) fn stats_by_priority(info: &QueueInfo) -> BTreeMap<i32, TaskQueueStats> {
    if info.levels.0.is_empty() {
        return BTreeMap::from([(PRIORITY_DEFAULT, stats(&QueueLevel::default()))]);
    }
    info.levels.0.iter().map(|(&priority, level)| (priority, stats(level))).collect()
}

/// Returns a task queue's effective rate limit: the limit set with UpdateTaskQueueConfig, or else the limit that its
/// workers request.
fn rate_limit(info: &QueueInfo, config: Option<&TaskQueueConfig>) -> EffectiveRateLimit {
    let limit = |rate: f32, source: RateLimitSource| EffectiveRateLimit {
        requests_per_second: rate,
        rate_limit_source: source as i32,
    };
    let set = config.and_then(|config| config.queue_rate_limit.as_ref()?.rate_limit);
    if let Some(set) = set {
        return limit(set.requests_per_second, RateLimitSource::Api);
    }
    match info.asked_rate {
        Some(rate) => limit(rate as f32, RateLimitSource::Worker),
        None => limit(RATE_UNLIMITED as f32, RateLimitSource::System),
    }
}

/// Lists a single partition: queues are not partitioned here.
pub async fn list_partitions(
    frontend: &Frontend,
    mut call: Call<ListTaskQueuePartitionsRequest>,
) -> Result<ListTaskQueuePartitionsResponse, ApiError> {
    frontend.namespace(&call, &call.message.namespace).await?;
    validate::task_queue(&mut call.message.task_queue)?;
    let key = call.message.task_queue.map(|queue| queue.name).unwrap_or_default();
    let only = vec![TaskQueuePartitionMetadata { key, owner_host_name: String::new() }];
    Ok(ListTaskQueuePartitionsResponse {
        activity_task_queue_partitions: only.clone(),
        workflow_task_queue_partitions: only,
    })
}
