//! Starts workflows.

use everstep_cluster::Queries;
use proto::temporal::api::workflowservice::v1::{
    SignalWithStartWorkflowExecutionRequest, SignalWithStartWorkflowExecutionResponse, StartWorkflowExecutionRequest,
    StartWorkflowExecutionResponse,
};
use statemachine::op::op::Kind;
use statemachine::op::{SignalWithStart, StartWorkflow, answer};
use statemachine::{Reject, state};
use tokio::time::Instant;

use super::assemble;
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Done, Frontend, Namespace, namespace_metadata, require_registered};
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
    super::nexus_task::shorten_own_callbacks(frontend, &mut call.message.completion_callbacks);
    validate::start(&mut call.message, &frontend.settings(&namespace), frontend.router.directory.format())?;
    let metadata = namespace_metadata(&namespace);
    search_attributes::prepare(&mut call.message.search_attributes, &metadata, &frontend.settings(&namespace))?;
    call.message.request_eager_execution &= frontend.settings(&namespace).features.eager_workflow_start;
    let deadline = call.until(CALL_TIMEOUT);
    let workflow_id = call.message.workflow_id.clone();
    let op = StartWorkflow { namespace: Some(metadata), request: Some(call.message) };
    let done = frontend.propose(&namespace.id, &workflow_id, Kind::StartWorkflow(op), deadline).await?;
    let Done { shard, index, answer: answer::Kind::StartWorkflow(answer), .. } = done else {
        return Err(ApiError::Internal("unexpected answer to StartWorkflow"));
    };
    let eager_workflow_task = match answer.eager_task {
        Some(task) => Some(
            assemble::workflow_task(
                frontend,
                (shard, Some(index)),
                *task,
                Queries::new(),
                assemble::Events::AsQueued,
                deadline,
            )
            .await?,
        ),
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
    call: Call<SignalWithStartWorkflowExecutionRequest>,
) -> Result<SignalWithStartWorkflowExecutionResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    signal_with_start_in(frontend, &namespace, call.message, 0, deadline).await
}

pub(super) fn check_signal_with_start(
    frontend: &Frontend,
    namespace: &state::Namespace,
    request: &mut SignalWithStartWorkflowExecutionRequest,
) -> Result<(), Reject> {
    validate::signal_with_start(request, &frontend.settings(namespace), frontend.router.directory.format())?;
    search_attributes::prepare(
        &mut request.search_attributes,
        &namespace_metadata(namespace),
        &frontend.settings(namespace),
    )
}

/// `sent_since` is 0 for a client's request, and for a workflow's the time from which it may have been sent before.
pub(super) async fn signal_with_start_in(
    frontend: &Frontend,
    namespace: &Namespace,
    mut request: SignalWithStartWorkflowExecutionRequest,
    sent_since: i64,
    deadline: Instant,
) -> Result<SignalWithStartWorkflowExecutionResponse, ApiError> {
    let _admitted = frontend.admission.admit(&namespace.id, Instant::now())?;
    require_registered(namespace)?;
    require_room(frontend, namespace).await?;
    check_signal_with_start(frontend, namespace, &mut request)?;
    let workflow_id = request.workflow_id.clone();
    let linked = (frontend.settings(namespace).features.signal_request_ids && !request.links.is_empty())
        .then(|| (request.namespace.clone(), request.request_id.clone()));
    let op = SignalWithStart { namespace: Some(namespace_metadata(namespace)), request: Some(request), sent_since };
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
