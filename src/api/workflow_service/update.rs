//! Workflow updates. An op admits an update; the handler then reads it whenever the run changes, until the update
//! has reached the requested stage.

use everstep_base::config::Limits;
use everstep_cluster::{Consistency, Target};
use everstep_reads::requests::{GetUpdate, GetUpdateLink, UpdateProgress};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::UpdateWorkflowExecutionLifecycleStage as Stage;
use proto::temporal::api::errordetails::v1::PermissionDeniedFailure;
use proto::temporal::api::nexus::v1::PropagatedSerializationContext;
use proto::temporal::api::update::v1::{UpdateRef, WaitPolicy};
use proto::temporal::api::workflowservice::v1::{
    PollWorkflowExecutionUpdateRequest, PollWorkflowExecutionUpdateResponse, UpdateWorkflowExecutionRequest,
    UpdateWorkflowExecutionResponse,
};
use statemachine::Reject;
use statemachine::op::op::Kind;
use statemachine::op::{AdmitUpdate, UpdateAnswer, answer};
use statemachine::reject::code;
use tokio::time::Instant;

use super::archive::update_instead;
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Done, Frontend, Namespace, namespace_metadata};
use crate::quotas::LongPoll;
use crate::validate;

pub async fn update(
    frontend: &Frontend,
    mut call: Call<UpdateWorkflowExecutionRequest>,
) -> Result<UpdateWorkflowExecutionResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let _waiting = frontend.quotas.enter(&namespace, LongPoll::Update)?;
    let stage = prepare(&mut call.message, &frontend.settings(&namespace).limits)?;
    check_callbacks(frontend, &mut call.message)?;
    let caller = Caller::of(&call.message);
    let workflow_id =
        validate::execution(call.message.workflow_execution.as_ref(), &frontend.settings(&namespace).limits)?
            .workflow_id
            .clone();
    let end = WaitEnd::of(frontend, &namespace, &call);
    let deadline = call.until(CALL_TIMEOUT);
    let op = AdmitUpdate { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    let done = frontend.propose(&namespace.id, &workflow_id, Kind::AdmitUpdate(op), deadline).await?;
    let Done { shard, index, answer: answer::Kind::Update(admitted), .. } = done else {
        return Err(ApiError::Internal("unexpected answer to AdmitUpdate"));
    };
    let wanted = UpdateWait { namespace_id: &namespace.id, workflow_id: &workflow_id, stage, end };
    wait_for_admitted(frontend, (shard, index), &wanted, admitted, &caller).await
}

pub async fn poll(
    frontend: &Frontend,
    call: Call<PollWorkflowExecutionUpdateRequest>,
) -> Result<PollWorkflowExecutionUpdateResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let _waiting = frontend.quotas.enter(&namespace, LongPoll::UpdatePoll)?;
    let update = call.message.update_ref.as_ref();
    let update = update.ok_or_else(|| Reject::invalid_argument("UpdateRef is not set on request."))?;
    let execution = update.workflow_execution.clone().unwrap_or_default();
    if execution.workflow_id.is_empty() {
        return Err(Reject::invalid_argument("Can't load workflow execution.  WorkflowId not set.").into());
    }
    validate::execution(Some(&execution), &frontend.settings(&namespace).limits)?;
    let stage = stage_of(call.message.wait_policy.as_ref());
    let wanted = UpdateWait {
        namespace_id: &namespace.id,
        workflow_id: &execution.workflow_id,
        stage,
        end: WaitEnd::of(frontend, &namespace, &call),
    };
    let read = GetUpdate { is_admitted: false, ..wanted.read(&execution.run_id, &update.update_id) };
    let found = wait(frontend, &wanted, read.clone(), Consistency::Linearizable).await;
    let UpdateProgress { run_id, stage, outcome, serialization_context } = match found {
        Err(error) => Box::pin(update_instead(frontend, &namespace, &read, error, wanted.end.deadline)).await?,
        Ok(progress) => progress,
    };
    let update_ref = Some(reference(&execution.workflow_id, &run_id, &update.update_id));
    let propagated_nexus_serialization_context = serialization_context;
    Ok(PollWorkflowExecutionUpdateResponse { outcome, stage, update_ref, propagated_nexus_serialization_context })
}

/// Checks the parts of an update that a Nexus handler adds.
pub(super) fn check_callbacks(frontend: &Frontend, request: &mut UpdateWorkflowExecutionRequest) -> Result<(), Reject> {
    let update = request.request.get_or_insert_default();
    if update.completion_callbacks.is_empty() && update.links.is_empty() {
        return Ok(());
    }
    frontend
        .router
        .directory
        .require("callbacks and links of updates", statemachine::Rule::Nexus)
        .map_err(Reject::failed_precondition)?;
    validate::length("RequestId", &update.request_id)?;
    super::nexus_task::shorten_own_callbacks(frontend, &mut update.completion_callbacks);
    validate::callbacks(&mut update.completion_callbacks, &frontend.config.callbacks.allowed_addresses)
}

/// What the response to an update needs of its request, if a Nexus handler has sent that.
pub(super) struct Caller {
    /// Finding the link takes a read, so only a request with links or callbacks gets one.
    linked_request_id: Option<String>,
    serialization_context: Option<PropagatedSerializationContext>,
}

impl Caller {
    pub(super) fn of(request: &UpdateWorkflowExecutionRequest) -> Self {
        let update = request.request.as_ref();
        let linked = update.filter(|it| !it.completion_callbacks.is_empty() || !it.links.is_empty());
        Self {
            linked_request_id: linked.map(|it| it.request_id.clone()),
            serialization_context: update.and_then(|it| it.propagated_nexus_serialization_context.clone()),
        }
    }
}

/// Checks an update and fills in defaults. Returns the stage to wait for.
pub fn prepare(request: &mut UpdateWorkflowExecutionRequest, limits: &Limits) -> Result<Stage, Reject> {
    validate::execution(request.workflow_execution.as_ref(), limits)?;
    let update = request.request.get_or_insert_default();
    let unset = |what: &str| Reject::invalid_argument(format!("{what} is not set on request."));
    let meta = update.meta.as_mut().ok_or_else(|| unset("Update meta"))?;
    validate::length("UpdateId", &meta.update_id)?;
    if meta.update_id.is_empty() {
        meta.update_id = uuid::Uuid::new_v4().to_string();
    }
    let input = update.input.as_ref().ok_or_else(|| unset("Update input"))?;
    if input.name.is_empty() {
        return Err(unset("Update name"));
    }
    validate::blob(input.args.as_ref(), limits)?;
    validate::links(update.links.iter().chain(update.completion_callbacks.iter().flat_map(|one| &one.links)), limits)?;
    match stage_of(request.wait_policy.as_ref()) {
        Stage::Unspecified => Ok(Stage::Completed),
        Stage::Admitted => {
            let why = "UpdateWorkflowExecution issued asynchronously and waiting on update admitted is not supported.";
            Err(Reject::with_detail(code::PERMISSION_DENIED, why, &PermissionDeniedFailure::default()))
        }
        stage => Ok(stage),
    }
}

fn stage_of(policy: Option<&WaitPolicy>) -> Stage {
    policy.map(WaitPolicy::lifecycle_stage).unwrap_or_default()
}

/// When the wait for an update ends, and whether the client's deadline is the cause. At the server's own timeout, the
/// response reports the stage reached so far, and SDKs poll again. At the client's deadline the response must be an
/// error instead, or SDKs would keep polling.
#[derive(Debug, Clone, Copy)]
pub(super) struct WaitEnd {
    at: Instant,
    by_client: bool,
    /// The deadline of the first read.
    deadline: Instant,
}

impl WaitEnd {
    pub(super) fn of<T>(frontend: &Frontend, namespace: &Namespace, call: &Call<T>) -> Self {
        let server_end = Instant::now() + frontend.settings(namespace).frontend.history_poll_timeout;
        let deadline = call.until(CALL_TIMEOUT);
        match call.deadline.filter(|deadline| *deadline <= server_end) {
            Some(at) => Self { at, by_client: true, deadline },
            None => Self { at: server_end, by_client: false, deadline },
        }
    }

    fn has_passed(self) -> bool {
        Instant::now() >= self.at
    }
}

/// Update stage to wait for, and the end of the wait.
pub(super) struct UpdateWait<'w> {
    pub namespace_id: &'w str,
    pub workflow_id: &'w str,
    pub stage: Stage,
    pub end: WaitEnd,
}

impl UpdateWait<'_> {
    fn target(&self) -> Target<'_> {
        Target::Workflow { namespace_id: self.namespace_id, workflow_id: self.workflow_id }
    }

    fn read(&self, run_id: &str, update_id: &str) -> GetUpdate {
        let (namespace_id, workflow_id) = (self.namespace_id.into(), self.workflow_id.into());
        GetUpdate { namespace_id, workflow_id, run_id: run_id.into(), update_id: update_id.into(), is_admitted: true }
    }
}

/// Waits until the update that the log entry `index` has admitted reaches the wanted stage.
pub(super) async fn wait_for_admitted(
    frontend: &Frontend,
    (shard, index): (u32, u64),
    wanted: &UpdateWait<'_>,
    admitted: UpdateAnswer,
    caller: &Caller,
) -> Result<UpdateWorkflowExecutionResponse, ApiError> {
    let read = wanted.read(&admitted.run_id, &admitted.update_id);
    let UpdateProgress { run_id, stage, outcome, serialization_context } =
        wait(frontend, wanted, read.clone(), Consistency::After { shard, index }).await?;
    let mut link = None;
    if let Some(request_id) = caller.linked_request_id.clone() {
        let read = GetUpdateLink { update: Some(read), request_id, has_outcome: outcome.is_some() };
        let deadline = wanted.end.at.max(wanted.end.deadline);
        link = Some(frontend.router.fetch(wanted.target(), read, Consistency::Monotonic, deadline).await?);
    }
    Ok(UpdateWorkflowExecutionResponse {
        update_ref: Some(reference(wanted.workflow_id, &run_id, &admitted.update_id)),
        outcome,
        stage,
        link,
        // A rejected update has no event that would keep its context.
        propagated_nexus_serialization_context: serialization_context.or_else(|| caller.serialization_context.clone()),
    })
}

async fn wait(
    frontend: &Frontend,
    wanted: &UpdateWait<'_>,
    first: GetUpdate,
    consistency: Consistency,
) -> Result<UpdateProgress, ApiError> {
    let (target, end, update_id, mut watch) = (wanted.target(), wanted.end, first.update_id.clone(), None);
    let mut progress = frontend.router.fetch(target, first, consistency, end.deadline).await?;
    while !is_reached(progress.stage(), wanted.stage) {
        if !frontend.await_change(target, &progress.run_id, &mut watch, end.at).await {
            return if end.by_client && end.has_passed() { Err(ApiError::DeadlineExceeded) } else { Ok(progress) };
        }
        let read = wanted.read(&progress.run_id, &update_id);
        progress = frontend.router.fetch(target, read, Consistency::Monotonic, end.at.max(end.deadline)).await?;
    }
    Ok(progress)
}

fn is_reached(stage: Stage, wanted: Stage) -> bool {
    stage >= wanted
}

fn reference(workflow_id: &str, run_id: &str, update_id: &str) -> UpdateRef {
    let execution = WorkflowExecution { workflow_id: workflow_id.to_owned(), run_id: run_id.to_owned() };
    UpdateRef { workflow_execution: Some(execution), update_id: update_id.to_owned() }
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::Link;
    use proto::temporal::api::update::v1::{Input, Meta, Request};

    use super::*;

    fn refusal(change: impl FnOnce(&mut UpdateWorkflowExecutionRequest)) -> String {
        let execution = WorkflowExecution { workflow_id: "w".into(), run_id: String::new() };
        let input = Input { name: "change".into(), ..Default::default() };
        let mut request = UpdateWorkflowExecutionRequest {
            workflow_execution: Some(execution),
            request: Some(Request { meta: Some(Meta::default()), input: Some(input), ..Default::default() }),
            ..Default::default()
        };
        change(&mut request);
        prepare(&mut request, &Limits::default()).map_or_else(|reject| reject.message().to_owned(), |_| "ok".into())
    }

    #[test]
    fn required_fields_of_an_update() {
        assert_eq!(refusal(|_| ()), "ok");
        assert_eq!(refusal(|r| r.request = None), "Update meta is not set on request.");
        let update = |meta, input| Some(Request { meta, input, ..Default::default() });
        assert_eq!(refusal(|r| r.request = update(Some(Meta::default()), None)), "Update input is not set on request.");
        let nameless = update(Some(Meta::default()), Some(Input::default()));
        assert_eq!(refusal(|r| r.request = nameless), "Update name is not set on request.");
        let linked = |request: &mut UpdateWorkflowExecutionRequest| {
            request.request.get_or_insert_default().links.push(Link::default());
        };
        assert_eq!(refusal(linked), "unsupported link variant");
    }

    #[test]
    fn stages_are_reached_in_order() {
        assert!(is_reached(Stage::Admitted, Stage::Unspecified));
        assert!(!is_reached(Stage::Admitted, Stage::Accepted));
        assert!(is_reached(Stage::Accepted, Stage::Accepted) && is_reached(Stage::Completed, Stage::Accepted));
        assert!(!is_reached(Stage::Accepted, Stage::Completed) && is_reached(Stage::Completed, Stage::Completed));
    }
}
