//! Imported activities: the state of their attempts, which has no events, and how they go on.

use proto::temporal::api::activity::v1::ActivityOptions;
use proto::temporal::api::common::v1::RetryPolicy;
use proto::temporal::api::enums::v1::PendingActivityState as State;
use proto::temporal::api::workflow::v1::PendingActivityInfo;
use proto::temporal::api::workflow::v1::pending_activity_info::pause_info::PausedBy;

use super::check;
use crate::activity::owner::Owner;
use crate::activity::{deadlines, transitions, update_options};
use crate::reject::Decided;
use crate::state::{Activity, PauseInfo};
use crate::time::{nanos_of_timestamp, nanos_or_zero};
use crate::workflow::Run;
use crate::{Context, Reject, failure, retry_policy, tables};

/// Number of attempts for which computing a retry's delay costs one step of the budget, and the most that it counts.
const ATTEMPTS_PER_STEP: usize = 50;
const ATTEMPTS_COUNTED_MAX: i32 = 100_000;

fn spend_on_backoff(ctx: &Context<'_, '_>, activity: &Activity) -> Decided<()> {
    Ok(ctx.txn.budget.spend_steps(activity.attempt.clamp(0, ATTEMPTS_COUNTED_MAX) as usize / ATTEMPTS_PER_STEP)?)
}

/// Stores what the source has described of pending activities.
pub(super) fn describe_all(ctx: &mut Context<'_, '_>, run: &Run, all: &[PendingActivityInfo]) -> Decided<()> {
    for info in all {
        check::name("activity id", &info.activity_id)?;
        let id = tables::activity_by_id(ctx.txn, run.key, &info.activity_id)?;
        match id.map(|id| tables::activity(ctx.txn, run.key, id)).transpose()?.flatten() {
            Some(mut activity) => {
                describe(ctx, &mut activity, info)?;
                tables::put_activity(ctx.txn, run.key, &activity);
            }
            // A running workflow task holds back events, so the description may be ahead of the history.
            None if run.task_started() || !run.is_open() => {}
            None => {
                let text = format!("the pending activity {:?} is not in the history", info.activity_id);
                return Err(Reject::invalid_argument(text).into());
            }
        }
    }
    Ok(())
}

fn describe(ctx: &Context<'_, '_>, activity: &mut Activity, info: &PendingActivityInfo) -> Decided<()> {
    let time = |time: &Option<prost_types::Timestamp>| time.as_ref().map_or(0, nanos_of_timestamp).max(0);
    let past =
        |given| Some(time(given)).filter(|time| *time > 0).map_or(Ok(0), |time| check::time(ctx, time).map(|()| time));
    if let Some(options) = &info.activity_options {
        set_options(activity, options)?;
    }
    check::attempt(info.attempt, activity.retry_policy.as_ref())?;
    let may_run = matches!(info.state(), State::Started | State::PauseRequested | State::CancelRequested);
    activity.attempt = info.attempt.max(1);
    spend_on_backoff(ctx, activity)?;
    activity.started_time = if may_run { past(&info.last_started_time)? } else { 0 };
    activity.first_attempt_started_time = activity.started_time;
    activity.attempt_scheduled_time =
        activity.scheduled_time.max(time(&info.scheduled_time)).max(time(&info.next_attempt_schedule_time));
    activity.current_retry_interval =
        activity.retry_policy.as_ref().map_or(0, |policy| retry_policy::interval(policy, activity.attempt - 1));
    activity.heartbeat_details.clone_from(&info.heartbeat_details);
    activity.last_heartbeat_time = past(&info.last_heartbeat_time)?;
    activity.last_attempt_complete_time = past(&info.last_attempt_complete_time)?;
    activity.last_failure = info.last_failure.as_ref().map(failure::for_retry);
    activity.last_worker_identity.clone_from(&info.last_worker_identity);
    activity.identity = if activity.started_time == 0 { String::new() } else { info.last_worker_identity.clone() };
    activity.last_deployment_version.clone_from(&info.last_deployment_version);
    activity.pause = info.paused.then(|| {
        let pause = info.pause_info.clone().unwrap_or_default();
        let (identity, reason) = match pause.paused_by {
            Some(PausedBy::Manual(by)) => (by.identity, by.reason),
            Some(PausedBy::Rule(by)) => (by.identity, by.reason),
            None => Default::default(),
        };
        PauseInfo { identity, reason, time: time(&pause.pause_time), ..Default::default() }
    });
    Ok(())
}

/// Takes over the options, which an operator may have changed since the activity was scheduled.
fn set_options(activity: &mut Activity, options: &ActivityOptions) -> Decided<()> {
    let timeouts = [
        options.schedule_to_close_timeout,
        options.schedule_to_start_timeout,
        options.start_to_close_timeout,
        options.heartbeat_timeout,
    ];
    check::queue(options.task_queue.as_ref())?;
    check::durations(&timeouts)?;
    check::priority(options.priority.as_ref())?;
    update_options::restore(activity);
    let original = update_options::present(activity);
    activity.task_queue = options.task_queue.as_ref().map(|queue| queue.name.clone()).unwrap_or_default();
    [activity.schedule_to_close, activity.schedule_to_start, activity.start_to_close, activity.heartbeat] =
        timeouts.map(|timeout| nanos_or_zero(timeout.as_ref()));
    activity.priority = options.priority.clone().or(activity.priority.take());
    if let Some((own, given)) = activity.retry_policy.as_mut().zip(options.retry_policy.as_ref()) {
        // Descriptions leave out the error types.
        *own = RetryPolicy {
            non_retryable_error_types: std::mem::take(&mut own.non_retryable_error_types),
            ..given.clone()
        };
    }
    activity.original_options = Some(original).filter(|original| *original != update_options::present(activity));
    Ok(())
}

/// Lets an activity go on. No worker could reach it during the import, so the wait for a worker and for the next
/// heartbeat begins anew.
pub fn wake(ctx: &mut Context<'_, '_>, owner: &mut impl Owner, mut activity: Activity) -> Decided<()> {
    spend_on_backoff(ctx, &activity)?;
    transitions::release_rows(ctx, owner, &mut activity);
    if transitions::is_started(&activity) {
        if activity.heartbeat > 0 {
            activity.last_heartbeat_time = ctx.now;
        }
    } else if activity.pause.is_none() && activity.attempt_scheduled_time <= ctx.now {
        activity.attempt_scheduled_time = ctx.now;
        transitions::make_ready(ctx, owner, &mut activity);
        return Ok(());
    } else if activity.pause.is_none() {
        activity.retry_due = activity.attempt_scheduled_time;
    }
    deadlines::arm(ctx, owner, &mut activity);
    owner.save(ctx.txn, &activity);
    Ok(())
}
