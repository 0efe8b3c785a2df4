//! Standalone activities: DescribeActivityExecution, outcomes, and entries of lists.

use proto::Message;
use proto::everstep::standalone::v1::{Definition, Execution};
use proto::temporal::api::activity::v1::{
    ActivityExecutionInfo, ActivityExecutionListInfo, ActivityExecutionOutcome, activity_execution_outcome::Value,
};
use proto::temporal::api::common::v1::ActivityType;
use proto::temporal::api::enums::v1::{ActivityExecutionStatus as Status, PendingActivityState, TimeoutType};
use proto::temporal::api::failure::v1::{Failure, failure::FailureInfo};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{DescribeActivityExecutionRequest, DescribeActivityExecutionResponse};
use statemachine::reject::Decided;
use statemachine::standalone::{self, activity_status};
use statemachine::state::Activity;
use statemachine::tables::{self, RunKey};
use statemachine::time::{duration, duration_if_set, timestamp, timestamp_if_set};
use statemachine::{Fault, Kv};

use super::describe::{activity_state, last_worker};

/// Finds the execution that a request names; without a run id, the latest one.
pub fn resolve(kv: &dyn Kv, namespace_id: &str, activity_id: &str, run_id: &str) -> Decided<(RunKey, Execution)> {
    let found = standalone::find(kv, namespace_id, activity_id, run_id)?;
    found.ok_or_else(|| standalone::missing(activity_id).into())
}

/// Describes a standalone activity, leaving the long-poll token unset.
pub fn describe(
    kv: &dyn Kv,
    (key, execution): (RunKey, Execution),
    request: &DescribeActivityExecutionRequest,
) -> Decided<DescribeActivityExecutionResponse> {
    let activity = tables::activity(kv, key, 0)?;
    let activity = activity.ok_or_else(|| Fault::corrupt("standalone activity", "it has no activity row"))?;
    let definition = tables::definition(kv, key)?;
    let input = definition.scheduled.as_ref().and_then(|scheduled| scheduled.input.clone());
    let outcome = execution.outcome.clone().filter(|_| request.include_outcome);
    let callbacks = if execution.callbacks == 0 { Vec::new() } else { tables::callbacks(kv, key)? };
    let mut info = info(execution, activity, definition);
    info.heartbeat_details.take_if(|_| !request.include_heartbeat_details);
    info.last_failure.take_if(|_| !request.include_last_failure);
    Ok(DescribeActivityExecutionResponse {
        run_id: info.run_id.clone(),
        input: input.filter(|_| request.include_input),
        outcome,
        info: Some(info),
        callbacks: callbacks.into_iter().map(callback).collect(),
        ..Default::default()
    })
}

fn callback(row: statemachine::state::Callback) -> proto::temporal::api::activity::v1::CallbackInfo {
    use proto::temporal::api::activity::v1::callback_info::{ActivityClosed, Trigger, trigger::Variant};
    let is_backing_off = row.state() == proto::temporal::api::enums::v1::CallbackState::BackingOff;
    let info = proto::temporal::api::callback::v1::CallbackInfo {
        callback: row.callback,
        registration_time: Some(timestamp(row.registration_time)),
        state: row.state,
        attempt: row.attempt,
        last_attempt_complete_time: timestamp_if_set(row.last_attempt_time),
        last_attempt_failure: row.last_failure,
        next_attempt_schedule_time: is_backing_off.then(|| timestamp(row.ready_time)),
        blocked_reason: String::new(),
        request_id: row.request_id,
    };
    let trigger = Trigger { variant: Some(Variant::ActivityClosed(ActivityClosed {})) };
    proto::temporal::api::activity::v1::CallbackInfo { trigger: Some(trigger), info: Some(info) }
}

fn info(execution: Execution, activity: Activity, definition: Definition) -> ActivityExecutionInfo {
    let size = execution.encoded_len() + activity.encoded_len() + definition.encoded_len();
    let (status, closed) = (execution.status(), execution.close_time != 0);
    let run_state = if closed { PendingActivityState::Unspecified } else { activity_state(&activity) };
    let attempt_failure = failure_of_last_attempt(&execution).cloned();
    let attempt_ended = attempt_failure.is_some() || status == Status::Completed;
    // The end of the start delay or the backoff for which the next attempt is waiting.
    let due = Some(activity.retry_due).filter(|due| *due != 0 && !closed);
    let backoff = due.filter(|_| activity.attempt > 1).map(|due| due - activity.last_attempt_complete_time.min(due));
    let scheduled = definition.scheduled.unwrap_or_default();
    let expires = activity.scheduled_time.saturating_add(activity.schedule_to_close);
    ActivityExecutionInfo {
        activity_type: scheduled.activity_type,
        status: status as i32,
        run_state: run_state as i32,
        schedule_to_close_timeout: Some(duration(activity.schedule_to_close)),
        schedule_to_start_timeout: Some(duration(activity.schedule_to_start)),
        start_to_close_timeout: Some(duration(activity.start_to_close)),
        heartbeat_timeout: Some(duration(activity.heartbeat)),
        last_heartbeat_time: timestamp_if_set(activity.last_heartbeat_time),
        last_started_time: timestamp_if_set(execution.last_started_time),
        attempt: activity.attempt,
        execution_duration: closed.then(|| duration(execution.close_time - execution.schedule_time)),
        schedule_time: Some(timestamp(execution.schedule_time)),
        expiration_time: (activity.schedule_to_close != 0).then(|| timestamp(expires)),
        close_time: timestamp_if_set(execution.close_time),
        last_worker_identity: last_worker(&activity).to_owned(),
        current_retry_interval: backoff.and_then(duration_if_set),
        last_attempt_complete_time: timestamp_if_set(match attempt_ended {
            true => execution.close_time,
            false => activity.last_attempt_complete_time,
        }),
        next_attempt_schedule_time: due.map(timestamp),
        total_heartbeat_count: activity.heartbeats,
        eager_execution_accepted: execution.started_eagerly,
        state_transition_count: execution.writes,
        state_size_bytes: size as i64,
        search_attributes: Some(definition.search_attributes.unwrap_or_default()),
        header: scheduled.header,
        user_metadata: definition.user_metadata,
        canceled_reason: execution.cancel.map(|request| request.reason).unwrap_or_default(),
        links: definition.links,
        propagated_nexus_serialization_context: definition.serialization_context,
        start_delay: duration_if_set(execution.start_delay),
        execution_time: Some(timestamp(execution.schedule_time.saturating_add(execution.start_delay))),
        activity_id: execution.activity_id,
        run_id: execution.run_id,
        task_queue: activity.task_queue,
        retry_policy: activity.retry_policy,
        heartbeat_details: activity.heartbeat_details.filter(|details| !details.payloads.is_empty()),
        last_failure: attempt_failure.or(activity.last_failure),
        priority: activity.priority,
        ..Default::default()
    }
}

/// Returns the last attempt's failure, if that failure also closed the activity. Schedule timeouts, cancellation and
/// termination close an activity without failing an attempt.
fn failure_of_last_attempt(execution: &Execution) -> Option<&Failure> {
    let Some(Value::Failure(failure)) = execution.outcome.as_ref()?.value.as_ref() else { return None };
    let ended = match &failure.failure_info {
        Some(FailureInfo::TimeoutFailureInfo(info)) if execution.status() == Status::TimedOut => {
            matches!(info.timeout_type(), TimeoutType::StartToClose | TimeoutType::Heartbeat)
        }
        _ => execution.status() == Status::Failed,
    };
    ended.then_some(failure)
}

/// Returns the outcome of a closed execution.
pub fn outcome(execution: &Execution) -> Option<ActivityExecutionOutcome> {
    execution.outcome.clone()
}

/// Converts an activity's visibility record, which is stored in the form of a workflow's, to its list entry.
pub fn listed(entry: WorkflowExecutionInfo) -> ActivityExecutionListInfo {
    let execution = entry.execution.clone().unwrap_or_default();
    ActivityExecutionListInfo {
        activity_id: execution.workflow_id,
        run_id: execution.run_id,
        activity_type: entry.r#type.as_ref().map(|kind| ActivityType { name: kind.name.clone() }),
        schedule_time: entry.start_time,
        close_time: entry.close_time,
        status: activity_status(entry.status()) as i32,
        execution_time: entry.execution_time,
        search_attributes: entry.search_attributes,
        task_queue: entry.task_queue,
        state_transition_count: entry.state_transition_count,
        execution_duration: entry.execution_duration,
        ..Default::default()
    }
}
