//! Fuzzing steps for worker deployments.

use proto::everstep::deployment::v1::op::Kind as Change;
use proto::everstep::deployment::v1::{CopyRouting, Limits, Op, Promotion, Register, Reroute, SetCurrent, SetRamping};
use proto::temporal::api::deployment::v1::WorkerDeploymentOptions;
use proto::temporal::api::enums::v1::WorkerVersioningMode;
use statemachine::deployment::version;
use statemachine::op::TaskRef;
use statemachine::op::op::Kind;
use statemachine::tables;

use super::world::World;
use super::{calls, known, leader};
use crate::input::Choices;

const NAME: &str = "a";
const BUILD_IDS: [&str; 2] = ["a", "b"];
const LIMITS: Limits = Limits { deployments: 2, versions: 3, queues_per_version: 3 };

/// Returns what the worker that polls a task's queue says about itself.
pub fn worker_of(task: &TaskRef) -> Option<WorkerDeploymentOptions> {
    let queue_of =
        |build_id| version::queue_name(version::task_queue_of(&task.queue), Some(&version::new(NAME, build_id)));
    Some(WorkerDeploymentOptions {
        deployment_name: NAME.into(),
        build_id: BUILD_IDS.into_iter().find(|build_id| queue_of(*build_id) == task.queue)?.into(),
        worker_versioning_mode: WorkerVersioningMode::Versioned as i32,
    })
}

/// Returns the id of the namespace `default` on the system shard, which chooses its own ids.
fn system_namespace(world: &World) -> String {
    let namespaces = tables::namespaces(&world.system.kv, None, 10).expect("no fault");
    namespaces
        .into_iter()
        .find(|namespace| namespace.info.as_ref().is_some_and(|info| info.name == "default"))
        .unwrap_or_default()
        .id
}

fn op(namespace_id: &str, kind: Change) -> Kind {
    let (namespace_id, name) = (namespace_id.into(), NAME.into());
    Kind::Deployment(Op { namespace_id, name, limits: Some(LIMITS), kind: Some(kind), ..Default::default() })
}

/// Proposes a generated change of a deployment.
pub fn change(world: &mut World, choices: &mut Choices<'_>) {
    let mut known = known::in_namespace(world, "");
    known.texts.insert("namespace_id", vec![system_namespace(world)]);
    known.texts.insert("build_id", BUILD_IDS.map(String::from).into());
    let names = "create create_version register set_current set_ramping set_manager update_metadata delete_version \
        delete set_drainage purge";
    let names: Vec<_> = names.split(' ').map(|name| format!("deployment.{name}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    if let Some(Kind::Deployment(op)) = calls::generate(world, choices, &known, &names) {
        world.propose_to_system(Kind::Deployment(Op { limits: Some(LIMITS), ..op }));
        copy(world, choices);
    }
}

/// Registers a version on a task queue, and makes it current or ramping.
pub fn roll_out(world: &mut World, choices: &mut Choices<'_>) {
    let (namespace_id, build_id) = (system_namespace(world), choices.of(&BUILD_IDS));
    let task_queue = choices.any(&known::runs(world)).map_or("a".into(), |run| run.task_queue.clone());
    for task_type in [1, 2] {
        let register =
            Register { build_id: build_id.into(), task_type, task_queue: task_queue.clone(), ..Default::default() };
        world.propose_to_system(op(&namespace_id, Change::Register(register)));
    }
    let promotion = Some(Promotion { build_id: build_id.into(), ..Default::default() });
    let kind = match choices.one_in(3) {
        true => Change::SetRamping(SetRamping { promotion, percentage: choices.of(&[50.0, 100.0, 0.0]) }),
        false => Change::SetCurrent(SetCurrent { promotion }),
    };
    world.propose_to_system(op(&namespace_id, kind));
    copy(world, choices);
}

/// Copies the routing to the data shard, and usually moves the ready tasks.
fn copy(world: &mut World, choices: &mut Choices<'_>) {
    let namespace_id = world.namespaces[0].id.clone();
    let original = tables::routing(&world.system.kv, &system_namespace(world), NAME).expect("no fault");
    let mut routing = original.and_then(|stored| stored.routing);
    routing.iter_mut().for_each(|routing| routing.namespace_id.clone_from(&namespace_id));
    let serial = tables::routing(&world.data.kv, &namespace_id, NAME).expect("no fault").unwrap_or_default().serial;
    world.propose(op(&namespace_id, Change::CopyRouting(CopyRouting { routing, serial })));
    for task in leader::ready_tasks(world).into_iter().take(choices.of(&[8, 1, 0])) {
        let TaskRef { namespace_id, workflow_id, run_id, task_type, scheduled_event_id, standalone, .. } = task;
        let task = Reroute { workflow_id, run_id, task_type, scheduled_event_id, standalone };
        world.propose(op(&namespace_id, Change::Reroute(task)));
    }
}
