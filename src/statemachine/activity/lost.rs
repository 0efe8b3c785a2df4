//! What becomes of an attempt whose worker is presumed dead. The presumption may be wrong, and an activity that completes
//! asynchronously outlives its worker. So it never ends the activity, and the attempt's result still counts.

use proto::temporal::api::enums::v1::TimeoutType;
use proto::temporal::api::failure::v1::Failure;

use super::owner::Owner;
use super::transitions::{self, is_started};
use super::{deadlines, start};
use crate::op::judge_worker::Verdict;
use crate::op::{TaskRef, WatchedTask};
use crate::reject::{Decided, Stop};
use crate::state::{Activity, GivenUp};
use crate::trouble::workers;
use crate::{Context, Ending, tables};

const GIVEN_UP_MAX: usize = 8;

/// Stores the running attempt's row among the watched tasks. The caller stores the activity's row.
pub(super) fn watch(ctx: &mut Context<'_, '_>, owner: &impl Owner, activity: &mut Activity) {
    let task = Some(TaskRef { queue: activity.task_queue.clone(), ..start::reference(owner, activity) });
    let row = WatchedTask { task, worker: activity.worker, is_lost: activity.is_worker_lost, usual_end: 0 };
    activity.watch_key = workers::watch(ctx.txn, &row);
}

/// Acts on a verdict. The caller has deleted the row with the key `watch_key`.
pub(crate) fn judge(
    ctx: &mut Context<'_, '_>,
    mut owner: impl Owner,
    (scheduled_event_id, watch_key): (i64, &[u8]),
    verdict: Verdict,
) -> Decided<()> {
    let activity = tables::activity(ctx.txn, owner.metadata().key, scheduled_event_id)?;
    let Some(mut activity) = activity.filter(|it| it.watch_key == watch_key && owner.is_open()) else { return Ok(()) };
    (activity.watch_key, activity.is_worker_lost) = (Default::default(), verdict == Verdict::Dead);
    if verdict == Verdict::Dead {
        ctx.txn.effect(Ending::WorkerLost.of_activity(&owner, &activity));
        if give_up(ctx, &mut owner, activity.clone()) {
            return owner.finish(ctx);
        }
    }
    match verdict {
        Verdict::LeftAlone => activity.worker = None,
        Verdict::Dead | Verdict::Alive => watch(ctx, &owner, &mut activity),
    }
    owner.save(ctx.txn, &activity);
    owner.finish(ctx)
}

/// Schedules the next attempt, unless the retry policy allows none.
fn give_up(ctx: &mut Context<'_, '_>, owner: &mut impl Owner, mut activity: Activity) -> bool {
    let message = format!("the worker {} has fallen silent, and is presumed dead", activity.identity);
    let failure =
        Failure { message, ..deadlines::timeout_failure(TimeoutType::Heartbeat, owner.metadata().is_standalone) };
    if activity.given_up.len() >= GIVEN_UP_MAX {
        activity.given_up.remove(0);
    }
    let (attempt, started_time, identity) = (activity.attempt, activity.started_time, activity.identity.clone());
    activity.given_up.push(GivenUp { attempt, started_time, identity });
    owner.retry(ctx, &mut activity, Some(&failure)).is_ok()
}

/// Returns the activity and the attempt that a refused response is for, if that attempt was given up. Otherwise returns the refusal.
pub(super) fn late(
    ctx: &Context<'_, '_>,
    owner: &impl Owner,
    task: &TaskRef,
    refusal: Stop,
) -> Decided<(Activity, GivenUp)> {
    let found = match &refusal {
        Stop::Reject(_) if !task.activity_id.is_empty() => {
            let waiting = owner.pending(ctx, task).ok().filter(|activity| !is_started(activity));
            waiting.and_then(|activity| activity.given_up.last().cloned().map(|lost| (activity, lost)))
        }
        Stop::Reject(_) if owner.is_open() => tables::activity(ctx.txn, owner.metadata().key, task.scheduled_event_id)?
            .and_then(|activity| {
                let lost = activity
                    .given_up
                    .iter()
                    .find(|it| (it.attempt, it.started_time) == (task.attempt, task.started_time));
                lost.cloned().map(|lost| (activity, lost))
            }),
        _ => None,
    };
    found.ok_or(refusal)
}

/// Ends the present attempt, so that the activity can close with the outcome of one that was given up.
pub(super) fn go_back(
    ctx: &mut Context<'_, '_>,
    owner: &impl Owner,
    (mut activity, lost): (Activity, GivenUp),
) -> Activity {
    transitions::release(ctx, owner, &mut activity);
    let GivenUp { attempt, started_time, identity } = lost;
    let last_worker_identity = identity.clone();
    Activity {
        attempt,
        started_time,
        identity,
        last_worker_identity,
        request_id: String::new(),
        retry_due: 0,
        last_failure: None,
        ..activity
    }
}
