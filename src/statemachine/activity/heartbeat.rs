//! Activity heartbeats. A heartbeat writes no event and changes only the activity's row.

use proto::Message;
use proto::temporal::api::common::v1::Payloads;

use super::finish::fail_too_large;
use super::owner::Owner;
use super::transitions::is_started;
use super::{lookup, lost, texts};
use crate::op::{HeartbeatAnswer, answer};
use crate::reject::Decided;
use crate::state::Activity;
use crate::{Context, Rule, checked};

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::HeartbeatActivity<'_>) -> Decided<answer::Kind> {
    let run = lookup::run(ctx, op.task)?;
    decide_of(ctx, run, op)
}

pub fn decide_of(
    ctx: &mut Context<'_, '_>,
    mut owner: impl Owner,
    op: checked::HeartbeatActivity<'_>,
) -> Decided<answer::Kind> {
    let size = op.details.as_ref().map(Message::encoded_len).unwrap_or_default();
    if size > ctx.limits.blob_bytes {
        if !owner.seen_before(&ctx.op_id) {
            let activity = lookup::started(ctx, &owner, op.task)?;
            fail_too_large(ctx, owner, activity, texts::HEARTBEAT_TOO_LARGE, &op.identity)?;
        }
        return Ok(answer::Kind::Heartbeat(HeartbeatAnswer { cancel_requested: true, ..Default::default() }));
    }
    let mut activity = match lookup::started(ctx, &owner, op.task) {
        Ok(activity) => activity,
        // An attempt that was given up may go on until another one has begun.
        Err(refusal) => match is_started(&lost::late(ctx, &owner, op.task, refusal)?.0) {
            true => return Err(owner.not_running()),
            false => return Ok(answer::Kind::Heartbeat(HeartbeatAnswer::default())),
        },
    };
    record(ctx, &owner, &mut activity, op.details.clone());
    if ctx.has(Rule::HeartbeatSetsIdentity) && !op.identity.is_empty() {
        activity.last_worker_identity.clone_from(&op.identity);
    }
    owner.save(ctx.txn, &activity);
    // The worker of a standalone activity gets one reason to stop: a reset hides the pause that it keeps.
    let hides_pause =
        activity.reset_requested && owner.metadata().is_standalone_with(ctx, Rule::ActivityCommandsOfTemporal132);
    Ok(answer::Kind::Heartbeat(HeartbeatAnswer {
        cancel_requested: activity.cancel_requested,
        paused: activity.pause.is_some() && !hides_pause,
        reset: activity.reset_requested,
    }))
}

/// Records a heartbeat, which may also come with a failure. The caller stores the activity's row.
pub(super) fn record(ctx: &Context<'_, '_>, owner: &impl Owner, activity: &mut Activity, details: Option<Payloads>) {
    activity.heartbeat_details = details;
    activity.last_heartbeat_time = ctx.now;
    let is_repeated = !ctx.op_id.is_empty() && activity.last_heartbeat_op == ctx.op_id;
    if owner.metadata().is_standalone_with(ctx, Rule::DetailsOfTemporal132) && !is_repeated {
        activity.last_heartbeat_op = ctx.op_id.to_vec().into();
        activity.heartbeats = activity.heartbeats.saturating_add(1);
    }
}
