//! Starts workflows.

use everstep_cluster::Queries;
use proto::temporal::api::workflowservice::v1::{
    SignalWithStartWorkflowExecutionRequest, SignalWithStartWorkflowExecutionResponse, StartWorkflowExecutionRequest,
    StartWorkflowExecutionResponse,
};
use statemachine::op::op::Kind;
use statemachine::op::{answer, SignalWithStart, StartWorkflow};
use tokio::time::Instant;

use super::assemble;
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{namespace_metadata, require_registered, Done, Frontend, CALL_TIMEOUT};
use crate::stored_usage::require_room;
use crate::{search_attributes, validate};

pub async fn start(
    frontend: &Frontend,
    mut call: Call<StartWorkflowExecutionRequest>,
) -> Result<StartWorkflowExecutionResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let _admitted = frontend.admission.admit(&namespace.id, Instant::now())?;
    require_registered(&namespace)?;
    require_room(frontend, &namespace).await?;
    validate::start(
        &mut call.message,
        &frontend.config.limits,
        &frontend.config.callbacks,
        frontend.router.directory.format(),
    )?;
    let metadata = namespace_metadata(&namespace);
    search_attributes::prepare(&mut call.message.search_attributes, &metadata)?;
    call.message.request_eager_execution &= frontend.config.features.eager_workflow_start;
    let deadline = call.until(CALL_TIMEOUT);
    let workflow_id = call.message.workflow_id.clone();
    let op = StartWorkflow { namespace: Some(metadata), request: Some(call.message) };
    let done = frontend.propose(&namespace.id, &workflow_id, Kind::StartWorkflow(op), deadline).await?;
    let Done { shard, index, answer: answer::Kind::StartWorkflow(answer), .. } = done else {
        return Err(ApiError::Internal("unexpected answer to StartWorkflow"));
    };
    let eager_workflow_task = match answer.eager_task {
        Some(task) => {
            let rows = frontend.read_after(shard, index, deadline).await?;
            Some(assemble::workflow_task(frontend, &rows, *task, Queries::new(), assemble::Events::AsQueued)?)
        }
        None => None,
    };
    Ok(StartWorkflowExecutionResponse {
        run_id: answer.run_id,
        first_execution_run_id: answer.first_run_id,
        started: answer.started,
        status: answer.status,
        eager_workflow_task,
        link: answer.link,
    })
}

pub async fn signal_with_start(
    frontend: &Frontend,
    mut call: Call<SignalWithStartWorkflowExecutionRequest>,
) -> Result<SignalWithStartWorkflowExecutionResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let _admitted = frontend.admission.admit(&namespace.id, Instant::now())?;
    require_registered(&namespace)?;
    require_room(frontend, &namespace).await?;
    validate::signal_with_start(&mut call.message, &frontend.config.limits, frontend.router.directory.format())?;
    let metadata = namespace_metadata(&namespace);
    search_attributes::prepare(&mut call.message.search_attributes, &metadata)?;
    let deadline = call.until(CALL_TIMEOUT);
    let workflow_id = call.message.workflow_id.clone();
    let linked = (frontend.config.features.signal_request_ids && !call.message.links.is_empty())
        .then(|| (call.message.namespace.clone(), call.message.request_id.clone()));
    let op = SignalWithStart { namespace: Some(metadata), request: Some(call.message) };
    let done = frontend.propose(&namespace.id, &workflow_id, Kind::SignalWithStart(op), deadline).await?;
    let answer::Kind::StartWorkflow(answer) = done.answer else {
        return Err(ApiError::Internal("unexpected answer to SignalWithStart"));
    };
    Ok(SignalWithStartWorkflowExecutionResponse {
        signal_link: linked.map(|(namespace, id)| {
            everstep_base::nexus::links::to_signal(&namespace, &workflow_id, &answer.run_id, id)
        }),
        run_id: answer.run_id,
        first_execution_run_id: answer.first_run_id,
        started: answer.started,
    })
}
