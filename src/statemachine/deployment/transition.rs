//! Moves a run that is not pinned to the version that gets its next task.
//!
//! A transition begins when a task starts on another version than the run's, and ends when that version completes a
//! workflow task. Activities do not start meanwhile, so that the workflow's code reaches a version before its
//! activities do. Transitions have no events.

use proto::temporal::api::enums::v1::VersioningBehavior as Behavior;
use proto::temporal::api::history::v1::DeclinedTargetVersionUpgrade;
use proto::temporal::api::workflow::v1::DeploymentVersionTransition;

use super::{Version, evolve, route, version};
use crate::reject::Decided;
use crate::workflow::{Run, task};
use crate::{Context, Rule};

pub fn is_under_way(run: &Run) -> bool {
    run.row.versioning.as_ref().is_some_and(|info| info.version_transition.is_some())
}

#[expect(deprecated, reason = "clients still read the version's string form")]
fn begin(run: &mut Run, to: Option<&Version>, revision: i64) {
    let info = run.row.versioning.get_or_insert_default();
    info.version_transition = Some(DeploymentVersionTransition {
        version: to.map_or_else(|| version::UNVERSIONED.into(), version::dotted),
        deployment_version: to.cloned(),
    });
    info.revision_number = revision;
    run.row.sticky = None;
}

/// Notes the version of the worker that gets a workflow task. Returns whether to tell the worker that the run is pinned
/// to an outdated version, so that the workflow can upgrade by continuing as new.
pub fn workflow_task_starts(ctx: &Context<'_, '_>, run: &mut Run, worker: Option<&Version>) -> Decided<bool> {
    if route::pinned(&run.row).is_some() {
        return notify_of_target(ctx, run);
    }
    // A speculative task may leave no trace, so only its completion changes the run's version.
    if ctx.has(Rule::WorkerDeployments) && route::effective(&run.row).1 != worker && !task::is_speculative(run) {
        let revision = route::target(ctx, &run.row)?.revision;
        begin(run, worker, revision);
    }
    Ok(false)
}

fn notify_of_target(ctx: &Context<'_, '_>, run: &mut Run) -> Decided<bool> {
    let target = route::target(ctx, &run.row)?.version;
    let is_overridden = run.row.versioning.as_ref().is_some_and(|info| info.versioning_override.is_some());
    if is_overridden || route::pinned(&run.row) == target.as_ref() {
        (run.row.notified_target, run.row.declined_target) = (None, None);
        return Ok(false);
    }
    if run.row.declined_target.as_ref().is_some_and(|declined| declined.deployment_version == target) {
        return Ok(false);
    }
    let notified = DeclinedTargetVersionUpgrade { deployment_version: target, ..Default::default() };
    (run.row.notified_target, run.row.declined_target) = (Some(Box::new(notified)), None);
    Ok(true)
}

/// Returns whether an activity can start on this worker without a transition, whatever the run's queue routes to.
pub fn is_settled_for(run: &Run, worker: Option<&Version>) -> bool {
    let (behavior, version) = route::effective(&run.row);
    // A deployment's worker that declares no behavior leaves the run unversioned, so its transitions would never end.
    let stays = || behavior == Behavior::Unspecified && worker.is_some_and(|worker| evolve::has_used(run, worker));
    !is_under_way(run) && (behavior == Behavior::Pinned || version == worker || stays())
}

/// Returns whether an activity must wait for a transition before it starts on this worker. Begins the transition if the
/// run's next workflow task would go to the worker's version too.
pub fn holds_activity(ctx: &mut Context<'_, '_>, run: &mut Run, worker: Option<&Version>) -> Decided<bool> {
    if is_under_way(run) {
        return Ok(true);
    }
    if is_settled_for(run, worker) {
        return Ok(false);
    }
    let target = route::target(&*ctx, &run.row)?;
    if target.version.as_ref() != worker {
        return Ok(false);
    }
    begin(run, worker, target.revision);
    task::schedule(ctx, run, 0)?;
    Ok(true)
}
