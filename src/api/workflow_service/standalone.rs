//! Standalone activities: activities that a client starts without a workflow. The RPCs that pause, unpause, reset and
//! update options also accept a workflow id, and then delegate to the older RPCs for a workflow's activities.

use std::time::Duration;

use bytes::Bytes;
use everstep_base::config::{Config, Limits};
use everstep_base::token::TokenKind;
use everstep_cluster::{Consistency, Target};
use everstep_reads as reads;
use everstep_reads::requests::list_page::Filter;
use everstep_reads::requests::{DescribeActivity, GetActivityOutcome, ListKind, Read};
use proto::Message;
use proto::everstep::standalone::v1::{
    Answer, Delete, Op, Pause, RequestCancel, Reset, Start, Started, Terminate, Unpause, UpdateOptions,
    answer as answered, op,
};
use proto::temporal::api::activity::v1::ActivityExecutionInfo;
use proto::temporal::api::common::v1::{Link, WorkflowExecution, link};
use proto::temporal::api::workflowservice::v1 as service;
use sha2::{Digest, Sha256};
use statemachine::op::op::Kind;
use statemachine::op::{NamespaceMetadata, answer};
use statemachine::standalone::options::{check_mask, has_path};
use statemachine::standalone::start::scheduled;
use statemachine::{QueueKey, Reject, Rule, TaskType, tables};
use tokio::time::Instant;

use super::visibility::{count_matches, executions, list_page};
use super::{activity_control, assemble};
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, Namespace, namespace_metadata, require_registered};
use crate::quotas::LongPoll;
use crate::search_attributes;
use crate::validate::{self, ID_BYTES_MAX};

/// A long poll returns an empty response this long before the client's deadline.
const TIME_BUFFER: Duration = Duration::from_secs(1);

/// Body of a long-poll token: a hash of the activity description that the client saw last.
#[derive(Clone, PartialEq, prost::Message)]
struct Seen {
    #[prost(bytes = "bytes", tag = "1")]
    state: Bytes,
    /// The described run; empty in a token from an older node.
    #[prost(string, tag = "2")]
    run_id: String,
}
proto::impl_message!(Seen);

impl Seen {
    /// Hashes a description without the parts that are sent only on request. Those never change on their own.
    fn of(info: &ActivityExecutionInfo) -> Self {
        let always_sent = ActivityExecutionInfo { heartbeat_details: None, last_failure: None, ..info.clone() };
        let state = Bytes::copy_from_slice(&Sha256::digest(always_sent.encode_to_vec()));
        Self { state, run_id: always_sent.run_id }
    }
}

/// Looks up the request's namespace. Fails if the cluster's data format is too old for standalone activities.
async fn namespace_of<T: Message + prost::Name>(
    frontend: &Frontend,
    call: &Call<T>,
    name: &str,
) -> Result<Namespace, ApiError> {
    let namespace = frontend.namespace(call, name).await?;
    frontend.require("standalone activities", Rule::StandaloneActivities)?;
    Ok(namespace)
}

/// Commits an op on an activity.
async fn propose(
    frontend: &Frontend,
    namespace: &Namespace,
    activity_id: &str,
    op: op::Kind,
    deadline: Instant,
) -> Result<answer::Kind, ApiError> {
    let op = Kind::Standalone(Op { kind: Some(op) });
    Ok(frontend.propose(&namespace.id, activity_id, op, deadline).await?.answer)
}

pub async fn start(
    frontend: &Frontend,
    mut call: Call<service::StartActivityExecutionRequest>,
) -> Result<service::StartActivityExecutionResponse, ApiError> {
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    let _admitted = frontend.admission.admit(&namespace.id, Instant::now())?;
    require_registered(&namespace)?;
    let metadata = namespace_metadata(&namespace);
    check_start(&mut call.message, &frontend.settings(&namespace), &metadata)?;
    if !call.message.completion_callbacks.is_empty()
        || call.message.on_conflict_options.is_some_and(|o| o.attach_request_id || o.attach_links)
    {
        frontend.require("callbacks and on_conflict_options of activities", Rule::Nexus)?;
        super::nexus_task::shorten_own_callbacks(frontend, &mut call.message.completion_callbacks);
        validate::callbacks(&mut call.message.completion_callbacks, &frontend.config.callbacks.allowed_addresses)?;
        validate::links(
            call.message.completion_callbacks.iter().flat_map(|callback| &callback.links),
            &frontend.settings(&namespace).limits,
        )?;
    }
    if call.message.request_eager_execution {
        let name = call.message.task_queue.as_ref().map(|queue| queue.name.clone()).unwrap_or_default();
        let queue = QueueKey { namespace_id: namespace.id.clone(), task_type: TaskType::Activity, name };
        call.message.request_eager_execution = frontend.matching.allows_eager(&queue);
    }
    let deadline = call.until(CALL_TIMEOUT);
    let activity_id = call.message.activity_id.clone();
    let mut link = link::Activity { namespace: metadata.name.clone(), activity_id, run_id: String::new() };
    let start = op::Kind::Start(Start { namespace: Some(metadata), request: Some(call.message) });
    let (run_id, started, eager_activity_task) =
        match propose(frontend, &namespace, &link.activity_id, start, deadline).await? {
            answer::Kind::Standalone(Answer { kind: Some(answered::Kind::Started(Started { run_id, started })) }) => {
                (run_id, started, None)
            }
            answer::Kind::ActivityTaskStarted(task) => {
                let task = assemble::activity_task(frontend, task)?;
                (task.activity_run_id.clone(), true, Some(task))
            }
            _ => return Err(ApiError::Internal("unexpected answer to the start of an activity")),
        };
    link.run_id.clone_from(&run_id);
    let link = Some(Link { variant: Some(link::Variant::Activity(link)) });
    Ok(service::StartActivityExecutionResponse { run_id, started, link, eager_activity_task })
}

pub fn check_start(
    request: &mut service::StartActivityExecutionRequest,
    config: &Config,
    metadata: &NamespaceMetadata,
) -> Result<(), Reject> {
    let limits = &config.limits;
    scheduled(request, &config.core_limits()).map_err(Reject::invalid_argument)?;
    validate::start_task_queue(&mut request.task_queue)?;
    check_request_id(&mut request.request_id)?;
    length("identity", &request.identity)?;
    validate::timeout("StartDelay", &mut request.start_delay)?;
    if validate::blob_is_too_big(request.input.as_ref(), limits) {
        return Err(Reject::invalid_argument("input exceeds length limit"));
    }
    validate::blob(request.header.as_ref(), limits)?;
    validate::links(&request.links, limits)?;
    // Store the search attributes as sent, because DescribeActivityExecution returns them that way. Only attributes
    // without a value are dropped.
    let mut checked = request.search_attributes.clone();
    search_attributes::prepare(&mut checked, metadata, config)?;
    let kept = checked.unwrap_or_default().indexed_fields;
    if let Some(sent) = &mut request.search_attributes {
        sent.indexed_fields.retain(|name, _| kept.contains_key(name));
    }
    Ok(())
}

pub async fn describe(
    frontend: &Frontend,
    mut call: Call<service::DescribeActivityExecutionRequest>,
) -> Result<service::DescribeActivityExecutionResponse, ApiError> {
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    if !crate::versions::can_ask_for_activity_details(&call.client_name, call.client_version()) {
        (call.message.include_last_failure, call.message.include_heartbeat_details) = (true, true);
    }
    let request = &call.message;
    if !request.long_poll_token.is_empty() && request.run_id.is_empty() {
        return Err(Reject::invalid_argument("run id is required when long poll token is provided").into());
    }
    ids(&request.activity_id, &request.run_id)?;
    let seen = match request.long_poll_token.is_empty() {
        true => None,
        false => Some(open_state(frontend, &namespace, &request.long_poll_token)?),
    };
    let read = |run_id| DescribeActivity {
        namespace_id: namespace.id.clone(),
        request: Some(service::DescribeActivityExecutionRequest { run_id, ..request.clone() }),
    };
    let described = wait(frontend, &namespace, &call, (&request.activity_id, &request.run_id), read, |mut response| {
        let state = response.info.as_ref().map(Seen::of).unwrap_or_default();
        let run_id = state.run_id.clone();
        if seen.as_ref().is_some_and(|seen| !seen.run_id.is_empty() && seen.run_id != run_id) {
            return Err(Reject::invalid_argument("long poll token does not match execution").into());
        }
        response.long_poll_token = frontend.tokens()?.seal(TokenKind::ActivityState, &namespace.id, &state);
        let is_unchanged = seen.as_ref().is_some_and(|seen| seen.state == state.state);
        Ok(if is_unchanged { Step::Wait { run_id } } else { Step::Done(response) })
    });
    Ok(described.await?.unwrap_or_default())
}

fn open_state(frontend: &Frontend, namespace: &Namespace, token: &[u8]) -> Result<Seen, ApiError> {
    let opened = frontend.tokens()?.open(TokenKind::ActivityState, &namespace.id, token);
    opened.map_err(|_| Reject::invalid_argument("invalid long poll token").into())
}

pub async fn poll(
    frontend: &Frontend,
    call: Call<service::PollActivityExecutionRequest>,
) -> Result<service::PollActivityExecutionResponse, ApiError> {
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    let request = &call.message;
    ids(&request.activity_id, &request.run_id)?;
    let read = |run_id| GetActivityOutcome {
        namespace_id: namespace.id.clone(),
        activity_id: request.activity_id.clone(),
        run_id,
    };
    let closed = wait(frontend, &namespace, &call, (&request.activity_id, &request.run_id), read, |found| {
        Ok(if found.outcome.is_some() { Step::Done(found) } else { Step::Wait { run_id: found.run_id } })
    });
    Ok(closed.await?.unwrap_or_default())
}

/// Result of one read in an activity long poll: the response, or a reason to keep waiting.
pub(super) enum Step<T> {
    Done(T),
    /// The caller waits for a change of this run.
    Wait {
        run_id: String,
    },
}

/// Runs the `read` of a run id, and again after each change to the activity, until `step` returns `Step::Done`.
/// Returns `None` if the long poll times out or this node shuts down.
pub(super) async fn wait<R: Read, M>(
    frontend: &Frontend,
    namespace: &Namespace,
    call: &Call<M>,
    (activity_id, run_id): (&str, &str),
    read: impl Fn(String) -> R,
    step: impl Fn(R::Output) -> Result<Step<R::Output>, ApiError>,
) -> Result<Option<R::Output>, ApiError> {
    let timeout = frontend.settings(namespace).frontend.history_poll_timeout;
    let end = Instant::now() + call.remaining().map_or(timeout, |left| left.saturating_sub(TIME_BUFFER).min(timeout));
    let run_id =
        match step(frontend.read(&namespace.id, activity_id, read(run_id.into()), call.until(CALL_TIMEOUT)).await?)? {
            Step::Done(done) => return Ok(Some(done)),
            Step::Wait { run_id } => run_id,
        };
    let _waiting = frontend.quotas.enter(namespace, LongPoll::Activity)?;
    let (target, mut watch) = (Target::Workflow { namespace_id: &namespace.id, workflow_id: activity_id }, None);
    while frontend.await_change(target, &run_id, &mut watch, end).await {
        let found =
            frontend.router.fetch(target, read(run_id.clone()), Consistency::Monotonic, call.until(CALL_TIMEOUT));
        if let Step::Done(done) = step(found.await?)? {
            return Ok(Some(done));
        }
    }
    Ok(None)
}

pub async fn list(
    frontend: &Frontend,
    call: Call<service::ListActivityExecutionsRequest>,
) -> Result<service::ListActivityExecutionsResponse, ApiError> {
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let service::ListActivityExecutionsRequest { query, page_size, next_page_token, .. } = call.message;
    let (filter, position) = (Filter::Query(query), (page_size, &next_page_token));
    let (page, next_page_token) =
        list_page(frontend, &namespace, (ListKind::Activities, filter), position, deadline).await?;
    let executions = executions(page).map(reads::activities::listed).collect();
    Ok(service::ListActivityExecutionsResponse { executions, next_page_token })
}

pub async fn count(
    frontend: &Frontend,
    call: Call<service::CountActivityExecutionsRequest>,
) -> Result<service::CountActivityExecutionsResponse, ApiError> {
    use service::count_activity_executions_response::AggregationGroup;
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let query = call.message.query;
    let counted = count_matches(frontend, &namespace, (ListKind::Activities, query), deadline).await?;
    let group = |group: service::count_workflow_executions_response::AggregationGroup| AggregationGroup {
        group_values: group.group_values,
        count: group.count,
    };
    Ok(service::CountActivityExecutionsResponse {
        count: counted.count,
        groups: counted.groups.into_iter().map(group).collect(),
    })
}

pub async fn request_cancel(
    frontend: &Frontend,
    mut call: Call<service::RequestCancelActivityExecutionRequest>,
) -> Result<service::RequestCancelActivityExecutionResponse, ApiError> {
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    let request = &mut call.message;
    ids(&request.activity_id, &request.run_id)?;
    check_request_id(&mut request.request_id)?;
    length("identity", &request.identity)?;
    reason(&request.reason, &frontend.settings(&namespace).limits)?;
    let (activity_id, deadline) = (call.message.activity_id.clone(), call.until(CALL_TIMEOUT));
    let cancel = RequestCancel { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    propose(frontend, &namespace, &activity_id, op::Kind::RequestCancel(cancel), deadline).await?;
    Ok(service::RequestCancelActivityExecutionResponse {})
}

pub async fn terminate(
    frontend: &Frontend,
    mut call: Call<service::TerminateActivityExecutionRequest>,
) -> Result<service::TerminateActivityExecutionResponse, ApiError> {
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    let request = &mut call.message;
    ids(&request.activity_id, &request.run_id)?;
    check_request_id(&mut request.request_id)?;
    length("identity", &request.identity)?;
    reason(&request.reason, &frontend.settings(&namespace).limits)?;
    let (activity_id, deadline) = (call.message.activity_id.clone(), call.until(CALL_TIMEOUT));
    let terminate = Terminate { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    propose(frontend, &namespace, &activity_id, op::Kind::Terminate(terminate), deadline).await?;
    Ok(service::TerminateActivityExecutionResponse {})
}

pub async fn delete(
    frontend: &Frontend,
    call: Call<service::DeleteActivityExecutionRequest>,
) -> Result<service::DeleteActivityExecutionResponse, ApiError> {
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    ids(&call.message.activity_id, &call.message.run_id)?;
    let (activity_id, deadline) = (call.message.activity_id.clone(), call.until(CALL_TIMEOUT));
    let delete = Delete { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    propose(frontend, &namespace, &activity_id, op::Kind::Delete(delete), deadline).await?;
    Ok(service::DeleteActivityExecutionResponse {})
}

/// Validates the activity id and run id in a request. An empty run id means the latest run.
fn ids(activity_id: &str, run_id: &str) -> Result<(), Reject> {
    if activity_id.is_empty() {
        return Err(Reject::invalid_argument("activity ID is required"));
    }
    length("activity ID", activity_id)?;
    if !run_id.is_empty() && tables::id_bytes(run_id).is_none() {
        return Err(Reject::invalid_argument("invalid run id: must be a valid UUID"));
    }
    Ok(())
}

/// Validates a request id, and generates one if it is missing, so that the op stays idempotent when the server itself
/// retries the proposal.
pub(super) fn check_request_id(id: &mut String) -> Result<(), Reject> {
    length("request ID", id)?;
    validate::request_id(id)
}

/// Checks the length of an id, with the message that Temporal has for standalone activities.
pub(super) fn length(what: &str, value: &str) -> Result<(), Reject> {
    if value.len() > ID_BYTES_MAX {
        let why = format!("{what} exceeds length limit. Length={} Limit={ID_BYTES_MAX}", value.len());
        return Err(Reject::invalid_argument(why));
    }
    Ok(())
}

/// Refuses a `reason` text that exceeds the payload size limit.
pub fn reason(reason: &str, limits: &Limits) -> Result<(), Reject> {
    if reason.len() > limits.blob_bytes {
        return Err(Reject::invalid_argument("reason exceeds length limit"));
    }
    Ok(())
}

// ---- operators' commands ----

pub async fn pause(
    frontend: &Frontend,
    mut call: Call<service::PauseActivityExecutionRequest>,
) -> Result<service::PauseActivityExecutionResponse, ApiError> {
    if !call.message.workflow_id.is_empty() {
        let call = convert(call, |request| service::PauseActivityRequest {
            namespace: request.namespace,
            execution: execution(request.workflow_id, request.run_id),
            identity: request.identity,
            activity: Some(service::pause_activity_request::Activity::Id(request.activity_id)),
            reason: request.reason,
            request_id: request.request_id,
        });
        activity_control::pause(frontend, call).await?;
        return Ok(service::PauseActivityExecutionResponse {});
    }
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    let request = &mut call.message;
    check_command(&request.activity_id, &request.run_id, &request.identity, &mut request.request_id)?;
    reason(&request.reason, &frontend.settings(&namespace).limits)?;
    let (activity_id, deadline) = (call.message.activity_id.clone(), call.until(CALL_TIMEOUT));
    let pause = Pause { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    propose(frontend, &namespace, &activity_id, op::Kind::Pause(pause), deadline).await?;
    Ok(service::PauseActivityExecutionResponse {})
}

pub async fn unpause(
    frontend: &Frontend,
    mut call: Call<service::UnpauseActivityExecutionRequest>,
) -> Result<service::UnpauseActivityExecutionResponse, ApiError> {
    if !call.message.workflow_id.is_empty() {
        let call = convert(call, |request| service::UnpauseActivityRequest {
            namespace: request.namespace,
            execution: execution(request.workflow_id, request.run_id),
            identity: request.identity,
            activity: Some(service::unpause_activity_request::Activity::Id(request.activity_id)),
            jitter: request.jitter,
            ..Default::default()
        });
        activity_control::unpause(frontend, call).await?;
        return Ok(service::UnpauseActivityExecutionResponse {});
    }
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    let request = &mut call.message;
    check_command(&request.activity_id, &request.run_id, &request.identity, &mut request.request_id)?;
    reason(&request.reason, &frontend.settings(&namespace).limits)?;
    validate::timeout("Jitter", &mut request.jitter)?;
    let (activity_id, deadline) = (call.message.activity_id.clone(), call.until(CALL_TIMEOUT));
    let unpause = Unpause { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    propose(frontend, &namespace, &activity_id, op::Kind::Unpause(unpause), deadline).await?;
    Ok(service::UnpauseActivityExecutionResponse {})
}

pub async fn reset(
    frontend: &Frontend,
    mut call: Call<service::ResetActivityExecutionRequest>,
) -> Result<service::ResetActivityExecutionResponse, ApiError> {
    if !call.message.workflow_id.is_empty() {
        let call = convert(call, |request| service::ResetActivityRequest {
            namespace: request.namespace,
            execution: execution(request.workflow_id, request.run_id),
            identity: request.identity,
            activity: Some(service::reset_activity_request::Activity::Id(request.activity_id)),
            reset_heartbeat: request.reset_heartbeat,
            keep_paused: request.keep_paused,
            jitter: request.jitter,
            restore_original_options: request.restore_original_options,
        });
        activity_control::reset(frontend, call).await?;
        return Ok(service::ResetActivityExecutionResponse {});
    }
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    let request = &mut call.message;
    check_command(&request.activity_id, &request.run_id, &request.identity, &mut request.request_id)?;
    validate::timeout("Jitter", &mut request.jitter)?;
    let (activity_id, deadline) = (call.message.activity_id.clone(), call.until(CALL_TIMEOUT));
    let reset = Reset { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    propose(frontend, &namespace, &activity_id, op::Kind::Reset(reset), deadline).await?;
    Ok(service::ResetActivityExecutionResponse {})
}

pub async fn update_options(
    frontend: &Frontend,
    mut call: Call<service::UpdateActivityExecutionOptionsRequest>,
) -> Result<service::UpdateActivityExecutionOptionsResponse, ApiError> {
    // The Go SDK sends empty options with a request to restore the original ones.
    call.message.activity_options.take_if(|_| call.message.restore_original);
    check_new_options(&call.message)?;
    if !call.message.workflow_id.is_empty() {
        let call = convert(call, |request| service::UpdateActivityOptionsRequest {
            namespace: request.namespace,
            execution: execution(request.workflow_id, request.run_id),
            identity: request.identity,
            activity_options: request.activity_options,
            update_mask: request.update_mask,
            activity: Some(service::update_activity_options_request::Activity::Id(request.activity_id)),
            restore_original: request.restore_original,
        });
        let service::UpdateActivityOptionsResponse { activity_options } =
            activity_control::update_options(frontend, call).await?;
        return Ok(service::UpdateActivityExecutionOptionsResponse { activity_options });
    }
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    let request = &mut call.message;
    check_command(&request.activity_id, &request.run_id, &request.identity, &mut request.request_id)?;
    let options = request.activity_options.as_mut();
    activity_control::check_change(request.restore_original, options.is_some(), request.update_mask.as_ref())?;
    if let Some(options) = options {
        validate::timeout("StartDelay", &mut options.start_delay)?;
    }
    let (activity_id, deadline) = (call.message.activity_id.clone(), call.until(CALL_TIMEOUT));
    let update = UpdateOptions { namespace: Some(namespace_metadata(&namespace)), request: Some(call.message) };
    match propose(frontend, &namespace, &activity_id, op::Kind::UpdateOptions(update), deadline).await? {
        answer::Kind::Standalone(Answer { kind: Some(answered::Kind::Options(options)) }) => {
            Ok(service::UpdateActivityExecutionOptionsResponse { activity_options: Some(options) })
        }
        _ => Err(ApiError::Internal("unexpected answer to a change of an activity's options")),
    }
}

/// Validates the mask and the task queue of a change of options, for both kinds of activity.
fn check_new_options(request: &service::UpdateActivityExecutionOptionsRequest) -> Result<(), Reject> {
    let (Some(options), Some(mask), false) =
        (&request.activity_options, &request.update_mask, request.restore_original)
    else {
        return Ok(());
    };
    check_mask(mask)?;
    if has_path(mask, "task_queue.name") {
        validate::start_task_queue(&mut options.task_queue.clone())?;
    }
    Ok(())
}

fn check_command(activity_id: &str, run_id: &str, identity: &str, request_id: &mut String) -> Result<(), Reject> {
    ids(activity_id, run_id)?;
    length("identity", identity)?;
    check_request_id(request_id)
}

fn execution(workflow_id: String, run_id: String) -> Option<WorkflowExecution> {
    Some(WorkflowExecution { workflow_id, run_id })
}

/// Converts a request to another RPC's message type, keeping its deadline, headers and extensions.
fn convert<T, U>(call: Call<T>, convert: impl FnOnce(T) -> U) -> Call<U> {
    let Call { message, received, deadline, client_name, client_version, follows_next_run, extensions } = call;
    Call { message: convert(message), received, deadline, client_name, client_version, follows_next_run, extensions }
}
