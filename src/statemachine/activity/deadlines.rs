//! An activity's due times: its four timeouts, the end of its retry backoff, and when its worker begins to be watched.
//!
//! Only the earliest due time has a row in the deadline table. A heartbeat postpones the heartbeat timeout without
//! rewriting that row, so a row can fire too early. When a row fires, the real due time is therefore computed again,
//! and a new row is stored if that time is still in the future.

use proto::temporal::api::enums::v1::{RetryState, TimeoutType};
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::failure::v1::{Failure, TimeoutFailureInfo};

use super::owner::{End, Owner};
use super::transitions::{self, expires, is_started};
use super::{lost, schedule, start, texts};
use crate::op::ReservationAnswer;
use crate::reject::Decided;
use crate::state::Activity;
use crate::tables::{self, DeadlineKey, DeadlineKind};
use crate::trouble::workers::WATCH_AFTER;
use crate::workflow::Run;
use crate::{Context, Ending, Rule, retry_policy};

/// What happens at an activity's next due time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Due {
    Retry,
    /// The attempt has run for so long that it matters whether its worker lives.
    Watch,
    Timeout(TimeoutType),
}

/// What a pause does to an activity's timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pause {
    StopsTimeouts,
    /// Schedule-to-close and the timeouts of a running attempt go on.
    OnlyHoldsBack,
}

impl Pause {
    fn of(ctx: &Context<'_, '_>, owner: &impl Owner) -> Self {
        match owner.metadata().is_standalone_with(ctx, Rule::ActivityCommandsOfTemporal132) {
            true => Self::OnlyHoldsBack,
            false => Self::StopsTimeouts,
        }
    }
}

/// Stores the deadline row of the earliest due time, if any. The caller stores the activity's row.
pub fn arm(ctx: &mut Context<'_, '_>, owner: &impl Owner, activity: &mut Activity) {
    debug_assert_eq!(activity.deadline, 0, "an activity has one deadline row");
    let Some((at, _)) = next(activity, Pause::of(ctx, owner)) else { return };
    let run_deadline = owner.metadata().run_deadline;
    if run_deadline != 0 && at >= run_deadline {
        return;
    }
    activity.deadline = at;
    key(owner, activity).put(ctx.txn, "");
}

/// Removes the deadline row. The caller stores the activity's row.
pub fn disarm(ctx: &mut Context<'_, '_>, owner: &impl Owner, activity: &mut Activity) {
    if activity.deadline != 0 {
        key(owner, activity).delete(ctx.txn);
        activity.deadline = 0;
    }
}

/// Returns the key of the armed deadline row.
fn key(owner: &impl Owner, activity: &Activity) -> DeadlineKey {
    let metadata = owner.metadata();
    let kind = match activity.retry_due {
        _ if metadata.is_standalone => DeadlineKind::Standalone,
        due if due == activity.deadline => DeadlineKind::ActivityRetry,
        _ => DeadlineKind::ActivityTimeout,
    };
    DeadlineKey {
        due: activity.deadline,
        kind,
        run: metadata.key,
        entity: activity.scheduled_event_id,
        stamp: activity.stamp,
    }
}

/// Returns an activity's earliest due time.
///
/// Ties go to the timeout that workflows see on Temporal. For a waiting activity that is schedule-to-start. For a
/// started activity it is schedule-to-close, because on Temporal an attempt never starts in the instant it is
/// scheduled.
fn next(activity: &Activity, pause: Pause) -> Option<(i64, Due)> {
    if activity.pause.is_some() && pause == Pause::StopsTimeouts {
        return None;
    }
    let after =
        |from: i64, timeout: i64, kind| (timeout > 0).then(|| (from.saturating_add(timeout), Due::Timeout(kind)));
    let closes = match expires(activity) {
        0 => None,
        at => Some((at, Due::Timeout(TimeoutType::ScheduleToClose))),
    };
    let candidates = if is_started(activity) {
        let alive = activity.started_time.max(activity.last_heartbeat_time);
        [
            closes,
            after(activity.started_time, activity.start_to_close, TimeoutType::StartToClose),
            after(alive, activity.heartbeat, TimeoutType::Heartbeat),
        ]
    } else if activity.pause.is_some() {
        [closes, None, None]
    } else if activity.retry_due != 0 {
        [Some((activity.retry_due, Due::Retry)), closes, None]
    } else {
        // The wait must not end the activity while an attempt that was given up may still bring its result.
        let lost_ends =
            activity.given_up.last().map_or(0, |lost| lost.started_time.saturating_add(activity.start_to_close));
        [
            after(
                activity.attempt_scheduled_time.max(lost_ends),
                activity.schedule_to_start,
                TimeoutType::ScheduleToStart,
            ),
            closes,
            None,
        ]
    };
    let is_unwatched = is_started(activity) && activity.worker.is_some() && activity.watch_key.is_empty();
    let watch = is_unwatched.then(|| (activity.started_time.saturating_add(WATCH_AFTER), Due::Watch));
    candidates.into_iter().chain([watch]).flatten().min_by_key(|(at, _)| *at)
}

/// Returns the open run and the activity that a fired deadline belongs to, or `None` if the deadline is stale.
fn due(ctx: &Context<'_, '_>, key: &DeadlineKey) -> Decided<Option<(Run, Activity)>> {
    let Some(run) = tables::run(ctx.txn, key.run)?.map(|row| Run::new(key.run, row)).filter(Run::is_open) else {
        return Ok(None);
    };
    Ok(due_activity(ctx, key)?.map(|activity| (run, activity)))
}

/// Returns the activity that a fired deadline belongs to, or `None` if the deadline is stale.
pub fn due_activity(ctx: &Context<'_, '_>, key: &DeadlineKey) -> Decided<Option<Activity>> {
    let activity = tables::activity(ctx.txn, key.run, key.entity)?;
    let current = activity.filter(|activity| activity.stamp == key.stamp && activity.deadline == key.due);
    Ok(current.map(|activity| Activity { deadline: 0, ..activity }))
}

pub fn fire_timeout(ctx: &mut Context<'_, '_>, key: &DeadlineKey) -> Decided<()> {
    match due(ctx, key)? {
        Some((run, activity)) => fire(ctx, run, activity),
        None => Ok(()),
    }
}

/// Ends a retry backoff: the next attempt starts for a reserved poll, or becomes ready.
pub fn fire_retry(ctx: &mut Context<'_, '_>, key: &DeadlineKey) -> Decided<()> {
    let Some((mut run, mut activity)) = due(ctx, key)? else { return Ok(()) };
    if !ctx.has(Rule::RetriesTakeReservedPolls) {
        transitions::make_ready(ctx, &mut run, &mut activity);
        return Ok(());
    }
    transitions::end_backoff(&mut activity);
    if let Some(id) = schedule::offer(ctx, &mut run, &mut activity) {
        let activity_task = Some(start::announce(ctx, &mut run, &activity)?);
        ctx.reserved.push(ReservationAnswer { id, activity_task, ..Default::default() });
    }
    Ok(())
}

/// Handles an activity's fired deadline: times the attempt out or ends the retry backoff. If heartbeats have postponed
/// the due time, stores a new deadline instead.
pub fn fire(ctx: &mut Context<'_, '_>, mut owner: impl Owner, mut activity: Activity) -> Decided<()> {
    match next(&activity, Pause::of(ctx, &owner)) {
        Some((at, Due::Timeout(kind))) if at <= ctx.now => return time_out(ctx, owner, activity, kind),
        Some((at, Due::Retry)) if at <= ctx.now => transitions::make_ready(ctx, &mut owner, &mut activity),
        next => {
            if next.is_some_and(|(at, due)| due == Due::Watch && at <= ctx.now) {
                lost::watch(ctx, &owner, &mut activity);
            }
            arm(ctx, &owner, &mut activity);
            owner.save(ctx.txn, &activity);
        }
    }
    Ok(())
}

fn time_out(
    ctx: &mut Context<'_, '_>,
    mut owner: impl Owner,
    mut activity: Activity,
    kind: TimeoutType,
) -> Decided<()> {
    let metadata = owner.metadata();
    let is_standalone = metadata.is_standalone;
    ctx.txn.effect(Ending::ActivityTimedOut(kind).of_activity(&owner, &activity));
    let mut failure = timeout_failure(kind, is_standalone);
    let mut retry_state = RetryState::Timeout;
    if matches!(kind, TimeoutType::StartToClose | TimeoutType::Heartbeat) {
        if is_standalone {
            activity.last_attempt_complete_time = ctx.now;
        }
        match owner.retry(ctx, &mut activity, Some(&failure)) {
            Ok(()) => return owner.finish(ctx),
            Err(RetryState::Timeout) => {
                failure = Failure {
                    message: texts::NO_TIME_LEFT.into(),
                    ..timeout_failure(TimeoutType::ScheduleToClose, is_standalone)
                };
            }
            Err(state) => retry_state = state,
        }
    }
    transitions::release(ctx, &owner, &mut activity);
    if let Some(FailureInfo::TimeoutFailureInfo(info)) = failure.failure_info.as_mut() {
        info.last_heartbeat_details.clone_from(&activity.heartbeat_details);
    }
    failure.cause = activity.last_failure.clone().map(Box::new);
    owner.close(ctx, &activity, End::TimedOut { failure, retry_state })
}

/// Returns the failure for an activity timeout. As on Temporal, a standalone activity's failure has no source, and a
/// workflow activity's schedule-to-close timeout always has the message that there was not enough time for a retry.
pub(super) fn timeout_failure(kind: TimeoutType, is_standalone: bool) -> Failure {
    let message = match kind {
        TimeoutType::ScheduleToClose if !is_standalone => texts::NO_TIME_LEFT.to_owned(),
        kind => format!("activity {} timeout", retry_policy::timeout_name(kind)),
    };
    let info = TimeoutFailureInfo { timeout_type: kind as i32, ..Default::default() };
    Failure {
        message,
        source: if is_standalone { String::new() } else { "Server".into() },
        failure_info: Some(FailureInfo::TimeoutFailureInfo(info)),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::PauseInfo;

    const NEVER: Option<(i64, Due)> = None;

    fn waiting() -> Activity {
        Activity {
            scheduled_time: 100,
            attempt_scheduled_time: 100,
            schedule_to_close: 50,
            schedule_to_start: 20,
            start_to_close: 10,
            heartbeat: 4,
            ..Default::default()
        }
    }

    #[test]
    fn the_earliest_due_time_wins() {
        let timeout = |at, kind| Some((at, Due::Timeout(kind)));
        let started = Activity { started_time: 110, ..waiting() };
        let cases = [
            (waiting(), timeout(120, TimeoutType::ScheduleToStart)),
            (Activity { schedule_to_start: 0, ..waiting() }, timeout(150, TimeoutType::ScheduleToClose)),
            (Activity { schedule_to_start: 0, schedule_to_close: 0, ..waiting() }, NEVER),
            (Activity { schedule_to_start: 50, ..waiting() }, timeout(150, TimeoutType::ScheduleToStart)),
            (started.clone(), timeout(114, TimeoutType::Heartbeat)),
            (Activity { last_heartbeat_time: 115, ..started.clone() }, timeout(119, TimeoutType::Heartbeat)),
            (Activity { last_heartbeat_time: 118, ..started.clone() }, timeout(120, TimeoutType::StartToClose)),
            (Activity { last_heartbeat_time: 90, ..started.clone() }, timeout(114, TimeoutType::Heartbeat)),
            (Activity { started_time: 145, ..waiting() }, timeout(149, TimeoutType::Heartbeat)),
            (Activity { started_time: 149, ..waiting() }, timeout(150, TimeoutType::ScheduleToClose)),
            (
                Activity { started_time: 100, start_to_close: 50, heartbeat: 0, ..waiting() },
                timeout(150, TimeoutType::ScheduleToClose),
            ),
            (Activity { retry_due: 150, attempt_scheduled_time: 150, ..waiting() }, Some((150, Due::Retry))),
            (Activity { pause: Some(PauseInfo::default()), ..started }, NEVER),
        ];
        for (activity, expected) in cases {
            assert_eq!(next(&activity, Pause::StopsTimeouts), expected, "{activity:?}");
        }
    }
}
