//! Changes the options of a running workflow: its priority and its versioning override.

use proto::temporal::api::common::v1::Priority;
use proto::temporal::api::enums::v1::VersioningBehavior;
use proto::temporal::api::history::v1::WorkflowExecutionOptionsUpdatedEventAttributes;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::workflow::v1::{VersioningOverride, WorkflowExecutionOptions, versioning_override};

use super::run::Extras;
use super::{Run, close, task};
use crate::deployment::{self, overrides, version};
use crate::op::{UpdateWorkflowOptionsAnswer, answer};
use crate::reject::Decided;
use crate::{Context, Format, Reject, Rule, activity, checked};

const OPTIONS_MESSAGE: &str = "temporal.api.workflow.v1.WorkflowExecutionOptions";

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::UpdateWorkflowOptions<'_>) -> Decided<answer::Kind> {
    let checked::UpdateWorkflowOptions { namespace, request, .. } = op;
    let execution = request.workflow_execution.clone().unwrap_or_default();
    let mut run = Run::load(ctx, &namespace.id, &execution.workflow_id, &execution.run_id)?;
    let again = run.seen_before(&ctx.op_id);
    if !again {
        run.require_open()?;
    }
    let given = request.workflow_execution_options.clone().unwrap_or_default();
    let paths = request.update_mask.as_ref().map(|mask| mask.paths.as_slice()).unwrap_or_default();
    let changed = !again && change(ctx, &mut run, &given, paths, &request.identity)?;
    let options = Some(in_force(ctx, &run));
    if changed {
        close::enforce_buffer_limits(ctx, &mut run)?;
        run.finish(ctx)?;
    }
    Ok(answer::Kind::UpdateWorkflowOptions(UpdateWorkflowOptionsAnswer { options }))
}

/// Rejects an update mask that has an unknown path, with Temporal's error message.
pub fn check_mask(paths: &[String]) -> Result<(), Reject> {
    let mut options = WorkflowExecutionOptions::default();
    for path in paths {
        if !take(&mut options, &WorkflowExecutionOptions::default(), path) {
            return Err(Reject::invalid_argument(format!(
                "error parsing UpdateMask: proto: invalid path \"{path}\" for message \"{OPTIONS_MESSAGE}\""
            )));
        }
    }
    Ok(())
}

/// Sets the options that the mask names. Writes an event and returns `true` if that changes anything.
pub fn change(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    given: &WorkflowExecutionOptions,
    paths: &[String],
    identity: &str,
) -> Decided<bool> {
    check_mask(paths)?;
    let has_deployments = ctx.has(Rule::WorkerDeployments);
    let before = in_force(ctx, run);
    let mut wanted = before.clone();
    for path in paths {
        take(&mut wanted, given, path);
    }
    if has_deployments {
        fill_in_pin(wanted.versioning_override.as_mut(), run)?;
        wanted.versioning_override = wanted.versioning_override.as_ref().map(overrides::normalized).transpose()?;
    }
    if wanted == before {
        return Ok(false);
    }
    if !has_deployments {
        refuse_pin(wanted.versioning_override.as_ref(), &run.row.task_queue)?;
    } else if wanted.versioning_override != before.versioning_override {
        overrides::check(&*ctx, wanted.versioning_override.as_ref(), &run.row.namespace_id, &run.row.task_queue)?;
    }
    let updated = WorkflowExecutionOptionsUpdatedEventAttributes {
        unset_versioning_override: wanted.versioning_override.is_none(),
        versioning_override: wanted.versioning_override,
        identity: identity.into(),
        priority: wanted.priority,
        ..Default::default()
    };
    // A task's key in the ready table contains its priority and its version, so ready tasks are removed before the change and put back
    // afterwards.
    task::withhold(ctx, run);
    activity::withhold_all(ctx, run)?;
    run.record(ctx, Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(updated), Extras::default())?;
    task::hand_out(ctx, run);
    activity::hand_out_all(ctx, run)?;
    Ok(true)
}

/// Gives a pinned override that names no version the version that the run is pinned to.
fn fill_in_pin(wanted: Option<&mut VersioningOverride>, run: &Run) -> Result<(), Reject> {
    let Some(versioning_override::Override::Pinned(pin)) = wanted.and_then(|wanted| wanted.r#override.as_mut()) else {
        return Ok(());
    };
    if pin.version.is_none() && pin.behavior != 0 {
        let behavior = match deployment::route::effective(&run.row) {
            (VersioningBehavior::Pinned, version) => {
                pin.version = version.cloned();
                return Ok(());
            }
            (VersioningBehavior::AutoUpgrade, _) => "AutoUpgrade",
            (VersioningBehavior::Unspecified, _) => "Unspecified",
        };
        return Err(Reject::failed_precondition(format!(
            "must specify a specific pinned override version because workflow with id {} has behavior {behavior} and is \
             not yet pinned to any version",
            run.row.workflow_id
        )));
    }
    Ok(())
}

/// Copies the option at the mask path `path`. Returns `false` if the path is unknown.
fn take(to: &mut WorkflowExecutionOptions, from: &WorkflowExecutionOptions, path: &str) -> bool {
    let given = from.priority.clone().unwrap_or_default();
    let priority = |to: &mut WorkflowExecutionOptions, change: &dyn Fn(&mut Priority)| {
        let mut priority = to.priority.take().unwrap_or_default();
        change(&mut priority);
        to.priority = (priority != Priority::default()).then_some(priority);
    };
    match path {
        "versioning_override" => to.versioning_override.clone_from(&from.versioning_override),
        "priority" => to.priority.clone_from(&from.priority),
        "priority.priority_key" => priority(to, &|to| to.priority_key = given.priority_key),
        "priority.fairness_key" => priority(to, &|to| to.fairness_key.clone_from(&given.fairness_key)),
        "priority.fairness_weight" => priority(to, &|to| to.fairness_weight = given.fairness_weight),
        _ => return false,
    }
    true
}

/// Refuses every override that names a version, as formats without worker deployments do.
#[expect(deprecated, reason = "clients still send the older form of a pin")]
fn refuse_pin(wanted: Option<&VersioningOverride>, queue: &str) -> Result<(), Reject> {
    let older = wanted.map(|wanted| wanted.pinned_version.clone()).filter(|older| !older.is_empty());
    match wanted.and_then(overrides::version_of).map(version::text).or(older) {
        Some(name) => Err(overrides::not_in_queue(&name, queue)),
        None => Ok(()),
    }
}

/// Validates an override as far as that is possible without the task queue's versions.
pub fn check_override(wanted: Option<&VersioningOverride>, queue: &str, format: Format) -> Result<(), Reject> {
    match format.has(Rule::WorkerDeployments) {
        true => wanted.map(overrides::normalized).transpose().map(drop),
        false => refuse_pin(wanted, queue),
    }
}

#[expect(deprecated, reason = "Describe shows the older fields, which callers do not send")]
fn in_force(ctx: &Context<'_, '_>, run: &Run) -> WorkflowExecutionOptions {
    let shown = run.row.versioning.as_ref().and_then(|info| info.versioning_override.clone());
    WorkflowExecutionOptions {
        versioning_override: match ctx.has(Rule::WorkerDeployments) {
            true => shown.and_then(|shown| overrides::normalized(&shown).ok()),
            false => {
                shown.map(|shown| VersioningOverride { behavior: VersioningBehavior::Unspecified as i32, ..shown })
            }
        },
        priority: run.row.priority.clone(),
        ..Default::default()
    }
}

/// Applies a WorkflowExecutionOptionsUpdated event to the run's versioning override and priority.
pub fn evolve(run: &mut Run, format: Format, a: &WorkflowExecutionOptionsUpdatedEventAttributes) {
    // An options update always sets or unsets the versioning override. An event that does neither only attaches a start
    // request to the run, and must leave the priority alone.
    if !a.unset_versioning_override && a.versioning_override.is_none() {
        return;
    }
    run.visible_changed |= format.has(Rule::PriorityAttributes) && run.row.priority != a.priority;
    run.row.priority.clone_from(&a.priority);
    let wanted = a.versioning_override.as_ref().filter(|_| !a.unset_versioning_override);
    match format.has(Rule::WorkerDeployments) {
        true => deployment::evolve::set_override(run, wanted),
        false => store_override(run, wanted),
    }
}

/// Stores an override only to show it, as formats without worker deployments do.
#[expect(deprecated, reason = "Describe shows the older fields as well")]
fn store_override(run: &mut Run, wanted: Option<&VersioningOverride>) {
    let shown = wanted.map(|wanted| match &wanted.r#override {
        Some(versioning_override::Override::AutoUpgrade(true)) => {
            VersioningOverride { behavior: VersioningBehavior::AutoUpgrade as i32, ..wanted.clone() }
        }
        _ => wanted.clone(),
    });
    if shown.is_some() || run.row.versioning.is_some() {
        run.row.versioning.get_or_insert_default().versioning_override = shown;
    }
}
