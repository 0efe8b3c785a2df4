//! Pauses, unpauses and resets standalone activities, and changes their options, by the same rules as for a workflow's
//! activities.

use proto::everstep::standalone::v1::{answer, Answer, Pause, Reset, Unpause, UpdateOptions};
use proto::temporal::api::activity::v1::ActivityOptions;
use proto::temporal::api::workflowservice::v1::{
    ResetActivityRequest, UnpauseActivityRequest, UpdateActivityExecutionOptionsRequest, UpdateActivityOptionsRequest,
};

use super::Execution;
use crate::activity::control;
use crate::activity::owner::Owner;
use crate::op::{self, Done, NamespaceMetadata};
use crate::reject::Decided;
use crate::state::{Activity, PauseInfo};
use crate::tables;
use crate::time::{duration_if_set, nanos_or_zero, TIMEOUT_MAX};
use crate::{Context, Fault, Reject};

pub fn pause(ctx: &mut Context<'_, '_>, op: &Pause) -> Decided<op::answer::Kind> {
    let request = op.request.as_ref().ok_or_else(|| Fault::corrupt("standalone op", "no request"))?;
    let info = PauseInfo {
        identity: request.identity.clone(),
        reason: request.reason.clone(),
        time: ctx.now,
        request_id: request.request_id.clone(),
    };
    let ids = (request.activity_id.as_str(), request.run_id.as_str());
    let call_id = format!("pause {}", request.request_id);
    change(ctx, op.namespace.as_ref(), ids, &call_id, |ctx, execution, activity| {
        control::pause_one(ctx, execution, activity, &info);
    })
}

pub fn unpause(ctx: &mut Context<'_, '_>, op: &Unpause) -> Decided<op::answer::Kind> {
    let request = op.request.as_ref().ok_or_else(|| Fault::corrupt("standalone op", "no request"))?;
    let wanted = UnpauseActivityRequest { jitter: request.jitter, ..Default::default() };
    let ids = (request.activity_id.as_str(), request.run_id.as_str());
    let call_id = format!("unpause {}", request.request_id);
    change(ctx, op.namespace.as_ref(), ids, &call_id, |ctx, execution, activity| {
        control::unpause_one(ctx, execution, activity, &wanted);
    })
}

pub fn reset(ctx: &mut Context<'_, '_>, op: &Reset) -> Decided<op::answer::Kind> {
    let request = op.request.as_ref().ok_or_else(|| Fault::corrupt("standalone op", "no request"))?;
    let wanted = ResetActivityRequest {
        reset_heartbeat: request.reset_heartbeat,
        keep_paused: request.keep_paused,
        jitter: request.jitter,
        restore_original_options: request.restore_original_options,
        ..Default::default()
    };
    let ids = (request.activity_id.as_str(), request.run_id.as_str());
    let call_id = format!("reset {}", request.request_id);
    change(ctx, op.namespace.as_ref(), ids, &call_id, |ctx, execution, activity| {
        control::reset_one(ctx, execution, activity, &wanted);
    })
}

/// Applies a change to an open activity, unless this request was applied before.
fn change(
    ctx: &mut Context<'_, '_>,
    namespace: Option<&NamespaceMetadata>,
    ids: (&str, &str),
    call_id: &str,
    change: impl FnOnce(&mut Context<'_, '_>, &mut Execution, Activity),
) -> Decided<op::answer::Kind> {
    if let Some(mut execution) = Execution::of_call(ctx, namespace, ids, call_id.as_bytes())? {
        let activity = execution.open_activity(ctx)?;
        change(ctx, &mut execution, activity);
        finish(ctx, execution)?;
    }
    Ok(op::answer::Kind::Done(Done {}))
}

/// Stores an execution whose options may have changed.
fn finish(ctx: &mut Context<'_, '_>, mut execution: Execution) -> Decided<()> {
    execution.queue = Some(execution.activity(ctx)?.task_queue);
    execution.finish(ctx)
}

pub fn update_options(ctx: &mut Context<'_, '_>, op: &UpdateOptions) -> Decided<op::answer::Kind> {
    let namespace = op.namespace.as_ref().ok_or_else(|| Fault::corrupt("standalone op", "no namespace"))?;
    let request = op.request.as_ref().ok_or_else(|| Fault::corrupt("standalone op", "no request"))?;
    let ids = (request.activity_id.as_str(), request.run_id.as_str());
    let call_id = format!("options {}", request.request_id);
    if let Some(mut execution) = Execution::of_call(ctx, Some(namespace), ids, call_id.as_bytes())? {
        let mut activity = execution.open_activity(ctx)?;
        let wanted = UpdateActivityOptionsRequest {
            activity_options: request.activity_options.clone(),
            update_mask: request.update_mask.clone(),
            restore_original: request.restore_original,
            ..Default::default()
        };
        let mask = control::change_asked(&wanted, ctx.format)?;
        if let Some(start_delay) = start_delay_asked(ctx, &execution, &activity, request)? {
            execution.touch().start_delay = start_delay;
            activity.scheduled_time = execution.row.schedule_time.saturating_add(start_delay);
        }
        control::change(ctx, &mut execution, &mut activity, &wanted, mask)?;
        finish(ctx, execution)?;
    }
    let execution = Execution::load(ctx, &namespace.id, ids.0, ids.1)?;
    let options = ActivityOptions {
        start_delay: duration_if_set(execution.row.start_delay),
        ..control::answered_options(&execution.activity(ctx)?, request.restore_original)
    };
    Ok(op::answer::Kind::Standalone(Answer { kind: Some(answer::Kind::Options(options)) }))
}

/// Returns the new start delay, if the request changes it. The delay cannot change once the first attempt has started.
fn start_delay_asked(
    ctx: &Context<'_, '_>,
    execution: &Execution,
    activity: &Activity,
    request: &UpdateActivityExecutionOptionsRequest,
) -> Decided<Option<i64>> {
    let has_started = activity.first_attempt_started_time != 0;
    if request.restore_original {
        let original = tables::definition(ctx.txn, execution.key)?.start_delay;
        return Ok((!has_started).then_some(original));
    }
    let mut paths = request.update_mask.iter().flat_map(|mask| &mask.paths);
    if !paths.any(|path| control::snake_case(path) == "start_delay") {
        return Ok(None);
    }
    if has_started {
        let why = "cannot update start_delay: the first activity attempt has already been started";
        return Err(Reject::failed_precondition(why).into());
    }
    let given = request.activity_options.as_ref().and_then(|options| options.start_delay.as_ref());
    Ok(Some(nanos_or_zero(given).clamp(0, TIMEOUT_MAX)))
}
