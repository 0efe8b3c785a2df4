//! Puts ready tasks into task queues.
//!
//! A ready task is a row in its workflow's shard, plus an effect that tells the leader to offer the task to matching.
//! Only the row is durable: if the effect is lost, a leader finds the task in the table. If the proposal has reserved a
//! poller for the queue, a workflow task starts at once and needs no row.

use proto::temporal::api::common::v1::Priority;

use crate::activity::options::merged_priority;
use crate::activity::owner::Owner;
use crate::deployment::{route, version};
use crate::op::ReservationAnswer;
use crate::reject::Decided;
use crate::state::{Activity, ReadyTask, WorkflowTask};
use crate::tables::ReadyKey;
use crate::workflow::{Run, task};
use crate::{Context, Effect, QueueKey, Rule, TaskType, concurrency};

/// Default task priority, on a scale from 1 (dispatched first) to 5 (dispatched last).
const PRIORITY_DEFAULT: u8 = 3;
const PRIORITY_LAST: i32 = 5;

/// Returns the priority number of a priority message.
pub fn priority_number(priority: Option<&Priority>) -> u8 {
    match priority.map(|priority| priority.priority_key).unwrap_or_default() {
        key if key <= 0 => PRIORITY_DEFAULT,
        key => key.min(PRIORITY_LAST) as u8,
    }
}

/// Returns the fairness key of a priority message.
fn lane(priority: Option<&Priority>) -> String {
    priority.map(|priority| priority.fairness_key.clone()).unwrap_or_default()
}

/// Returns the lane of a run's workflow tasks in its normal queue.
pub(crate) fn lane_of_run(run: &crate::state::Run) -> String {
    let key = lane(run.priority.as_ref());
    if run.awaits_place { concurrency::lane::name(&run.workflow_type, &key) } else { key }
}

/// Returns the priority of an activity. Missing fields come from its workflow.
fn activity_priority(owner: &impl Owner, activity: &Activity) -> Option<Priority> {
    merged_priority(activity.priority.as_ref(), owner.metadata().priority)
}

/// Returns the name of the queue in which a workflow task waits. A sticky queue belongs to one worker, and so to one
/// version.
pub fn queue_of_workflow_task(task: &WorkflowTask) -> String {
    version::queue_name(&task.queue, task.queued_for.as_ref().filter(|_| !task.sticky))
}

/// Returns the key of a workflow task's ready row.
pub fn ready_key_of_workflow_task(run: &Run, task: &WorkflowTask) -> ReadyKey {
    ReadyKey {
        queue: QueueKey {
            namespace_id: run.row.namespace_id.clone(),
            task_type: TaskType::Workflow,
            name: queue_of_workflow_task(task),
        },
        priority: run.task_priority(),
        lane: if task.sticky { String::new() } else { lane_of_run(&run.row) },
        ready_time: task.scheduled_time,
        run: run.key,
        scheduled_event_id: task.scheduled_event_id,
    }
}

/// Dispatches the run's scheduled workflow task, unless it is already queued or started, or the run is paused. The task
/// goes to a poller that the proposal has reserved, or else into the ready table.
pub fn queue_workflow_task(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    let waits = |task: &&WorkflowTask| task.started_event_id == 0 && !task.queued;
    if run.row.pause.is_some() {
        return Ok(());
    }
    let Some(mut task) = run.row.task.as_ref().filter(waits).cloned() else { return Ok(()) };
    let routed = route::of_workflow(&*ctx, &run.row)?;
    if task.sticky && task.queued_for != routed {
        (task.queue, task.sticky, run.row.sticky) = (run.row.task_queue.clone(), false, None);
    }
    task.queued_for = routed;
    let key = ready_key_of_workflow_task(run, &task);
    let held = if run.row.awaits_place { None } else { ctx.take_reservation(&key.queue) };
    if let Some(held) = held {
        let poller = held.poller.unwrap_or_default();
        let worker = task.queued_for.clone();
        run.row.task = Some(task);
        task::start(ctx, run, &poller, worker.as_ref())?;
        let workflow_task = task::started_answer(run);
        ctx.reserved.push(ReservationAnswer { id: held.id, workflow_task, ..Default::default() });
        return Ok(());
    }
    task.queued = true;
    task.enqueues = task.enqueues.wrapping_add(ctx.has(Rule::KeyConcurrency).into());
    run.row.task = Some(task.clone());
    let row = ReadyTask {
        workflow_id: run.row.workflow_id.clone(),
        stamp: task.stamp,
        attempt: task.attempt,
        ready_time: task.scheduled_time,
        scheduled_event_id: task.scheduled_event_id,
        normal_queue: if task.sticky { run.row.task_queue.clone() } else { String::new() },
        priority: run.row.priority.clone(),
        expires: 0,
        workflow_type: run.row.workflow_type.clone(),
        namespace: run.row.namespace.clone(),
        enqueues: task.enqueues,
        awaits_place: run.row.awaits_place && !task.sticky,
        is_noted: false,
    };
    put(ctx, key, &row);
    Ok(())
}

/// Returns the key of the ready row of an activity's current attempt.
pub fn ready_key_of_activity(owner: &impl Owner, activity: &Activity) -> ReadyKey {
    let metadata = owner.metadata();
    let priority = activity_priority(owner, activity);
    ReadyKey {
        queue: QueueKey {
            namespace_id: metadata.namespace_id.into(),
            task_type: TaskType::Activity,
            name: version::queue_name(&activity.task_queue, activity.queued_for.as_ref()),
        },
        priority: priority_number(priority.as_ref()),
        lane: lane(priority.as_ref()),
        ready_time: activity.attempt_scheduled_time,
        run: metadata.key,
        scheduled_event_id: activity.scheduled_event_id,
    }
}

/// Decides which version gets an activity that is not in the ready table.
pub fn route_activity(ctx: &mut Context<'_, '_>, owner: &impl Owner, activity: &mut Activity) {
    let routed = route::of_activity(&*ctx, owner, activity);
    activity.queued_for = ctx.defer(routed);
}

/// Removes an activity from the ready table. The caller stores the activity's row.
pub fn unqueue_activity(ctx: &mut Context<'_, '_>, owner: &impl Owner, activity: &mut Activity) {
    if std::mem::take(&mut activity.queued) {
        ready_key_of_activity(owner, activity).delete(ctx.txn);
    }
}

/// Makes the current attempt of an activity available, unless the workflow is paused. The caller stores the activity's
/// row.
pub fn queue_activity(ctx: &mut Context<'_, '_>, owner: &impl Owner, activity: &mut Activity) {
    let metadata = owner.metadata();
    if activity.queued || metadata.is_paused {
        return;
    }
    activity.queued = true;
    activity.enqueues = activity.enqueues.wrapping_add(ctx.has(Rule::KeyConcurrency).into());
    route_activity(ctx, owner, activity);
    let row = ReadyTask {
        workflow_id: metadata.id.into(),
        stamp: activity.stamp,
        attempt: activity.attempt,
        ready_time: activity.attempt_scheduled_time,
        scheduled_event_id: activity.scheduled_event_id,
        normal_queue: String::new(),
        priority: activity_priority(owner, activity),
        expires: 0,
        workflow_type: metadata.workflow_type.into(),
        namespace: metadata.namespace.into(),
        enqueues: activity.enqueues,
        awaits_place: false,
        is_noted: false,
    };
    put(ctx, ready_key_of_activity(owner, activity), &row);
}

fn put(ctx: &mut Context<'_, '_>, key: ReadyKey, row: &ReadyTask) {
    // A deliberate bug for testing the tests: the activity gets only the effect, and no ready row.
    let only_told = cfg!(feature = "bug-dropped-effect") && key.queue.task_type == TaskType::Activity;
    if !only_told {
        key.put(ctx.txn, row);
    }
    announce(ctx, key, row);
}

/// Tells the leader that a task is ready.
pub fn announce(ctx: &mut Context<'_, '_>, key: ReadyKey, row: &ReadyTask) {
    let task = Box::new(key.to_task(row));
    ctx.txn.effect(Effect::TaskReady {
        queue: key.queue,
        task,
        sticky: !row.normal_queue.is_empty(),
        priority: row.priority.clone(),
    });
}
