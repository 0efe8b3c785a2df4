//! Describes one workflow.

use everstep_reads as reads;
use proto::temporal::api::workflowservice::v1::{DescribeWorkflowExecutionRequest, DescribeWorkflowExecutionResponse};

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{Frontend, CALL_TIMEOUT};
use crate::validate;

pub async fn describe(
    frontend: &Frontend,
    call: Call<DescribeWorkflowExecutionRequest>,
) -> Result<DescribeWorkflowExecutionResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let execution = validate::execution(call.message.execution.as_ref())?;
    let rows = frontend.read(&namespace.id, &execution.workflow_id, call.until(CALL_TIMEOUT)).await?;
    let now = everstep_base::clock::now();
    let mut described =
        reads::describe::describe(&rows, &namespace.id, &execution.workflow_id, &execution.run_id, now)?;
    if frontend.config.features.signal_request_ids {
        reads::describe::add_signals(&rows, &namespace.id, &mut described)?;
    }
    Ok(described)
}
