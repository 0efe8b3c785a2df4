//! Pauses, unpauses and resets standalone activities, by the rules of Temporal 1.32 (chasm/lib/activity/activity.go).
//!
//! No command disturbs a running attempt: its worker learns of a pause or a reset from its next heartbeat, and its
//! result counts. Format 2 applies the rules for a workflow's activities instead (`activity::control`).

use proto::temporal::api::workflowservice::v1::{ResetActivityRequest, UnpauseActivityRequest};

use super::{Execution, attempts, options};
use crate::activity::owner::Owner;
use crate::activity::transitions::{self, is_started};
use crate::activity::{control, deadlines};
use crate::op::{self, Done, NamespaceMetadata};
use crate::reject::Decided;
use crate::state::{Activity, PauseInfo};
use crate::{Context, Reject, Rule, checked};

/// The state of an open activity. Refusals quote these names, as Temporal's do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Scheduled,
    Paused,
    Started,
    PauseRequested,
    ResetRequested,
    CancelRequested,
}

impl State {
    pub(super) fn of(activity: &Activity) -> Self {
        match (is_started(activity), activity.pause.is_some()) {
            // A task that was returned after its cancellation can still be unpaused, so that a worker gets it.
            (false, true) => Self::Paused,
            _ if activity.cancel_requested => Self::CancelRequested,
            (false, false) => Self::Scheduled,
            (true, _) if activity.reset_requested => Self::ResetRequested,
            (true, true) => Self::PauseRequested,
            (true, false) => Self::Started,
        }
    }
}

pub fn pause(ctx: &mut Context<'_, '_>, op: checked::PauseStandalone<'_>) -> Decided<op::answer::Kind> {
    let request = op.request;
    let info = PauseInfo {
        identity: request.identity.clone(),
        reason: request.reason.clone(),
        time: ctx.now,
        request_id: request.request_id.clone(),
    };
    let ids = (request.activity_id.as_str(), request.run_id.as_str());
    let call_id = format!("pause {}", request.request_id);
    change(ctx, op.namespace, ids, &call_id, |ctx, execution, mut activity| {
        if !ctx.has(Rule::ActivityCommandsOfTemporal132) {
            control::pause_one(ctx, execution, activity, &info);
            return Ok(());
        }
        let state = State::of(&activity);
        if !matches!(state, State::Scheduled | State::Started) {
            return Err(Reject::failed_precondition(format!("activity is in non-pausable state {state:?}")).into());
        }
        transitions::release_rows(ctx, execution, &mut activity);
        activity.pause = Some(info);
        go_on(ctx, execution, activity, ctx.now);
        Ok(())
    })
}

pub fn unpause(ctx: &mut Context<'_, '_>, op: checked::UnpauseStandalone<'_>) -> Decided<op::answer::Kind> {
    let request = op.request;
    let ids = (request.activity_id.as_str(), request.run_id.as_str());
    let call_id = format!("unpause {}", request.request_id);
    change(ctx, op.namespace, ids, &call_id, |ctx, execution, mut activity| {
        if !ctx.has(Rule::ActivityCommandsOfTemporal132) {
            let wanted = UnpauseActivityRequest { jitter: request.jitter, ..Default::default() };
            control::unpause_one(ctx, execution, activity, &wanted);
            return Ok(());
        }
        let state = State::of(&activity);
        // A pause under format 2 has stopped the timeouts of a running attempt, so it must be able to end in any state.
        let stops_timeouts = activity.pause.is_some() && activity.deadline == 0;
        if !matches!(state, State::Paused | State::PauseRequested) && !stops_timeouts {
            return Err(Reject::failed_precondition(format!("activity is in non-unpausable state {state:?}")).into());
        }
        transitions::release_rows(ctx, execution, &mut activity);
        activity.pause = None;
        let earliest = control::jittered(ctx, request.jitter.as_ref());
        go_on(ctx, execution, activity, earliest);
        Ok(())
    })
}

/// Resets an activity to attempt 1. For a running attempt the reset is only noted, and takes place if the attempt fails
/// or times out.
pub fn reset(ctx: &mut Context<'_, '_>, op: checked::ResetStandalone<'_>) -> Decided<op::answer::Kind> {
    let request = op.request;
    let ids = (request.activity_id.as_str(), request.run_id.as_str());
    let call_id = format!("reset {}", request.request_id);
    change(ctx, op.namespace, ids, &call_id, |ctx, execution, mut activity| {
        if !ctx.has(Rule::ActivityCommandsOfTemporal132) {
            let wanted = ResetActivityRequest {
                reset_heartbeat: request.reset_heartbeat,
                keep_paused: request.keep_paused,
                jitter: request.jitter,
                restore_original_options: request.restore_original_options,
                ..Default::default()
            };
            control::reset_one(ctx, execution, activity, &wanted);
            return Ok(());
        }
        let refuse = |what| Reject::failed_precondition(format!("cannot reset an activity with a pending {what}"));
        match State::of(&activity) {
            State::CancelRequested => return Err(refuse("cancellation").into()),
            State::ResetRequested => return Err(refuse("reset").into()),
            State::Scheduled | State::Paused | State::Started | State::PauseRequested => {}
        }
        transitions::release_rows(ctx, execution, &mut activity);
        activity.reset_requested = true;
        activity.reset_heartbeats |= request.reset_heartbeat;
        activity.reset_restores_options = request.restore_original_options;
        if !request.keep_paused {
            activity.pause = None;
        }
        if !is_started(&activity) {
            if request.restore_original_options {
                options::restore_start_delay(ctx, execution, &mut activity)?;
            }
            attempts::start_over(execution, &mut activity);
        }
        let earliest = control::jittered(ctx, request.jitter.as_ref());
        go_on(ctx, execution, activity, earliest);
        Ok(())
    })
}

/// Drops the pause and the pending reset of a running attempt, because its cancellation takes precedence over both.
pub(super) fn yield_to_cancellation(ctx: &mut Context<'_, '_>, execution: &Execution, activity: &mut Activity) {
    activity.pause = None;
    activity.reset_requested = false;
    activity.reset_heartbeats = false;
    activity.reset_restores_options = false;
    if activity.deadline == 0 {
        // A pause under format 2 has stopped the timeouts.
        deadlines::arm(ctx, execution, activity);
    }
}

/// Stores an activity that a command has released and changed. A running attempt continues, and a waiting one starts no
/// sooner than `earliest`.
pub(super) fn go_on(ctx: &mut Context<'_, '_>, execution: &mut Execution, mut activity: Activity, earliest: i64) {
    if !is_started(&activity) {
        return attempts::wait(ctx, execution, &mut activity, earliest);
    }
    deadlines::arm(ctx, execution, &mut activity);
    execution.save(ctx.txn, &activity);
}

/// Applies a change to an open activity, unless this request was applied before.
pub(super) fn change(
    ctx: &mut Context<'_, '_>,
    namespace: &NamespaceMetadata,
    ids: (&str, &str),
    call_id: &str,
    change: impl FnOnce(&mut Context<'_, '_>, &mut Execution, Activity) -> Decided<()>,
) -> Decided<op::answer::Kind> {
    if let Some(mut execution) = Execution::of_call(ctx, namespace, ids, call_id.as_bytes())? {
        let activity = execution.open_activity(ctx)?;
        change(ctx, &mut execution, activity)?;
        execution.queue = Some(execution.activity(ctx)?.task_queue);
        execution.finish(ctx)?;
    }
    Ok(op::answer::Kind::Done(Done {}))
}
