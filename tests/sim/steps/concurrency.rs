//! Operators change concurrency limits, leaders copy them, and homes begin epochs. No home counts here, so every task that
//! has its shard's epoch starts.

use statemachine::concurrency::op::Kind;
use statemachine::concurrency::{
    ACTIVITIES, BeginEpoch, CopyTypes, Limit, UpdateConcurrencyRequest, limits, queue_of, to_op,
};
use statemachine::deployment::version::task_queue_of;
use statemachine::op::TaskRef;
use statemachine::testing::places::next_adoption;
use statemachine::{Kv, QueueKey, TaskType, tables};

use crate::world::SYSTEM;
use crate::{Checked, Random, World, sound};

/// Sets or removes the limit for a task that is waiting.
pub fn limit(world: &mut World, random: &mut Random) -> Checked {
    let (shard, task_type) = (world.data_shard(random), random.one_of([TaskType::Workflow, TaskType::Activity]));
    let Some(task) = world.leaders[shard].tasks(task_type).values().next().cloned() else { return Ok(()) };
    let workflow_type = if task_type == TaskType::Workflow { task.workflow_type } else { ACTIVITIES.into() };
    let queue = queue_of(&task.namespace_id, task_queue_of(&task.queue), &workflow_type);
    let set = random.percent(80).then(|| Limit {
        total: random.one_of([None, Some(5)]),
        per_key: Some(1),
        ..Default::default()
    });
    let request = UpdateConcurrencyRequest { workflow_type, unset_all: true, set, ..Default::default() };
    world.call(random, SYSTEM, to_op(&queue, Kind::Update(request)))?;
    let row = sound(tables::queue_config(&world.shards[SYSTEM].kv, &queue))?.unwrap_or_default();
    for shard in Vec::from_iter(world.data_shards()) {
        let replaces = sound(tables::fence(&world.shards[shard].kv, &queue))?.map(|fence| fence.version);
        let (version, workflow_types) = (row.limits_version, limits::of_queue(&row).into_keys().collect());
        if replaces != Some(version) {
            world.call(random, shard, to_op(&queue, Kind::Copy(CopyTypes { replaces, version, workflow_types })))?;
        }
        // A shard may refuse the ops, and the next limit then goes on.
        for _ in 0..3 {
            let Some(adopt) = sound(next_adoption(&world.shards[shard].kv, &queue))? else { break };
            world.call(random, shard, adopt)?;
        }
        world.call(
            random,
            shard,
            to_op(&queue, Kind::BeginEpoch(BeginEpoch { version, epoch: world.now, node: 1 })),
        )?;
    }
    Ok(())
}

/// Marks a task as the home of its queue does.
pub fn with_epoch(kv: &dyn Kv, task_type: TaskType, task: TaskRef) -> Checked<TaskRef> {
    let queue =
        QueueKey { namespace_id: task.namespace_id.clone(), task_type, name: task_queue_of(&task.queue).into() };
    Ok(TaskRef { epoch: sound(tables::fence(kv, &queue))?.unwrap_or_default().epoch, ..task })
}
