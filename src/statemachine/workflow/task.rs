//! The life cycle of workflow tasks (Temporal: workflow_task_state_machine.go).
//!
//! ```text
//!   none ──schedule──► scheduled ──start──► started ──► completed | failed | timed out ──► none
//! ```
//!
//! After a failure (attempt > 1), a task is transient: its Scheduled and Started events are written only when it
//! completes. If new events arrive meanwhile, it becomes a normal first attempt again.
//!
//! A task that only delivers updates is speculative: its events are written as soon as any other event is written, and
//! never if the worker rejects all of the updates.
//!
//! A task may start for an expected poll, which has not arrived yet. Its Started event is then written with the next event, so
//! that the start can be taken back if the worker has stopped polling.

use proto::temporal::api::enums::v1::{TaskQueueKind, TimeoutType, WorkflowTaskFailedCause as Cause};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{
    HistoryEvent, WorkflowTaskFailedEventAttributes, WorkflowTaskScheduledEventAttributes,
    WorkflowTaskStartedEventAttributes, WorkflowTaskTimedOutEventAttributes,
};
use proto::temporal::api::taskqueue::v1::TaskQueue;

use super::problems::{self, Problem};
use super::run::Extras;
use super::{Run, buffer, events};
use crate::deployment::{Version, route, transition};
use crate::reject::Decided;
use crate::state::{WorkflowTask, workflow_task::Type};
use crate::tables::{DeadlineKey, DeadlineKind};
use crate::time::{MINUTE, SECOND, duration, timestamp};
use crate::trouble::workers;
use crate::{Context, Ending, Rule, op, task_queue, update};

/// Number of workflow task attempts that have the normal timeout. Later attempts back off through a longer timeout
/// instead of a delay.
const NORMAL_TIMEOUT_ATTEMPTS: i32 = 3;
/// Time after which a speculative task that no worker took is written to the history and replaced by a normal task,
/// which waits without a limit (Temporal: workflow_task_timer.go).
const SPECULATIVE_SCHEDULE_TO_START: i64 = 5 * SECOND;

/// Schedules a workflow task if the run has none. After a workflow task heartbeat, `original` is the time at which the
/// first task in that series of heartbeats was scheduled; otherwise it is 0.
pub fn schedule(ctx: &mut Context<'_, '_>, run: &mut Run, original: i64) -> Decided<()> {
    if run.row.task.is_some() || !run.is_open() || run.row.first_task_withheld {
        return Ok(());
    }
    if run.row.pause.is_some() {
        // A paused run gets no new task, but its previous task has ended, so the buffered events enter the history.
        buffer::flush(ctx, run)?;
        return Ok(());
    }
    disarm_first_task(ctx, run);
    if buffer::flush(ctx, run)? {
        run.row.task_attempt = 1;
    }
    let kind = if run.row.task_attempt <= 1 { Type::Normal } else { Type::Transient };
    schedule_attempt(ctx, run, original, kind)
}

/// Schedules a task that only delivers updates, unless there is a task that can deliver them.
pub fn schedule_speculative(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    if run.row.task_attempt > 1 || run.row.buffered_events > 0 {
        return schedule(ctx, run, 0);
    }
    if run.row.task.is_some() || !run.is_open() || run.row.pause.is_some() || run.row.first_task_withheld {
        return Ok(());
    }
    schedule_attempt(ctx, run, 0, Type::Speculative)
}

/// Schedules a task and writes its Scheduled event even if it is not the first attempt.
pub fn schedule_written(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    if run.row.task.is_some() || !run.is_open() {
        return Ok(());
    }
    buffer::flush(ctx, run)?;
    schedule_attempt(ctx, run, 0, Type::Normal)
}

fn schedule_attempt(ctx: &mut Context<'_, '_>, run: &mut Run, original: i64, kind: Type) -> Decided<()> {
    if let Some(sticky) = &run.row.sticky
        && sticky.version != route::of_workflow(&*ctx, &run.row)?
    {
        run.row.sticky = None;
    }
    let sticky_version = run.row.sticky.as_ref().and_then(|sticky| sticky.version.clone());
    let attempt = run.row.task_attempt.max(1);
    let start_to_close = extended_timeout(ctx, run.row.task_timeout, attempt);
    if kind == Type::Normal {
        let scheduled = scheduled_attributes(run, attempt, start_to_close);
        run.add(ctx, Attributes::WorkflowTaskScheduledEventAttributes(scheduled))?;
    } else {
        let queue = waiting_queue(run);
        run.row.task = Some(WorkflowTask {
            r#type: kind as i32,
            scheduled_event_id: run.row.next_event_id,
            attempt,
            scheduled_time: ctx.now,
            start_to_close,
            sticky: queue.kind == TaskQueueKind::Sticky as i32,
            queue: queue.name,
            ..Default::default()
        });
    }
    let stamp = run.next_stamp();
    let schedule_to_start = match (&run.row.sticky, kind) {
        (Some(sticky), _) => sticky.schedule_to_start,
        (None, Type::Speculative) if ctx.has(Rule::SpeculativeTaskTimesOut) => SPECULATIVE_SCHEDULE_TO_START,
        (None, _) => 0,
    };
    let Some(task) = run.row.task.as_mut() else { return Ok(()) };
    task.stamp = stamp;
    task.queued_for = sticky_version;
    task.original_scheduled_time = if original == 0 { ctx.now } else { original };
    if schedule_to_start > 0 {
        task.deadline = ctx.now.saturating_add(schedule_to_start);
        deadline(run.key, task, DeadlineKind::TaskScheduleToStart).put(ctx.txn, "");
    }
    Ok(())
}

/// Returns the queue that a task of this run waits in.
fn waiting_queue(run: &Run) -> TaskQueue {
    match &run.row.sticky {
        Some(sticky) => TaskQueue {
            name: sticky.queue.clone(),
            kind: TaskQueueKind::Sticky as i32,
            normal_name: run.row.task_queue.clone(),
        },
        None => normal_queue(&run.row.task_queue),
    }
}

pub fn normal_queue(name: &str) -> TaskQueue {
    TaskQueue { name: name.into(), kind: TaskQueueKind::Normal as i32, normal_name: String::new() }
}

fn scheduled_attributes(run: &Run, attempt: i32, start_to_close: i64) -> WorkflowTaskScheduledEventAttributes {
    WorkflowTaskScheduledEventAttributes {
        task_queue: Some(waiting_queue(run)),
        start_to_close_timeout: Some(duration(start_to_close)),
        attempt,
    }
}

/// Returns a workflow task attempt's start-to-close timeout. The fourth attempt gets 5 s extra, and the extra time
/// doubles with each further attempt, up to 10 minutes. Jitter takes off up to a fifth of the extra time.
fn extended_timeout(ctx: &mut Context<'_, '_>, timeout: i64, attempt: i32) -> i64 {
    if attempt <= NORMAL_TIMEOUT_ATTEMPTS {
        return timeout;
    }
    let doublings = (attempt - NORMAL_TIMEOUT_ATTEMPTS - 1).min(10);
    let extra = ((5 * SECOND) << doublings).min(10 * MINUTE);
    timeout + extra - ctx.jitter(extra as u64 / 5) as i64
}

fn deadline(key: crate::tables::RunKey, task: &WorkflowTask, kind: DeadlineKind) -> DeadlineKey {
    DeadlineKey { due: task.deadline, kind, run: key, entity: task.scheduled_event_id, stamp: task.stamp }
}

/// Removes the task's deadline row and ready row.
pub fn disarm(ctx: &mut Context<'_, '_>, run: &mut Run) {
    let Some(mut task) = run.row.task.take() else { return };
    if task.deadline != 0 {
        let kind = match task.started_event_id {
            0 => DeadlineKind::TaskScheduleToStart,
            _ => DeadlineKind::TaskStartToClose,
        };
        deadline(run.key, &task, kind).delete(ctx.txn);
        task.deadline = 0;
    }
    workers::unwatch(ctx.txn, &mut task.watch_key);
    run.row.task = Some(task);
    unqueue(ctx, run);
}

/// Removes the task from the ready table. Its deadline stays.
pub fn unqueue(ctx: &mut Context<'_, '_>, run: &mut Run) {
    let Some(mut task) = run.row.task.take() else { return };
    if std::mem::take(&mut task.queued) {
        task_queue::ready_key_of_workflow_task(run, &task).delete(ctx.txn);
        task.waits_for = 0;
    }
    run.row.task = Some(task);
}

/// Keeps a scheduled workflow task from workers by removing its ready row and deadline. No event records this.
pub fn withhold(ctx: &mut Context<'_, '_>, run: &mut Run) {
    if !run.task_started() {
        disarm(ctx, run);
    }
}

/// Reverses [`withhold`]: restarts a sticky task's schedule-to-start timeout. [`Run::finish`] then puts the task back
/// into the ready table.
pub fn hand_out(ctx: &mut Context<'_, '_>, run: &mut Run) {
    let after = run.row.sticky.as_ref().map(|sticky| sticky.schedule_to_start).unwrap_or_default();
    let paused = run.row.pause.is_some();
    let Some(task) = run.row.task.as_mut() else { return };
    if !paused && task.started_event_id == 0 && task.sticky && task.deadline == 0 && after > 0 {
        task.deadline = ctx.now.saturating_add(after);
        deadline(run.key, task, DeadlineKind::TaskScheduleToStart).put(ctx.txn, "");
    }
}

/// Cancels the wait before the first task (start delay, cron or backoff).
pub fn disarm_first_task(ctx: &mut Context<'_, '_>, run: &mut Run) {
    if run.row.first_task_deadline != 0 {
        first_task_deadline(run).delete(ctx.txn);
        run.row.first_task_deadline = 0;
    }
}

pub fn first_task_deadline(run: &Run) -> DeadlineKey {
    DeadlineKey { due: run.row.first_task_deadline, kind: DeadlineKind::FirstTask, run: run.key, entity: 0, stamp: 0 }
}

/// Hands the scheduled task to a worker. The caller has checked that there is one and that it has not started.
pub fn start(ctx: &mut Context<'_, '_>, run: &mut Run, poller: &op::Poller, worker: Option<&Version>) -> Decided<()> {
    disarm(ctx, run);
    let Some(task) = run.row.task.clone() else { return Ok(()) };
    if !task.sticky {
        // A worker on the normal queue gets the whole history. The run becomes sticky again when this worker asks for
        // it.
        run.row.sticky = None;
    }
    let overtaken = task.r#type() == Type::Transient && task.scheduled_event_id != run.row.next_event_id;
    if overtaken {
        run.row.task_attempt = 1;
        let scheduled = scheduled_attributes(run, 1, run.row.task_timeout);
        run.add(ctx, Attributes::WorkflowTaskScheduledEventAttributes(scheduled))?;
        if let Some(renewed) = run.row.task.as_mut() {
            renewed.stamp = task.stamp;
            renewed.queued_for = task.queued_for;
            renewed.original_scheduled_time = task.original_scheduled_time;
        }
    }
    let target_version_changed = transition::workflow_task_starts(ctx, run, worker)?;
    let suggestion = suggest_continue_as_new(ctx, run);
    let history_size = run.row.history_size;
    let Some(task) = run.row.task.as_mut() else { return Ok(()) };
    task.history_size_bytes = history_size;
    task.target_version_changed = target_version_changed;
    task.suggest_continue_as_new = !suggestion.is_empty();
    task.suggest_reasons = suggestion;
    task.request_id.clone_from(&poller.request_id);
    task.identity.clone_from(&poller.identity);
    task.started_time = ctx.now;
    task.is_start_unwritten =
        poller.is_expected && task.r#type() != Type::Transient && ctx.has(Rule::ExpectedPollsLeaveNoTrace);
    if task.r#type() != Type::Normal {
        task.started_event_id = task.scheduled_event_id + 1;
    } else if task.is_start_unwritten {
        task.started_event_id = run.row.next_event_id;
    } else {
        let started = started_attributes(task);
        run.add(ctx, Attributes::WorkflowTaskStartedEventAttributes(started))?;
        run.end_batch();
    }
    run.row.last_started_identity.clone_from(&poller.identity);
    let Some(task) = run.row.task.as_mut() else { return Ok(()) };
    task.deadline = ctx.now.saturating_add(task.start_to_close);
    let deadline = deadline(run.key, task, DeadlineKind::TaskStartToClose);
    deadline.put(ctx.txn, "");
    task.worker = ctx.kept(Rule::Troubles, &poller.worker);
    if task.start_to_close > workers::WATCH_AFTER {
        watch(ctx, run);
    }
    update::mark_sent(ctx, run)
}

fn watch(ctx: &mut Context<'_, '_>, run: &mut Run) {
    let started = started_answer(run).and_then(|answer| answer.task);
    let task = started.map(|task| op::TaskRef { queue: run.row.task_queue.clone(), ..task });
    let usual_end = ctx.now.saturating_add(run.row.task_timeout);
    if let Some(running) = run.row.task.as_mut() {
        running.watch_key =
            workers::watch(ctx.txn, &op::WatchedTask { task, worker: running.worker, is_lost: false, usual_end });
    }
}

/// Takes back a start that has no event. The task then waits in the normal queue, because its worker may be gone.
pub fn undo_start(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    disarm(ctx, run);
    update::mark_unsent(ctx, run)?;
    run.row.sticky = None;
    if is_speculative(run) {
        drop_speculative(ctx, run);
        return schedule_speculative(ctx, run);
    }
    let (stamp, queue) = (run.next_stamp(), run.row.task_queue.clone());
    if let Some(task) = run.row.task.as_mut() {
        (task.stamp, task.queue, task.sticky) = (stamp, queue, false);
        (task.is_start_unwritten, task.started_event_id, task.started_time) = (false, 0, 0);
    }
    buffer::flush(ctx, run).map(drop)
}

fn started_attributes(task: &WorkflowTask) -> WorkflowTaskStartedEventAttributes {
    WorkflowTaskStartedEventAttributes {
        scheduled_event_id: task.scheduled_event_id,
        identity: task.identity.clone(),
        request_id: task.request_id.clone(),
        history_size_bytes: task.history_size_bytes,
        suggest_continue_as_new: task.suggest_continue_as_new,
        suggest_continue_as_new_reasons: task.suggest_reasons.clone(),
        target_worker_deployment_version_changed: task.target_version_changed,
        ..Default::default()
    }
}

/// Returns the reasons why the workflow should continue as new soon.
fn suggest_continue_as_new(ctx: &Context<'_, '_>, run: &Run) -> Vec<i32> {
    use proto::temporal::api::enums::v1::SuggestContinueAsNewReason as Reason;
    let mut reasons = Vec::new();
    if run.row.history_size >= ctx.limits.suggest_continue_bytes {
        reasons.push(Reason::HistorySizeTooLarge as i32);
    }
    if run.row.next_event_id > ctx.limits.suggest_continue_events {
        reasons.push(Reason::TooManyHistoryEvents as i32);
    }
    if run.row.updates.saturating_mul(10) >= ctx.limits.updates_total.saturating_mul(9) {
        reasons.push(Reason::TooManyUpdates as i32);
    }
    reasons
}

/// Returns the events that a task would have if they were written: Scheduled for a transient or speculative task, and Started if
/// a worker has the task. Workers see them; they are stored when the task leads to other events.
pub fn unwritten_events(run: &crate::state::Run, task: &WorkflowTask) -> Vec<HistoryEvent> {
    if task.r#type() == Type::Normal && !task.is_start_unwritten {
        return Vec::new();
    }
    let kind = if task.sticky { TaskQueueKind::Sticky } else { TaskQueueKind::Normal };
    let normal_name = if task.sticky { run.task_queue.clone() } else { String::new() };
    let scheduled = WorkflowTaskScheduledEventAttributes {
        task_queue: Some(TaskQueue { name: task.queue.clone(), kind: kind as i32, normal_name }),
        start_to_close_timeout: Some(duration(task.start_to_close)),
        attempt: task.attempt,
    };
    let event = |event_id, time, attributes: Attributes| HistoryEvent {
        event_id,
        event_time: Some(timestamp(time)),
        event_type: events::event_type(&attributes) as i32,
        attributes: Some(attributes),
        ..Default::default()
    };
    let scheduled = Attributes::WorkflowTaskScheduledEventAttributes(scheduled);
    let is_scheduled_unwritten = task.r#type() != Type::Normal;
    let mut events =
        Vec::from_iter(is_scheduled_unwritten.then(|| event(task.scheduled_event_id, task.scheduled_time, scheduled)));
    if task.started_event_id != 0 {
        let started = Attributes::WorkflowTaskStartedEventAttributes(started_attributes(task));
        events.push(event(task.started_event_id, task.started_time, started));
    }
    events
}

/// Writes the missing Scheduled and Started events of a task, which makes it a normal task.
/// Also cancels the run's start delay, because this task then is the run's first task.
pub fn write_events(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    disarm_first_task(ctx, run);
    let Some(task) = run.row.task.as_mut() else { return Ok(()) };
    let unwritten = task.clone();
    (task.r#type, task.is_start_unwritten) = (Type::Normal as i32, false);
    for event in unwritten_events(&run.row, &unwritten) {
        let (Some(attributes), Some(time)) = (event.attributes, event.event_time) else { continue };
        run.add_at(ctx, attributes, Extras::default(), crate::time::nanos_of_timestamp(&time))?;
    }
    if let Some(written) = run.row.task.as_mut() {
        let (scheduled_event_id, started_event_id) = (written.scheduled_event_id, written.started_event_id);
        *written = WorkflowTask { scheduled_event_id, started_event_id, is_start_unwritten: false, ..unwritten };
        written.set_type(Type::Normal);
    }
    Ok(())
}

/// Returns whether the task only delivers updates and has no events yet.
pub fn is_speculative(run: &Run) -> bool {
    run.row.task.as_ref().is_some_and(|task| task.r#type() == Type::Speculative)
}

pub fn is_start_unwritten(run: &Run) -> bool {
    run.row.task.as_ref().is_some_and(|task| task.is_start_unwritten)
}

/// Removes a speculative task without a trace.
pub fn drop_speculative(ctx: &mut Context<'_, '_>, run: &mut Run) {
    disarm(ctx, run);
    if is_speculative(run) {
        run.row.task = None;
    }
}

/// Fails the started task. Only the first failure in a row writes an event.
pub fn fail(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    cause: Cause,
    failure: Option<Failure>,
    identity: &str,
    binary_checksum: &str,
) -> Decided<()> {
    release_failed(ctx, run)?;
    let Some(task) = run.row.task.clone() else { return Ok(()) };
    if ![Cause::ForceCloseCommand, Cause::ResetWorkflow].contains(&cause) {
        ctx.txn.effect(Ending::TaskFailed(cause).of_run(&run.row));
    }
    if task.r#type() == Type::Transient {
        remove_failed(run, true);
        problems::count(ctx, run, None);
        return Ok(());
    }
    #[expect(deprecated, reason = "the field is still part of the event")]
    let failed = WorkflowTaskFailedEventAttributes {
        scheduled_event_id: task.scheduled_event_id,
        started_event_id: task.started_event_id,
        cause: cause as i32,
        failure,
        identity: identity.into(),
        binary_checksum: binary_checksum.into(),
        ..Default::default()
    };
    run.add(ctx, Attributes::WorkflowTaskFailedEventAttributes(failed))?;
    let cause = cause.as_str_name().trim_start_matches("WORKFLOW_TASK_FAILED_CAUSE_");
    problems::count(ctx, run, Some(Problem { category: "WorkflowTaskFailed", cause }));
    Ok(())
}

/// Cleans up after a task that ended without a completion.
fn release_failed(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    disarm(ctx, run);
    if ctx.has(Rule::FailedTaskEndsCloseAttempt) {
        run.row.close_attempted = false;
    }
    update::mark_unsent(ctx, run)
}

/// Times the task out. Only the first timeout in a row writes an event.
pub fn time_out(ctx: &mut Context<'_, '_>, run: &mut Run, kind: TimeoutType) -> Decided<()> {
    release_failed(ctx, run)?;
    let Some(task) = run.row.task.clone() else { return Ok(()) };
    if task.r#type() == Type::Transient {
        remove_failed(run, kind == TimeoutType::StartToClose);
        problems::count(ctx, run, None);
        return Ok(());
    }
    let timed_out = WorkflowTaskTimedOutEventAttributes {
        scheduled_event_id: task.scheduled_event_id,
        started_event_id: task.started_event_id,
        timeout_type: kind as i32,
    };
    run.add(ctx, Attributes::WorkflowTaskTimedOutEventAttributes(timed_out))?;
    let cause = kind.as_str_name().trim_start_matches("TIMEOUT_TYPE_");
    let problem = Problem { category: "WorkflowTaskTimedOut", cause };
    problems::count(ctx, run, (kind == TimeoutType::StartToClose).then_some(problem));
    Ok(())
}

/// Removes a workflow task that failed or timed out, and sets the next attempt's number. The number goes up only if
/// `counts` is set and the run was not sticky; otherwise it is 1. The next attempt always goes to the normal queue.
pub fn remove_failed(run: &mut Run, counts: bool) {
    let attempt = run.row.task.take().map_or(1, |task| task.attempt);
    run.row.problem_tasks += 1;
    let was_sticky = run.row.sticky.take().is_some();
    run.row.task_attempt = if counts && !was_sticky { attempt + 1 } else { 1 };
}

/// Returns the poller's view of the started task, without the history.
pub fn started_answer(run: &Run) -> Option<Box<op::WorkflowTaskStarted>> {
    let task = run.row.task.as_ref().filter(|task| task.started_event_id != 0)?;
    Some(Box::new(op::WorkflowTaskStarted {
        task: Some(op::TaskRef {
            namespace_id: run.row.namespace_id.clone(),
            workflow_id: run.row.workflow_id.clone(),
            run_id: run.row.run_id.clone(),
            task_type: crate::TaskType::Workflow as i32,
            scheduled_event_id: task.scheduled_event_id,
            stamp: task.stamp,
            attempt: task.attempt,
            started_event_id: task.started_event_id,
            started_time: task.started_time,
            workflow_type: run.row.workflow_type.clone(),
            queue: task_queue::queue_of_workflow_task(task),
            worker: task.worker.unwrap_or_default().id,
            ..Default::default()
        }),
        namespace: run.row.namespace.clone(),
        workflow_type: run.row.workflow_type.clone(),
        previous_started_event_id: run.row.previous_started_event_id,
        next_event_id: run.row.next_event_id,
        scheduled_time: task.scheduled_time,
        started_time: task.started_time,
        attempt: task.attempt,
        task_queue: run.row.task_queue.clone(),
        sticky: task.sticky && run.row.sticky.is_some(),
        transient: unwritten_events(&run.row, task),
    }))
}

/// Returns whether a token belongs to the task that is running now.
pub fn is_running(run: &Run, task: &op::TaskRef) -> bool {
    run.row.task.as_ref().is_some_and(|running| {
        running.started_event_id != 0
            && running.stamp == task.stamp
            && running.scheduled_event_id == task.scheduled_event_id
            && running.started_event_id == task.started_event_id
            && running.attempt == task.attempt
            && running.started_time == task.started_time
    })
}
