//! Describes one workflow.

use everstep_reads::requests::DescribeRun;
use proto::temporal::api::workflowservice::v1::{DescribeWorkflowExecutionRequest, DescribeWorkflowExecutionResponse};

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::Frontend;
use crate::validate;

pub async fn describe(
    frontend: &Frontend,
    call: Call<DescribeWorkflowExecutionRequest>,
) -> Result<DescribeWorkflowExecutionResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let execution = validate::execution(call.message.execution.as_ref(), &frontend.settings(&namespace).limits)?;
    let read = DescribeRun {
        namespace_id: namespace.id.clone(),
        workflow_id: execution.workflow_id.clone(),
        run_id: execution.run_id.clone(),
        with_signals: frontend.settings(&namespace).features.signal_request_ids,
    };
    super::archive::read(frontend, (&call, &namespace), (&execution.workflow_id, &execution.run_id), read).await
}
