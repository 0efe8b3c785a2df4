//! The worker deployment versions of the simulated workers.

use proto::temporal::api::deployment::v1::WorkerDeploymentOptions;
use proto::temporal::api::enums::v1::WorkerVersioningMode;
use statemachine::deployment::{Version, route, version};
use statemachine::op::TaskRef;
use statemachine::workflow::run;

use crate::{Checked, Random, World, sound};

/// Deployment names and build ids. The second deployment competes for the same task queues.
const ALL: [(&str, &str); 4] = [("d", "1"), ("d", "2"), ("d", "é.3"), ("e", "1")];

pub fn any(random: &mut Random) -> Version {
    let (name, build_id) = ALL[random.one_of([0, 0, 0, 1, 1, 1, 2, 3])];
    version::new(name, build_id)
}

/// Returns the version whose tasks wait in the queue with this name.
pub fn of_queue(name: &str) -> Option<Version> {
    let mut all = ALL.into_iter().map(|(name, build_id)| version::new(name, build_id));
    all.find(|version| version::queue_name(version::task_queue_of(name), Some(version)) == name)
}

/// Returns the version of the worker that polls for a task or has received it. Sometimes returns another version, as
/// if a worker's poll had waited while the task was moved.
pub fn of_worker(world: &World, random: &mut Random, task: &TaskRef) -> Checked<Option<Version>> {
    if !world.winding_down && random.percent(world.settings.wrong_versions) {
        return Ok(random.percent(70).then(|| any(random)));
    }
    if !task.queue.starts_with("sticky") {
        return Ok(of_queue(&task.queue));
    }
    let kv = &world.shards[world.shard_of(&task.namespace_id, &task.workflow_id)].kv;
    let Some(run) = sound(run::find(kv, &task.namespace_id, &task.workflow_id, &task.run_id))? else { return Ok(None) };
    Ok(match &run.row.task {
        Some(task) => task.queued_for.clone(),
        None => route::effective(&run.row).1.cloned(),
    })
}

/// Returns what a worker of this version says about itself.
pub fn options(version: Option<Version>) -> Option<WorkerDeploymentOptions> {
    version.map(|Version { deployment_name, build_id }| WorkerDeploymentOptions {
        deployment_name,
        build_id,
        worker_versioning_mode: WorkerVersioningMode::Versioned as i32,
    })
}
