//! Decides which version gets a task. These functions only read, so the leader can ask them outside `apply` too.

use proto::temporal::api::enums::v1::{ContinueAsNewVersioningBehavior, VersioningBehavior as Behavior};

use super::routing::{QueueRouting, Target};
use super::{Version, overrides};
use crate::activity::owner::Owner;
use crate::state::{Activity, Run as Row};
use crate::{Context, Fault, Kv, QueueKey, Rule, TaskType, tables};

/// Reads the routing of task queues from a shard.
pub trait Routes {
    fn routing(&self, namespace_id: &str, task_type: TaskType, name: &str) -> Result<QueueRouting, Fault>;
}

/// Routes by the rows of a read view.
pub struct Stored<'k>(pub &'k dyn Kv);

impl Routes for Stored<'_> {
    fn routing(&self, namespace_id: &str, task_type: TaskType, name: &str) -> Result<QueueRouting, Fault> {
        match tables::has_routing(self.0, namespace_id)? {
            true => QueueRouting::read(
                self.0,
                &QueueKey { namespace_id: namespace_id.into(), task_type, name: name.into() },
            ),
            false => Ok(QueueRouting::default()),
        }
    }
}

impl Routes for Context<'_, '_> {
    /// Most namespaces have no deployments, and an entry finds that out only once.
    fn routing(&self, namespace_id: &str, task_type: TaskType, name: &str) -> Result<QueueRouting, Fault> {
        if !self.has(Rule::WorkerDeployments) || self.unversioned_namespace.get().is_some_and(|id| id == namespace_id) {
            return Ok(QueueRouting::default());
        }
        if !tables::has_routing(self.txn, namespace_id)? {
            self.unversioned_namespace.get_or_init(|| namespace_id.into());
            return Ok(QueueRouting::default());
        }
        QueueRouting::read(self.txn, &QueueKey { namespace_id: namespace_id.into(), task_type, name: name.into() })
    }
}

/// Returns the run's behavior and version as its override or else its last worker has declared them.
pub fn declared(run: &Row) -> (Behavior, Option<&Version>) {
    let Some(info) = &run.versioning else { return (Behavior::Unspecified, None) };
    match info.versioning_override.as_ref().map(overrides::version_of) {
        Some(Some(version)) => (Behavior::Pinned, Some(version)),
        Some(None) => (Behavior::AutoUpgrade, info.deployment_version.as_ref()),
        None => (info.behavior(), info.deployment_version.as_ref()),
    }
}

/// Returns the run's behavior and version. A run that is moving to another version counts as being there.
pub fn effective(run: &Row) -> (Behavior, Option<&Version>) {
    match run.versioning.as_ref().and_then(|info| info.version_transition.as_ref()) {
        Some(transition) => (Behavior::AutoUpgrade, transition.deployment_version.as_ref()),
        None => declared(run),
    }
}

/// Returns the version that the run is pinned to.
pub fn pinned(run: &Row) -> Option<&Version> {
    let (behavior, version) = effective(run);
    version.filter(|_| behavior == Behavior::Pinned)
}

/// Returns where the run's task queue would send the run if it were not pinned.
pub fn target(routes: &impl Routes, run: &Row) -> Result<Target, Fault> {
    let asked = run.versioning.as_ref().map(|info| info.continue_as_new_initial_versioning_behavior());
    let prefers_ramping =
        run.previous_started_event_id == 0 && asked == Some(ContinueAsNewVersioningBehavior::UseRampingVersion);
    Ok(routes
        .routing(&run.namespace_id, TaskType::Workflow, &run.task_queue)?
        .target(&run.workflow_id, prefers_ramping))
}

/// Returns the version that gets the run's workflow tasks and queries.
pub fn of_workflow(routes: &impl Routes, run: &Row) -> Result<Option<Version>, Fault> {
    match pinned(run) {
        Some(version) => Ok(Some(version.clone())),
        None => Ok(target(routes, run)?.version),
    }
}

/// Returns the version that gets an activity.
pub fn of_activity(routes: &impl Routes, owner: &impl Owner, activity: &Activity) -> Result<Option<Version>, Fault> {
    let metadata = owner.metadata();
    let routing = routes.routing(metadata.namespace_id, TaskType::Activity, &activity.task_queue)?;
    Ok(routing.for_activity(metadata.id, owner.pinned_version()))
}
