//! Worker deployments: workers that register versions, operators who roll them out, and the leaders that copy the
//! routing to their shards, move ready tasks and check drainage.

use prost_types::FieldMask;
use proto::everstep::deployment::v1::op::Kind as Change;
use proto::everstep::deployment::v1::{
    CopyRouting, Create, CreateVersion, Delete, DeleteVersion, Limits, Op, Promotion, Purge, Queue, Register, Reroute,
    Routing, SetCurrent, SetDrainage, SetManager, SetRamping, UpdateMetadata,
};
use proto::temporal::api::workflow::v1::WorkflowExecutionOptions;
use proto::temporal::api::workflowservice::v1::UpdateWorkflowExecutionOptionsRequest;
use statemachine::deployment::reroute::misrouted;
use statemachine::deployment::route::Stored;
use statemachine::deployment::{Version, version};
use statemachine::op::UpdateWorkflowOptions;
use statemachine::op::op::Kind;
use statemachine::{MemoryKv, Rule, TaskType, tables};

use super::clients;
use crate::coverage::Situation;
use crate::view::ShardView;
use crate::world::SYSTEM;
use crate::{Checked, Random, World, sound, versions};

/// Changes the deployment of a random version on the system shard.
fn change(world: &mut World, random: &mut Random, kind: impl FnOnce(&World, &mut Random, String) -> Change) -> Checked {
    let (namespace_id, Version { deployment_name, build_id }) = (world.namespace(random).id, versions::any(random));
    let kind = kind(world, random, build_id);
    propose(world, random, SYSTEM, (&namespace_id, &deployment_name), kind)
}

fn propose(world: &mut World, random: &mut Random, shard: usize, (id, name): (&str, &str), kind: Change) -> Checked {
    let max = if random.percent(3) { 1 } else { 100 };
    let op = Op {
        namespace_id: id.into(),
        name: name.into(),
        identity: random.one_of(["operator", "operator", "operator", "pipeline"]).into(),
        limits: Some(Limits { deployments: max, versions: max, queues_per_version: max }),
        kind: Some(kind),
    };
    world.call(random, shard, Kind::Deployment(op)).map(drop)
}

pub fn create(world: &mut World, random: &mut Random) -> Checked {
    change(world, random, |world, random, build_id| {
        let request_id = if random.percent(50) { world.fresh("create") } else { "create".into() };
        match random.percent(50) {
            true => Change::Create(Create { request_id }),
            false => Change::CreateVersion(CreateVersion { build_id, request_id }),
        }
    })
}

/// Starts a worker, which usually polls a queue for both types of tasks.
pub fn register(world: &mut World, random: &mut Random) -> Checked {
    let (namespace_id, version, task_queue) = (world.namespace(random).id, versions::any(random), world.queue(random));
    for task_type in [TaskType::Workflow, TaskType::Activity].into_iter().take(random.one_of([1, 2, 2, 2])) {
        let (build_id, task_queue) = (version.build_id.clone(), task_queue.clone());
        let other = Queue { task_type: task_type as i32, name: world.queue(random), ..Default::default() };
        let more = Vec::from_iter(random.percent(20).then_some(other));
        let register = Register { build_id, task_type: task_type as i32, task_queue, more, ..Default::default() };
        propose(world, random, SYSTEM, (&namespace_id, &version.deployment_name), Change::Register(register))?;
    }
    Ok(())
}

fn promotion(random: &mut Random, build_id: String) -> Option<Promotion> {
    Some(Promotion {
        build_id: if random.percent(12) { String::new() } else { build_id },
        conflict_token: if random.percent(5) { "outdated".into() } else { Default::default() },
        allow_no_pollers: random.percent(20),
        lacks_active_queues: random.percent(5),
        ..Default::default()
    })
}

pub fn set_current(world: &mut World, random: &mut Random) -> Checked {
    change(world, random, |_, random, build_id| {
        Change::SetCurrent(SetCurrent { promotion: promotion(random, build_id) })
    })
}

pub fn set_ramping(world: &mut World, random: &mut Random) -> Checked {
    change(world, random, |_, random, build_id| {
        let percentage = random.one_of([0.0, 10.0, 50.0, 50.0, 100.0, 101.0, f32::NAN]);
        Change::SetRamping(SetRamping { promotion: promotion(random, build_id), percentage })
    })
}

pub fn annotate(world: &mut World, random: &mut Random) -> Checked {
    change(world, random, |_, random, build_id| match random.percent(50) {
        true => {
            let manager = random.one_of(["", "operator", "pipeline"]).into();
            Change::SetManager(SetManager { manager, ..Default::default() })
        }
        false => {
            let upsert = [(random.one_of(["a", "é"]).into(), Default::default())].into();
            Change::UpdateMetadata(UpdateMetadata { build_id, upsert, remove: vec![random.one_of(["a", "b"]).into()] })
        }
    })
}

pub fn delete(world: &mut World, random: &mut Random) -> Checked {
    change(world, random, |_, random, build_id| match random.below(4) {
        0 => Change::Delete(Delete {}),
        1 => Change::Purge(Purge {}),
        _ => Change::DeleteVersion(DeleteVersion {
            build_id,
            skip_drainage: random.percent(30),
            has_pollers: random.percent(20),
            has_pinned_workflows: random.percent(20),
        }),
    })
}

pub fn check_drainage(world: &mut World, random: &mut Random) -> Checked {
    let (namespace_id, version) = (world.namespace(random).id, versions::any(random));
    let deployment = sound(tables::deployment(&world.shards[SYSTEM].kv, &namespace_id, &version.deployment_name))?;
    let mut versions = deployment.unwrap_or_default().versions.into_iter();
    let Some(row) = versions.find(|row| row.build_id == version.build_id) else { return Ok(()) };
    let mut is_drained = true;
    for shard in world.data_shards() {
        is_drained &= !sound(tables::has_pinned(&world.shards[shard].kv, &namespace_id, &version))?;
    }
    let set = SetDrainage { build_id: row.build_id, routing_changed: row.routing_changed, is_drained };
    propose(world, random, SYSTEM, (&namespace_id, &version.deployment_name), Change::SetDrainage(set))
}

pub fn set_override(world: &mut World, random: &mut Random) -> Checked {
    let target = clients::workflow(world, random)?;
    let versioning_override = target.values(world, random).maybe(75, |draw| draw.valid_versioning_override());
    let request = UpdateWorkflowExecutionOptionsRequest {
        workflow_execution: target.execution(),
        workflow_execution_options: Some(WorkflowExecutionOptions { versioning_override, ..Default::default() }),
        update_mask: Some(FieldMask { paths: vec!["versioning_override".into()] }),
        ..Default::default()
    };
    let op = UpdateWorkflowOptions { namespace: target.metadata(), request: Some(request) };
    target.call(world, random, Kind::UpdateWorkflowOptions(op)).map(drop)
}

fn routings(kv: &MemoryKv) -> Checked<Vec<Routing>> {
    let mut all: Vec<Routing> = Vec::new();
    while let Some(row) = sound(tables::next_routing(kv, all.last().map(|last| (&*last.namespace_id, &*last.name))))? {
        all.push(row.routing.expect("a stored routing is not empty"));
    }
    Ok(all)
}

/// Brings one data shard's copies up to date.
pub fn copy_routing(world: &mut World, random: &mut Random) -> Checked {
    let shard = world.data_shard(random);
    let originals = routings(&world.shards[SYSTEM].kv)?;
    replace_copies(world, random, shard, &originals)
}

pub fn replace_copies(world: &mut World, random: &mut Random, shard: usize, originals: &[Routing]) -> Checked {
    let copies = routings(&world.shards[shard].kv)?;
    for Routing { namespace_id, name, .. } in originals.iter().chain(&copies) {
        let routing = originals.iter().find(|row| row.namespace_id == *namespace_id && row.name == *name).cloned();
        let copy = sound(tables::routing(&world.shards[shard].kv, namespace_id, name))?.unwrap_or_default();
        if copy.routing != routing {
            let kind = Change::CopyRouting(CopyRouting { routing, serial: copy.serial });
            propose(world, random, shard, (namespace_id, name), kind)?;
        }
    }
    Ok(())
}

pub fn reroute(world: &mut World, random: &mut Random) -> Checked {
    let shard = world.data_shard(random);
    reroute_shard(world, random, shard)
}

/// Moves all of a shard's misrouted tasks.
pub fn reroute_shard(world: &mut World, random: &mut Random, shard: usize) -> Checked {
    if !world.shards[shard].format().has(Rule::WorkerDeployments) {
        return Ok(());
    }
    for (key, row) in ShardView::read(&world.shards[shard].kv)?.ready {
        let (ready, kv) = (key.to_task(&row), &world.shards[shard].kv);
        let task = Reroute {
            workflow_id: ready.workflow_id,
            run_id: ready.run_id,
            task_type: ready.task_type,
            scheduled_event_id: ready.scheduled_event_id,
            standalone: ready.standalone,
        };
        if sound(misrouted(kv, &Stored(kv), &ready.namespace_id, &task))? {
            let was_versioned = version::task_queue_of(&ready.queue) != ready.queue;
            world.coverage.note(Situation::TaskLeftItsVersion, was_versioned && !world.winding_down);
            propose(world, random, shard, (&ready.namespace_id, ""), Change::Reroute(task))?;
        }
    }
    Ok(())
}
