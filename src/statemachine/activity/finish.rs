//! Ends an activity attempt with the worker's response: completed, failed or canceled.

use proto::Message;
use proto::temporal::api::failure::v1::Failure;

use super::owner::{End, Owner};
use super::transitions::{self, is_started};
use super::{heartbeat, lookup, lost, texts};
use crate::op::{Done, FailActivityAnswer, answer};
use crate::reject::Decided;
use crate::state::Activity;
use crate::{Context, Ending, Rule, checked, failure, retry_policy};

const DONE: Decided<answer::Kind> = Ok(answer::Kind::Done(Done {}));

fn is_too_large<M: Message>(ctx: &Context<'_, '_>, message: Option<&M>) -> bool {
    message.map(Message::encoded_len).unwrap_or_default() > ctx.limits.blob_bytes
}

pub fn complete(ctx: &mut Context<'_, '_>, op: checked::CompleteActivity<'_>) -> Decided<answer::Kind> {
    let run = lookup::run(ctx, op.task)?;
    complete_of(ctx, run, op)
}

pub fn fail(ctx: &mut Context<'_, '_>, op: checked::FailActivity<'_>) -> Decided<answer::Kind> {
    let run = lookup::run(ctx, op.task)?;
    fail_of(ctx, run, op)
}

pub fn cancel(ctx: &mut Context<'_, '_>, op: checked::CancelActivity<'_>) -> Decided<answer::Kind> {
    let run = lookup::run(ctx, op.task)?;
    cancel_of(ctx, run, op)
}

/// Completes the running attempt. A request that names the activity by id can also complete an activity that has not
/// started.
pub fn complete_of(
    ctx: &mut Context<'_, '_>,
    mut owner: impl Owner,
    op: checked::CompleteActivity<'_>,
) -> Decided<answer::Kind> {
    if owner.seen_before(&ctx.op_id) {
        return DONE;
    }
    if is_too_large(ctx, op.result.as_ref()) {
        let activity = lookup::started(ctx, &owner, op.task)?;
        fail_too_large(ctx, owner, activity, texts::RESULT_TOO_LARGE, &op.identity)?;
        return DONE;
    }
    let mut activity = match owner.pending(ctx, op.task) {
        Ok(activity) => activity,
        Err(refusal) => lost::late(ctx, &owner, op.task, refusal).map(|late| lost::go_back(ctx, &owner, late))?,
    };
    transitions::release(ctx, &owner, &mut activity);
    if !is_started(&activity) {
        activity.started_time = ctx.now;
        activity.request_id.clear();
        activity.identity.clone_from(&op.identity);
    }
    record_worker(ctx, &owner, &mut activity, &op.identity);
    ctx.txn.effect(Ending::ActivityCompleted.of_activity(&owner, &activity));
    owner.close(ctx, &activity, End::Completed { result: op.result.clone(), identity: op.identity.clone() })?;
    DONE
}

/// Fails the running attempt: the activity is retried or closes.
pub fn fail_of(
    ctx: &mut Context<'_, '_>,
    mut owner: impl Owner,
    op: checked::FailActivity<'_>,
) -> Decided<answer::Kind> {
    let mut failures = Vec::new();
    let details_too_large = is_too_large(ctx, op.last_heartbeat_details.as_ref());
    if details_too_large {
        failures.push(failure::too_large(texts::HEARTBEAT_TOO_LARGE));
    }
    let truncated = op.failure.as_ref().and_then(|sent| failure::for_event(sent, ctx.limits.blob_bytes));
    failures.extend(truncated.clone());
    let failure = truncated.or_else(|| op.failure.clone());
    let answer = answer::Kind::FailActivity(FailActivityAnswer { failures });
    if owner.seen_before(&ctx.op_id) {
        return Ok(answer);
    }
    let mut activity = match lookup::started(ctx, &owner, op.task) {
        Ok(activity) => activity,
        Err(refusal) => {
            let late = lost::late(ctx, &owner, op.task, refusal)?;
            // The retry that such a failure calls for has been made.
            if retry_policy::is_retryable(failure.as_ref(), &late.0.retry_policy.clone().unwrap_or_default()) {
                return Ok(answer);
            }
            lost::go_back(ctx, &owner, late)
        }
    };
    if op.has_last_heartbeat_details && !details_too_large {
        heartbeat::record(ctx, &owner, &mut activity, op.last_heartbeat_details.clone());
    }
    activity.last_attempt_complete_time = ctx.now;
    retry_or_close(ctx, owner, activity, failure, &op.identity)?;
    Ok(answer)
}

/// Cancels the running attempt. A worker sends this to confirm a cancellation request.
pub fn cancel_of(
    ctx: &mut Context<'_, '_>,
    mut owner: impl Owner,
    op: checked::CancelActivity<'_>,
) -> Decided<answer::Kind> {
    if owner.seen_before(&ctx.op_id) {
        return DONE;
    }
    let mut activity = lookup::started(ctx, &owner, op.task)?;
    if is_too_large(ctx, op.details.as_ref()) {
        fail_too_large(ctx, owner, activity, texts::CANCEL_DETAILS_TOO_LARGE, &op.identity)?;
        return DONE;
    }
    if !activity.cancel_requested {
        return Err(owner.cancel_not_requested());
    }
    transitions::release(ctx, &owner, &mut activity);
    record_worker(ctx, &owner, &mut activity, &op.identity);
    ctx.txn.effect(Ending::ActivityCanceled.of_activity(&owner, &activity));
    owner.close(ctx, &activity, End::Canceled { details: op.details.clone(), identity: op.identity.clone() })?;
    DONE
}

/// Records who has ended a standalone activity's attempt as its last worker. A workflow has that in the closing event.
fn record_worker(ctx: &Context<'_, '_>, owner: &impl Owner, activity: &mut Activity, identity: &str) {
    if owner.metadata().is_standalone_with(ctx, Rule::DetailsOfTemporal132) {
        activity.identity = identity.into();
        activity.last_worker_identity = identity.into();
    }
}

/// Fails the activity without a retry, because a payload from the worker is too large to store.
pub(super) fn fail_too_large(
    ctx: &mut Context<'_, '_>,
    owner: impl Owner,
    activity: Activity,
    message: &str,
    identity: &str,
) -> Decided<()> {
    retry_or_close(ctx, owner, activity, Some(failure::too_large(message)), identity)
}

fn retry_or_close(
    ctx: &mut Context<'_, '_>,
    mut owner: impl Owner,
    mut activity: Activity,
    failure: Option<Failure>,
    identity: &str,
) -> Decided<()> {
    record_worker(ctx, &owner, &mut activity, identity);
    ctx.txn.effect(Ending::ActivityFailed.of_activity(&owner, &activity));
    let retry_state = match owner.retry(ctx, &mut activity, failure.as_ref()) {
        Ok(()) => return owner.finish(ctx),
        Err(state) => state,
    };
    transitions::release(ctx, &owner, &mut activity);
    owner.close(ctx, &activity, End::Failed { failure, identity: identity.into(), retry_state })
}
