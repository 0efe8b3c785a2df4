//! Updates the options of pending activities, or restores their original options.

use prost_types::FieldMask;
use proto::temporal::api::activity::v1::ActivityOptions;
use proto::temporal::api::common::v1::{Priority, RetryPolicy};
use proto::temporal::api::enums::v1::TaskQueueKind;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1::{
    UpdateActivityOptionsRequest, UpdateActivityOptionsResponse, update_activity_options_request,
};

use super::control::{self, Target};
use super::options::{self, Timeouts};
use super::owner::Owner;
use super::transitions::{self, is_started};
use super::{deadlines, texts};
use crate::op::{UpdateActivityOptionsAnswer, answer};
use crate::reject::Decided;
use crate::state::{self, Activity};
use crate::time::duration;
use crate::{Context, Format, Reject, Rule, checked, retry_policy};

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::UpdateActivityOptions<'_>) -> Decided<answer::Kind> {
    let request = op.request;
    let target = request.activity.as_ref().map(|activity| match activity {
        update_activity_options_request::Activity::Id(id) => Target::Id(id),
        update_activity_options_request::Activity::Type(name) => Target::Type(name),
        update_activity_options_request::Activity::MatchAll(_) => Target::All,
    });
    let mut run = control::run(ctx, op.namespace, request.execution.as_ref())?;
    let again = run.seen_before(&ctx.op_id);
    let mut activities = control::find(ctx, &run, target)?;
    if !again {
        let mask = change_asked(request, ctx.format)?;
        for activity in &mut activities {
            change(ctx, &mut run, activity, request, mask)?;
        }
        run.finish(ctx)?;
    }
    let changed = activities.last().map(|activity| answered_options(activity, request.restore_original));
    let response = UpdateActivityOptionsResponse { activity_options: changed };
    Ok(answer::Kind::UpdateActivityOptions(UpdateActivityOptionsAnswer { response: Some(response) }))
}

/// Returns the mask of the fields to change, or `None` to restore the original options.
pub fn change_asked(request: &UpdateActivityOptionsRequest, format: Format) -> Result<Option<&FieldMask>, Reject> {
    match (request.restore_original, &request.update_mask) {
        (true, Some(mask)) if format.has(Rule::RestoreAllowsEmptyMask) && mask.paths.is_empty() => Ok(None),
        (true, Some(_)) => Err(Reject::invalid_argument(texts::MASK_AND_RESTORE)),
        (true, None) => Ok(None),
        (false, _) if request.activity_options.is_none() => Err(Reject::invalid_argument(texts::OPTIONS_MISSING)),
        (false, None) => Err(Reject::invalid_argument(texts::MASK_MISSING)),
        (false, Some(mask)) => Ok(Some(mask)),
    }
}

/// Changes the options in the mask, or restores the original options. A waiting activity is rescheduled accordingly.
pub fn change(
    ctx: &mut Context<'_, '_>,
    owner: &mut impl Owner,
    activity: &mut Activity,
    request: &UpdateActivityOptionsRequest,
    mask: Option<&FieldMask>,
) -> Decided<()> {
    let was_in_backoff = activity.retry_due != 0;
    transitions::release_rows(ctx, owner, activity);
    match mask {
        None => restore(activity),
        Some(mask) => {
            let given = request.activity_options.clone().unwrap_or_default();
            merge(activity, &given, mask, owner.metadata().run_timeout).map_err(Reject::invalid_argument)?;
        }
    }
    if is_started(activity) || activity.pause.is_some() {
        deadlines::arm(ctx, owner, activity);
        owner.save(ctx.txn, activity);
        return Ok(());
    }
    let at = match was_in_backoff {
        _ if transitions::has_start_delay(owner, activity) => activity.scheduled_time,
        true => next_start(activity),
        false => activity.attempt_scheduled_time,
    };
    transitions::reschedule(ctx, owner, activity, at);
    Ok(())
}

/// Returns when the next attempt is due under the changed retry policy: the end of the last attempt plus the new
/// interval. That end is computed by subtracting the old interval from the attempt's scheduled time.
fn next_start(activity: &Activity) -> i64 {
    let ended = activity.attempt_scheduled_time.saturating_sub(activity.current_retry_interval);
    let policy = activity.retry_policy.clone().unwrap_or_default();
    ended.saturating_add(retry_policy::interval(&policy, activity.attempt))
}

/// Restores the options of the Scheduled event.
pub fn restore(activity: &mut Activity) {
    if let Some(original) = activity.original_options.take() {
        activity.task_queue = original.task_queue;
        activity.schedule_to_close = original.schedule_to_close;
        activity.schedule_to_start = original.schedule_to_start;
        activity.start_to_close = original.start_to_close;
        activity.heartbeat = original.heartbeat;
        activity.retry_policy = original.retry_policy;
        activity.priority = original.priority;
    }
}

pub fn present(activity: &Activity) -> state::ActivityOptions {
    state::ActivityOptions {
        task_queue: activity.task_queue.clone(),
        schedule_to_close: activity.schedule_to_close,
        schedule_to_start: activity.schedule_to_start,
        start_to_close: activity.start_to_close,
        heartbeat: activity.heartbeat,
        retry_policy: activity.retry_policy.clone(),
        priority: activity.priority.clone(),
    }
}

/// Copies the fields that the mask names. As on Temporal, unknown paths are ignored and the retry policy is not
/// validated (golden: activity.options_can_be_updated).
pub fn merge(
    activity: &mut Activity,
    given: &ActivityOptions,
    mask: &FieldMask,
    run_timeout: i64,
) -> Result<(), String> {
    let original = activity.original_options.take().unwrap_or_else(|| present(activity));
    let mut queue = TaskQueue { name: activity.task_queue.clone(), ..Default::default() };
    let mut timeouts = [
        Some(duration(activity.schedule_to_close)),
        Some(duration(activity.schedule_to_start)),
        Some(duration(activity.start_to_close)),
        Some(duration(activity.heartbeat)),
    ];
    for path in &mask.paths {
        match snake_case(path).as_str() {
            "task_queue" | "task_queue.name" => {
                queue.name = given.task_queue.as_ref().ok_or(texts::QUEUE_MISSING)?.name.clone();
            }
            "schedule_to_close_timeout" => timeouts[0] = given.schedule_to_close_timeout,
            "schedule_to_start_timeout" => timeouts[1] = given.schedule_to_start_timeout,
            "start_to_close_timeout" => timeouts[2] = given.start_to_close_timeout,
            "heartbeat_timeout" => timeouts[3] = given.heartbeat_timeout,
            "priority" => activity.priority.clone_from(&given.priority),
            path => {
                if let Some(field) = path.strip_prefix("retry_policy") {
                    let from = given.retry_policy.as_ref().ok_or(texts::POLICY_MISSING)?;
                    merge_policy(activity.retry_policy.get_or_insert_default(), from, field);
                } else if let Some(field) = path.strip_prefix("priority.") {
                    let from = given.priority.as_ref().ok_or(texts::PRIORITY_MISSING)?;
                    merge_priority(activity.priority.get_or_insert_default(), from, field);
                }
            }
        }
    }
    activity.task_queue = options::queue(Some(&queue))?.name;
    options::check_priority(activity.priority.as_ref())?;
    let read = Timeouts::read(timeouts.each_ref().map(Option::as_ref))?;
    let filled = read.filled_in(run_timeout).map_err(|_| {
        format!(
            "a valid StartToClose or ScheduleToCloseTimeout is not set on ScheduleActivityTaskCommand. \
             ActivityId={} ActivityType={}",
            activity.activity_id, activity.activity_type
        )
    })?;
    activity.schedule_to_close = filled.schedule_to_close;
    activity.schedule_to_start = filled.schedule_to_start;
    activity.start_to_close = filled.start_to_close;
    activity.heartbeat = filled.heartbeat;
    activity.original_options = Some(original);
    Ok(())
}

fn merge_policy(policy: &mut RetryPolicy, from: &RetryPolicy, field: &str) {
    match field {
        "" => {
            let types = std::mem::take(&mut policy.non_retryable_error_types);
            *policy = RetryPolicy { non_retryable_error_types: types, ..from.clone() };
        }
        ".initial_interval" => policy.initial_interval = from.initial_interval,
        ".backoff_coefficient" => policy.backoff_coefficient = from.backoff_coefficient,
        ".maximum_interval" => policy.maximum_interval = from.maximum_interval,
        ".maximum_attempts" => policy.maximum_attempts = from.maximum_attempts,
        _ => {}
    }
}

fn merge_priority(priority: &mut Priority, from: &Priority, field: &str) {
    match field {
        "priority_key" => priority.priority_key = from.priority_key,
        "fairness_key" => priority.fairness_key.clone_from(&from.fairness_key),
        "fairness_weight" => priority.fairness_weight = from.fairness_weight,
        _ => {}
    }
}

/// Converts a field mask path to snake case. Clients send both camel case and snake case.
pub fn snake_case(path: &str) -> String {
    let mut snake = String::with_capacity(path.len() + 4);
    for letter in path.chars() {
        if letter.is_ascii_uppercase() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

/// Returns an activity's options for the response. As on Temporal, the task queue's kind is set after an update, but
/// not after a restore.
pub fn answered_options(activity: &Activity, restored: bool) -> ActivityOptions {
    let kind = if restored { TaskQueueKind::Unspecified } else { TaskQueueKind::Normal };
    let retry_policy =
        activity.retry_policy.clone().map(|policy| RetryPolicy { non_retryable_error_types: Vec::new(), ..policy });
    ActivityOptions {
        task_queue: Some(TaskQueue { name: activity.task_queue.clone(), kind: kind as i32, ..Default::default() }),
        schedule_to_close_timeout: Some(duration(activity.schedule_to_close)),
        schedule_to_start_timeout: Some(duration(activity.schedule_to_start)),
        start_to_close_timeout: Some(duration(activity.start_to_close)),
        heartbeat_timeout: Some(duration(activity.heartbeat)),
        retry_policy,
        priority: activity.priority.clone(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mask_paths_may_be_camel_case_or_snake_case() {
        assert_eq!(snake_case("retryPolicy.initialInterval"), "retry_policy.initial_interval");
        assert_eq!(snake_case("start_to_close_timeout"), "start_to_close_timeout");
    }
}
