//! State transitions that the activity operations share.
//!
//! The keys of an activity's ready row and deadline row are computed from the activity's current fields. So the order
//! matters: first remove both rows with [`release`], then change the activity, then make it ready or arm its deadline
//! again. Changing the activity first would leave the old rows behind.

use proto::temporal::api::enums::v1::RetryState;
use proto::temporal::api::failure::v1::Failure;

use super::deadlines;
use super::owner::Owner;
use crate::state::Activity;
use crate::trouble::workers;
use crate::{Context, Rule, concurrency, failure, retry_policy, task_queue};

pub fn is_started(activity: &Activity) -> bool {
    activity.started_time != 0
}

/// Returns the time at which retries end; 0 means never.
pub fn expires(activity: &Activity) -> i64 {
    match activity.schedule_to_close {
        0 => 0,
        timeout => activity.scheduled_time.saturating_add(timeout),
    }
}

/// Ends the current attempt's wait or run: removes its ready and deadline rows, and frees its place under the queue's
/// concurrency limit.
pub fn release(ctx: &mut Context<'_, '_>, owner: &impl Owner, activity: &mut Activity) {
    concurrency::activity::free(ctx, owner, activity);
    workers::unwatch(ctx.txn, &mut activity.watch_key);
    (activity.worker, activity.is_worker_lost) = (None, false);
    release_rows(ctx, owner, activity);
}

/// Removes the activity from the ready table and the deadline table, before a change that a running attempt survives.
pub fn release_rows(ctx: &mut Context<'_, '_>, owner: &impl Owner, activity: &mut Activity) {
    if std::mem::take(&mut activity.queued) {
        task_queue::ready_key_of_activity(owner, activity).delete(ctx.txn);
        activity.waits_for = 0;
    }
    deadlines::disarm(ctx, owner, activity);
}

/// Makes the current attempt ready to be handed out. Stores the row.
pub fn make_ready(ctx: &mut Context<'_, '_>, owner: &mut impl Owner, activity: &mut Activity) {
    end_backoff(activity);
    task_queue::queue_activity(ctx, owner, activity);
    deadlines::arm(ctx, owner, activity);
    owner.save(ctx.txn, activity);
}

pub fn end_backoff(activity: &mut Activity) {
    activity.retry_due = 0;
    activity.current_retry_interval = interval(activity);
}

/// Starts the current attempt for a worker. Stores the row.
pub fn begin(
    ctx: &mut Context<'_, '_>,
    owner: &mut impl Owner,
    activity: &mut Activity,
    identity: &str,
    request_id: &str,
) {
    release_rows(ctx, owner, activity);
    activity.started_time = ctx.now;
    activity.request_id = request_id.into();
    activity.identity = identity.into();
    activity.last_worker_identity = identity.into();
    if activity.first_attempt_started_time == 0 {
        activity.first_attempt_started_time = ctx.now;
    }
    deadlines::arm(ctx, owner, activity);
    owner.save(ctx.txn, activity);
}

/// Undoes the start of an attempt whose worker never received the task. The attempt becomes ready again, unless the
/// activity has been paused in the meantime. Stores the row.
pub fn undo_start(ctx: &mut Context<'_, '_>, owner: &mut impl Owner, activity: &mut Activity) {
    release(ctx, owner, activity);
    if activity.first_attempt_started_time == activity.started_time {
        activity.first_attempt_started_time = 0;
    }
    activity.started_time = 0;
    activity.request_id.clear();
    activity.identity.clear();
    if activity.pause.is_some() && ctx.has(Rule::ReturnedActivityStaysPaused) {
        deadlines::arm(ctx, owner, activity);
        return owner.save(ctx.txn, activity);
    }
    make_ready(ctx, owner, activity);
}

/// Schedules the next attempt after a failure, or returns the reason not to retry. A paused activity's next attempt
/// waits until the activity is unpaused. Gives the activity a new stamp and stores its row.
pub fn retry(
    ctx: &mut Context<'_, '_>,
    owner: &mut impl Owner,
    activity: &mut Activity,
    failure: Option<&Failure>,
) -> Result<(), RetryState> {
    if activity.cancel_requested {
        return Err(RetryState::CancelRequested);
    }
    let policy = activity.retry_policy.clone().unwrap_or_default();
    if !retry_policy::is_retryable(failure, &policy) {
        return Err(RetryState::NonRetryableFailure);
    }
    let paused = activity.pause.is_some();
    let asked = retry_policy::requested_delay(failure);
    let delay = match retry_policy::backoff(&policy, activity.attempt, asked, ctx.now, expires(activity)) {
        Ok(delay) => delay,
        Err(_) if paused => 0,
        Err(state) => return Err(state),
    };
    release(ctx, owner, activity);
    next_attempt(owner, activity, failure);
    if paused {
        activity.attempt_scheduled_time = ctx.now;
        activity.current_retry_interval = interval(activity);
    } else {
        activity.retry_due = ctx.now.saturating_add(delay);
        activity.attempt_scheduled_time = activity.retry_due;
        activity.current_retry_interval = delay;
        deadlines::arm(ctx, owner, activity);
    }
    owner.save(ctx.txn, activity);
    Ok(())
}

/// Advances the activity's row to the next attempt, which inherits the heartbeat details (golden:
/// activity.heartbeat_timeout_keeps_details).
pub fn next_attempt(owner: &mut impl Owner, activity: &mut Activity, failure: Option<&Failure>) {
    activity.attempt += 1;
    activity.stamp = owner.next_stamp();
    activity.started_time = 0;
    activity.request_id.clear();
    activity.last_failure = failure.map(failure::for_retry);
    forget_reset(activity);
}

/// Clears the reset flag, which applied only to the attempt that has ended. Also clears the heartbeat details if the
/// reset asked for that.
pub fn forget_reset(activity: &mut Activity) {
    activity.reset_requested = false;
    if std::mem::take(&mut activity.reset_heartbeats) {
        forget_heartbeats(activity);
    }
}

pub fn forget_heartbeats(activity: &mut Activity) {
    activity.heartbeat_details = None;
    activity.last_heartbeat_time = 0;
}

/// Reschedules a waiting attempt for the time `at`, on an operator's request, and stores the row. The caller has called
/// [`release`]. As on Temporal, the activity's last failure is cleared.
pub fn reschedule(ctx: &mut Context<'_, '_>, owner: &mut impl Owner, activity: &mut Activity, at: i64) {
    activity.last_failure = None;
    wait_until(ctx, owner, activity, at);
}

/// Makes a waiting attempt ready at the time `at`, or at the end of its start delay if that is later, and stores the
/// row. The caller has called [`release`].
pub fn wait_until(ctx: &mut Context<'_, '_>, owner: &mut impl Owner, activity: &mut Activity, at: i64) {
    let at = if has_start_delay(owner, activity) { at.max(activity.scheduled_time) } else { at };
    activity.stamp = owner.next_stamp();
    activity.attempt_scheduled_time = at;
    forget_reset(activity);
    if at <= ctx.now {
        return make_ready(ctx, owner, activity);
    }
    activity.retry_due = at;
    activity.current_retry_interval = interval(activity);
    deadlines::arm(ctx, owner, activity);
    owner.save(ctx.txn, activity);
}

/// Returns whether `scheduled_time` is the end of a start delay, before which no attempt may start. That is the case
/// for a standalone activity that has never started.
pub fn has_start_delay(owner: &impl Owner, activity: &Activity) -> bool {
    owner.metadata().is_standalone && activity.first_attempt_started_time == 0
}

/// Returns the retry policy's backoff interval for the current attempt.
fn interval(activity: &Activity) -> i64 {
    activity.retry_policy.as_ref().map(|policy| retry_policy::interval(policy, activity.attempt)).unwrap_or_default()
}
