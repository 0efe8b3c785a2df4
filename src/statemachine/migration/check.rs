//! Checks imported events. `evolve` trusts its input, and so does all code that later reads the rows and events, so a
//! history is accepted only if it has what the state machine's own histories have: dense ids, references to pending
//! entities, and names, times and sizes within bounds.

use prost_types::Duration;
use proto::Message;
use proto::temporal::api::common::v1::{Priority, RetryPolicy, SearchAttributes};
use proto::temporal::api::enums::v1::EventType;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{
    ActivityTaskScheduledEventAttributes, HistoryEvent, StartChildWorkflowExecutionInitiatedEventAttributes,
    WorkflowExecutionStartedEventAttributes,
};
use proto::temporal::api::taskqueue::v1::TaskQueue;

use crate::reject::{Decided, Stop};
use crate::state::update::Stage;
use crate::tables::RunKey;
use crate::time::{HOUR, TIMEOUT_MAX, nanos_of_timestamp, nanos_or_zero};
use crate::workflow::{Run, cron, events};
use crate::{Context, Reject, nexus, tables, update};

/// Maximum length of an id or a name (Temporal: limit.maxIDLength).
const NAME_BYTES_MAX: usize = 1000;
/// How far the source's clock may be ahead.
const FUTURE_MAX: i64 = HOUR;
/// Maximum size of a run's search attributes, with those that the server adds.
const ATTRIBUTES_BYTES_MAX: usize = 128 << 10;
/// Maximum size of the other parts of a run's row that each workflow task reads through.
const LIST_BYTES_MAX: usize = 64 << 10;
const UPDATES_IN_FLIGHT_MAX: i64 = 100;
const CALLBACKS_MAX: i32 = 2048;
const ATTEMPT_MAX: i32 = 1 << 30;
/// Computing a retry's delay takes a step for each attempt, until the delay reaches its limit.
const SLOW_BACKOFF_ATTEMPT_MAX: i32 = 100_000;

pub fn require(holds: bool, why: impl FnOnce() -> String) -> Decided<()> {
    holds.then_some(()).ok_or_else(|| Reject::invalid_argument(why()).into())
}

pub fn name(what: &str, text: &str) -> Decided<()> {
    require((1..=NAME_BYTES_MAX).contains(&text.len()), || format!("the {what} must have 1 to {NAME_BYTES_MAX} bytes"))
}

fn workflow_id(ctx: &Context<'_, '_>, id: &str) -> Decided<()> {
    let max = ctx.limits.workflow_id_bytes;
    require((1..=max).contains(&id.len()), || {
        format!("the workflow id must have 1 to {max} bytes (limits.workflow_id_bytes)")
    })
}

pub(super) fn queue(queue: Option<&TaskQueue>) -> Decided<()> {
    name("task queue", queue.map_or("", |queue| &queue.name))
}

pub(super) fn durations<'d>(all: impl IntoIterator<Item = &'d Option<Duration>>) -> Decided<()> {
    not_negative(all.into_iter().map(|one| nanos_or_zero(one.as_ref())))
}

pub fn not_negative(all: impl IntoIterator<Item = i64>) -> Decided<()> {
    require(all.into_iter().all(|one| one >= 0), || "a duration is negative".into())
}

/// Returns a count that can grow without overflowing.
pub fn count(count: i64) -> i64 {
    count.clamp(0, u32::MAX.into())
}

/// Returns the key of a run.
pub fn key(namespace_id: &str, (what, id): (&str, &str), run_id: &str) -> Decided<RunKey> {
    name(what, id).and_then(|()| canonical_key(namespace_id, id, run_id))
}

pub(super) fn key_of_workflow(ctx: &Context<'_, '_>, namespace_id: &str, id: &str, run_id: &str) -> Decided<RunKey> {
    workflow_id(ctx, id).and_then(|()| canonical_key(namespace_id, id, run_id))
}

fn canonical_key(namespace_id: &str, id: &str, run_id: &str) -> Decided<RunKey> {
    let is_canonical = |key: &RunKey| tables::id_text(&key.run) == run_id && key.run != RunKey::NONE.run;
    let key = RunKey::new(namespace_id, id, run_id).filter(is_canonical);
    Ok(key.ok_or_else(|| Reject::invalid_argument("the run id is not a UUID"))?)
}

fn attributes_bytes_max(ctx: &Context<'_, '_>) -> usize {
    ATTRIBUTES_BYTES_MAX.max(ctx.limits.search_attributes_total_bytes.saturating_mul(2))
}

pub fn attributes(ctx: &Context<'_, '_>, all: Option<&SearchAttributes>) -> Decided<()> {
    let bytes = all.map_or(0, Message::encoded_len);
    let max = attributes_bytes_max(ctx);
    require(bytes <= max, || {
        format!("the run's search attributes have more than {max} bytes (limits.search_attributes_total_bytes)")
    })?;
    Ok(ctx.txn.budget.spend_steps(bytes / 16)?)
}

pub fn priority(priority: Option<&Priority>) -> Decided<()> {
    require(priority.map_or(0, Message::encoded_len) <= NAME_BYTES_MAX, || "the fairness key is too long".into())
}

pub fn attempt(attempt: i32, policy: Option<&RetryPolicy>) -> Decided<()> {
    let grows_slowly = policy.is_some_and(|policy| {
        policy.backoff_coefficient != 1.0 && (0.999..1.001).contains(&policy.backoff_coefficient)
    });
    let max = if grows_slowly { SLOW_BACKOFF_ATTEMPT_MAX } else { ATTEMPT_MAX };
    require((0..=max).contains(&attempt), || format!("the attempt {attempt} is out of range"))?;
    require(policy.map_or(0, Message::encoded_len) <= LIST_BYTES_MAX, || "the retry policy is too large".into())
}

pub fn time(ctx: &Context<'_, '_>, time: i64) -> Decided<()> {
    let is_plausible = (1..=ctx.now.saturating_add(FUTURE_MAX)).contains(&time);
    require(is_plausible, || "a time is missing, or more than an hour ahead of this cluster's clock".into())
}

pub fn times_if_set(ctx: &Context<'_, '_>, all: impl IntoIterator<Item = i64>) -> Decided<()> {
    all.into_iter().filter(|one| *one != 0).try_for_each(|one| time(ctx, one))
}

/// Fills in the ids that older versions of Temporal leave out of an event.
pub fn fill_in(event: &mut HistoryEvent, namespace_id: &str, workflow_id: &str, run_id: &str) {
    let fill = |field: &mut String, value: &str| {
        if field.is_empty() {
            value.clone_into(field);
        }
    };
    match &mut event.attributes {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => {
            fill(&mut a.workflow_id, workflow_id);
            fill(&mut a.original_execution_run_id, run_id);
            fill(&mut a.first_execution_run_id, &a.original_execution_run_id.clone());
            if a.parent_workflow_execution.is_some() {
                fill(&mut a.parent_workflow_namespace_id, namespace_id);
            }
            a.workflow_execution_expiration_time.take_if(|time| nanos_of_timestamp(time) <= 0);
        }
        Some(Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(a)) => {
            fill(&mut a.namespace_id, namespace_id)
        }
        Some(Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(a)) => {
            fill(&mut a.namespace_id, namespace_id)
        }
        Some(Attributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(a)) => {
            fill(&mut a.namespace_id, namespace_id);
        }
        _ => {}
    }
}

/// Adds an event's id and type to a Reject about it.
pub(super) fn about(event: &HistoryEvent) -> impl Fn(Stop) -> Stop + '_ {
    |stop| match stop {
        Stop::Reject(reject) => {
            let kind = EventType::try_from(event.event_type)
                .map_or_else(|_| event.event_type.to_string(), |kind| format!("{kind:?}"));
            Reject::new(reject.code(), format!("event {} ({kind}): {}", event.event_id, reject.message())).into()
        }
        fault @ Stop::Fault(_) => fault,
    }
}

/// Checks that an event can be the run's next one.
pub(super) fn before(ctx: &Context<'_, '_>, run: &Run, event: &HistoryEvent) -> Decided<()> {
    let expected = run.row.next_event_id;
    require(event.event_id == expected, || format!("the history has a gap: event {expected} is missing"))?;
    let is_known = |a: &&Attributes| event.event_type != 0 && events::event_type(a) as i32 == event.event_type;
    let unknown = || Reject::invalid_argument("Everstep does not support this event");
    let attributes = event.attributes.as_ref().filter(is_known).ok_or_else(unknown)?;
    let is_start = event.event_type() == EventType::WorkflowExecutionStarted;
    require(is_start == (expected == 1), || "a history begins with its only WorkflowExecutionStarted event".into())?;
    require(is_start || run.is_open(), || "it follows the run's closing event".into())?;
    time(ctx, event.event_time.as_ref().map_or(0, nanos_of_timestamp))?;
    values(ctx, run, attributes)?;
    require(is_about_pending(ctx, run, attributes)?, || "it does not fit the events before it".into())
}

/// Checks the values that become keys, deadlines or new workflows.
fn values(ctx: &Context<'_, '_>, run: &Run, attributes: &Attributes) -> Decided<()> {
    use Attributes as A;
    match attributes {
        A::WorkflowExecutionStartedEventAttributes(a) => started(ctx, run, a),
        A::WorkflowTaskScheduledEventAttributes(a) => {
            queue(a.task_queue.as_ref())?;
            task_timeout(a.start_to_close_timeout.as_ref())?;
            attempt(a.attempt, None)
        }
        A::ActivityTaskScheduledEventAttributes(a) => activity(a),
        A::TimerStartedEventAttributes(a) => name("timer id", &a.timer_id).and(durations([&a.start_to_fire_timeout])),
        A::TimerFiredEventAttributes(a) => name("timer id", &a.timer_id),
        A::TimerCanceledEventAttributes(a) => name("timer id", &a.timer_id),
        A::StartChildWorkflowExecutionInitiatedEventAttributes(a) => child(ctx, a),
        A::ChildWorkflowExecutionStartedEventAttributes(a) => {
            let run_id = a.workflow_execution.as_ref().and_then(|child| tables::id_bytes(&child.run_id));
            require(run_id.is_some(), || "the child's run id is not a UUID".into())
        }
        A::SignalExternalWorkflowExecutionInitiatedEventAttributes(a) => {
            target(ctx, &a.namespace_id, a.workflow_execution.as_ref().map_or("", |target| &target.workflow_id))
        }
        A::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(a) => {
            target(ctx, &a.namespace_id, a.workflow_execution.as_ref().map_or("", |target| &target.workflow_id))
        }
        A::WorkflowExecutionOptionsUpdatedEventAttributes(a) => {
            a.workflow_update_options.iter().try_for_each(|options| name("update id", &options.update_id))
        }
        A::NexusOperationScheduledEventAttributes(a) => name("endpoint", &a.endpoint),
        _ => Ok(()),
    }
}

fn started(ctx: &Context<'_, '_>, run: &Run, a: &WorkflowExecutionStartedEventAttributes) -> Decided<()> {
    require(a.workflow_id == run.row.workflow_id, || "it names another workflow id".into())?;
    name("workflow type", a.workflow_type.as_ref().map_or("", |kind| &kind.name))?;
    queue(a.task_queue.as_ref())?;
    task_timeout(a.workflow_task_timeout.as_ref())?;
    durations([&a.workflow_execution_timeout, &a.workflow_run_timeout, &a.first_workflow_task_backoff])?;
    attempt(a.attempt, a.retry_policy.as_ref())?;
    cron_schedule(ctx, &a.cron_schedule)?;
    a.parent_workflow_execution
        .as_ref()
        .map_or(Ok(()), |parent| target(ctx, &a.parent_workflow_namespace_id, &parent.workflow_id))
}

pub fn activity(a: &ActivityTaskScheduledEventAttributes) -> Decided<()> {
    name("activity id", &a.activity_id)?;
    name("activity type", a.activity_type.as_ref().map_or("", |kind| &kind.name))?;
    queue(a.task_queue.as_ref())?;
    priority(a.priority.as_ref())?;
    attempt(1, a.retry_policy.as_ref())?;
    durations([
        &a.schedule_to_close_timeout,
        &a.schedule_to_start_timeout,
        &a.start_to_close_timeout,
        &a.heartbeat_timeout,
    ])
}

fn child(ctx: &Context<'_, '_>, a: &StartChildWorkflowExecutionInitiatedEventAttributes) -> Decided<()> {
    target(ctx, &a.namespace_id, &a.workflow_id)?;
    name("workflow type", a.workflow_type.as_ref().map_or("", |kind| &kind.name))?;
    queue(a.task_queue.as_ref())?;
    priority(a.priority.as_ref())?;
    durations([&a.workflow_execution_timeout, &a.workflow_run_timeout, &a.workflow_task_timeout])?;
    require(a.versioning_override.as_ref().map_or(0, Message::encoded_len) <= 4 * NAME_BYTES_MAX, || {
        "the version is too long".into()
    })?;
    cron_schedule(ctx, &a.cron_schedule)
}

fn target(ctx: &Context<'_, '_>, namespace_id: &str, id: &str) -> Decided<()> {
    name("namespace id", namespace_id).and(workflow_id(ctx, id))
}

fn task_timeout(timeout: Option<&Duration>) -> Decided<()> {
    require((1..=TIMEOUT_MAX).contains(&nanos_or_zero(timeout)), || "the workflow task timeout is out of range".into())
}

fn cron_schedule(ctx: &Context<'_, '_>, schedule: &str) -> Decided<()> {
    if schedule.is_empty() {
        return Ok(());
    }
    name("cron schedule", schedule)?;
    Ok(cron::check_in(ctx, schedule)?.map_err(Reject::invalid_argument)?)
}

/// Returns whether the entity that an event continues or ends is in the state that the event needs.
#[rustfmt::skip]
fn is_about_pending(ctx: &Context<'_, '_>, run: &Run, attributes: &Attributes) -> Decided<bool> {
    use Attributes as A;
    let (kv, key, row) = (&*ctx.txn, run.key, &run.row);
    let activity = |id| Ok(tables::activity(kv, key, id)?.is_some());
    let child = |id, is_started| Ok(tables::child(kv, key, id)?.is_some_and(|child| child.run_id.is_empty() != is_started));
    let external = |id, count| Ok(count > 0 && tables::external(kv, key, id)?.is_some());
    // A timer's id may have been used again while its end was buffered.
    let timer = |id: &str| Ok(row.pending_timers > 0 && (row.pending_timers > 1 || tables::timer(kv, key, id)?.is_some()));
    let update = |id: &str| name("update id", id).and_then(|()| Ok(tables::update(kv, key, id)?));
    match attributes {
        A::WorkflowTaskStartedEventAttributes(a) => {
            Ok(!run.task_started() && row.task.as_ref().is_some_and(|task| task.scheduled_event_id == a.scheduled_event_id))
        }
        A::WorkflowTaskCompletedEventAttributes(a) => {
            Ok(run.task_started() && row.task.as_ref().is_some_and(|task| task.started_event_id == a.started_event_id))
        }
        A::ActivityTaskCompletedEventAttributes(a) => activity(a.scheduled_event_id),
        A::ActivityTaskFailedEventAttributes(a) => activity(a.scheduled_event_id),
        A::ActivityTaskTimedOutEventAttributes(a) => activity(a.scheduled_event_id),
        A::ActivityTaskCanceledEventAttributes(a) => activity(a.scheduled_event_id),
        A::TimerFiredEventAttributes(a) => timer(&a.timer_id),
        A::TimerCanceledEventAttributes(a) => timer(&a.timer_id),
        A::StartChildWorkflowExecutionFailedEventAttributes(a) => child(a.initiated_event_id, false),
        A::ChildWorkflowExecutionStartedEventAttributes(a) => child(a.initiated_event_id, false),
        A::ChildWorkflowExecutionCompletedEventAttributes(a) => child(a.initiated_event_id, true),
        A::ChildWorkflowExecutionFailedEventAttributes(a) => child(a.initiated_event_id, true),
        A::ChildWorkflowExecutionCanceledEventAttributes(a) => child(a.initiated_event_id, true),
        A::ChildWorkflowExecutionTimedOutEventAttributes(a) => child(a.initiated_event_id, true),
        A::ChildWorkflowExecutionTerminatedEventAttributes(a) => child(a.initiated_event_id, true),
        A::ExternalWorkflowExecutionSignaledEventAttributes(a) => external(a.initiated_event_id, row.pending_signals),
        A::SignalExternalWorkflowExecutionFailedEventAttributes(a) => external(a.initiated_event_id, row.pending_signals),
        A::ExternalWorkflowExecutionCancelRequestedEventAttributes(a) => external(a.initiated_event_id, row.pending_cancels),
        A::RequestCancelExternalWorkflowExecutionFailedEventAttributes(a) => external(a.initiated_event_id, row.pending_cancels),
        A::WorkflowExecutionUpdateAdmittedEventAttributes(a) => {
            Ok(update(a.request.as_ref().map_or("", update::admit::id_of))?.is_none())
        }
        A::WorkflowExecutionUpdateAcceptedEventAttributes(a) => {
            Ok(update(&a.protocol_instance_id)?.is_none_or(|row| row.stage() == Stage::Admitted))
        }
        A::WorkflowExecutionUpdateCompletedEventAttributes(a) => {
            let found = update(a.meta.as_ref().map_or("", |meta| &meta.update_id))?;
            Ok(found.is_some_and(|row| row.stage() == Stage::Accepted && row.accepted_event_id == a.accepted_event_id))
        }
        other => nexus::evolve::ended(other).map_or(Ok(true), |id| Ok(tables::nexus_operation(kv, key, id)?.is_some())),
    }
}

/// Checks the run's size and counts after an event has been folded.
pub(super) fn after(ctx: &Context<'_, '_>, run: &Run, event: &HistoryEvent) -> Decided<()> {
    let (row, limits) = (&run.row, &ctx.limits);
    // The events that terminate a run for its size exceed the limit.
    let with_margin = |limit: i64| limit.saturating_add(limit / 8);
    let counts = [
        ("events (limits.history_events)", row.next_event_id - 1, with_margin(limits.history_events)),
        ("bytes of history (limits.history_bytes)", row.history_size, with_margin(limits.history_bytes)),
        (
            "pending activities (limits.pending_activities)",
            row.pending_activities.into(),
            limits.pending_activities.into(),
        ),
        ("pending children (limits.pending_children)", row.pending_children.into(), limits.pending_children.into()),
        ("pending signals (limits.pending_signals)", row.pending_signals.into(), limits.pending_signals.into()),
        ("pending cancel requests (limits.pending_cancels)", row.pending_cancels.into(), limits.pending_cancels.into()),
        ("pending Nexus operations", row.pending_nexus_operations.into(), limits.pending_activities.into()),
        (
            "unfinished updates (limits.updates_in_flight)",
            row.updates_in_flight.len() as i64,
            limits.updates_in_flight.max(UPDATES_IN_FLIGHT_MAX),
        ),
        ("callbacks", row.callbacks.into(), CALLBACKS_MAX.into()),
    ];
    if let Some((what, _, max)) = counts.into_iter().find(|(_, count, max)| count > max) {
        return Err(Reject::invalid_argument(format!("the run has more than {max} {what}")).into());
    }
    use EventType as E;
    match event.event_type() {
        E::WorkflowExecutionStarted
        | E::WorkflowTaskCompleted
        | E::WorkflowExecutionOptionsUpdated
        | E::WorkflowExecutionPaused
        | E::UpsertWorkflowSearchAttributes => sizes(ctx, run),
        _ => Ok(()),
    }
}

fn sizes(ctx: &Context<'_, '_>, run: &Run) -> Decided<()> {
    let row = &run.row;
    priority(row.priority.as_ref())?;
    attributes(ctx, row.search_attributes.as_ref())?;
    let sizes = [
        ("reset points", row.reset_points.as_ref().map_or(0, Message::encoded_len), LIST_BYTES_MAX),
        ("versions", row.versioning.as_ref().map_or(0, Message::encoded_len), 8 * NAME_BYTES_MAX),
    ];
    for (what, bytes, max) in sizes {
        require(bytes <= max, || format!("the run's {what} have more than {max} bytes"))?;
        ctx.txn.budget.spend_steps(bytes / 16)?;
    }
    Ok(())
}

/// Checks the size of the run's row, which every later op on the run decodes and writes.
pub(super) fn row_size(ctx: &Context<'_, '_>, run: &Run) -> Decided<()> {
    let memo = run.row.memo.as_ref().map_or(0, Message::encoded_len);
    require(memo <= ctx.limits.memo_bytes, || {
        format!("the memo has more than {} bytes (limits.memo_bytes)", ctx.limits.memo_bytes)
    })?;
    let max = ctx.limits.blob_bytes.max(attributes_bytes_max(ctx) + 2 * LIST_BYTES_MAX);
    require(run.row.encoded_len() - memo <= max, || format!("the run's state has more than {max} bytes"))
}
