//! Hands the current attempt of an activity to a poller. Writes no event: the start is recorded with the closing event.

use proto::temporal::api::common::v1::{WorkflowExecution, WorkflowType};
use proto::temporal::api::history::v1::ActivityTaskScheduledEventAttributes;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::workflowservice::v1::PollActivityTaskQueueResponse;

use super::owner::Owner;
use super::{cancel, options, texts, transitions};
use crate::deployment::{Version, route, transition, version};
use crate::op::{self, TaskRef, answer};
use crate::reject::Decided;
use crate::state::Activity;
use crate::tables::RunKey;
use crate::time::timestamp;
use crate::workflow::Run;
use crate::{Context, Fault, Kv, Reject, Rule, TaskType, checked, concurrency, tables, task_queue, trouble};

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::StartTask<'_>) -> Decided<answer::Kind> {
    let wanted = op.task;
    let mut run = Run::load_open(ctx, &wanted.namespace_id, &wanted.workflow_id, &wanted.run_id)?;
    let activity = tables::activity(ctx.txn, run.key, wanted.scheduled_event_id)?;
    let worker = worker_version(ctx, op);
    if let Some(ready) = activity.as_ref().filter(|activity| activity.queued && activity.queued_for == worker)
        && transition::holds_activity(ctx, &mut run, worker.as_ref())?
    {
        let mut held = ready.clone();
        // The end of the transition makes the activity ready again.
        task_queue::unqueue_activity(ctx, &run, &mut held);
        tables::put_activity(ctx.txn, run.key, &held);
        run.finish(ctx)?;
        // The writes stay, and the answer is the one that a repeated op gets.
        return Ok(Reject::not_found(texts::NOT_RUNNING).into());
    }
    let activity = hand_out(ctx, &mut run, activity, op)?;
    Ok(answer::Kind::ActivityTaskStarted(announce(ctx, &mut run, &activity)?))
}

/// Updates the run's troubles after an attempt has started, and returns the task for its worker.
pub(super) fn announce(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    activity: &Activity,
) -> Decided<op::ActivityTaskStarted> {
    trouble::store(ctx, run)?;
    Ok(answer(run, activity, &scheduled_event(ctx.txn, run.key, activity.scheduled_event_id)?))
}

/// Starts the attempt that the op names for the op's poller. Idempotent: a poll that already has the attempt gets it
/// again.
pub fn hand_out(
    ctx: &mut Context<'_, '_>,
    owner: &mut impl Owner,
    activity: Option<Activity>,
    op: checked::StartTask<'_>,
) -> Decided<Activity> {
    let is_wanted = |activity: &Activity| activity.stamp == op.task.stamp && activity.attempt == op.task.attempt;
    let mut activity = activity.filter(is_wanted).ok_or_else(|| owner.not_running())?;
    let poller = op.poller.clone().unwrap_or_default();
    if !is_given(&activity, &poller.request_id) {
        let worker = worker_version(ctx, op);
        if !activity.queued || worker != route::of_activity(&*ctx, owner, &activity)? {
            return Err(owner.not_running());
        }
        activity.last_deployment_version = worker;
        concurrency::activity::admit(ctx, owner, &mut activity, op.task)?;
        cancel::note_control_queue(ctx, &mut activity, &poller.control_queue);
        activity.worker = ctx.kept(Rule::Troubles, &poller.worker);
        transitions::begin(ctx, owner, &mut activity, &poller.identity, &poller.request_id);
    }
    Ok(activity)
}

fn worker_version(ctx: &Context<'_, '_>, op: checked::StartTask<'_>) -> Option<Version> {
    version::of_worker(ctx.format, op.poller.as_ref()?.deployment.as_ref())
}

pub fn return_task(ctx: &mut Context<'_, '_>, given: &TaskRef) -> Decided<answer::Kind> {
    let mut run = Run::load_open(ctx, &given.namespace_id, &given.workflow_id, &given.run_id)?;
    let activity = tables::activity(ctx.txn, run.key, given.scheduled_event_id)?;
    take_back(ctx, &mut run, activity, given)?;
    Ok(answer::Kind::Done(op::Done {}))
}

/// Makes a started attempt ready again, because its poller went away before receiving the task.
pub fn take_back(
    ctx: &mut Context<'_, '_>,
    owner: &mut impl Owner,
    activity: Option<Activity>,
    given: &TaskRef,
) -> Decided<()> {
    let is_given = |activity: &Activity| {
        let same = activity.stamp == given.stamp && activity.attempt == given.attempt;
        same && transitions::is_started(activity) && activity.started_time == given.started_time
    };
    let mut activity = activity.filter(is_given).ok_or_else(|| owner.not_running())?;
    transitions::undo_start(ctx, owner, &mut activity);
    Ok(())
}

/// Returns whether the running attempt was handed out to this request.
fn is_given(activity: &Activity, request_id: &str) -> bool {
    transitions::is_started(activity) && !request_id.is_empty() && activity.request_id == request_id
}

/// Returns the running activity tasks that this request started eagerly, so that a retry of the request gets them
/// again.
pub fn eager_tasks(ctx: &Context<'_, '_>, run: &Run, request_id: &str) -> Decided<Vec<op::ActivityTaskStarted>> {
    let mut tasks = Vec::new();
    for activity in tables::activities(ctx.txn, run.key)?.iter().filter(|activity| is_given(activity, request_id)) {
        let scheduled = scheduled_event(ctx.txn, run.key, activity.scheduled_event_id)?;
        let mut started = answer(run, activity, &scheduled);
        remove_retry_policy(&mut started);
        tasks.push(started);
    }
    Ok(tasks)
}

/// Removes the retry policy from an eager activity task. As on Temporal, only a polled task carries the policy.
pub(super) fn remove_retry_policy(started: &mut op::ActivityTaskStarted) {
    if let Some(response) = started.response.as_mut() {
        response.retry_policy = None;
    }
}

/// Reads the attributes of the event that scheduled an activity.
fn scheduled_event(kv: &dyn Kv, run: RunKey, event_id: i64) -> Result<ActivityTaskScheduledEventAttributes, Fault> {
    match tables::event(kv, run, event_id)?.attributes {
        Some(Attributes::ActivityTaskScheduledEventAttributes(scheduled)) => Ok(scheduled),
        _ => Err(Fault::corrupt("history", format!("event {event_id} does not schedule an activity"))),
    }
}

/// Returns the poll response for a started attempt. A workflow's activity has the timeouts from its Scheduled event,
/// even if its options were changed later, but the current retry policy (golden: activity.options_can_be_updated).
pub fn answer(
    owner: &impl Owner,
    activity: &Activity,
    scheduled: &ActivityTaskScheduledEventAttributes,
) -> op::ActivityTaskStarted {
    let metadata = owner.metadata();
    let mut response = PollActivityTaskQueueResponse {
        workflow_namespace: metadata.namespace.into(),
        workflow_execution: Some(WorkflowExecution::default()),
        activity_type: scheduled.activity_type.clone(),
        activity_id: activity.activity_id.clone(),
        header: scheduled.header.clone(),
        input: scheduled.input.clone(),
        heartbeat_details: activity.heartbeat_details.clone(),
        scheduled_time: Some(timestamp(activity.scheduled_time)),
        current_attempt_scheduled_time: Some(timestamp(activity.attempt_scheduled_time)),
        started_time: Some(timestamp(activity.started_time)),
        attempt: activity.attempt,
        schedule_to_close_timeout: scheduled.schedule_to_close_timeout,
        start_to_close_timeout: scheduled.start_to_close_timeout,
        heartbeat_timeout: scheduled.heartbeat_timeout,
        retry_policy: activity.retry_policy.clone(),
        priority: options::merged_priority(activity.priority.as_ref(), metadata.priority),
        ..Default::default()
    };
    if metadata.is_standalone {
        response.activity_run_id = metadata.run_id.into();
    } else {
        response.workflow_type = Some(WorkflowType { name: metadata.workflow_type.into() });
        response.workflow_execution =
            Some(WorkflowExecution { workflow_id: metadata.id.into(), run_id: metadata.run_id.into() });
    }
    op::ActivityTaskStarted { task: Some(reference(owner, activity)), response: Some(Box::new(response)) }
}

pub(super) fn reference(owner: &impl Owner, activity: &Activity) -> TaskRef {
    let metadata = owner.metadata();
    let key = task_queue::ready_key_of_activity(owner, activity);
    TaskRef {
        namespace_id: metadata.namespace_id.into(),
        workflow_id: metadata.id.into(),
        run_id: metadata.run_id.into(),
        task_type: TaskType::Activity as i32,
        scheduled_event_id: activity.scheduled_event_id,
        stamp: activity.stamp,
        attempt: activity.attempt,
        started_time: activity.started_time,
        workflow_type: metadata.workflow_type.into(),
        activity_type: activity.activity_type.clone(),
        ready_time: key.ready_time,
        priority: i32::from(key.priority),
        queue: key.queue.name,
        standalone: metadata.is_standalone,
        worker: activity.worker.unwrap_or_default().id,
        ..Default::default()
    }
}
