//! Resets workflows.

use everstep_base::config::Limits;
use everstep_reads::describe::LatestRun;
use proto::temporal::api::workflow::v1::PostResetOperation;
use proto::temporal::api::workflow::v1::post_reset_operation::Variant;
use proto::temporal::api::workflowservice::v1::{ResetWorkflowExecutionRequest, ResetWorkflowExecutionResponse};
use statemachine::Reject;
use statemachine::op::op::Kind;
use statemachine::op::{ResetWorkflow, answer};

use super::workflow_options;
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, namespace_metadata};
use crate::validate;

pub async fn reset(
    frontend: &Frontend,
    call: Call<ResetWorkflowExecutionRequest>,
) -> Result<ResetWorkflowExecutionResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let request = &call.message;
    let run = validate::execution(request.workflow_execution.as_ref(), &frontend.settings(&namespace).limits)?.clone();
    // Unlike most RPCs, a reset requires the client to send a request id.
    validate::required("RequestId", &request.request_id)?;
    validate::length("Identity", &request.identity)?;
    check_operations(&request.post_reset_operations, &frontend.settings(&namespace).limits)?;
    let deadline = call.until(CALL_TIMEOUT);
    let latest_run_id = call.extensions.get().map(|LatestRun(id)| id.clone()).unwrap_or_default();
    let op = ResetWorkflow {
        latest_run_id,
        namespace: Some(namespace_metadata(&namespace)),
        request: Some(call.message),
        asks_failed_children: false,
    };
    let done = frontend.propose(&namespace.id, &run.workflow_id, Kind::ResetWorkflow(op), deadline).await?;
    match done.answer {
        answer::Kind::ResetWorkflow(made) => Ok(ResetWorkflowExecutionResponse { run_id: made.run_id }),
        _ => Err(ApiError::Internal("unexpected answer to ResetWorkflow")),
    }
}

/// Validates the post-reset operations of a single reset or a batch reset.
pub fn check_operations(operations: &[PostResetOperation], limits: &Limits) -> Result<(), Reject> {
    for operation in operations {
        match &operation.variant {
            Some(Variant::UpdateWorkflowOptions(wanted)) => {
                workflow_options::check(wanted.workflow_execution_options.as_ref(), wanted.update_mask.as_ref())?;
            }
            Some(Variant::SignalWorkflow(wanted)) => {
                validate::required("SignalName", &wanted.signal_name)?;
                validate::links(&wanted.links, limits)?;
                validate::blob(wanted.input.as_ref(), limits)?;
                validate::blob(wanted.header.as_ref(), limits)?;
            }
            None => {} // The state machine refuses it as an unknown operation.
        }
    }
    Ok(())
}
