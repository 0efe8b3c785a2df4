//! Activity heartbeats. A heartbeat writes no event and changes only the activity's row.

use prost::Message;

use super::finish::fail_too_large;
use super::owner::Owner;
use super::{lookup, texts};
use crate::op::{answer, HeartbeatActivity, HeartbeatAnswer};
use crate::reject::Decided;
use crate::{Context, Rule};

pub fn decide(ctx: &mut Context<'_, '_>, op: &HeartbeatActivity) -> Decided<answer::Kind> {
    let run = lookup::run(ctx, op.task.as_ref())?;
    decide_of(ctx, run, op)
}

pub fn decide_of(ctx: &mut Context<'_, '_>, mut owner: impl Owner, op: &HeartbeatActivity) -> Decided<answer::Kind> {
    let size = op.details.as_ref().map(Message::encoded_len).unwrap_or_default();
    if size > ctx.limits.blob_bytes {
        if !owner.seen_before(&ctx.op_id) {
            let activity = lookup::started(ctx, &owner, op.task.as_ref())?;
            fail_too_large(ctx, owner, activity, texts::HEARTBEAT_TOO_LARGE, &op.identity)?;
        }
        return Ok(answer::Kind::Heartbeat(HeartbeatAnswer { cancel_requested: true, ..Default::default() }));
    }
    let mut activity = lookup::started(ctx, &owner, op.task.as_ref())?;
    activity.heartbeat_details.clone_from(&op.details);
    activity.last_heartbeat_time = ctx.now;
    if ctx.has(Rule::HeartbeatSetsIdentity) && !op.identity.is_empty() {
        activity.last_worker_identity.clone_from(&op.identity);
    }
    owner.save(ctx.txn, &activity);
    Ok(answer::Kind::Heartbeat(HeartbeatAnswer {
        cancel_requested: activity.cancel_requested,
        paused: activity.pause.is_some(),
        reset: activity.reset_requested,
    }))
}
