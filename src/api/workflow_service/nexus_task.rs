//! Nexus tasks: workers' polls for them, and their replies. A task exists only in memory, on its way from the node that
//! waits for the reply; that node retries it.

use std::collections::{BTreeMap, BTreeSet};

use everstep_base::nexus::{self, failure, headers};
use everstep_base::token::{QueryRef, TokenKind, bad_task_token};
use everstep_effects::nexus::handlers::find_endpoint;
use everstep_effects::nexus::{SYSTEM_ENDPOINT, complete};
use everstep_matching::{PollRequest, Started, UnstartedTask};
use proto::everstep::nexus::v1::{CancelAccepted, Reply, Success, outcome, reply};
use proto::temporal::api::command::v1::{Command, command};
use proto::temporal::api::common::v1::{Callback, callback};
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::failure::v1::{Failure, NexusHandlerFailureInfo};
use proto::temporal::api::nexus::v1::start_operation_response::Variant as Start;
use proto::temporal::api::nexus::v1::{Failure as OlderFailure, response};
use proto::temporal::api::taskqueue::v1::PollerScalingDecision;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::nexus::endpoint::ENDPOINTS_MAX;
use statemachine::nexus::operation::TOKEN_BYTES_MAX;
use statemachine::op::Poller;
use statemachine::{Reject, Rule, TaskType, tables};
use tokio::time::Instant;

use super::poll::{self, Answer, Times};
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::Frontend;
use crate::quotas::LongPoll;
use crate::validate;

pub async fn poll(
    frontend: &Frontend,
    mut call: Call<service::PollNexusTaskQueueRequest>,
) -> Result<service::PollNexusTaskQueueResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let times = Times::of(&call, frontend.settings(&namespace).frontend.poll_timeout)?;
    super::worker::record(frontend, &namespace.id, std::mem::take(&mut call.message.worker_heartbeat))?;
    validate::length("Identity", &call.message.identity)?;
    validate::task_queue(&mut call.message.task_queue)?;
    #[expect(deprecated, reason = "older workers say their version so")]
    let poller = Poller {
        identity: call.message.identity.clone(),
        version: call.message.worker_version_capabilities.clone(),
        deployment: call.message.deployment_options.clone(),
        worker_instance_key: call.message.worker_instance_key.clone(),
        ..Default::default()
    };
    let request = PollRequest {
        queue: poll::key(&namespace, TaskType::Nexus, call.message.task_queue.as_ref()),
        sticky: false,
        normal_queue: String::new(),
        poller,
        max_tasks_per_second: None,
        deadline: times.poll,
    };
    // Nodes of an older version, which may be the queue's home, do not know this type of queue.
    if !frontend.has(Rule::Nexus) {
        let _waiting = frontend.quotas.enter(&namespace, LongPoll::NexusTasks)?;
        tokio::time::sleep_until(times.poll).await;
        return Ok(Default::default());
    }
    poll::wait(frontend, &namespace, request, &times, call.extensions.get()).await
}

impl Answer for service::PollNexusTaskQueueResponse {
    const TASK_TYPE: TaskType = TaskType::Nexus;
    const LONG_POLL: LongPoll = LongPoll::NexusTasks;

    async fn of_started(_: &Frontend, _: Started, _: Instant) -> Result<Option<Self>, ApiError> {
        Ok(None)
    }

    async fn of_unstarted(
        frontend: &Frontend,
        task: UnstartedTask,
        _: &Poller,
        _: Instant,
    ) -> Result<Option<Self>, ApiError> {
        let is_late = task.is_too_late(everstep_base::clock::now());
        let Some(request) = &task.query else { return Ok(None) };
        if is_late {
            frontend.matching.answer_too_late(request);
        }
        if is_late || !frontend.matching.claim_nexus_task(request.asking_node, request.id).await {
            task.refused();
            return Ok(None);
        }
        let task = task.done();
        let Some(mut waiting) = task.query else { return Ok(None) };
        let left = frontend.matching.time_until(waiting.deadline);
        let Some(mut request) = waiting.nexus.take().filter(|_| !left.is_zero()) else { return Ok(None) };
        request.header.insert(headers::REQUEST_TIMEOUT.into(), headers::format_duration(left));
        let asked = QueryRef { asking_node: waiting.asking_node, id: waiting.id };
        let task_token = frontend.query_token(TokenKind::NexusTask, &task.queue.namespace_id, &asked)?;
        Ok(Some(Self { task_token, request: Some(request), ..Default::default() }))
    }

    fn advise(&mut self, decision: Option<PollerScalingDecision>, _: u32) {
        self.poller_scaling_decision = decision;
    }
}

pub async fn completed(
    frontend: &Frontend,
    mut call: Call<service::RespondNexusTaskCompletedRequest>,
) -> Result<service::RespondNexusTaskCompletedResponse, ApiError> {
    let asked = open_token(frontend, &call, &call.message.namespace, &call.message.task_token).await?;
    let reply = match call.message.response.take().and_then(|response| response.variant) {
        Some(response::Variant::StartOperation(start)) => {
            start.variant.map(reply_to_start).transpose()?.unwrap_or_default()
        }
        Some(response::Variant::CancelOperation(_)) => nexus::reply(reply::Kind::CancelAccepted(CancelAccepted {})),
        None => Reply::default(),
    };
    pass_on(frontend, asked, reply).await?;
    Ok(service::RespondNexusTaskCompletedResponse {})
}

#[expect(deprecated, reason = "older SDKs send the older forms")]
fn reply_to_start(sent: Start) -> Result<Reply, Reject> {
    let ended = |kind| reply::Kind::Outcome(nexus::outcome(kind));
    let (kind, links) = match sent {
        Start::SyncSuccess(done) => (ended(outcome::Kind::Succeeded(Success { result: done.payload })), done.links),
        Start::AsyncSuccess(started) => {
            let token = if started.operation_token.is_empty() { started.operation_id } else { started.operation_token };
            let refusal = match token.len() {
                0 => "missing opration token in response".to_owned(),
                1..=TOKEN_BYTES_MAX => {
                    return Ok(Reply {
                        kind: Some(reply::Kind::OperationToken(token)),
                        links: started.links,
                        is_too_late: false,
                    });
                }
                length => format!("operation token length exceeds allowed limit ({length}/{TOKEN_BYTES_MAX})"),
            };
            return Err(Reject::invalid_argument(refusal));
        }
        Start::Failure(cause) if matches!(cause.failure_info, Some(FailureInfo::CanceledFailureInfo(_))) => {
            (ended(outcome::Kind::Canceled(cause)), Vec::new())
        }
        Start::Failure(cause) => (ended(outcome::Kind::Failed(cause)), Vec::new()),
        Start::OperationError(error) => {
            let outcome = failure::outcome_of(&error.operation_state, from_older(error.failure)?);
            (reply::Kind::Outcome(outcome.map_err(Reject::invalid_argument)?), Vec::new())
        }
    };
    Ok(Reply { links, ..nexus::reply(kind) })
}

fn from_older(sent: Option<OlderFailure>) -> Result<Failure, Reject> {
    failure::from_older(&sent.unwrap_or_default())
        .ok_or_else(|| Reject::invalid_argument("failure details must be JSON serializable"))
}

#[expect(deprecated, reason = "older SDKs send the older form")]
pub async fn failed(
    frontend: &Frontend,
    call: Call<service::RespondNexusTaskFailedRequest>,
) -> Result<service::RespondNexusTaskFailedResponse, ApiError> {
    let asked = open_token(frontend, &call, &call.message.namespace, &call.message.task_token).await?;
    let error = match (call.message.failure, call.message.error) {
        (Some(error), _) if failure::handler_error_type(&error).is_some() => error,
        (Some(_), _) => {
            let text = "request Failure must contain error or failure with NexusHandlerFailureInfo";
            return Err(Reject::invalid_argument(text).into());
        }
        (None, Some(older)) => {
            let info = NexusHandlerFailureInfo { r#type: older.error_type, retry_behavior: older.retry_behavior };
            let (failure_info, cause) = (Some(FailureInfo::NexusHandlerFailureInfo(info)), from_older(older.failure)?);
            Failure { failure_info, cause: Some(Box::new(cause)), ..Default::default() }
        }
        (None, None) => return Err(Reject::invalid_argument("request must contain error or failure").into()),
    };
    pass_on(frontend, asked, nexus::error(error)).await?;
    Ok(service::RespondNexusTaskFailedResponse {})
}

async fn open_token<T: proto::Message + prost::Name>(
    frontend: &Frontend,
    call: &Call<T>,
    namespace: &str,
    token: &[u8],
) -> Result<QueryRef, ApiError> {
    let namespace = frontend.namespace_of_task(call, namespace, TokenKind::NexusTask, token).await?;
    Ok(frontend.tokens()?.open(TokenKind::NexusTask, &namespace.id, token).map_err(bad_task_token)?)
}

async fn pass_on(frontend: &Frontend, asked: QueryRef, reply: Reply) -> Result<(), Reject> {
    match frontend.matching.complete_nexus_task(asked.asking_node, asked.id, reply).await {
        true => Ok(()),
        false => Err(Reject::not_found("Nexus task not found or already expired")),
    }
}

/// Returns the ids of the endpoints that a workflow task's commands name. The first unknown name fails the task, so the
/// names after it are not looked up.
pub(super) async fn endpoints_of(
    frontend: &Frontend,
    commands: &[Command],
    deadline: Instant,
) -> Result<BTreeMap<String, String>, ApiError> {
    let (mut ids, mut seen) = (BTreeMap::new(), BTreeSet::new());
    for command in commands {
        let Some(command::Attributes::ScheduleNexusOperationCommandAttributes(sent)) = &command.attributes else {
            continue;
        };
        if !seen.insert(&sent.endpoint) || seen.len() > ENDPOINTS_MAX {
            continue;
        }
        if sent.endpoint == SYSTEM_ENDPOINT && frontend.has(Rule::SystemEndpoint) {
            ids.insert(sent.endpoint.clone(), String::new());
            continue;
        }
        let found = find_endpoint(&frontend.router, |kv| tables::endpoint_named(kv, &sent.endpoint), deadline).await;
        let Some(endpoint) = found.map_err(|error| ApiError::Unavailable(error.message))? else { break };
        ids.insert(sent.endpoint.clone(), endpoint.id);
    }
    Ok(ids)
}

/// Points the callbacks of this cluster's own operations back at the cluster, if handlers were given its HTTP URL.
pub(super) fn shorten_own_callbacks(frontend: &Frontend, callbacks: &mut [Callback]) {
    for callback in callbacks.iter_mut().filter(|_| !frontend.config.nexus.system_callback_url) {
        let Some(callback::Variant::Nexus(to)) = &mut callback.variant else { continue };
        let mut tokens = to.header.iter().filter(|(name, _)| name.eq_ignore_ascii_case(headers::CALLBACK_TOKEN));
        if tokens.any(|(_, token)| complete::open_token(&frontend.router, token).is_ok_and(|token| !token.external)) {
            to.url = nexus::SYSTEM_CALLBACK.into();
        }
    }
}
