//! Replaces a deployment with the description that another server has given, while its namespace is being imported.

use prost_types::Timestamp;
use proto::Message;
use proto::everstep::deployment::v1::{Import, Op, Register, UpdateMetadata, Version as VersionRow};
use proto::temporal::api::deployment::v1::worker_deployment_info::WorkerDeploymentVersionSummary;
use proto::temporal::api::deployment::v1::{RoutingConfig, WorkerDeploymentInfo};
use proto::temporal::api::enums::v1::WorkerDeploymentVersionStatus as Status;

use super::manage::{self, Loaded};
use super::version::{self, Version};
use crate::reject::Decided;
use crate::state::migration::Stage;
use crate::time::nanos_of_timestamp;
use crate::{Context, Reject, migration, tables};

/// Maximum size of the routing configuration, which is stored once for each task queue.
const CONFIG_BYTES_MAX: usize = 8 << 10;
const QUEUE_NAME_BYTES_MAX: usize = 1000;

pub(super) fn decide(ctx: &mut Context<'_, '_>, op: &Op, import: &Import) -> Decided<()> {
    let migration = tables::namespace(ctx.txn, &op.namespace_id)?.and_then(|row| row.migration);
    if migration.is_none_or(|migration| migration.stage() != Stage::Copying) {
        return Err(migration::not_importing(&op.namespace_id).into());
    }
    version::check_name(&op.name)?;
    Loaded::find(ctx, op)?.map_or(Ok(()), |old| old.delete(ctx))?;
    let Some(info) = &import.info else { return Ok(()) };
    let mut deployment = Loaded::find_or_new(ctx, op)?;
    let mut rows: Vec<_> = info.version_summaries.iter().map(|summary| version_row(summary, ctx.now)).collect();
    rows.sort_by_key(|row| row.created);
    for row in rows {
        if deployment.version(&row.build_id).is_none() {
            deployment.add_version(ctx, op, row.clone())?;
            deployment.version(&row.build_id).into_iter().for_each(|added| added.created = row.created);
        }
    }
    for described in &import.versions {
        let build_id = &described.deployment_version.clone().unwrap_or_default().build_id;
        deployment.version(build_id).ok_or_else(manage::version_not_found)?;
        for queue in &described.task_queue_infos {
            ctx.txn.budget.spend_steps(deployment.routing.queues.len())?;
            if !(1..=QUEUE_NAME_BYTES_MAX).contains(&queue.name.len()) {
                return Err(Reject::invalid_argument("a task queue's name is empty or too long").into());
            }
            let register = Register {
                build_id: build_id.clone(),
                task_type: queue.r#type,
                task_queue: queue.name.clone(),
                ..Default::default()
            };
            deployment.add_queues(ctx, op, &register)?;
        }
    }
    deployment.routing.config = Some(routing_config(op, &mut deployment, info)?);
    deployment.row.created = time(info.create_time, ctx.now);
    deployment.row.manager.clone_from(&info.manager_identity);
    deployment.row.last_modifier.clone_from(&info.last_modifier_identity);
    deployment.store(ctx)?;
    for described in &import.versions {
        if let Some(metadata) = described.metadata.clone().filter(|metadata| !metadata.entries.is_empty()) {
            let build_id = described.deployment_version.clone().unwrap_or_default().build_id;
            manage::update_metadata(
                ctx,
                op,
                &UpdateMetadata { build_id, upsert: metadata.entries, remove: Vec::new() },
            )?;
        }
    }
    Ok(())
}

fn time(time: Option<Timestamp>, now: i64) -> i64 {
    time.as_ref().map_or(0, nanos_of_timestamp).clamp(0, now)
}

fn version_row(summary: &WorkerDeploymentVersionSummary, now: i64) -> VersionRow {
    let drainage = summary.drainage_info.unwrap_or_default();
    let status = match summary.status() {
        // The routing configuration decides which versions are in use.
        Status::Current | Status::Ramping => Status::Draining,
        Status::Unspecified => Status::Inactive,
        status => status,
    };
    VersionRow {
        build_id: summary.deployment_version.clone().unwrap_or_default().build_id,
        status: status as i32,
        created: time(summary.create_time, now),
        routing_changed: time(summary.routing_update_time, now),
        status_changed: time(
            summary.current_since_time.or(summary.ramping_since_time).or(drainage.last_changed_time),
            now,
        ),
        first_activation: time(summary.first_activation_time, now),
        last_current: time(summary.last_current_time, now),
        last_deactivation: time(summary.last_deactivation_time, now),
        drainage_checked: time(drainage.last_checked_time, now),
        ..Default::default()
    }
}

/// Checks the routing configuration, and gives the versions that it names their status.
fn routing_config(op: &Op, deployment: &mut Loaded, info: &WorkerDeploymentInfo) -> Decided<RoutingConfig> {
    let config = info.routing_config.clone().unwrap_or_default();
    let is_in_range =
        (0.0..=100.0).contains(&config.ramping_version_percentage) && (0..1 << 53).contains(&config.revision_number);
    if !is_in_range || config.encoded_len() > CONFIG_BYTES_MAX {
        return Err(Reject::invalid_argument("the deployment's routing configuration is invalid").into());
    }
    let in_use =
        [(&config.ramping_deployment_version, Status::Ramping), (&config.current_deployment_version, Status::Current)];
    for (version, status) in in_use {
        if let Some(Version { deployment_name, build_id }) = version {
            let row = deployment.version(build_id).filter(|_| *deployment_name == op.name);
            row.ok_or_else(manage::version_not_found)?.set_status(status);
        }
    }
    Ok(config)
}
