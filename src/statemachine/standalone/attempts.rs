//! Decides when a standalone activity's next attempt may start, by the rules of Temporal 1.32
//! (chasm/lib/activity/activity.go: tryReschedule, unpauseDispatchTime).
//!
//! The end of a backoff is not stored, but computed from the end of the last attempt and the present retry policy. So
//! a pause cannot shorten a backoff, and a changed policy applies to the retry that is waiting.

use proto::temporal::api::enums::v1::RetryState;
use proto::temporal::api::failure::v1::Failure;

use super::Execution;
use crate::activity::owner::Owner;
use crate::activity::transitions::{self, expires};
use crate::activity::{control, deadlines};
use crate::state::Activity;
use crate::{Context, retry_policy};

/// Schedules the attempt after one that has failed or timed out, or returns the reason not to retry. After a reset,
/// attempt 1 follows whatever the failure and the retry policy say.
pub(super) fn retry(
    ctx: &mut Context<'_, '_>,
    execution: &mut Execution,
    activity: &mut Activity,
    failure: Option<&Failure>,
) -> Result<(), RetryState> {
    if activity.cancel_requested {
        return Err(RetryState::CancelRequested);
    }
    let (is_reset, asked) = (activity.reset_requested, retry_policy::requested_delay(failure));
    if !is_reset {
        let policy = activity.retry_policy.clone().unwrap_or_default();
        if !retry_policy::is_retryable(failure, &policy) {
            return Err(RetryState::NonRetryableFailure);
        }
        retry_policy::backoff(&policy, activity.attempt, asked, ctx.now, expires(activity))?;
    }
    transitions::release(ctx, execution, activity);
    transitions::next_attempt(execution, activity, failure);
    activity.last_attempt_complete_time = ctx.now;
    activity.requested_retry_delay = asked.unwrap_or_default();
    if is_reset {
        start_over(execution, activity);
    }
    wait(ctx, execution, activity, ctx.now);
    Ok(())
}

/// Carries out a reset of an activity that no worker has. The caller has released the activity.
pub(super) fn start_over(execution: &mut Execution, activity: &mut Activity) {
    activity.attempt = 1;
    activity.requested_retry_delay = 0;
    transitions::forget_reset(activity);
    if std::mem::take(&mut activity.reset_restores_options) {
        control::restore_options(activity);
        execution.queue = Some(activity.task_queue.clone());
    }
}

/// Lets the current attempt wait for `earliest`, its start delay, its backoff and the end of a pause, and stores the
/// row. The caller has released the activity.
pub(super) fn wait(ctx: &mut Context<'_, '_>, execution: &mut Execution, activity: &mut Activity, earliest: i64) {
    if activity.pause.is_none() {
        let at = earliest.max(end_of_backoff(activity));
        return transitions::wait_until(ctx, execution, activity, at);
    }
    activity.stamp = execution.next_stamp();
    activity.retry_due = 0;
    deadlines::arm(ctx, execution, activity);
    execution.save(ctx.txn, activity);
}

/// Returns when the backoff before the current attempt ends, or 0 for a first attempt.
fn end_of_backoff(activity: &Activity) -> i64 {
    if activity.attempt <= 1 {
        return 0;
    }
    // An attempt that failed under format 2 has the worker's delay only in its failure.
    let asked = Some(activity.requested_retry_delay).filter(|delay| *delay > 0);
    let asked = asked.or_else(|| retry_policy::requested_delay(activity.last_failure.as_ref()));
    let by_policy =
        || activity.retry_policy.as_ref().map(|policy| retry_policy::interval(policy, activity.attempt - 1));
    activity.last_attempt_complete_time.saturating_add(asked.or_else(by_policy).unwrap_or_default())
}
