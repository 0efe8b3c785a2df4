//! Changes a deployment's current and ramping version, and with them the status of its versions.
//!
//! ```text
//!   created ─► inactive ─► ramping ◄─► current
//!                             │  ▲        │  ▲
//!                             ▼  │        ▼  │
//!                             draining ◄─► drained       by whether open workflows are pinned to the version
//! ```
#![expect(deprecated, reason = "clients still read versions from the string fields of RoutingConfig")]

use proto::everstep::deployment::v1::{
    Answer, Op, Promotion, SetCurrent, SetDrainage, SetRamping, Version as VersionRow,
};
use proto::temporal::api::deployment::v1::RoutingConfig;
use proto::temporal::api::enums::v1::WorkerDeploymentVersionStatus as Status;

use super::manage::Loaded;
use super::version::{self, UNVERSIONED, Version};
use crate::reject::Decided;
use crate::time::timestamp;
use crate::{Context, Reject, tables};

pub(super) fn set_current(ctx: &mut Context<'_, '_>, op: &Op, set: &SetCurrent) -> Decided<Answer> {
    let promotion = set.promotion.clone().unwrap_or_default();
    let (mut deployment, version) = load(ctx, op, &promotion)?;
    let previous = deployment.routing.config.clone().unwrap_or_default();
    let is_same = previous.current_deployment_version == version;
    if is_same && deployment.row.last_modifier == op.identity {
        return Ok(Answer { previous: Some(previous), ..deployment.answer() });
    }
    check(ctx, op, &mut deployment, &promotion)?;
    let mut config = previous.clone();
    if !is_same {
        check_queues(&promotion, version.as_ref(), "current")?;
        if config.ramping_deployment_version == version && !config.ramping_version.is_empty() {
            set_ramp(ctx, &mut config, None, 0.0);
        }
        config.current_version = version.as_ref().map_or(UNVERSIONED.into(), version::dotted);
        config.current_deployment_version = version;
        config.current_version_changed_time = Some(timestamp(ctx.now));
    }
    finish(ctx, op, deployment, config)
}

pub(super) fn set_ramping(ctx: &mut Context<'_, '_>, op: &Op, set: &SetRamping) -> Decided<Answer> {
    if !(0.0..=100.0).contains(&set.percentage) {
        return Err(Reject::invalid_argument("Percentage must be between 0 and 100 (inclusive)").into());
    }
    let promotion = set.promotion.clone().unwrap_or_default();
    let (mut deployment, version) = load(ctx, op, &promotion)?;
    let previous = deployment.routing.config.clone().unwrap_or_default();
    let is_same_version = previous.ramping_deployment_version == version;
    let is_same = is_same_version && previous.ramping_version_percentage == set.percentage;
    if is_same && deployment.row.last_modifier == op.identity {
        return Ok(Answer { previous: Some(previous), ..deployment.answer() });
    }
    check(ctx, op, &mut deployment, &promotion)?;
    if previous.current_deployment_version == version && (version.is_some() || set.percentage > 0.0) {
        let named = version.as_ref().map_or(UNVERSIONED.into(), version::dotted);
        return Err(Reject::failed_precondition(format!("requested ramping version {named} is already current")).into());
    }
    if !is_same_version {
        check_queues(&promotion, version.as_ref(), "ramping")?;
    }
    let mut config = previous;
    if !is_same {
        set_ramp(ctx, &mut config, version, set.percentage);
    }
    finish(ctx, op, deployment, config)
}

/// Loads the deployment, and returns it with the version to promote.
fn load(ctx: &Context<'_, '_>, op: &Op, promotion: &Promotion) -> Decided<(Loaded, Option<Version>)> {
    let version = (!promotion.build_id.is_empty()).then(|| version::new(&op.name, &promotion.build_id));
    let deployment = if promotion.allow_no_pollers { Loaded::find_or_new(ctx, op) } else { Loaded::require(ctx, op) };
    Ok((deployment?, version))
}

/// Checks that the caller may promote the version, and creates the version if the caller allows that.
fn check(ctx: &Context<'_, '_>, op: &Op, deployment: &mut Loaded, promotion: &Promotion) -> Decided<()> {
    deployment.check_token(&promotion.conflict_token)?;
    let build_id = &promotion.build_id;
    if !build_id.is_empty() && deployment.version(build_id).is_none() {
        if !promotion.allow_no_pollers {
            let text = format!("build ID '{build_id}' not found in Worker Deployment '{}'", op.name);
            return Err(Reject::not_found(text).into());
        }
        deployment.add_version(ctx, op, VersionRow { build_id: build_id.clone(), ..Default::default() })?;
    }
    let is_incomplete = |row: &&mut VersionRow| !row.refused_queue.is_empty() && row.status() != Status::Current;
    if let Some(row) = deployment.version(build_id).filter(is_incomplete).filter(|_| !promotion.ignore_missing_queues) {
        let queue = &row.refused_queue;
        let text = format!("build ID '{build_id}' is missing task queues such as '{queue}', which a limit has refused");
        return Err(Reject::failed_precondition(text).into());
    }
    Ok(deployment.check_manager(&op.identity)?)
}

fn check_queues(promotion: &Promotion, version: Option<&Version>, role: &str) -> Result<(), Reject> {
    let Some(version) = version.filter(|_| promotion.lacks_active_queues) else { return Ok(()) };
    Err(Reject::failed_precondition(format!(
        "proposed {role} version '{}' is missing active task queues from the current version; these would become \
         unversioned if it is set as the {role} version",
        version::text(version)
    )))
}

/// Sets the ramp. Without a version, a percentage ramps to unversioned workers, and 0 ends the ramp.
fn set_ramp(ctx: &Context<'_, '_>, config: &mut RoutingConfig, version: Option<Version>, percentage: f32) {
    let named = match &version {
        Some(version) => version::dotted(version),
        None if percentage > 0.0 => UNVERSIONED.into(),
        None => String::new(),
    };
    if config.ramping_version != named {
        config.ramping_version_changed_time = Some(timestamp(ctx.now));
    }
    config.ramping_version = named;
    config.ramping_deployment_version = version;
    config.ramping_version_percentage = percentage;
    config.ramping_version_percentage_changed_time = Some(timestamp(ctx.now));
}

/// Stores the new configuration, and brings the versions' status in line with it.
fn finish(ctx: &mut Context<'_, '_>, op: &Op, mut deployment: Loaded, mut config: RoutingConfig) -> Decided<Answer> {
    let previous = deployment.routing.config.clone().unwrap_or_default();
    if config != previous {
        config.revision_number += 1;
    }
    let is_ramp_changed = config.ramping_version_percentage != previous.ramping_version_percentage;
    for row in &mut deployment.row.versions {
        let is = |version: &Option<Version>| version.as_ref().is_some_and(|version| version.build_id == row.build_id);
        let status = match row.status() {
            _ if is(&config.current_deployment_version) => Status::Current,
            _ if is(&config.ramping_deployment_version) => Status::Ramping,
            Status::Current | Status::Ramping => Status::Draining,
            status => status,
        };
        if status != row.status() {
            change_status(row, status, ctx.now);
        } else if status == Status::Ramping && is_ramp_changed {
            row.routing_changed = ctx.now;
        }
    }
    deployment.routing.config = Some(config);
    deployment.modified_by(&op.identity);
    deployment.store(ctx)?;
    Ok(Answer { previous: Some(previous), ..deployment.answer() })
}

fn change_status(row: &mut VersionRow, status: Status, now: i64) {
    row.set_status(status);
    (row.status_changed, row.routing_changed) = (now, now);
    if status == Status::Draining {
        (row.last_deactivation, row.drainage_checked) = (now, now);
        return;
    }
    row.last_deactivation = 0;
    if row.first_activation == 0 {
        row.first_activation = now;
    }
    if status == Status::Current {
        row.last_current = now;
    }
}

pub(super) fn set_drainage(ctx: &mut Context<'_, '_>, op: &Op, set: &SetDrainage) -> Decided<()> {
    let Some(mut deployment) = Loaded::find(ctx, op)? else { return Ok(()) };
    let Some(row) = deployment.version(&set.build_id) else { return Ok(()) };
    let may_change = match row.status() {
        Status::Draining | Status::Drained => true,
        Status::Inactive => !set.is_drained,
        _ => false,
    };
    if row.routing_changed != set.routing_changed || !may_change {
        return Ok(());
    }
    let status = if set.is_drained { Status::Drained } else { Status::Draining };
    if status != row.status() {
        row.set_status(status);
        row.status_changed = ctx.now;
    }
    row.drainage_checked = ctx.now;
    tables::put_deployment(ctx.txn, &deployment.row);
    Ok(())
}
