//! Stores the copy of a standalone activity from another server, and wakes it when the import is finished.

use proto::everstep::migration::v1::ActivityRows;
use proto::everstep::standalone::v1::{Definition, Execution as Row};
use proto::temporal::api::enums::v1::{ActivityExecutionStatus as Status, CallbackState};

use super::{Execution, end, find, is_open, list_entry};
use crate::activity::owner::Owner;
use crate::activity::update_options;
use crate::callback::{PER_RUN_MAX, is_done};
use crate::migration::activities;
use crate::migration::check::{self, require};
use crate::migration::standalone::incomplete;
use crate::op::NamespaceMetadata;
use crate::reject::Decided;
use crate::state::{self, Activity};
use crate::tables::{self, RunKey};
use crate::time::TIMEOUT_MAX;
use crate::{Context, failure};

pub fn put(ctx: &mut Context<'_, '_>, namespace: &NamespaceMetadata, rows: &ActivityRows) -> Decided<()> {
    let (Some(row), Some(definition), Some(activity)) = (&rows.execution, &rows.definition, &rows.activity) else {
        return Err(incomplete().into());
    };
    let key = check::key(&namespace.id, ("activity id", &row.activity_id), &row.run_id)?;
    check_execution(ctx, row, definition)?;
    check_attempt(ctx, activity)?;
    make_room(ctx, key, namespace, row)?;
    let row = Row {
        namespace_id: namespace.id.clone(),
        namespace: namespace.name.clone(),
        retention: namespace.retention,
        writes: check::count(row.writes).max(1) - 1,
        dormant: is_open(row.status()),
        removal_due: 0,
        next_stamp: 0,
        callbacks: 0,
        ..row.clone()
    };
    // Runs arrive in any order. The latest run of an id is the open one, or else the one that started last.
    let mut execution = match find(ctx.txn, &namespace.id, &row.activity_id, "")? {
        Some((_, latest)) if !row.dormant && latest.schedule_time > row.schedule_time => {
            Execution::stored(ctx, key, row)?
        }
        _ => Execution::new(key, row, Default::default()),
    };
    let is_waiting = activity.started_time == 0 && activity.pause.is_none();
    let activity = Activity {
        scheduled_event_id: 0,
        activity_id: execution.row.activity_id.clone(),
        attempt: activity.attempt.max(1),
        heartbeats: check::count(activity.heartbeats),
        last_failure: activity.last_failure.as_ref().map(failure::for_retry),
        retry_due: if is_waiting { activity.retry_due } else { 0 },
        stamp: execution.next_stamp(),
        deadline: 0,
        queued: false,
        queued_for: None,
        counted_in: String::new(),
        place: None,
        enqueues: 0,
        ..activity.clone()
    };
    put_callbacks(ctx, &mut execution, &rows.callbacks)?;
    tables::put_activity(ctx.txn, key, &activity);
    tables::put_definition(ctx.txn, key, definition);
    list_entry::add(ctx, &execution, definition)?;
    if !execution.is_open() {
        end::arm_removal(ctx, &mut execution)?;
    }
    execution.queue = Some(activity.task_queue);
    execution.finish(ctx)
}

fn check_execution(ctx: &Context<'_, '_>, row: &Row, definition: &Definition) -> Decided<()> {
    let is_closed = !is_open(row.status());
    let has_outcome = row.outcome.as_ref().map(|outcome| outcome.value.is_some());
    let is_whole = row.status() != Status::Unspecified
        && !row.deleted
        && has_outcome == is_closed.then_some(true)
        && (row.close_time != 0) == is_closed;
    require(is_whole, || "its status, outcome and close time do not fit together".into())?;
    check::time(ctx, row.schedule_time)?;
    check::times_if_set(ctx, [row.close_time, row.last_started_time])?;
    let delays = [row.start_delay, definition.start_delay];
    require(delays.iter().all(|delay| (0..=TIMEOUT_MAX).contains(delay)), || "the start delay is out of range".into())?;
    check::attributes(ctx, definition.search_attributes.as_ref())?;
    check::activity(definition.scheduled.as_ref().ok_or_else(incomplete)?)
}

fn check_attempt(ctx: &Context<'_, '_>, activity: &Activity) -> Decided<()> {
    check::name("activity type", &activity.activity_type)?;
    for options in [&update_options::present(activity)].into_iter().chain(&activity.original_options) {
        check::name("task queue", &options.task_queue)?;
        check::priority(options.priority.as_ref())?;
        check::attempt(activity.attempt, options.retry_policy.as_ref())?;
        check::not_negative([
            options.schedule_to_close,
            options.schedule_to_start,
            options.start_to_close,
            options.heartbeat,
        ])?;
    }
    check::not_negative([
        activity.scheduled_time,
        activity.attempt_scheduled_time,
        activity.retry_due,
        activity.current_retry_interval,
        activity.requested_retry_delay,
    ])?;
    let Activity { started_time, first_attempt_started_time, last_heartbeat_time, last_attempt_complete_time, .. } =
        *activity;
    check::times_if_set(
        ctx,
        [started_time, first_attempt_started_time, last_heartbeat_time, last_attempt_complete_time],
    )
}

/// Removes an earlier copy. A workflow must not have the run id, because its activities are in the same table.
fn make_room(ctx: &mut Context<'_, '_>, key: RunKey, namespace: &NamespaceMetadata, row: &Row) -> Decided<()> {
    let earlier = tables::standalone(ctx.txn, key)?;
    let is_free = earlier.is_none_or(|it| it.namespace_id == namespace.id && it.activity_id == row.activity_id)
        && tables::run(ctx.txn, key)?.is_none()
        && tables::cleanup(ctx.txn, key)?.is_none();
    require(is_free, || "another run has this run id".into())?;
    super::remove(ctx, key)
}

/// Stores the callbacks that wait for the activity's end, or that have ended. The source delivers the others.
fn put_callbacks(ctx: &mut Context<'_, '_>, execution: &mut Execution, all: &[state::Callback]) -> Decided<()> {
    require(all.len() <= PER_RUN_MAX, || format!("it has more than {PER_RUN_MAX} callbacks"))?;
    for row in all {
        let is_kept = match row.state() {
            CallbackState::Standby => execution.is_open(),
            state => is_done(state),
        };
        if is_kept {
            execution.touch().callbacks += 1;
            let (number, attempt) = (execution.row.callbacks as u64, row.attempt.clamp(0, i32::MAX / 2));
            let row = state::Callback { number, attempt, of_activity: true, update_id: String::new(), ..row.clone() };
            tables::put_callback(ctx.txn, execution.key, &row);
        }
    }
    Ok(())
}

pub fn wake(ctx: &mut Context<'_, '_>, key: RunKey) -> Decided<()> {
    let Some(row) = tables::standalone(ctx.txn, key)?.filter(|row| row.dormant) else { return Ok(()) };
    let mut execution = Execution::stored(ctx, key, row)?;
    execution.touch().dormant = false;
    if execution.is_open() {
        let activity = execution.activity(ctx)?;
        activities::wake(ctx, &mut execution, activity)?;
    }
    execution.finish(ctx)
}
