//! Activity heartbeats and results, addressed by task token or by activity id. The state machine checks their payload
//! sizes.

use everstep_base::token::TokenKind;
use proto::Message;
use proto::temporal::api::common::v1::Payloads;
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::op::op::Kind as OpKind;
use statemachine::op::{CancelActivity, CompleteActivity, FailActivity, HeartbeatActivity, TaskRef, answer};
use statemachine::{Reject, Rule, TaskType, tables};
use tokio::time::Instant;

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, Namespace};
use crate::validate;

// ---- by token ----

pub async fn heartbeat(
    frontend: &Frontend,
    call: Call<service::RecordActivityTaskHeartbeatRequest>,
) -> Result<service::RecordActivityTaskHeartbeatResponse, ApiError> {
    let task = task_of(frontend, &call, &call.message.namespace, &call.message.task_token).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let service::RecordActivityTaskHeartbeatRequest { details, identity, .. } = call.message;
    let answer = beat(frontend, task, details, identity, deadline).await?;
    Ok(service::RecordActivityTaskHeartbeatResponse {
        cancel_requested: answer.cancel_requested,
        activity_paused: answer.paused,
        activity_reset: answer.reset,
    })
}

pub async fn completed(
    frontend: &Frontend,
    call: Call<service::RespondActivityTaskCompletedRequest>,
) -> Result<service::RespondActivityTaskCompletedResponse, ApiError> {
    let task = task_of(frontend, &call, &call.message.namespace, &call.message.task_token).await?;
    validate::length("Identity", &call.message.identity)?;
    let deadline = call.until(CALL_TIMEOUT);
    #[expect(deprecated, reason = "older workers send their version in this field")]
    let service::RespondActivityTaskCompletedRequest { result, identity, worker_version, .. } = call.message;
    let op = CompleteActivity { task: Some(task), result, identity, worker_version };
    complete(frontend, op, deadline).await?;
    Ok(service::RespondActivityTaskCompletedResponse {})
}

pub async fn failed(
    frontend: &Frontend,
    call: Call<service::RespondActivityTaskFailedRequest>,
) -> Result<service::RespondActivityTaskFailedResponse, ApiError> {
    let task = task_of(frontend, &call, &call.message.namespace, &call.message.task_token).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let service::RespondActivityTaskFailedRequest { failure, identity, last_heartbeat_details, .. } = call.message;
    if failure.as_ref().is_some_and(|failure| !is_application_failure(failure)) {
        return Err(Reject::invalid_argument("Failure must have ApplicationFailureInfo.").into());
    }
    validate::length("Identity", &identity)?;
    let op = FailActivity {
        task: Some(task),
        failure,
        identity,
        has_last_heartbeat_details: last_heartbeat_details.is_some(),
        last_heartbeat_details,
    };
    Ok(service::RespondActivityTaskFailedResponse { failures: fail(frontend, op, deadline).await? })
}

pub async fn canceled(
    frontend: &Frontend,
    call: Call<service::RespondActivityTaskCanceledRequest>,
) -> Result<service::RespondActivityTaskCanceledResponse, ApiError> {
    let task = task_of(frontend, &call, &call.message.namespace, &call.message.task_token).await?;
    validate::length("Identity", &call.message.identity)?;
    let deadline = call.until(CALL_TIMEOUT);
    let service::RespondActivityTaskCanceledRequest { details, identity, .. } = call.message;
    cancel(frontend, CancelActivity { task: Some(task), details, identity }, deadline).await?;
    Ok(service::RespondActivityTaskCanceledResponse {})
}

// ---- by id ----

pub async fn heartbeat_by_id(
    frontend: &Frontend,
    call: Call<service::RecordActivityTaskHeartbeatByIdRequest>,
) -> Result<service::RecordActivityTaskHeartbeatByIdResponse, ApiError> {
    let message = &call.message;
    let namespace = frontend.namespace(&call, &message.namespace).await?;
    let task = named(frontend, &namespace, &message.workflow_id, &message.run_id, &message.activity_id)?;
    let deadline = call.until(CALL_TIMEOUT);
    let service::RecordActivityTaskHeartbeatByIdRequest { details, identity, .. } = call.message;
    let answer = beat(frontend, task, details, identity, deadline).await?;
    Ok(service::RecordActivityTaskHeartbeatByIdResponse {
        cancel_requested: answer.cancel_requested,
        activity_paused: answer.paused,
        activity_reset: answer.reset,
    })
}

pub async fn completed_by_id(
    frontend: &Frontend,
    call: Call<service::RespondActivityTaskCompletedByIdRequest>,
) -> Result<service::RespondActivityTaskCompletedByIdResponse, ApiError> {
    let message = &call.message;
    let namespace = frontend.namespace(&call, &message.namespace).await?;
    let task = named(frontend, &namespace, &message.workflow_id, &message.run_id, &message.activity_id)?;
    validate::length("Identity", &message.identity)?;
    let deadline = call.until(CALL_TIMEOUT);
    let service::RespondActivityTaskCompletedByIdRequest { result, identity, .. } = call.message;
    let op = CompleteActivity { task: Some(task), result, identity, worker_version: None };
    complete(frontend, op, deadline).await?;
    Ok(service::RespondActivityTaskCompletedByIdResponse {})
}

pub async fn failed_by_id(
    frontend: &Frontend,
    call: Call<service::RespondActivityTaskFailedByIdRequest>,
) -> Result<service::RespondActivityTaskFailedByIdResponse, ApiError> {
    let message = &call.message;
    let namespace = frontend.namespace(&call, &message.namespace).await?;
    let task = named(frontend, &namespace, &message.workflow_id, &message.run_id, &message.activity_id)?;
    validate::length("Identity", &message.identity)?;
    let deadline = call.until(CALL_TIMEOUT);
    let service::RespondActivityTaskFailedByIdRequest { failure, identity, last_heartbeat_details, .. } = call.message;
    let has_last_heartbeat_details = last_heartbeat_details.is_some();
    let op = FailActivity { task: Some(task), failure, identity, has_last_heartbeat_details, last_heartbeat_details };
    Ok(service::RespondActivityTaskFailedByIdResponse { failures: fail(frontend, op, deadline).await? })
}

pub async fn canceled_by_id(
    frontend: &Frontend,
    call: Call<service::RespondActivityTaskCanceledByIdRequest>,
) -> Result<service::RespondActivityTaskCanceledByIdResponse, ApiError> {
    let message = &call.message;
    let namespace = frontend.namespace(&call, &message.namespace).await?;
    let task = named(frontend, &namespace, &message.workflow_id, &message.run_id, &message.activity_id)?;
    validate::length("Identity", &message.identity)?;
    let deadline = call.until(CALL_TIMEOUT);
    let service::RespondActivityTaskCanceledByIdRequest { details, identity, .. } = call.message;
    cancel(frontend, CancelActivity { task: Some(task), details, identity }, deadline).await?;
    Ok(service::RespondActivityTaskCanceledByIdResponse {})
}

// ---- shared helpers ----

async fn task_of<T: Message + prost::Name>(
    frontend: &Frontend,
    call: &Call<T>,
    namespace: &str,
    token: &[u8],
) -> Result<TaskRef, ApiError> {
    let namespace = frontend.namespace_of_task(call, namespace, TokenKind::ActivityTask, token).await?;
    frontend.task(&namespace, TokenKind::ActivityTask, token)
}

/// Returns a reference to an activity by its id. Without a workflow id it is a standalone activity.
fn named(
    frontend: &Frontend,
    namespace: &Namespace,
    workflow_id: &str,
    run_id: &str,
    activity_id: &str,
) -> Result<TaskRef, ApiError> {
    let standalone = workflow_id.is_empty();
    if standalone {
        frontend.require("standalone activities", Rule::StandaloneActivities)?;
    }
    if !workflow_id.is_empty() {
        validate::workflow_id(workflow_id, &frontend.settings(namespace).limits)?;
    }
    validate::required("ActivityId", activity_id)?;
    if !run_id.is_empty() && tables::id_bytes(run_id).is_none() {
        return Err(Reject::invalid_argument("RunId is not valid UUID.").into());
    }
    Ok(TaskRef {
        namespace_id: namespace.id.clone(),
        workflow_id: if standalone { activity_id } else { workflow_id }.into(),
        run_id: run_id.into(),
        activity_id: activity_id.into(),
        task_type: TaskType::Activity as i32,
        standalone,
        ..Default::default()
    })
}

fn is_application_failure(failure: &Failure) -> bool {
    matches!(failure.failure_info, Some(FailureInfo::ApplicationFailureInfo(_)))
}

async fn propose(
    frontend: &Frontend,
    task: Option<&TaskRef>,
    op: OpKind,
    deadline: Instant,
) -> Result<answer::Kind, ApiError> {
    let task = task.ok_or(ApiError::Internal("an operation on an activity has no task"))?;
    let (namespace_id, workflow_id) = (task.namespace_id.clone(), task.workflow_id.clone());
    Ok(frontend.propose(&namespace_id, &workflow_id, op, deadline).await?.answer)
}

async fn beat(
    frontend: &Frontend,
    task: TaskRef,
    details: Option<Payloads>,
    identity: String,
    deadline: Instant,
) -> Result<statemachine::op::HeartbeatAnswer, ApiError> {
    validate::length("Identity", &identity)?;
    let op = HeartbeatActivity { task: Some(task.clone()), details, identity };
    match propose(frontend, Some(&task), OpKind::HeartbeatActivity(op), deadline).await? {
        answer::Kind::Heartbeat(answer) => Ok(answer),
        _ => Err(ApiError::Internal("unexpected answer to HeartbeatActivity")),
    }
}

async fn complete(frontend: &Frontend, op: CompleteActivity, deadline: Instant) -> Result<(), ApiError> {
    let task = op.task.clone();
    propose(frontend, task.as_ref(), OpKind::CompleteActivity(op), deadline).await.map(drop)
}

/// Commits an activity failure. Returns the failures that the state machine substituted for oversized payloads.
async fn fail(frontend: &Frontend, op: FailActivity, deadline: Instant) -> Result<Vec<Failure>, ApiError> {
    let task = op.task.clone();
    match propose(frontend, task.as_ref(), OpKind::FailActivity(op), deadline).await? {
        answer::Kind::FailActivity(answer) => Ok(answer.failures),
        _ => Err(ApiError::Internal("unexpected answer to FailActivity")),
    }
}

async fn cancel(frontend: &Frontend, op: CancelActivity, deadline: Instant) -> Result<(), ApiError> {
    let task = op.task.clone();
    propose(frontend, task.as_ref(), OpKind::CancelActivity(op), deadline).await.map(drop)
}
