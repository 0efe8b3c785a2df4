//! Workflow workers, which poll, answer with commands and messages, fail, and die.

use proto::temporal::api::common::v1::WorkerVersionStamp;
use proto::temporal::api::enums::v1::{CommandType, VersioningBehavior as Behavior, WorkflowTaskFailedCause as Cause};
use proto::temporal::api::taskqueue::v1::{StickyExecutionAttributes, TaskQueue};
use proto::temporal::api::workflowservice::v1::respond_workflow_task_completed_request::Capabilities;
use proto::temporal::api::workflowservice::v1::{
    RespondWorkflowTaskCompletedRequest, RespondWorkflowTaskFailedRequest,
};
use statemachine::TaskType;
use statemachine::op::op::Kind;
use statemachine::op::{self, Answer, Poller, ReturnTask, StartTask, TaskRef, UnqueueTask, answer};
use statemachine::tables::{self, RunKey};
use statemachine::time::{MILLISECOND, SECOND};

use super::{clients, commands, troubles};
use crate::invariants::stale_tasks;
use crate::known_faults::KnownFault;
use crate::values::Draw;
use crate::workers::Held;
use crate::{Checked, Random, World, sound, versions};

pub fn poll(world: &mut World, random: &mut Random) -> Checked {
    poll_queue(world, random, TaskType::Workflow).map(drop)
}

/// Hands a worker one of the ready tasks in a leader's memory. Returns false if no leader has any.
pub fn poll_queue(world: &mut World, random: &mut Random, task_type: TaskType) -> Checked<bool> {
    let busy: Vec<_> = world.data_shards().filter(|shard| !world.leaders[*shard].tasks(task_type).is_empty()).collect();
    let Some(&shard) = random.pick(&busy) else { return Ok(false) };
    let tasks = world.leaders[shard].tasks(task_type);
    // Usually takes the first task in the queue, and sometimes another task, as if several pollers raced.
    let at = if random.percent(70) { 0 } else { random.index(tasks.len()) };
    let Some((key, task)) = tasks.iter().nth(at).map(|(key, task)| (key.clone(), task.clone())) else {
        return Ok(false);
    };
    if is_sticky(&task) && !world.winding_down && random.percent(15) {
        // The sticky queue's worker has gone.
        return world.call(random, shard, Kind::UnqueueTask(UnqueueTask { task: Some(task) })).map(|_| true);
    }
    let namespace = world.namespaces.by_id(&task.namespace_id);
    let draw = &mut Draw::new(world, random, &namespace, &task.workflow_id);
    let (request_id, identity) = (world.fresh("poll"), draw.identity());
    let deployment = versions::options(versions::of_worker(world, random, &task)?);
    let poller =
        Poller { identity, request_id, deployment, worker: troubles::worker(world, random), ..Default::default() };
    let lost = !world.winding_down && random.percent(world.settings.lost_polls);
    let kept = random.percent(5);
    let marked = super::concurrency::with_epoch(&world.shards[shard].kv, task_type, task.clone())?;
    let answer = world.call(random, shard, Kind::StartTask(StartTask { task: Some(marked), poller: Some(poller) }))?;
    // A task that moves to another lane is announced again.
    if !kept && world.leaders[shard].tasks(task_type).get(&key) == Some(&task) {
        world.leaders[shard].tasks(task_type).remove(&key);
    }
    let task = match answer.kind {
        Some(answer::Kind::WorkflowTaskStarted(started)) => started.task,
        Some(answer::Kind::ActivityTaskStarted(started)) => started.task,
        _ => None,
    };
    if let Some(task) = task.filter(|_| !lost) {
        world.workers.hand_out(task);
    }
    Ok(true)
}

fn is_sticky(task: &TaskRef) -> bool {
    task.queue.starts_with("sticky")
}

/// Takes a workflow task from a worker, in most cases the oldest.
fn take(world: &mut World, random: &mut Random) -> Option<Held> {
    let at = if random.percent(70) { 0 } else { random.index(world.workers.workflow_tasks.len()) };
    world.workers.workflow_tasks.remove(at)
}

pub fn complete(world: &mut World, random: &mut Random) -> Checked {
    let Some(held) = take(world, random) else { return Ok(()) };
    let namespace = world.namespaces.by_id(&held.task.namespace_id);
    let request = completion(&mut Draw::new(world, random, &namespace, &held.task.workflow_id), &held)?;
    answer_task(world, random, held, request)
}

#[expect(deprecated, reason = "SDKs still send checksums and version stamps")]
fn completion(draw: &mut Draw<'_>, held: &Held) -> Checked<RespondWorkflowTaskCompletedRequest> {
    let (commands, messages) = commands::of_task(draw, &held.task)?;
    // Sometimes forces another workflow task while the activities run, so that the workflow can cancel them.
    let has_activities = commands.iter().any(|command| command.command_type() == CommandType::ScheduleActivityTask);
    let sticky = draw.random.one_of(["sticky-A", "sticky-B"]);
    let build = draw.random.one_of(["build-1", "build-2"]);
    let behavior = draw.random.one_of([Behavior::Pinned, Behavior::AutoUpgrade, Behavior::AutoUpgrade]);
    Ok(RespondWorkflowTaskCompletedRequest {
        deployment_options: versions::options(versions::of_worker(draw.world, draw.random, &held.task)?),
        versioning_behavior: draw.rarely(Draw::variant::<Behavior>).unwrap_or(behavior as i32),
        commands,
        messages,
        identity: draw.identity(),
        force_create_new_workflow_task: draw.percent(if has_activities { 35 } else { 8 }),
        return_new_workflow_task: draw.percent(20),
        sticky_attributes: draw.maybe(50, |draw| StickyExecutionAttributes {
            worker_task_queue: Some(TaskQueue { name: draw.name(sticky), ..Default::default() }),
            schedule_to_start_timeout: draw.required(|draw| draw.duration_of([100 * MILLISECOND, 5 * SECOND])),
        }),
        binary_checksum: draw.maybe(10, |draw| draw.text(build)).unwrap_or_default(),
        worker_version_stamp: draw
            .maybe(10, |draw| WorkerVersionStamp { build_id: draw.text(build), use_versioning: draw.percent(20) }),
        capabilities: draw.maybe(30, |_| Capabilities { discard_speculative_workflow_task_with_events: true }),
        ..Default::default()
    })
}

/// Completes a task and processes the answer.
pub fn answer_task(
    world: &mut World,
    random: &mut Random,
    held: Held,
    request: RespondWorkflowTaskCompletedRequest,
) -> Checked {
    let own = world.namespaces.by_id(&held.task.namespace_id);
    let kind = Kind::CompleteWorkflowTask(op::CompleteWorkflowTask {
        task: Some(held.task.clone()),
        request: Some(request),
        other_namespaces: world.namespaces.used.iter().filter(|other| other.name != own.name).cloned().collect(),
        namespace: Some(own),
        nexus_endpoints: statemachine::testing::nexus::endpoints(),
        worker: troubles::worker(world, random),
        bad_binary: !world.winding_down && random.percent(1),
    });
    let lost = !world.winding_down && random.percent(world.settings.lost_polls);
    let answer = send(world, random, &held, kind)?;
    if let Some(answer::Kind::CompleteWorkflowTask(done)) = answer.kind {
        let tasks = done.activities.into_iter().filter_map(|started| started.task);
        let all: Vec<_> = done.new_task.and_then(|started| started.task).into_iter().chain(tasks).collect();
        for task in all.into_iter().filter(|_| !lost) {
            world.workers.hand_out(task);
        }
    }
    Ok(())
}

/// Sends a worker's answer for a task, and checks the response if the task is outdated.
pub fn send(world: &mut World, random: &mut Random, held: &Held, kind: Kind) -> Checked<Answer> {
    let superseded = world.workers.is_superseded(held);
    let answer = world.call_workflow(random, &held.task.namespace_id, &held.task.workflow_id, kind)?;
    stale_tasks::check(held, superseded, &answer)?;
    world.workers.spend(held.clone());
    Ok(answer)
}

pub fn fail(world: &mut World, random: &mut Random) -> Checked {
    let Some(held) = take(world, random) else { return Ok(()) };
    let namespace = world.namespaces.by_id(&held.task.namespace_id);
    let draw = &mut Draw::new(world, random, &namespace, &held.task.workflow_id);
    let cause = draw.maybe(70, Draw::variant::<Cause>);
    let cause =
        cause.filter(|cause| *cause != Cause::ResetWorkflow as i32 || !draw.avoids(KnownFault::TaskFailedAsReset));
    let request = RespondWorkflowTaskFailedRequest {
        cause: cause.unwrap_or(Cause::WorkflowWorkerUnhandledFailure as i32),
        failure: draw.maybe(70, Draw::failure),
        identity: draw.identity(),
        ..Default::default()
    };
    let op = op::FailWorkflowTask { namespace: Some(namespace), task: Some(held.task.clone()), request: Some(request) };
    send(world, random, &held, Kind::FailWorkflowTask(op)).map(drop)
}

/// Loses a task together with its worker.
pub fn lose(world: &mut World, random: &mut Random) -> Checked {
    if random.percent(50) {
        take(world, random);
    } else {
        world.workers.activity_tasks.pop_front();
    }
    Ok(())
}

/// Puts a task back in its queue because its poller disconnected before receiving it.
pub fn give_back(world: &mut World, random: &mut Random) -> Checked {
    let held = match random.percent(50) {
        true => take(world, random),
        false => world.workers.activity_tasks.pop_front(),
    };
    let Some(held) = held else { return Ok(()) };
    if returns_into_known_fault(world, &held)? {
        return Ok(());
    }
    let kind = Kind::ReturnTask(ReturnTask { task: Some(held.task.clone()) });
    world.call_workflow(random, &held.task.namespace_id, &held.task.workflow_id, kind).map(drop)
}

fn returns_into_known_fault(world: &World, held: &Held) -> Checked<bool> {
    let task = &held.task;
    let shard = &world.shards[world.shard_of(&task.namespace_id, &task.workflow_id)];
    let key = RunKey::new(&task.namespace_id, &task.workflow_id, &task.run_id).expect("the core gave out the task");
    let is_paused =
        sound(tables::activity(&shard.kv, key, task.scheduled_event_id))?.is_some_and(|row| row.pause.is_some());
    let is_closed =
        task.standalone && sound(tables::standalone(&shard.kv, key))?.is_some_and(|row| row.close_time != 0);
    Ok(is_paused && KnownFault::PausedActivityReturned.is_in(shard.format())
        || is_closed && KnownFault::ClosedActivityReturned.is_in(shard.format()))
}

/// Moves a task away from a sticky queue that nobody polls.
pub fn unqueue(world: &mut World, random: &mut Random) -> Checked {
    let shard = world.data_shard(random);
    let sticky: Vec<_> = world.leaders[shard].workflow_tasks.values().filter(|task| is_sticky(task)).cloned().collect();
    let Some(task) = random.pick(&sticky).cloned() else { return Ok(()) };
    world.call(random, shard, Kind::UnqueueTask(UnqueueTask { task: Some(task) })).map(drop)
}

pub fn reset_sticky(world: &mut World, random: &mut Random) -> Checked {
    let target = clients::workflow(world, random)?;
    let (workflow_id, run_id) = (target.id.clone(), target.run_id.clone());
    let reset = op::ResetSticky { namespace: target.metadata(), workflow_id, run_id, evicts: random.percent(30) };
    target.call(world, random, Kind::ResetSticky(reset)).map(drop)
}
