//! Operators' commands for pending activities: pause, unpause, reset and changed options. None of them writes an event.

use prost_types::Duration;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::workflowservice::v1::{
    ResetActivityRequest, UnpauseActivityRequest, pause_activity_request, reset_activity_request,
    unpause_activity_request,
};
pub use update_options::decide as update_options;
pub use update_options::{
    answered_options, change, change_asked, merge as merge_options, restore as restore_options, snake_case,
};

use super::owner::Owner;
use super::transitions::{self, is_started};
use super::{deadlines, texts, update_options};
use crate::op::{Done, NamespaceMetadata, answer};
use crate::reject::Decided;
use crate::state::{Activity, PauseInfo};
use crate::time::nanos_or_zero;
use crate::workflow::{Run, pause_info};
use crate::{Context, Reject, Rule, checked, tables};

/// The activities of a run that an operation applies to.
#[derive(Debug, Clone, Copy)]
pub(super) enum Target<'r> {
    Id(&'r str),
    Type(&'r str),
    All,
}

/// Loads the run that a request names, open or closed.
pub(super) fn run(
    ctx: &Context<'_, '_>,
    namespace: &NamespaceMetadata,
    execution: Option<&WorkflowExecution>,
) -> Decided<Run> {
    let execution = execution.cloned().unwrap_or_default();
    Run::load(ctx, &namespace.id, &execution.workflow_id, &execution.run_id)
}

/// Returns the pending activities that a request names. Fails if there is none or the run is closed.
pub(super) fn find(ctx: &Context<'_, '_>, run: &Run, target: Option<Target<'_>>) -> Decided<Vec<Activity>> {
    if !run.is_open() {
        return Err(Reject::workflow_completed().into());
    }
    let found = match target.ok_or_else(|| Reject::invalid_argument(texts::NO_TARGET))? {
        Target::Id(id) => match tables::activity_by_id(ctx.txn, run.key, id)? {
            Some(scheduled_event_id) => tables::activity(ctx.txn, run.key, scheduled_event_id)?.into_iter().collect(),
            None => Vec::new(),
        },
        Target::Type(name) => {
            let mut all = tables::activities(ctx.txn, run.key)?;
            all.retain(|activity| activity.activity_type == name);
            all
        }
        Target::All => tables::activities(ctx.txn, run.key)?,
    };
    if found.is_empty() {
        return Err(Reject::not_found(texts::NOT_PENDING).into());
    }
    Ok(found)
}

pub fn pause(ctx: &mut Context<'_, '_>, op: checked::PauseActivity<'_>) -> Decided<answer::Kind> {
    let request = op.request;
    let target = request.activity.as_ref().map(|activity| match activity {
        pause_activity_request::Activity::Id(id) => Target::Id(id),
        pause_activity_request::Activity::Type(name) => Target::Type(name),
    });
    let info = PauseInfo {
        identity: request.identity.clone(),
        reason: request.reason.clone(),
        time: ctx.now,
        request_id: request.request_id.clone(),
    };
    let run = run(ctx, op.namespace, request.execution.as_ref())?;
    each(ctx, run, target, |ctx, run, activity| pause_one(ctx, run, activity, &info))
}

/// Pauses an activity and stops all its timeouts. A waiting activity is not handed to workers. A running attempt learns
/// of the pause in its heartbeat response, and the next attempt waits. Pausing a paused activity changes nothing.
pub fn pause_one(ctx: &mut Context<'_, '_>, owner: &mut impl Owner, mut activity: Activity, info: &PauseInfo) {
    if activity.pause.is_some() {
        return;
    }
    transitions::release_rows(ctx, owner, &mut activity);
    if !is_started(&activity) {
        activity.stamp = owner.next_stamp();
        activity.retry_due = 0;
    }
    activity.pause = Some(info.clone());
    owner.save(ctx.txn, &activity);
}

pub fn unpause(ctx: &mut Context<'_, '_>, op: checked::UnpauseActivity<'_>) -> Decided<answer::Kind> {
    let request = op.request;
    let target = request.activity.as_ref().map(|activity| match activity {
        unpause_activity_request::Activity::Id(id) => Target::Id(id),
        unpause_activity_request::Activity::Type(name) => Target::Type(name),
        unpause_activity_request::Activity::UnpauseAll(_) => Target::All,
    });
    let run = run(ctx, op.namespace, request.execution.as_ref())?;
    each(ctx, run, target, |ctx, run, activity| unpause_one(ctx, run, activity, request))
}

/// Unpauses an activity. A waiting activity becomes ready at once, or after a random delay up to the request's jitter.
pub fn unpause_one(
    ctx: &mut Context<'_, '_>,
    owner: &mut impl Owner,
    mut activity: Activity,
    request: &UnpauseActivityRequest,
) {
    if activity.pause.take().is_none() {
        return;
    }
    if request.reset_attempts {
        activity.attempt = 1;
    }
    if request.reset_heartbeat {
        transitions::forget_heartbeats(&mut activity);
    }
    if is_started(&activity) {
        deadlines::arm(ctx, owner, &mut activity);
        owner.save(ctx.txn, &activity);
    } else {
        let at = jittered(ctx, request.jitter.as_ref());
        transitions::reschedule(ctx, owner, &mut activity, at);
    }
}

pub fn reset(ctx: &mut Context<'_, '_>, op: checked::ResetActivity<'_>) -> Decided<answer::Kind> {
    let request = op.request;
    let target = request.activity.as_ref().map(|activity| match activity {
        reset_activity_request::Activity::Id(id) => Target::Id(id),
        reset_activity_request::Activity::Type(name) => Target::Type(name),
        reset_activity_request::Activity::MatchAll(_) => Target::All,
    });
    let run = run(ctx, op.namespace, request.execution.as_ref())?;
    each(ctx, run, target, |ctx, run, activity| reset_one(ctx, run, activity, request))
}

/// Resets an activity to attempt 1. A waiting activity becomes ready at once. A running first attempt continues, and
/// learns of the reset in its heartbeat response. The worker of a later attempt gets NotFound, because its task token
/// has the old attempt number. A pause ends unless the request keeps it.
pub fn reset_one(
    ctx: &mut Context<'_, '_>,
    owner: &mut impl Owner,
    mut activity: Activity,
    request: &ResetActivityRequest,
) {
    transitions::release_rows(ctx, owner, &mut activity);
    activity.attempt = 1;
    activity.reset_requested = true;
    activity.reset_heartbeats |= request.reset_heartbeat;
    if request.restore_original_options {
        update_options::restore(&mut activity);
    }
    if !request.keep_paused && ctx.has(Rule::ActivityCommandsOfTemporal132) {
        activity.pause = None;
    }
    let stays_paused = activity.pause.is_some() && request.keep_paused;
    if is_started(&activity) || stays_paused {
        deadlines::arm(ctx, owner, &mut activity);
        owner.save(ctx.txn, &activity);
        return;
    }
    activity.pause = None;
    let at = jittered(ctx, request.jitter.as_ref());
    transitions::reschedule(ctx, owner, &mut activity, at);
}

/// Applies a change to each activity that a request names, unless the request was already applied.
fn each(
    ctx: &mut Context<'_, '_>,
    mut run: Run,
    target: Option<Target<'_>>,
    mut change: impl FnMut(&mut Context<'_, '_>, &mut Run, Activity),
) -> Decided<answer::Kind> {
    if !run.seen_before(&ctx.op_id) {
        let mut changed = Vec::new();
        for activity in find(ctx, &run, target)? {
            changed.push(activity.scheduled_event_id);
            change(ctx, &mut run, activity);
        }
        pause_info::update(ctx, &mut run, &changed)?;
        run.finish(ctx)?;
    }
    Ok(answer::Kind::Done(Done {}))
}

/// Returns the current time plus a random delay up to `jitter`.
pub fn jittered(ctx: &mut Context<'_, '_>, jitter: Option<&Duration>) -> i64 {
    let bound = u64::try_from(nanos_or_zero(jitter)).unwrap_or_default();
    ctx.now.saturating_add(ctx.jitter(bound) as i64)
}
