//! Changes the options of a running workflow.

use prost_types::FieldMask;
use proto::temporal::api::workflow::v1::WorkflowExecutionOptions;
use proto::temporal::api::workflowservice::v1::{
    UpdateWorkflowExecutionOptionsRequest, UpdateWorkflowExecutionOptionsResponse,
};
use statemachine::Reject;
use statemachine::op::op::Kind;
use statemachine::op::{UpdateWorkflowOptions, answer};
use statemachine::workflow::options::check_mask;

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, namespace_metadata};
use crate::validate;

pub async fn update(
    frontend: &Frontend,
    call: Call<UpdateWorkflowExecutionOptionsRequest>,
) -> Result<UpdateWorkflowExecutionOptionsResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let request = &call.message;
    // Temporal reports a missing execution as a missing workflow id.
    let execution = request.workflow_execution.clone().unwrap_or_default();
    let workflow_id = validate::execution(Some(&execution), &frontend.settings(&namespace).limits)?.workflow_id.clone();
    validate::length("Identity", &request.identity)?;
    check(request.workflow_execution_options.as_ref(), request.update_mask.as_ref())?;
    let deadline = call.until(CALL_TIMEOUT);
    let op = UpdateWorkflowOptions { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    let done = frontend.propose(&namespace.id, &workflow_id, Kind::UpdateWorkflowOptions(op), deadline).await?;
    match done.answer {
        answer::Kind::UpdateWorkflowOptions(changed) => Ok(UpdateWorkflowExecutionOptionsResponse {
            workflow_execution_options: changed.options,
            ..Default::default()
        }),
        _ => Err(ApiError::Internal("unexpected answer to UpdateWorkflowOptions")),
    }
}

/// Validates a workflow options update, whether it comes from its own RPC, a batch operation or a post-reset operation.
pub fn check(options: Option<&WorkflowExecutionOptions>, mask: Option<&FieldMask>) -> Result<(), Reject> {
    let mask = mask.ok_or_else(|| Reject::invalid_argument("UpdateMask is required"))?;
    let options = options.ok_or_else(|| Reject::invalid_argument("WorkflowExecutionOptions is required"))?;
    check_mask(&mask.paths)?;
    validate::no_time_skipping(options.time_skipping_config.as_ref().filter(|sent| **sent != Default::default()))?;
    validate::priority(options.priority.as_ref())
}
