//! Describes and lists worker deployments and their versions.
#![expect(deprecated, reason = "clients still read versions as strings")]

use std::time::Duration;

use everstep_cluster::Target;
use proto::everstep::deployment::v1::{Deployment, Version as VersionRow};
use proto::temporal::api::deployment::v1::worker_deployment_info::WorkerDeploymentVersionSummary;
use proto::temporal::api::deployment::v1::worker_deployment_version_info::VersionTaskQueueInfo;
use proto::temporal::api::deployment::v1::{
    RoutingConfig, VersionDrainageInfo, WorkerDeploymentInfo, WorkerDeploymentVersionInfo,
};
use proto::temporal::api::enums::v1::{
    RoutingConfigUpdateState, VersionDrainageStatus as Drainage, WorkerDeploymentVersionStatus as Status,
};
use proto::temporal::api::workflowservice::v1::describe_worker_deployment_version_response::VersionTaskQueue;
use proto::temporal::api::workflowservice::v1::list_worker_deployments_response::WorkerDeploymentSummary;
use proto::temporal::api::workflowservice::v1::{
    DescribeWorkerDeploymentRequest, DescribeWorkerDeploymentResponse, DescribeWorkerDeploymentVersionRequest,
    DescribeWorkerDeploymentVersionResponse, ListWorkerDeploymentsRequest, ListWorkerDeploymentsResponse,
};
use statemachine::deployment::version::{self, UNVERSIONED};
use statemachine::deployment::{deployment_not_found, version_not_found};
use statemachine::time::timestamp_if_set;
use statemachine::{Fault, Kv, Reject, tables};
use tokio::time::Instant;

use super::change::conflict_token;
use super::{await_copies, named_version, queues_of};
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend};
use crate::workflow_service::task_queue::{describe_together, stats, stats_by_priority};

/// How long a description waits for the data shards, so that a workflow can be pinned at once to a version that it shows.
const COPY_WAIT: Duration = Duration::from_secs(1);

pub async fn describe(
    frontend: &Frontend,
    call: Call<DescribeWorkerDeploymentRequest>,
) -> Result<DescribeWorkerDeploymentResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let (name, deadline) = (&call.message.deployment_name, call.until(CALL_TIMEOUT));
    version::check_name(name)?;
    let rows = frontend.router.read(Target::System, deadline).await?;
    let row = tables::deployment(&rows, &namespace.id, name)?.ok_or_else(|| deployment_not_found(name))?;
    let routing_config = Some(routing_config(&rows, &row)?);
    drop(rows);
    let state = match await_copies(frontend, &namespace.id, name, deadline.min(Instant::now() + COPY_WAIT)).await {
        true => RoutingConfigUpdateState::Completed,
        false => RoutingConfigUpdateState::InProgress,
    };
    let info = WorkerDeploymentInfo {
        version_summaries: row.versions.iter().rev().map(|version| summary(name, version)).collect(),
        create_time: timestamp_if_set(row.created),
        routing_config,
        routing_config_update_state: state as i32,
        name: row.name,
        last_modifier_identity: row.last_modifier,
        manager_identity: row.manager,
    };
    Ok(DescribeWorkerDeploymentResponse {
        conflict_token: conflict_token(row.conflict_token),
        worker_deployment_info: Some(info),
    })
}

pub async fn describe_version(
    frontend: &Frontend,
    call: Call<DescribeWorkerDeploymentVersionRequest>,
) -> Result<DescribeWorkerDeploymentVersionResponse, ApiError> {
    let request = &call.message;
    let namespace = frontend.namespace(&call, &request.namespace).await?;
    let version = named_version(request.deployment_version.as_ref(), &request.version)?;
    let rows = frontend.router.read(Target::System, call.until(CALL_TIMEOUT)).await?;
    let deployment =
        tables::deployment(&rows, &namespace.id, &version.deployment_name)?.ok_or_else(version_not_found)?;
    let row = deployment.versions.iter().find(|row| row.build_id == version.build_id).ok_or_else(version_not_found)?;
    let (queues, shown) = (queues_of(&rows, &namespace.id, &version)?, summary(&deployment.name, row));
    let percentage = routing_config(&rows, &deployment)?.ramping_version_percentage;
    let info = WorkerDeploymentVersionInfo {
        version: shown.version,
        status: shown.status,
        deployment_version: shown.deployment_version,
        create_time: shown.create_time,
        routing_changed_time: shown.routing_update_time,
        current_since_time: shown.current_since_time,
        ramping_since_time: shown.ramping_since_time,
        ramp_percentage: if row.status() == Status::Ramping { percentage } else { 0.0 },
        task_queue_infos: queues
            .iter()
            .map(|queue| VersionTaskQueueInfo { name: queue.name.clone(), r#type: queue.task_type as i32 })
            .collect(),
        drainage_info: shown.drainage_info,
        metadata: tables::version_metadata(&rows, &namespace.id, &version)?,
        last_modifier_identity: row.last_modifier.clone(),
        ..Default::default()
    };
    drop(rows);
    await_copies(frontend, &namespace.id, &deployment.name, call.until(CALL_TIMEOUT).min(Instant::now() + COPY_WAIT))
        .await;
    let mut version_task_queues = Vec::new();
    for queue in queues {
        let mut shown =
            VersionTaskQueue { name: queue.name.clone(), r#type: queue.task_type as i32, ..Default::default() };
        if request.report_task_queue_stats {
            let info = describe_together(frontend, &[queue.for_version(Some(&version))], true).await?;
            (shown.stats, shown.stats_by_priority_key) = (Some(stats(&info.levels.total())), stats_by_priority(&info));
        }
        version_task_queues.push(shown);
    }
    Ok(DescribeWorkerDeploymentVersionResponse { worker_deployment_version_info: Some(info), version_task_queues })
}

/// Lists deployments by name. The page token is the previous page's last name.
pub async fn list(
    frontend: &Frontend,
    call: Call<ListWorkerDeploymentsRequest>,
) -> Result<ListWorkerDeploymentsResponse, ApiError> {
    let request = &call.message;
    let namespace = frontend.namespace(&call, &request.namespace).await?;
    let max = frontend.settings(&namespace).frontend.list_page_max;
    let size = if request.page_size > 0 { request.page_size.min(max) } else { max } as usize;
    let mut after = String::from_utf8(request.next_page_token.to_vec())
        .map_err(|_| Reject::invalid_argument("invalid page token"))?;
    let rows = frontend.router.read(Target::System, call.until(CALL_TIMEOUT)).await?;
    let mut response = ListWorkerDeploymentsResponse::default();
    while let Some(row) = tables::next_deployment(&rows, Some((&namespace.id, &after)))? {
        if row.namespace_id != namespace.id {
            break;
        }
        if response.worker_deployments.len() == size {
            response.next_page_token = after.into();
            break;
        }
        let with = |status| row.versions.iter().find(|version| version.status() == status);
        let shown = |version: Option<&VersionRow>| version.map(|version| summary(&row.name, version));
        response.worker_deployments.push(WorkerDeploymentSummary {
            name: row.name.clone(),
            create_time: timestamp_if_set(row.created),
            routing_config: Some(routing_config(&rows, &row)?),
            latest_version_summary: shown(row.versions.last()),
            current_version_summary: shown(with(Status::Current)),
            ramping_version_summary: shown(with(Status::Ramping)),
        });
        after = row.name;
    }
    Ok(response)
}

fn routing_config(rows: &dyn Kv, row: &Deployment) -> Result<RoutingConfig, Fault> {
    let stored = tables::routing(rows, &row.namespace_id, &row.name)?;
    let mut config = stored.and_then(|stored| stored.routing?.config).unwrap_or_default();
    if config.current_version.is_empty() {
        config.current_version = UNVERSIONED.into();
    }
    Ok(config)
}

fn summary(deployment_name: &str, row: &VersionRow) -> WorkerDeploymentVersionSummary {
    let version = version::new(deployment_name, &row.build_id);
    let since = |status| timestamp_if_set(row.status_changed).filter(|_| row.status() == status);
    let drainage = match row.status() {
        Status::Draining => Drainage::Draining,
        Status::Drained => Drainage::Drained,
        _ => Drainage::Unspecified,
    };
    WorkerDeploymentVersionSummary {
        version: version::dotted(&version),
        deployment_version: Some(version),
        status: row.status,
        create_time: timestamp_if_set(row.created),
        drainage_status: drainage as i32,
        drainage_info: (drainage != Drainage::Unspecified).then(|| VersionDrainageInfo {
            status: drainage as i32,
            last_changed_time: timestamp_if_set(row.status_changed),
            last_checked_time: timestamp_if_set(row.drainage_checked),
        }),
        current_since_time: since(Status::Current),
        ramping_since_time: since(Status::Ramping),
        routing_update_time: timestamp_if_set(row.routing_changed),
        first_activation_time: timestamp_if_set(row.first_activation),
        last_current_time: timestamp_if_set(row.last_current),
        last_deactivation_time: timestamp_if_set(row.last_deactivation),
        ..Default::default()
    }
}
