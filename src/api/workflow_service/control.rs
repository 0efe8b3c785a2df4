//! Cancels, terminates and deletes workflows, and resets their sticky task queue.

use everstep_reads::requests::{GetQuarantines, GetRun};
use proto::temporal::api::workflowservice::v1::{
    DeleteWorkflowExecutionRequest, DeleteWorkflowExecutionResponse, RequestCancelWorkflowExecutionRequest,
    RequestCancelWorkflowExecutionResponse, ResetStickyTaskQueueRequest, ResetStickyTaskQueueResponse,
    TerminateWorkflowExecutionRequest, TerminateWorkflowExecutionResponse,
};
use statemachine::op::op::Kind;
use statemachine::op::{DeleteWorkflow, RequestCancelWorkflow, ResetSticky, TerminateWorkflow};
use statemachine::quarantine::Subject;
use statemachine::reject::code;
use statemachine::tables;

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, namespace_metadata};
use crate::validate;

pub async fn request_cancel(
    frontend: &Frontend,
    mut call: Call<RequestCancelWorkflowExecutionRequest>,
) -> Result<RequestCancelWorkflowExecutionResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let request = &mut call.message;
    let workflow_id = validate::execution(request.workflow_execution.as_ref(), &frontend.settings(&namespace).limits)?
        .workflow_id
        .clone();
    validate::request_id(&mut request.request_id)?;
    validate::length("Identity", &request.identity)?;
    validate::links(&request.links, &frontend.settings(&namespace).limits)?;
    let deadline = call.until(CALL_TIMEOUT);
    let op = RequestCancelWorkflow { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    frontend.propose(&namespace.id, &workflow_id, Kind::RequestCancelWorkflow(op), deadline).await?;
    Ok(RequestCancelWorkflowExecutionResponse {})
}

pub async fn terminate(
    frontend: &Frontend,
    call: Call<TerminateWorkflowExecutionRequest>,
) -> Result<TerminateWorkflowExecutionResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let request = &call.message;
    let workflow_id = validate::execution(request.workflow_execution.as_ref(), &frontend.settings(&namespace).limits)?
        .workflow_id
        .clone();
    validate::length("Identity", &request.identity)?;
    validate::links(&request.links, &frontend.settings(&namespace).limits)?;
    validate::blob(request.details.as_ref(), &frontend.settings(&namespace).limits)?;
    let deadline = call.until(CALL_TIMEOUT);
    let op = TerminateWorkflow { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    frontend.propose(&namespace.id, &workflow_id, Kind::TerminateWorkflow(op), deadline).await?;
    Ok(TerminateWorkflowExecutionResponse {})
}

pub async fn delete(
    frontend: &Frontend,
    call: Call<DeleteWorkflowExecutionRequest>,
) -> Result<DeleteWorkflowExecutionResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let execution =
        validate::execution(call.message.workflow_execution.as_ref(), &frontend.settings(&namespace).limits)?;
    let (workflow_id, deadline) = (&execution.workflow_id, call.until(CALL_TIMEOUT));
    // Resolve the run id before proposing. A deletion leaves no record behind, so a retried op without a run id could
    // delete the workflow's next run.
    let read = GetRun {
        namespace_id: namespace.id.clone(),
        workflow_id: workflow_id.clone(),
        run_id: execution.run_id.clone(),
    };
    let run_id = match frontend.read(&namespace.id, workflow_id, read, deadline).await {
        Ok(found) => found.run.unwrap_or_default().run_id,
        // A workflow id can be quarantined without having a run. Propose the deletion with the nil run id, which
        // matches no run.
        Err(error @ ApiError::Reject(_)) if execution.run_id.is_empty() => {
            let subjects =
                vec![Subject { namespace_id: namespace.id.clone(), id: workflow_id.clone(), ..Default::default() }];
            let found = frontend.read(&namespace.id, workflow_id, GetQuarantines { subjects }, deadline).await?;
            if found.rows.is_empty() {
                return Err(error);
            }
            tables::id_text(&[0; 16])
        }
        Err(error) => return Err(error),
    };
    let op =
        DeleteWorkflow { namespace: Some(namespace_metadata(&namespace)), workflow_id: workflow_id.clone(), run_id };
    match frontend.propose(&namespace.id, workflow_id, Kind::DeleteWorkflow(op), deadline).await {
        // The run existed a moment ago, so an earlier attempt of this request, or a concurrent request, has deleted it.
        Err(ApiError::Reject(reject)) if reject.0.code == code::NOT_FOUND => {}
        done => drop(done?),
    }
    Ok(DeleteWorkflowExecutionResponse {})
}

pub async fn reset_sticky_task_queue(
    frontend: &Frontend,
    call: Call<ResetStickyTaskQueueRequest>,
) -> Result<ResetStickyTaskQueueResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let execution =
        validate::execution(call.message.execution.as_ref(), &frontend.settings(&namespace).limits)?.clone();
    let op = ResetSticky {
        namespace: Some(namespace_metadata(&namespace)),
        workflow_id: execution.workflow_id.clone(),
        run_id: execution.run_id,
        evicts: false,
    };
    frontend.propose(&namespace.id, &execution.workflow_id, Kind::ResetSticky(op), call.until(CALL_TIMEOUT)).await?;
    Ok(ResetStickyTaskQueueResponse {})
}
