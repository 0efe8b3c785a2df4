//! Passes a run's version on to its children and to the next run of its chain.
//!
//! | new run         | inherits a pin                        | inherits a pinned override |
//! |-----------------|---------------------------------------|----------------------------|
//! | child           | yes                                   | yes                        |
//! | continue-as-new | unless the command asks to upgrade    | yes                        |
//! | retry           | only if the failed run inherited it   | yes                        |
//! | cron            | no                                    | yes                        |
//!
//! Nothing is inherited by a run on a task queue that the version does not poll.

use proto::everstep::deployment::v1::Inheritance;
use proto::temporal::api::deployment::v1::InheritedAutoUpgradeInfo;
use proto::temporal::api::enums::v1::{ContinueAsNewVersioningBehavior as Upgrade, VersioningBehavior as Behavior};
use proto::temporal::api::history::v1::WorkflowExecutionStartedEventAttributes as Started;
use proto::temporal::api::workflow::v1::versioning_override::Override;

use super::route::{self, Routes};
use super::{Version, overrides};
use crate::reject::Decided;
use crate::state::Run as Row;
use crate::{Context, TaskType};

/// Returns what a child in `namespace_id` inherits from its parent. Only children inherit a one-time override.
pub fn for_child(parent: &Row, namespace_id: &str) -> Option<Box<Inheritance>> {
    let mut inheritance = of_run(parent, Upgrade::Unspecified).filter(|_| parent.namespace_id == namespace_id)?;
    let given = parent.versioning.as_ref()?.versioning_override.as_ref();
    if let Some(once) = given.filter(|given| matches!(given.r#override, Some(Override::OneTime(_)))) {
        inheritance.pinned_override = overrides::normalized(once).ok();
    }
    Some(Box::new(inheritance))
}

fn of_run(run: &Row, upgrade: Upgrade) -> Option<Inheritance> {
    let (behavior, version) = route::effective(run);
    let (info, version) = (run.versioning.as_ref()?, version?);
    let stays_pinned = behavior == Behavior::Pinned && upgrade == Upgrade::Unspecified;
    let pinned_override =
        info.versioning_override.as_ref().filter(|given| matches!(given.r#override, Some(Override::Pinned(_))));
    Some(Inheritance {
        task_queue: run.task_queue.clone(),
        pinned: stays_pinned.then(|| version.clone()),
        pinned_override: pinned_override.and_then(|given| overrides::normalized(given).ok()),
        auto_upgrade: (!stays_pinned).then(|| InheritedAutoUpgradeInfo {
            source_deployment_version: Some(version.clone()),
            source_deployment_revision_number: info.revision_number,
            continue_as_new_initial_versioning_behavior: upgrade as i32,
        }),
    })
}

/// Adds an inheritance to a new run's Started event. An override of the new run's own is kept.
pub fn apply(ctx: &Context<'_, '_>, namespace_id: &str, given: &Inheritance, started: &mut Started) -> Decided<()> {
    let task_queue = started.task_queue.as_ref().map_or("", |queue| &queue.name);
    let routing = ctx.routing(namespace_id, TaskType::Workflow, task_queue)?;
    let fits = |version: Option<&Version>| version.is_some_and(|v| task_queue == given.task_queue || routing.has(v));
    started.inherited_pinned_version = given.pinned.clone().filter(|version| fits(Some(version)));
    started.inherited_auto_upgrade_info =
        given.auto_upgrade.clone().filter(|info| fits(info.source_deployment_version.as_ref()));
    if started.versioning_override.is_none() {
        started.versioning_override = given.pinned_override.clone().filter(|pin| fits(overrides::version_of(pin)));
    }
    Ok(())
}

pub fn continue_as_new(ctx: &Context<'_, '_>, run: &Row, upgrade: Upgrade, started: &mut Started) -> Decided<()> {
    let Some(inheritance) = of_run(run, upgrade) else { return Ok(()) };
    apply(ctx, &run.namespace_id, &inheritance, started)?;
    if started.inherited_pinned_version.is_some() {
        started.declined_target_version_upgrade =
            run.notified_target.as_ref().or(run.declined_target.as_ref()).map(|target| (**target).clone());
    }
    Ok(())
}

/// Fills in the Started event of a retry, or of a cron run if `failed` is `None`. `failed` is the failed run's own
/// Started event.
pub fn next_attempt(ctx: &Context<'_, '_>, run: &Row, failed: Option<&Started>, started: &mut Started) -> Decided<()> {
    let Some(mut inheritance) = of_run(run, Upgrade::Unspecified) else { return Ok(()) };
    inheritance.pinned.take_if(|_| failed.is_none_or(|failed| failed.inherited_pinned_version.is_none()));
    inheritance.auto_upgrade.take_if(|_| failed.is_none());
    let first = failed.and_then(|failed| failed.inherited_auto_upgrade_info.as_ref());
    if let (Some(next), Some(first)) = (inheritance.auto_upgrade.as_mut(), first) {
        next.continue_as_new_initial_versioning_behavior = first.continue_as_new_initial_versioning_behavior;
    }
    apply(ctx, &run.namespace_id, &inheritance, started)?;
    if started.inherited_pinned_version.is_some() {
        started.declined_target_version_upgrade =
            failed.and_then(|failed| failed.declined_target_version_upgrade.clone());
    }
    Ok(())
}
