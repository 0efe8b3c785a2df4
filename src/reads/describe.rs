//! DescribeWorkflowExecution, and finding the run that a request names.

use proto::temporal::api::activity::v1::ActivityOptions;
use proto::temporal::api::common::v1::{ActivityType, RetryPolicy, WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::{CallbackState, PendingActivityState, PendingWorkflowTaskState, TaskQueueKind};
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::nexus::v1::PropagatedSerializationContext;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflow::v1::callback_info::trigger::Variant;
use proto::temporal::api::workflow::v1::callback_info::{Trigger, UpdateWorkflowExecutionCompleted, WorkflowClosed};
use proto::temporal::api::workflow::v1::pending_activity_info::PauseInfo;
use proto::temporal::api::workflow::v1::pending_activity_info::pause_info::{Manual, PausedBy};
use proto::temporal::api::workflow::v1::{
    CallbackInfo, PendingActivityInfo, PendingChildExecutionInfo, PendingWorkflowTaskInfo, RequestIdInfo,
    WorkflowExecutionConfig, WorkflowExecutionExtendedInfo, WorkflowExecutionInfo, WorkflowExecutionPauseInfo,
};
use proto::temporal::api::workflowservice::v1::DescribeWorkflowExecutionResponse;
use statemachine::concurrency::workflow::place_for;
use statemachine::deployment::version::dotted;
use statemachine::reject::Decided;
use statemachine::tables::{self, RunKey};
use statemachine::time::{SECOND, duration, duration_if_set, timestamp, timestamp_if_set};
use statemachine::visibility::attributes::WAITS_FOR;
use statemachine::workflow::keywords::keyword_payload;
use statemachine::{Fault, Kv, Reject, state};

/// Go's zero time, which Temporal returns for a run without a timeout (golden scenarios).
const YEAR_ONE: prost_types::Timestamp = prost_types::Timestamp { seconds: -62_135_596_800, nanos: 0 };
/// Maximum number of signals' request ids in a description, which must stay far below a client's message size limit.
const SIGNAL_IDS_MAX: usize = 1000;

/// Finds the run that a request names; without a run id, the workflow's latest run.
pub fn resolve(kv: &dyn Kv, namespace_id: &str, workflow_id: &str, run_id: &str) -> Decided<(RunKey, Box<state::Run>)> {
    let missing = || statemachine::archive::why_missing(kv, namespace_id, (workflow_id, run_id));
    if run_id.is_empty() {
        let current = tables::current(kv, namespace_id, workflow_id)?.ok_or_else(missing)?;
        return find(kv, namespace_id, workflow_id, &current.run_id)?.ok_or_else(missing);
    }
    find(kv, namespace_id, workflow_id, run_id)?.ok_or_else(missing)
}

fn find(
    kv: &dyn Kv,
    namespace_id: &str,
    workflow_id: &str,
    run_id: &str,
) -> Decided<Option<(RunKey, Box<state::Run>)>> {
    let key =
        RunKey::new(namespace_id, workflow_id, run_id).ok_or_else(|| Reject::invalid_argument("Invalid RunId."))?;
    let run = tables::run(kv, key)?;
    Ok(run.filter(|run| run.workflow_id == workflow_id && run.namespace_id == namespace_id).map(|run| (key, run)))
}

/// Describes a run. `now` decides whether a retry is still waiting or already due.
pub fn describe(
    kv: &dyn Kv,
    namespace_id: &str,
    workflow_id: &str,
    run_id: &str,
    now: i64,
) -> Decided<DescribeWorkflowExecutionResponse> {
    let (key, run) = resolve(kv, namespace_id, workflow_id, run_id)?;
    let activities = tables::activities(kv, key)?;
    let children = tables::children(kv, key)?;
    let mut info = info(&run);
    if let Some(place) = awaited_place(&run) {
        info.search_attributes.get_or_insert_default().indexed_fields.insert(WAITS_FOR.into(), keyword_payload(&place));
    }
    Ok(DescribeWorkflowExecutionResponse {
        execution_config: Some(config(&run)),
        workflow_execution_info: Some(info),
        pending_activities: activities.iter().map(|activity| pending_activity(activity, now)).collect(),
        pending_children: children.into_iter().map(pending_child).collect(),
        pending_workflow_task: run.task.as_ref().filter(|_| run.close_time == 0).map(pending_task),
        callbacks: callbacks(kv, key, &run)?,
        pending_nexus_operations: super::nexus::pending(kv, key, &run)?,
        workflow_extended_info: Some(WorkflowExecutionExtendedInfo {
            propagated_nexus_serialization_context: serialization_context(kv, key, &run)?,
            ..extended_info(&run)
        }),
    })
}

/// Returns the context for which a run's worker encodes its results, if a Nexus handler has started it.
pub fn serialization_context(
    kv: &dyn Kv,
    key: RunKey,
    run: &state::Run,
) -> Result<Option<PropagatedSerializationContext>, Fault> {
    if run.lacks_serialization_context {
        return Ok(None);
    }
    Ok(match tables::event(kv, key, 1)?.attributes {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(it)) => it.propagated_nexus_serialization_context,
        _ => None,
    })
}

/// Says in words what a run waits for under a concurrency limit.
pub fn awaited_place(run: &state::Run) -> Option<String> {
    let place = run.awaits_place.then(|| place_for(run))?;
    Some(format!("a worker, and a place under the concurrency limits of {} (key '{}')", place.workflow_type, place.key))
}

/// Returns the run's completion callbacks in the order in which they were attached.
fn callbacks(kv: &dyn Kv, key: RunKey, run: &state::Run) -> Decided<Vec<CallbackInfo>> {
    if run.callbacks == 0 {
        return Ok(Vec::new());
    }
    let shown = tables::callbacks(kv, key)?.into_iter().map(|row| CallbackInfo {
        trigger: Some(Trigger {
            variant: Some(match row.update_id.clone() {
                update_id if update_id.is_empty() => Variant::WorkflowClosed(WorkflowClosed {}),
                update_id => Variant::UpdateWorkflowExecutionCompleted(UpdateWorkflowExecutionCompleted { update_id }),
            }),
        }),
        registration_time: Some(timestamp(row.registration_time)),
        state: row.state,
        attempt: row.attempt,
        last_attempt_complete_time: timestamp_if_set(row.last_attempt_time),
        next_attempt_schedule_time: match row.state() {
            CallbackState::BackingOff => Some(timestamp(row.ready_time)),
            _ => None,
        },
        last_attempt_failure: row.last_failure,
        callback: row.callback,
        ..Default::default()
    });
    Ok(shown.collect())
}

fn config(run: &state::Run) -> WorkflowExecutionConfig {
    WorkflowExecutionConfig {
        task_queue: Some(TaskQueue {
            name: run.task_queue.clone(),
            kind: TaskQueueKind::Normal as i32,
            ..Default::default()
        }),
        workflow_execution_timeout: duration_if_set(run.execution_timeout),
        workflow_run_timeout: (run.run_timeout != 0 || run.run_timeout_given).then(|| duration(run.run_timeout)),
        default_workflow_task_timeout: Some(duration(run.task_timeout)),
        user_metadata: run.user_metadata.clone(),
    }
}

#[expect(deprecated, reason = "Temporal still fills most_recent_worker_version_stamp, and people look at it")]
fn info(run: &state::Run) -> WorkflowExecutionInfo {
    let closed = run.close_time != 0;
    let parent = run.parent.as_ref();
    let execution = WorkflowExecution { workflow_id: run.workflow_id.clone(), run_id: run.run_id.clone() };
    WorkflowExecutionInfo {
        execution: Some(execution.clone()),
        r#type: Some(WorkflowType { name: run.workflow_type.clone() }),
        start_time: Some(timestamp(run.start_time)),
        close_time: timestamp_if_set(run.close_time),
        status: run.status,
        history_length: run.next_event_id - 1,
        parent_namespace_id: parent.map(|parent| parent.namespace_id.clone()).unwrap_or_default(),
        parent_execution: parent
            .map(|parent| WorkflowExecution { workflow_id: parent.workflow_id.clone(), run_id: parent.run_id.clone() }),
        execution_time: Some(timestamp(run.execution_time)),
        memo: Some(run.memo.clone().unwrap_or_default()),
        search_attributes: Some(run.search_attributes.clone().unwrap_or_default()),
        auto_reset_points: Some(run.reset_points.clone().unwrap_or_default()),
        task_queue: run.task_queue.clone(),
        state_transition_count: run.state_transitions,
        history_size_bytes: run.history_size,
        external_payload_count: run.external_payloads,
        external_payload_size_bytes: run.external_payload_bytes,
        most_recent_worker_version_stamp: run.worker_version.clone(),
        execution_duration: closed.then(|| duration(run.close_time - run.execution_time)),
        // Only child workflows have a root other than themselves.
        root_execution: Some(run.root.clone().unwrap_or(execution)),
        first_run_id: run.first_run_id.clone(),
        versioning_info: run.versioning.clone(),
        worker_deployment_name: run.worker_deployment_name.clone(),
        priority: run.priority.clone(),
        ..Default::default()
    }
}

/// Adds the request ids of a run's signals to its description.
pub fn add_signals(kv: &dyn Kv, namespace_id: &str, described: &mut DescribeWorkflowExecutionResponse) -> Decided<()> {
    let execution = described.workflow_execution_info.as_ref().and_then(|info| info.execution.as_ref());
    let Some(key) = execution.and_then(|run| RunKey::new(namespace_id, &run.workflow_id, &run.run_id)) else {
        return Ok(());
    };
    let infos = &mut described.workflow_extended_info.get_or_insert_default().request_id_infos;
    for (request_id, seen) in tables::signal_events(kv, key, SIGNAL_IDS_MAX)? {
        // A signal-with-start has one request id for two events, and the start keeps its entry.
        infos.entry(request_id).or_insert(request_id_info(&seen));
    }
    Ok(())
}

fn request_id_info(seen: &state::RequestIdInfo) -> RequestIdInfo {
    let event_id = if seen.buffered { 0 } else { seen.event_id };
    RequestIdInfo { event_type: seen.event_type, event_id, buffered: seen.buffered }
}

fn extended_info(run: &state::Run) -> WorkflowExecutionExtendedInfo {
    let request_ids = run.request_ids.iter().map(|(request_id, seen)| (request_id.clone(), request_id_info(seen)));
    WorkflowExecutionExtendedInfo {
        execution_expiration_time: timestamp_if_set(run.execution_deadline),
        run_expiration_time: Some(run_expiration(run)),
        cancel_requested: run.cancel_requested,
        last_reset_time: timestamp_if_set(run.last_reset_time),
        original_start_time: Some(timestamp(if run.original_start_time != 0 {
            run.original_start_time
        } else {
            run.start_time
        })),
        reset_run_id: run.reset_run_id.clone(),
        request_id_infos: request_ids.collect(),
        pause_info: run.pause.as_ref().map(|pause| WorkflowExecutionPauseInfo {
            identity: pause.identity.clone(),
            paused_time: timestamp_if_set(pause.time),
            reason: pause.reason.clone(),
        }),
        ..Default::default()
    }
}

/// Returns the time at which the run times out, or would have. The run timeout counts from the first workflow task.
fn run_expiration(run: &state::Run) -> prost_types::Timestamp {
    match (run.run_deadline, run.run_timeout) {
        (0, 0) => YEAR_ONE,
        (0, timeout) => timestamp(run.execution_time.saturating_add(timeout)),
        (deadline, _) => timestamp(deadline),
    }
}

fn pending_task(task: &state::WorkflowTask) -> PendingWorkflowTaskInfo {
    let started = task.started_event_id != 0;
    let state = if started { PendingWorkflowTaskState::Started } else { PendingWorkflowTaskState::Scheduled };
    let original = if task.original_scheduled_time != 0 { task.original_scheduled_time } else { task.scheduled_time };
    PendingWorkflowTaskInfo {
        state: state as i32,
        scheduled_time: Some(timestamp(task.scheduled_time)),
        original_scheduled_time: Some(timestamp(original)),
        started_time: started.then(|| timestamp(task.started_time)),
        attempt: task.attempt,
    }
}

fn pending_child(child: state::Child) -> PendingChildExecutionInfo {
    PendingChildExecutionInfo {
        workflow_id: child.workflow_id,
        run_id: child.run_id,
        workflow_type_name: child.workflow_type,
        initiated_id: child.initiated_event_id,
        parent_close_policy: child.parent_close_policy,
    }
}

/// Describes a pending activity (Temporal 1.31: service/history/workflow/activity.go, GetPendingActivityInfo).
#[expect(deprecated, reason = "clients still read the version as a string")]
fn pending_activity(activity: &state::Activity, now: i64) -> PendingActivityInfo {
    let details = activity.heartbeat_details.clone();
    let mut info = PendingActivityInfo {
        activity_id: activity.activity_id.clone(),
        activity_type: Some(ActivityType { name: activity.activity_type.clone() }),
        state: activity_state(activity) as i32,
        heartbeat_details: details.filter(|details| !details.payloads.is_empty()),
        last_heartbeat_time: timestamp_if_set(activity.last_heartbeat_time),
        last_started_time: timestamp_if_set(activity.started_time),
        attempt: activity.attempt.max(1),
        maximum_attempts: activity.retry_policy.as_ref().map_or(0, |policy| policy.maximum_attempts),
        scheduled_time: Some(timestamp(attempt_scheduled_time(activity))),
        expiration_time: (activity.schedule_to_close != 0)
            .then(|| timestamp(activity.scheduled_time.saturating_add(activity.schedule_to_close))),
        last_failure: activity.last_failure.clone(),
        last_worker_identity: last_worker(activity).to_owned(),
        last_attempt_complete_time: timestamp_if_set(activity.last_attempt_complete_time),
        paused: activity.pause.is_some(),
        last_deployment_version: activity.last_deployment_version.clone(),
        last_worker_deployment_version: activity.last_deployment_version.as_ref().map(dotted).unwrap_or_default(),
        priority: activity.priority.clone(),
        pause_info: activity.pause.as_ref().map(pause_info),
        activity_options: Some(options(activity)),
        ..Default::default()
    };
    if activity.started_time == 0 && !activity.cancel_requested {
        retry_times(activity, now, &mut info);
    }
    info
}

fn attempt_scheduled_time(activity: &state::Activity) -> i64 {
    match (activity.retry_due, activity.attempt_scheduled_time) {
        (0, 0) => activity.scheduled_time,
        (0, due) => due,
        (due, _) => due,
    }
}

pub(super) fn last_worker(activity: &state::Activity) -> &str {
    if activity.identity.is_empty() { &activity.last_worker_identity } else { &activity.identity }
}

pub(super) fn activity_state(activity: &state::Activity) -> PendingActivityState {
    match (activity.cancel_requested, activity.started_time != 0, activity.pause.is_some()) {
        (true, ..) => PendingActivityState::CancelRequested,
        (false, true, false) => PendingActivityState::Started,
        (false, true, true) => PendingActivityState::PauseRequested,
        (false, false, false) => PendingActivityState::Scheduled,
        (false, false, true) => PendingActivityState::Paused,
    }
}

/// Sets the time of the next attempt and the retry interval of an activity that is not running.
fn retry_times(activity: &state::Activity, now: i64, info: &mut PendingActivityInfo) {
    let due = attempt_scheduled_time(activity);
    if now < due {
        info.next_attempt_schedule_time = Some(timestamp(due));
        info.current_retry_interval = Some(duration(due - activity.last_attempt_complete_time.min(due)));
    } else if let Some(policy) = &activity.retry_policy {
        info.current_retry_interval = Some(duration(backoff(policy, activity.attempt)));
    }
}

/// Returns the wait before an attempt, without the policy's maximum, as Temporal shows it once the wait is over.
fn backoff(policy: &RetryPolicy, attempt: i32) -> i64 {
    let initial = policy.initial_interval.as_ref().map_or(SECOND, statemachine::time::nanos_of);
    let mut wait = initial as f64;
    for _ in 1..attempt {
        wait *= policy.backoff_coefficient;
        if wait >= i64::MAX as f64 {
            return i64::MAX;
        }
    }
    wait as i64
}

fn pause_info(pause: &state::PauseInfo) -> PauseInfo {
    PauseInfo {
        pause_time: timestamp_if_set(pause.time),
        paused_by: Some(PausedBy::Manual(Manual { identity: pause.identity.clone(), reason: pause.reason.clone() })),
    }
}

fn options(activity: &state::Activity) -> ActivityOptions {
    let policy = activity.retry_policy.as_ref();
    ActivityOptions {
        task_queue: Some(TaskQueue {
            name: activity.task_queue.clone(),
            normal_name: activity.task_queue.clone(),
            ..Default::default()
        }),
        schedule_to_close_timeout: Some(duration(activity.schedule_to_close)),
        schedule_to_start_timeout: Some(duration(activity.schedule_to_start)),
        start_to_close_timeout: Some(duration(activity.start_to_close)),
        heartbeat_timeout: Some(duration(activity.heartbeat)),
        // Temporal leaves out the non-retryable error types here.
        retry_policy: policy.map(|policy| RetryPolicy { non_retryable_error_types: Vec::new(), ..policy.clone() }),
        priority: activity.priority.clone(),
        ..Default::default()
    }
}

#[cfg(test)]
#[path = "describe_test.rs"]
mod tests;

/// Extension of a reset request from the web UI: the run that was the latest when the user decided.
#[derive(Clone)]
pub struct LatestRun(pub String);
