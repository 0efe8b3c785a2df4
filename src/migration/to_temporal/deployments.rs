//! Gives Temporal the source's worker deployments.

use std::time::Duration;

use everstep_base::client::MIGRATION_CLIENT;
use futures::{StreamExt, TryStreamExt};
use proto::temporal::api::deployment::v1::worker_deployment_version_info::VersionTaskQueueInfo;
use proto::temporal::api::deployment::v1::{WorkerDeploymentOptions, WorkerDeploymentVersion};
use proto::temporal::api::enums::v1::{TaskQueueType, WorkerVersioningMode};
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1 as api;

use crate::report::{Problem, Report};
use crate::server::{Failed, Server};
use crate::settings::{self, refusal};
use crate::{Migration, runs};

/// Temporal refuses a poll with less than two seconds.
const POLL_TIME: Duration = Duration::from_secs(3);
const POLLS_MAX: usize = 10;

/// Registers the activity queues of all versions, by polling them while Temporal has no open runs. Temporal would give
/// a pinned workflow's activity to the current version if the pinned one had never polled its queue.
pub async fn register_versions(migration: &Migration, report: &mut Report) -> anyhow::Result<()> {
    for name in settings::deployment_names(&migration.source).await? {
        let versions = settings::deployment(&migration.source, &name).await?.versions;
        let queues = versions.iter().flat_map(|info| info.task_queue_infos.iter().map(move |queue| (info, queue)));
        let queues = queues.filter(|(_, queue)| queue.r#type() == TaskQueueType::Activity);
        let registered = futures::stream::iter(queues).map(|(info, queue)| async move {
            let version = info.deployment_version.clone().unwrap_or_default();
            Ok::<_, Failed>((register(&migration.target, &version, queue).await?, version, queue))
        });
        let mut registered = registered.buffer_unordered(runs::CONCURRENCY);
        while let Some((is_registered, version, queue)) = registered.try_next().await? {
            if !is_registered {
                let reason =
                    format!("Temporal does not add the queue {:?} to the version {:?}", queue.name, version.build_id);
                report.problem(Problem::new("worker deployment", &name, reason));
            }
        }
    }
    Ok(())
}

async fn register(
    target: &Server,
    version: &WorkerDeploymentVersion,
    queue: &VersionTaskQueueInfo,
) -> Result<bool, Failed> {
    let describe = api::DescribeWorkerDeploymentVersionRequest {
        namespace: target.namespace.clone(),
        deployment_version: Some(version.clone()),
        ..Default::default()
    };
    let poll = api::PollActivityTaskQueueRequest {
        namespace: target.namespace.clone(),
        task_queue: Some(TaskQueue { name: queue.name.clone(), ..Default::default() }),
        identity: MIGRATION_CLIENT.into(),
        deployment_options: Some(WorkerDeploymentOptions {
            deployment_name: version.deployment_name.clone(),
            build_id: version.build_id.clone(),
            worker_versioning_mode: WorkerVersioningMode::Versioned as i32,
        }),
        ..Default::default()
    };
    for _ in 0..POLLS_MAX {
        let known = target.find(describe.clone()).await?.unwrap_or_default().version_task_queues;
        if known.iter().any(|known| (&known.name, known.r#type) == (&queue.name, queue.r#type)) {
            return Ok(true);
        }
        let _ = tokio::join!(target.call_once(poll.clone(), POLL_TIME), tokio::time::sleep(POLL_TIME));
    }
    Ok(false)
}

/// Sets each deployment's current and ramping version.
pub async fn export(migration: &Migration, report: &mut Report) -> anyhow::Result<()> {
    let target = &migration.target;
    for name in settings::deployment_names(&migration.source).await? {
        let described = settings::deployment(&migration.source, &name).await?;
        let config = described.info.and_then(|info| info.routing_config).unwrap_or_default();
        let mut refusals = Vec::new();
        if let Some(current) = config.current_deployment_version {
            let request = api::SetWorkerDeploymentCurrentVersionRequest {
                namespace: target.namespace.clone(),
                deployment_name: name.clone(),
                build_id: current.build_id,
                identity: MIGRATION_CLIENT.into(),
                ignore_missing_task_queues: true,
                allow_no_pollers: true,
                ..Default::default()
            };
            refusals.extend(refusal(target.call(request).await)?);
        }
        if config.ramping_deployment_version.is_some() || config.ramping_version_percentage > 0.0 {
            let request = api::SetWorkerDeploymentRampingVersionRequest {
                namespace: target.namespace.clone(),
                deployment_name: name.clone(),
                build_id: config.ramping_deployment_version.unwrap_or_default().build_id,
                percentage: config.ramping_version_percentage,
                identity: MIGRATION_CLIENT.into(),
                ignore_missing_task_queues: true,
                allow_no_pollers: true,
                ..Default::default()
            };
            refusals.extend(refusal(target.call(request).await)?);
        }
        refusals.into_iter().for_each(|reason| report.problem(Problem::new("worker deployment", &name, reason)));
    }
    Ok(())
}
