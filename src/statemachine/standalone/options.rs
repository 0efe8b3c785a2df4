//! Changes or restores the options of standalone activities, by the rules of Temporal 1.32
//! (chasm/lib/activity/validator.go, activity.go: UpdateActivityExecutionOptions). Format 2 applies the rules for a
//! workflow's activities instead, which ignore unknown paths and do not validate the retry policy.

use std::collections::BTreeSet;

use prost_types::FieldMask;
use proto::everstep::standalone::v1::{Answer, answer};
use proto::temporal::api::activity::v1::ActivityOptions;
use proto::temporal::api::workflowservice::v1::UpdateActivityOptionsRequest;

use super::Execution;
use super::control::{State, change, go_on};
use crate::activity::{control, transitions};
use crate::reject::Decided;
use crate::state::Activity;
use crate::time::{TIMEOUT_MAX, duration_if_set, nanos_or_zero};
use crate::{Context, Reject, Rule, checked, op, retry_policy, tables, text};

/// The paths that an update mask may contain.
const PATHS: [&str; 15] = [
    "task_queue.name",
    "schedule_to_close_timeout",
    "schedule_to_start_timeout",
    "start_to_close_timeout",
    "heartbeat_timeout",
    "priority",
    "priority.priority_key",
    "priority.fairness_key",
    "priority.fairness_weight",
    "retry_policy",
    "retry_policy.initial_interval",
    "retry_policy.backoff_coefficient",
    "retry_policy.maximum_interval",
    "retry_policy.maximum_attempts",
    "start_delay",
];
/// Maximum length of an unknown path that a refusal quotes.
const QUOTED_BYTES_MAX: usize = 200;

pub(super) fn update(ctx: &mut Context<'_, '_>, op: checked::UpdateStandaloneOptions<'_>) -> Decided<op::answer::Kind> {
    let checked::UpdateStandaloneOptions { namespace, request, .. } = op;
    let ids = (request.activity_id.as_str(), request.run_id.as_str());
    let call_id = format!("options {}", request.request_id);
    let wanted = UpdateActivityOptionsRequest {
        activity_options: request.activity_options.clone(),
        update_mask: request.update_mask.clone(),
        restore_original: request.restore_original,
        ..Default::default()
    };
    let has_rule = ctx.has(Rule::ActivityCommandsOfTemporal132);
    change(ctx, namespace, ids, &call_id, |ctx, execution, activity| match has_rule {
        true => update_open(ctx, execution, activity, &wanted),
        false => update_as_in_a_workflow(ctx, execution, activity, &wanted),
    })?;
    let execution = Execution::load(ctx, &namespace.id, ids.0, ids.1)?;
    let activity = execution.activity(ctx)?;
    let mut options = control::answered_options(&activity, request.restore_original);
    options.start_delay = duration_if_set(execution.row.start_delay);
    if has_rule {
        options.retry_policy = activity.retry_policy;
    }
    Ok(op::answer::Kind::Standalone(Answer { kind: Some(answer::Kind::Options(options)) }))
}

/// Refuses a mask that is empty or has a path that names no changeable option.
pub fn check_mask(mask: &FieldMask) -> Result<(), Reject> {
    if mask.paths.is_empty() {
        return Err(Reject::invalid_argument("UpdateMask must specify at least one path"));
    }
    match mask.paths.iter().find(|path| !PATHS.contains(&control::snake_case(path).as_str())) {
        Some(path) => {
            let path = text::truncate(path, QUOTED_BYTES_MAX);
            Err(Reject::invalid_argument(format!("unsupported update_mask path: \"{path}\"")))
        }
        None => Ok(()),
    }
}

/// Returns whether a mask has this path, in camel case or in snake case.
pub fn has_path(mask: &FieldMask, wanted: &str) -> bool {
    mask.paths.iter().any(|path| control::snake_case(path) == wanted)
}

fn update_open(
    ctx: &mut Context<'_, '_>,
    execution: &mut Execution,
    mut activity: Activity,
    request: &UpdateActivityOptionsRequest,
) -> Decided<()> {
    let mask = control::change_asked(request, ctx.format)?;
    mask.map(check_mask).transpose()?;
    let state = State::of(&activity);
    if matches!(state, State::CancelRequested | State::ResetRequested) {
        let why = format!("Cannot update options for activity in state {state:?}");
        return Err(Reject::failed_precondition(why).into());
    }
    transitions::release_rows(ctx, execution, &mut activity);
    if let Some(mask) = mask {
        // Each path is applied once, however often the request repeats it.
        let paths = mask.paths.iter().map(|path| control::snake_case(path)).collect::<BTreeSet<_>>();
        let mask = FieldMask { paths: paths.into_iter().collect() };
        let given = request.activity_options.clone().unwrap_or_default();
        if has_path(&mask, "start_delay") {
            let is_held = state == State::Paused || activity.scheduled_time > ctx.now;
            if !is_held || activity.first_attempt_started_time != 0 {
                let why = "cannot update start_delay: the first activity attempt has already been dispatched";
                return Err(Reject::failed_precondition(why).into());
            }
            set_start_delay(execution, &mut activity, nanos_or_zero(given.start_delay.as_ref()));
        }
        merge(&mut activity, given, &mask, ctx.limits.activity_retries()).map_err(Reject::invalid_argument)?;
    } else {
        restore_start_delay(ctx, execution, &mut activity)?;
        control::restore_options(&mut activity);
    }
    go_on(ctx, execution, activity, ctx.now);
    Ok(())
}

/// Copies the fields that the mask names, and validates the resulting retry policy. The path `retry_policy` replaces
/// the whole policy, with defaults for its missing fields.
fn merge(
    activity: &mut Activity,
    mut given: ActivityOptions,
    mask: &FieldMask,
    retries: retry_policy::Defaults,
) -> Result<(), String> {
    let replaces_policy = has_path(mask, "retry_policy");
    if replaces_policy {
        retry_policy::fill_in(given.retry_policy.get_or_insert_default(), retries);
    }
    control::merge_options(activity, &given, mask, 0)?;
    if replaces_policy {
        activity.retry_policy = given.retry_policy;
    }
    let changes_policy = mask.paths.iter().any(|path| path.starts_with("retry_policy"));
    let Some(policy) = activity.retry_policy.as_mut().filter(|_| changes_policy) else { return Ok(()) };
    if has_path(mask, "retry_policy.backoff_coefficient") && !(1.0..).contains(&policy.backoff_coefficient) {
        return Err("BackoffCoefficient cannot be less than 1 on retry policy.".into());
    }
    if nanos_or_zero(policy.initial_interval.as_ref()) == 0 {
        // A policy without an initial interval would allow no retry.
        retry_policy::fill_in(policy, retries);
    }
    retry_policy::validate(policy)
}

fn update_as_in_a_workflow(
    ctx: &mut Context<'_, '_>,
    execution: &mut Execution,
    mut activity: Activity,
    request: &UpdateActivityOptionsRequest,
) -> Decided<()> {
    let mask = control::change_asked(request, ctx.format)?;
    if request.restore_original {
        restore_start_delay(ctx, execution, &mut activity)?;
    } else if mask.is_some_and(|mask| has_path(mask, "start_delay")) {
        if activity.first_attempt_started_time != 0 {
            let why = "cannot update start_delay: the first activity attempt has already been started";
            return Err(Reject::failed_precondition(why).into());
        }
        let given = request.activity_options.as_ref().and_then(|options| options.start_delay.as_ref());
        set_start_delay(execution, &mut activity, nanos_or_zero(given));
    }
    control::change(ctx, execution, &mut activity, request, mask)
}

/// Restores the start request's delay, unless an attempt has started: the delay would then only move the
/// schedule-to-close timeout.
pub(super) fn restore_start_delay(
    ctx: &Context<'_, '_>,
    execution: &mut Execution,
    activity: &mut Activity,
) -> Decided<()> {
    let original = tables::definition(ctx.txn, execution.key)?.start_delay;
    if activity.first_attempt_started_time == 0 {
        set_start_delay(execution, activity, original);
    }
    Ok(())
}

fn set_start_delay(execution: &mut Execution, activity: &mut Activity, delay: i64) {
    execution.touch().start_delay = delay.clamp(0, TIMEOUT_MAX);
    activity.scheduled_time = execution.row.schedule_time.saturating_add(execution.row.start_delay);
}
