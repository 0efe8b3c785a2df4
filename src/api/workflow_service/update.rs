//! Workflow updates. An op admits an update; the handler then reads this node's rows whenever the run changes, until the update
//! has reached the requested stage.

use everstep_base::config::Limits;
use everstep_base::nexus::links;
use everstep_cluster::Target;
use everstep_raft::ReadView;
use everstep_reads as reads;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::UpdateWorkflowExecutionLifecycleStage as Stage;
use proto::temporal::api::errordetails::v1::PermissionDeniedFailure;
use proto::temporal::api::update::v1::{Outcome, UpdateRef, WaitPolicy};
use proto::temporal::api::workflowservice::v1::{
    PollWorkflowExecutionUpdateRequest, PollWorkflowExecutionUpdateResponse, UpdateWorkflowExecutionRequest,
    UpdateWorkflowExecutionResponse,
};
use statemachine::op::op::Kind;
use statemachine::op::{answer, AdmitUpdate, UpdateAnswer};
use statemachine::reject::code;
use statemachine::tables::RunKey;
use statemachine::update::outcome::{self, Progress};
use statemachine::{state, Reject};
use tokio::time::{timeout_at, Instant};

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{namespace_metadata, Done, Frontend, CALL_TIMEOUT};
use crate::quotas::LongPoll;
use crate::validate;

pub async fn update(
    frontend: &Frontend,
    mut call: Call<UpdateWorkflowExecutionRequest>,
) -> Result<UpdateWorkflowExecutionResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let _waiting = frontend.quotas.enter(&namespace, LongPoll::Update)?;
    let stage = prepare(&mut call.message, &frontend.config.limits)?;
    let is_linked = check_callbacks(frontend, &mut call.message)?;
    let request_id = call.message.request.as_ref().map(|update| update.request_id.clone()).unwrap_or_default();
    let workflow_id = validate::execution(call.message.workflow_execution.as_ref())?.workflow_id.clone();
    let end = WaitEnd::of(frontend, &call);
    let deadline = call.until(CALL_TIMEOUT);
    let op = AdmitUpdate { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    let done = frontend.propose(&namespace.id, &workflow_id, Kind::AdmitUpdate(op), deadline).await?;
    let Done { shard, index, answer: answer::Kind::Update(admitted), .. } = done else {
        return Err(ApiError::Internal("unexpected answer to AdmitUpdate"));
    };
    let rows = frontend.read_after(shard, index, deadline).await?;
    let wanted = UpdateWait { namespace_id: &namespace.id, workflow_id: &workflow_id, stage, end };
    let mut response = wait_for_admitted(frontend, rows, &wanted, admitted.clone()).await?;
    if let Some(rows) = is_linked.then(|| frontend.router.directory.local(shard)).flatten() {
        let (key, run) = reads::describe::resolve(&rows, &namespace.id, &workflow_id, &admitted.run_id)?;
        let update = statemachine::tables::update(&rows, key, &admitted.update_id)?.unwrap_or_default();
        response.link = Some(match update.accepted_event_id {
            0 if response.outcome.is_some() => links::to_rejected_update(&run),
            _ if request_id.is_empty() => links::to_update(&run, &update),
            _ => links::to_update_request(&run, request_id),
        });
    }
    Ok(response)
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
    validate::execution(Some(&execution))?;
    let stage = stage_of(call.message.wait_policy.as_ref());
    let deadline = call.until(CALL_TIMEOUT);
    let rows = frontend.read(&namespace.id, &execution.workflow_id, deadline).await?;
    let (key, run) = reads::describe::resolve(&rows, &namespace.id, &execution.workflow_id, &execution.run_id)?;
    let now = outcome::look_up(&rows, key, &run, &update.update_id)?;
    let wanted = UpdateWait {
        namespace_id: &namespace.id,
        workflow_id: &execution.workflow_id,
        stage,
        end: WaitEnd::of(frontend, &call),
    };
    let progress = match is_reached(&now, stage) {
        true => now,
        false => wait(frontend, rows, &wanted, &run.run_id, &update.update_id).await?,
    };
    let (stage, outcome) = stage_and_outcome(progress);
    let update_ref = Some(reference(&execution.workflow_id, &run.run_id, &update.update_id));
    Ok(PollWorkflowExecutionUpdateResponse { outcome, stage: stage as i32, update_ref, ..Default::default() })
}

/// Checks the parts of an update that a Nexus handler adds. Returns whether there are any.
pub(super) fn check_callbacks(
    frontend: &Frontend,
    request: &mut UpdateWorkflowExecutionRequest,
) -> Result<bool, Reject> {
    let update = request.request.get_or_insert_default();
    if update.completion_callbacks.is_empty() && update.links.is_empty() {
        return Ok(false);
    }
    frontend
        .router
        .directory
        .require("callbacks and links of updates", statemachine::Rule::Nexus)
        .map_err(Reject::failed_precondition)?;
    validate::length("RequestId", &update.request_id)?;
    super::nexus_task::shorten_own_callbacks(frontend, &mut update.completion_callbacks);
    validate::callbacks(&mut update.completion_callbacks, &frontend.config.callbacks.allowed_addresses)?;
    Ok(true)
}

/// Checks an update and fills in defaults. Returns the stage to wait for.
pub fn prepare(request: &mut UpdateWorkflowExecutionRequest, limits: &Limits) -> Result<Stage, Reject> {
    validate::execution(request.workflow_execution.as_ref())?;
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
}

impl WaitEnd {
    pub(super) fn of<T>(frontend: &Frontend, call: &Call<T>) -> Self {
        let server_end = Instant::now() + frontend.config.frontend.history_poll_timeout;
        match call.deadline.filter(|deadline| *deadline <= server_end) {
            Some(at) => Self { at, by_client: true },
            None => Self { at: server_end, by_client: false },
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

/// Waits until an admitted update reaches the wanted stage. `rows` must include the log entry that admitted it.
pub(super) async fn wait_for_admitted(
    frontend: &Frontend,
    rows: ReadView,
    wanted: &UpdateWait<'_>,
    admitted: UpdateAnswer,
) -> Result<UpdateWorkflowExecutionResponse, ApiError> {
    let UpdateAnswer { run_id, update_id, .. } = admitted;
    let (stage, outcome) = stage_and_outcome(wait(frontend, rows, wanted, &run_id, &update_id).await?);
    let update_ref = Some(reference(wanted.workflow_id, &run_id, &update_id));
    Ok(UpdateWorkflowExecutionResponse { update_ref, outcome, stage: stage as i32, ..Default::default() })
}

async fn wait(
    frontend: &Frontend,
    mut rows: ReadView,
    wanted: &UpdateWait<'_>,
    run_id: &str,
    update_id: &str,
) -> Result<Progress, ApiError> {
    let target = Target::Workflow { namespace_id: wanted.namespace_id, workflow_id: wanted.workflow_id };
    let shard = frontend.router.directory.shard_of(target);
    let key = RunKey::new(wanted.namespace_id, wanted.workflow_id, run_id);
    let key = key.ok_or(ApiError::Internal("the run id of an update is not a UUID"))?;
    let mut watch = None;
    loop {
        let run = run(&rows, wanted, run_id)?;
        let progress = outcome::of_admitted(&rows, key, &run, update_id)?;
        drop(rows);
        if is_reached(&progress, wanted.stage) {
            return Ok(progress);
        }
        match &mut watch {
            // Start watching the run and then read it again, so that a change just before the watch began is not
            // missed.
            None => watch = Some(frontend.watch(wanted.namespace_id, wanted.workflow_id, run_id)),
            Some(watch) => {
                let draining = frontend.server.draining();
                let over = tokio::select! {
                    waited = timeout_at(wanted.end.at, watch.changed()) => waited.is_err() || wanted.end.has_passed(),
                    // This node is shutting down: end the long poll, so that the client retries on another node.
                    () = draining.wait() => true,
                };
                if over && wanted.end.by_client && wanted.end.has_passed() {
                    return Err(ApiError::DeadlineExceeded);
                }
                if over {
                    return Ok(progress);
                }
            }
        }
        let local = frontend.router.directory.local(shard);
        rows = local.ok_or_else(|| ApiError::Unavailable(format!("shard {shard} is not on this node")))?;
    }
}

fn run(rows: &ReadView, wanted: &UpdateWait<'_>, run_id: &str) -> Result<Box<state::Run>, ApiError> {
    Ok(reads::describe::resolve(rows, wanted.namespace_id, wanted.workflow_id, run_id)?.1)
}

fn is_reached(progress: &Progress, stage: Stage) -> bool {
    match stage {
        Stage::Unspecified | Stage::Admitted => true,
        Stage::Accepted => *progress != Progress::Admitted,
        Stage::Completed => matches!(progress, Progress::Done(_)),
    }
}

fn stage_and_outcome(progress: Progress) -> (Stage, Option<Outcome>) {
    match progress {
        Progress::Admitted => (Stage::Admitted, None),
        Progress::Accepted => (Stage::Accepted, None),
        Progress::Done(outcome) => (Stage::Completed, Some(outcome)),
    }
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
        let done = Progress::Done(Outcome::default());
        assert!(is_reached(&Progress::Admitted, Stage::Unspecified));
        assert!(!is_reached(&Progress::Admitted, Stage::Accepted));
        assert!(is_reached(&Progress::Accepted, Stage::Accepted) && is_reached(&done, Stage::Accepted));
        assert!(!is_reached(&Progress::Accepted, Stage::Completed) && is_reached(&done, Stage::Completed));
    }
}
