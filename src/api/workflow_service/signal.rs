//! Signals workflows.

use everstep_base::nexus::links;
use everstep_cluster::{Consistency, Target};
use everstep_reads::requests::GetRun;
use proto::temporal::api::workflowservice::v1::{SignalWorkflowExecutionRequest, SignalWorkflowExecutionResponse};
use statemachine::op::SignalWorkflow;
use statemachine::op::op::Kind;

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, namespace_metadata};
use crate::validate;

pub async fn signal(
    frontend: &Frontend,
    mut call: Call<SignalWorkflowExecutionRequest>,
) -> Result<SignalWorkflowExecutionResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let limits = &frontend.settings(&namespace).limits;
    let request = &mut call.message;
    let workflow_id = validate::execution(request.workflow_execution.as_ref(), &frontend.settings(&namespace).limits)?
        .workflow_id
        .clone();
    validate::required("SignalName", &request.signal_name)?;
    validate::request_id(&mut request.request_id)?;
    validate::length("Identity", &request.identity)?;
    validate::links(&request.links, limits)?;
    validate::blob(request.input.as_ref(), limits)?;
    validate::blob(request.header.as_ref(), limits)?;
    let deadline = call.until(CALL_TIMEOUT);
    let request_id = call.message.request_id.clone();
    let has_links = frontend.settings(&namespace).features.signal_request_ids && !call.message.links.is_empty();
    let run_id = call.message.workflow_execution.as_ref().map(|named| named.run_id.clone()).unwrap_or_default();
    let op = SignalWorkflow { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    let done = frontend.propose(&namespace.id, &workflow_id, Kind::SignalWorkflow(op), deadline).await?;
    // Finding the run takes a read, so only a caller that has sent links, such as a Nexus handler, gets one back.
    // The link names the request id, so it leads nowhere unless descriptions list those.
    if !has_links {
        return Ok(SignalWorkflowExecutionResponse::default());
    }
    let read = GetRun { namespace_id: namespace.id.clone(), workflow_id: workflow_id.clone(), run_id };
    let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: &workflow_id };
    let found = frontend
        .router
        .fetch(target, read, Consistency::After { shard: done.shard, index: done.index }, deadline)
        .await;
    let run = found.ok().and_then(|found| found.run);
    let link = run.map(|run| links::to_signal(&run.namespace, &workflow_id, &run.run_id, request_id));
    Ok(SignalWorkflowExecutionResponse { link })
}
