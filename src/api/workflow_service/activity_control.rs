//! Pauses, unpauses and resets activities, and changes their options.

use everstep_base::config::Limits;
use prost_types::FieldMask;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::op::op::Kind;
use statemachine::op::{PauseActivity, ResetActivity, UnpauseActivity, UpdateActivityOptions, answer};
use statemachine::{Reject, tables};

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, namespace_metadata};
use crate::validate;

pub async fn pause(
    frontend: &Frontend,
    mut call: Call<service::PauseActivityRequest>,
) -> Result<service::PauseActivityResponse, ApiError> {
    use service::pause_activity_request::Activity;
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let workflow_id = target(call.message.execution.as_ref(), &frontend.settings(&namespace).limits)?;
    require_activity(match &call.message.activity {
        Some(Activity::Id(name) | Activity::Type(name)) => !name.is_empty(),
        None => false,
    })?;
    validate::request_id(&mut call.message.request_id)?;
    validate::length("Identity", &call.message.identity)?;
    let deadline = call.until(CALL_TIMEOUT);
    let op = PauseActivity { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    frontend.propose(&namespace.id, &workflow_id, Kind::PauseActivity(op), deadline).await?;
    Ok(service::PauseActivityResponse {})
}

pub async fn unpause(
    frontend: &Frontend,
    mut call: Call<service::UnpauseActivityRequest>,
) -> Result<service::UnpauseActivityResponse, ApiError> {
    use service::unpause_activity_request::Activity;
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let workflow_id = target(call.message.execution.as_ref(), &frontend.settings(&namespace).limits)?;
    require_activity(match &call.message.activity {
        Some(Activity::Id(name) | Activity::Type(name)) => !name.is_empty(),
        Some(Activity::UnpauseAll(all)) => *all,
        None => false,
    })?;
    validate::timeout("Jitter", &mut call.message.jitter)?;
    validate::length("Identity", &call.message.identity)?;
    let deadline = call.until(CALL_TIMEOUT);
    let op = UnpauseActivity { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    frontend.propose(&namespace.id, &workflow_id, Kind::UnpauseActivity(op), deadline).await?;
    Ok(service::UnpauseActivityResponse {})
}

pub async fn reset(
    frontend: &Frontend,
    mut call: Call<service::ResetActivityRequest>,
) -> Result<service::ResetActivityResponse, ApiError> {
    use service::reset_activity_request::Activity;
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let workflow_id = target(call.message.execution.as_ref(), &frontend.settings(&namespace).limits)?;
    require_activity(match &call.message.activity {
        Some(Activity::Id(name) | Activity::Type(name)) => !name.is_empty(),
        Some(Activity::MatchAll(all)) => *all,
        None => false,
    })?;
    validate::timeout("Jitter", &mut call.message.jitter)?;
    validate::length("Identity", &call.message.identity)?;
    let deadline = call.until(CALL_TIMEOUT);
    let op = ResetActivity { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    frontend.propose(&namespace.id, &workflow_id, Kind::ResetActivity(op), deadline).await?;
    Ok(service::ResetActivityResponse {})
}

pub async fn update_options(
    frontend: &Frontend,
    call: Call<service::UpdateActivityOptionsRequest>,
) -> Result<service::UpdateActivityOptionsResponse, ApiError> {
    use service::update_activity_options_request::Activity;
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let workflow_id = target(call.message.execution.as_ref(), &frontend.settings(&namespace).limits)?;
    let request = &call.message;
    require_activity(match &request.activity {
        Some(Activity::Id(name) | Activity::Type(name)) => !name.is_empty(),
        Some(Activity::MatchAll(all)) => *all,
        None => false,
    })?;
    check_change(request.restore_original, request.activity_options.is_some(), request.update_mask.as_ref())?;
    let deadline = call.until(CALL_TIMEOUT);
    let op = UpdateActivityOptions { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    let done = frontend.propose(&namespace.id, &workflow_id, Kind::UpdateActivityOptions(op), deadline).await?;
    match done.answer {
        answer::Kind::UpdateActivityOptions(answer) => Ok(answer.response.unwrap_or_default()),
        _ => Err(ApiError::Internal("unexpected answer to UpdateActivityOptions")),
    }
}

/// Checks that an activity options update either has both new options and a field mask, or restores the original
/// options.
pub fn check_change(restores: bool, has_options: bool, mask: Option<&FieldMask>) -> Result<(), Reject> {
    let is_masked = mask.is_some_and(|mask| !mask.paths.is_empty());
    let why = match restores {
        true if is_masked || has_options => "Both UpdateMask and RestoreOriginal are provided",
        false if !has_options => "ActivityOptions are not provided",
        false if mask.is_none() => "UpdateMask is not provided",
        _ => return Ok(()),
    };
    Err(Reject::invalid_argument(why))
}

/// Validates the execution and returns its workflow id. For the activity control RPCs, Temporal reports a missing
/// execution as a missing workflow id.
fn target(execution: Option<&WorkflowExecution>, limits: &Limits) -> Result<String, Reject> {
    let none = WorkflowExecution::default();
    let execution = execution.unwrap_or(&none);
    validate::workflow_id(&execution.workflow_id, limits)?;
    if !execution.run_id.is_empty() && tables::id_bytes(&execution.run_id).is_none() {
        return Err(Reject::invalid_argument("Invalid RunId."));
    }
    Ok(execution.workflow_id.clone())
}

fn require_activity(named: bool) -> Result<(), Reject> {
    match named {
        true => Ok(()),
        false => Err(Reject::invalid_argument("Either Activity.Id or Activity.Type should be set on request.")),
    }
}
