//! Describes one workflow.

use proto::temporal::api::workflowservice::v1::{DescribeWorkflowExecutionRequest, DescribeWorkflowExecutionResponse};

use crate::api::call::Call;
use crate::api::errors::ApiError;
use crate::api::frontend::{Frontend, CALL_TIMEOUT};
use crate::api::validate;
use crate::reads;

pub async fn describe(
    frontend: &Frontend,
    call: Call<DescribeWorkflowExecutionRequest>,
) -> Result<DescribeWorkflowExecutionResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let execution = validate::execution(call.message.execution.as_ref())?;
    let rows = frontend.read(&namespace.id, &execution.workflow_id, call.until(CALL_TIMEOUT)).await?;
    let now = crate::cluster::now();
    let mut described =
        reads::describe::describe(&rows, &namespace.id, &execution.workflow_id, &execution.run_id, now)?;
    if frontend.config.features.signal_request_ids {
        reads::describe::add_signals(&rows, &namespace.id, &mut described)?;
    }
    Ok(described)
}
