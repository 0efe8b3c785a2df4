//! Versioning overrides, with which an operator decides a workflow's behavior and version instead of its worker.
#![expect(deprecated, reason = "clients still send and read the older form of an override")]

use proto::temporal::api::enums::v1::VersioningBehavior as Behavior;
use proto::temporal::api::workflow::v1::VersioningOverride;
use proto::temporal::api::workflow::v1::versioning_override::{Override, PinnedOverride, PinnedOverrideBehavior};

use super::route::Routes;
use super::version::{self, Version};
use crate::reject::Decided;
use crate::{Context, Reject, Rule, TaskType};

/// Validates an override, and returns it in the current form.
pub fn normalized(given: &VersioningOverride) -> Result<VersioningOverride, Reject> {
    let normalized = well_formed(given)?;
    version_of(&normalized).map_or(Ok(()), version::check)?;
    Ok(normalized)
}

/// Like [`normalized`], but accepts any names in the version.
pub fn well_formed(given: &VersioningOverride) -> Result<VersioningOverride, Reject> {
    let refuse = |text: &str| Err(Reject::invalid_argument(text));
    let chosen = match &given.r#override {
        Some(Override::AutoUpgrade(false)) => return refuse("auto-upgrade override must be true"),
        Some(Override::Pinned(PinnedOverride { version: None, .. })) => {
            return refuse("must provide version if override is pinned.");
        }
        Some(Override::Pinned(pinned)) if pinned.behavior() == PinnedOverrideBehavior::Unspecified => {
            return refuse("must specify pinned override behavior if override is pinned.");
        }
        Some(Override::OneTime(once)) if once.target_deployment_version.is_none() => {
            return refuse("must provide target deployment version if override is one-time.");
        }
        Some(chosen) => chosen.clone(),
        None => of_older_form(given)?,
    };
    Ok(VersioningOverride { r#override: Some(chosen), ..Default::default() })
}

fn of_older_form(given: &VersioningOverride) -> Result<Override, Reject> {
    let pinned = |version| {
        Ok(Override::Pinned(PinnedOverride { behavior: PinnedOverrideBehavior::Pinned as i32, version: Some(version) }))
    };
    let problem = match (given.behavior(), &given.deployment, given.pinned_version.as_str()) {
        (Behavior::Pinned, Some(older), _) => return pinned(version::new(&older.series_name, &older.build_id)),
        (Behavior::Pinned, None, "") => {
            "must provide deployment (deprecated) or pinned version if behavior is 'PINNED'"
        }
        (Behavior::Pinned, None, named) => return pinned(version::parse_dotted(named)?),
        (Behavior::AutoUpgrade, None, "") => return Ok(Override::AutoUpgrade(true)),
        (Behavior::AutoUpgrade, Some(_), _) => "only provide deployment if behavior is 'PINNED'",
        (Behavior::AutoUpgrade, None, _) => "only provide pinned version if behavior is 'PINNED'",
        (Behavior::Unspecified, ..) => "override behavior is required",
    };
    Err(Reject::invalid_argument(problem))
}

/// Returns the version to which a normalized override sends the workflow, or `None` for auto-upgrade.
pub fn version_of(normalized: &VersioningOverride) -> Option<&Version> {
    match normalized.r#override.as_ref()? {
        Override::Pinned(pinned) => pinned.version.as_ref(),
        Override::OneTime(once) => once.target_deployment_version.as_ref(),
        Override::AutoUpgrade(_) => None,
    }
}

/// Returns an override as a run stores it and Describe shows it: in the current and in the older form. Returns `None`
/// for an invalid override, which the histories of older formats may contain.
pub fn shown(given: &VersioningOverride) -> Option<VersioningOverride> {
    let mut shown = normalized(given).ok()?;
    match &shown.r#override {
        Some(Override::AutoUpgrade(_)) => shown.set_behavior(Behavior::AutoUpgrade),
        Some(Override::Pinned(pinned)) => {
            shown.pinned_version = pinned.version.as_ref().map(version::dotted).unwrap_or_default();
            shown.set_behavior(Behavior::Pinned);
        }
        Some(Override::OneTime(_)) | None => {}
    }
    Some(shown)
}

/// Refuses an override that is invalid, or that names a version whose workers have never polled the task queue.
pub fn check(
    routes: &impl Routes,
    given: Option<&VersioningOverride>,
    namespace_id: &str,
    task_queue: &str,
) -> Decided<()> {
    let normalized = given.map(normalized).transpose()?;
    match normalized.as_ref().and_then(version_of) {
        Some(version) if !routes.routing(namespace_id, TaskType::Workflow, task_queue)?.has(version) => {
            Err(not_in_queue(&version::text(version), task_queue).into())
        }
        _ => Ok(()),
    }
}

/// Like [`check`], for a new run. Formats without deployments store the override unchecked, and it has no effect.
pub fn check_start(
    ctx: &Context<'_, '_>,
    namespace_id: &str,
    started: &proto::temporal::api::history::v1::WorkflowExecutionStartedEventAttributes,
) -> Decided<()> {
    let given = started.versioning_override.as_ref().filter(|_| ctx.has(Rule::WorkerDeployments));
    check(ctx, given, namespace_id, started.task_queue.as_ref().map_or("", |queue| &queue.name))
}

pub fn not_in_queue(version: &str, task_queue: &str) -> Reject {
    Reject::failed_precondition(format!(
        "Pinned version '{version}' is not present in task queue '{task_queue}' of type 'Workflow'"
    ))
}
