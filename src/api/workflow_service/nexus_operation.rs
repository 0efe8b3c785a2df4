//! Standalone Nexus operations: operations that a client starts without a workflow.

use everstep_base::config::Limits;
use everstep_base::token::TokenKind;
use everstep_effects::nexus::handlers::find_endpoint;
use everstep_reads::nexus as reads;
use everstep_reads::requests::list_page::Filter;
use everstep_reads::requests::{DescribeOperation, GetOperationOutcome, ListKind};
use proto::Message;
use proto::everstep::nexus::v1::op::Kind;
use proto::everstep::nexus::v1::{Command, Op, Start};
use proto::everstep::standalone::v1::{Answer, Request, Started, answer as answered};
use proto::temporal::api::enums::v1::NexusOperationWaitStage as Stage;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::nexus::command;
use statemachine::op::{answer, op};
use statemachine::reject::code;
use statemachine::time::nanos_or_zero;
use statemachine::{Reject, Rule, tables};
use tokio::time::Instant;

use super::standalone::{Step, check_request_id, length, wait};
use super::visibility::{count_matches, executions, list_page};
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, Namespace, namespace_metadata, require_registered};
use crate::{search_attributes, validate};

const REASON_BYTES_MAX: usize = 1000;

/// Body of a long-poll token: the state of the execution that the client saw last.
#[derive(Clone, PartialEq, prost::Message)]
struct Seen {
    #[prost(string, tag = "1")]
    run_id: String,
    #[prost(int64, tag = "2")]
    writes: i64,
}
proto::impl_message!(Seen);

async fn namespace_of<T: Message + prost::Name>(
    frontend: &Frontend,
    call: &Call<T>,
    name: &str,
) -> Result<Namespace, ApiError> {
    let namespace = frontend.namespace(call, name).await?;
    frontend.require("Nexus operations", Rule::Nexus)?;
    Ok(namespace)
}

pub async fn start(
    frontend: &Frontend,
    mut call: Call<service::StartNexusOperationExecutionRequest>,
) -> Result<service::StartNexusOperationExecutionResponse, ApiError> {
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    let _admitted = frontend.admission.admit(&namespace.id, Instant::now())?;
    require_registered(&namespace)?;
    let (metadata, deadline) = (namespace_metadata(&namespace), call.until(CALL_TIMEOUT));
    let request = &mut call.message;
    check_start(request, &frontend.settings(&namespace).limits)?;
    search_attributes::prepare(&mut request.search_attributes, &metadata, &frontend.settings(&namespace))?;
    let found = find_endpoint(&frontend.router, |kv| tables::endpoint_named(kv, &request.endpoint), deadline).await;
    let missing = || Reject::not_found(format!("could not find Nexus endpoint by name: {}", request.endpoint));
    let endpoint_id = found.map_err(|error| ApiError::Unavailable(error.message))?.ok_or_else(missing)?.id;
    let operation_id = request.operation_id.clone();
    let start = Kind::Start(Start { namespace: Some(metadata), request: Some(call.message), endpoint_id });
    match frontend
        .propose(&namespace.id, &operation_id, op::Kind::Nexus(Op { kind: Some(start) }), deadline)
        .await?
        .answer
    {
        answer::Kind::Standalone(Answer { kind: Some(answered::Kind::Started(Started { run_id, started })) }) => {
            Ok(service::StartNexusOperationExecutionResponse { run_id, started })
        }
        _ => Err(ApiError::Internal("unexpected answer to the start of a Nexus operation")),
    }
}

fn check_start(request: &mut service::StartNexusOperationExecutionRequest, limits: &Limits) -> Result<(), Reject> {
    check_ids(&request.operation_id, "")?;
    check_request_id(&mut request.request_id)?;
    length("identity", &request.identity)?;
    for (field, value) in
        [("endpoint", &request.endpoint), ("service", &request.service), ("operation", &request.operation)]
    {
        required(field, value)?;
    }
    for (field, timeout) in [
        ("schedule_to_close_timeout", &request.schedule_to_close_timeout),
        ("schedule_to_start_timeout", &request.schedule_to_start_timeout),
        ("start_to_close_timeout", &request.start_to_close_timeout),
    ] {
        if nanos_or_zero(timeout.as_ref()) < 0 {
            return Err(Reject::invalid_argument(format!("{field} is invalid: negative duration")));
        }
    }
    let bytes = request.input.as_ref().map_or(0, Message::encoded_len);
    if bytes > limits.blob_bytes {
        return Err(Reject::invalid_argument(format!(
            "input exceeds size limit. Length={bytes} Limit={}",
            limits.blob_bytes
        )));
    }
    validate::blob(request.user_metadata.as_ref(), limits)?;
    validate::links(&request.links, limits)?;
    let header = command::header(&request.nexus_header);
    request.nexus_header = header.map_err(|why| Reject::invalid_argument(format!("nexus_header {why}")))?;
    let attaches = request.on_conflict_options.is_some_and(|options| options != Default::default());
    if attaches || !request.completion_callbacks.is_empty() {
        let text = "completion_callbacks and on_conflict_options of standalone Nexus operations are not supported";
        return Err(Reject::new(code::UNIMPLEMENTED, text));
    }
    Ok(())
}

fn required(field: &str, value: &str) -> Result<(), Reject> {
    match value.is_empty() {
        true => Err(Reject::invalid_argument(format!("{field} is required"))),
        false => length(field, value),
    }
}

fn check_ids(operation_id: &str, run_id: &str) -> Result<(), Reject> {
    required("operation_id", operation_id)?;
    match run_id.is_empty() || tables::id_bytes(run_id).is_some() {
        true => Ok(()),
        false => Err(Reject::invalid_argument("run_id is not a valid UUID")),
    }
}

pub async fn describe(
    frontend: &Frontend,
    call: Call<service::DescribeNexusOperationExecutionRequest>,
) -> Result<service::DescribeNexusOperationExecutionResponse, ApiError> {
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    let (request, tokens) = (&call.message, frontend.tokens()?);
    check_ids(&request.operation_id, &request.run_id)?;
    let seen: Option<Seen> = match (request.long_poll_token.as_ref(), request.run_id.is_empty()) {
        ([], _) => None,
        (_, true) => return Err(Reject::invalid_argument("run_id is required when long_poll_token is provided").into()),
        (token, false) => Some(
            tokens
                .open(TokenKind::OperationState, &namespace.id, token)
                .map_err(|_| Reject::invalid_argument("invalid long poll token"))?,
        ),
    };
    let read = |run_id| DescribeOperation {
        namespace_id: namespace.id.clone(),
        request: Some(service::DescribeNexusOperationExecutionRequest { run_id, ..request.clone() }),
    };
    let described = wait(frontend, &namespace, &call, (&request.operation_id, &request.run_id), read, |described| {
        let writes = described.info.as_ref().map_or(0, |info| info.state_transition_count);
        let now = Seen { run_id: described.run_id.clone(), writes };
        match &seen {
            Some(seen) if seen.run_id != now.run_id => {
                return Err(Reject::invalid_argument("long poll token does not match execution").into());
            }
            Some(seen) if seen.writes >= now.writes => return Ok(Step::Wait { run_id: now.run_id }),
            _ => {}
        }
        let long_poll_token = tokens.seal(TokenKind::OperationState, &namespace.id, &now);
        Ok(Step::Done(service::DescribeNexusOperationExecutionResponse { long_poll_token, ..described }))
    });
    Ok(described.await?.unwrap_or_default())
}

pub async fn poll(
    frontend: &Frontend,
    call: Call<service::PollNexusOperationExecutionRequest>,
) -> Result<service::PollNexusOperationExecutionResponse, ApiError> {
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    let request = &call.message;
    check_ids(&request.operation_id, &request.run_id)?;
    let unknown = |_| Reject::invalid_argument(format!("unsupported wait_stage: {}", request.wait_stage));
    let stage = Stage::try_from(request.wait_stage).map_err(unknown)?;
    let read = |run_id| GetOperationOutcome {
        namespace_id: namespace.id.clone(),
        operation_id: request.operation_id.clone(),
        run_id,
    };
    let reached = wait(frontend, &namespace, &call, (&request.operation_id, &request.run_id), read, |found| {
        Ok(match (found.wait_stage(), stage) {
            (Stage::Closed, _) | (Stage::Started, Stage::Started) => Step::Done(found),
            _ => Step::Wait { run_id: found.run_id },
        })
    });
    Ok(reached.await?.unwrap_or_default())
}

pub async fn list(
    frontend: &Frontend,
    call: Call<service::ListNexusOperationExecutionsRequest>,
) -> Result<service::ListNexusOperationExecutionsResponse, ApiError> {
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let service::ListNexusOperationExecutionsRequest { query, page_size, next_page_token, .. } = call.message;
    let (filter, position) = (Filter::Query(query), (page_size, &next_page_token));
    let (page, next_page_token) =
        list_page(frontend, &namespace, (ListKind::Operations, filter), position, deadline).await?;
    let operations = executions(page).map(reads::listed).collect();
    Ok(service::ListNexusOperationExecutionsResponse { operations, next_page_token })
}

pub async fn count(
    frontend: &Frontend,
    call: Call<service::CountNexusOperationExecutionsRequest>,
) -> Result<service::CountNexusOperationExecutionsResponse, ApiError> {
    use service::count_nexus_operation_executions_response::AggregationGroup;
    let namespace = namespace_of(frontend, &call, &call.message.namespace).await?;
    let (deadline, query) = (call.until(CALL_TIMEOUT), call.message.query);
    let counted = count_matches(frontend, &namespace, (ListKind::Operations, query), deadline).await?;
    let groups = counted
        .groups
        .into_iter()
        .map(|group| AggregationGroup { group_values: group.group_values, count: group.count });
    Ok(service::CountNexusOperationExecutionsResponse { count: counted.count, groups: groups.collect() })
}

pub async fn request_cancel(
    frontend: &Frontend,
    call: Call<service::RequestCancelNexusOperationExecutionRequest>,
) -> Result<service::RequestCancelNexusOperationExecutionResponse, ApiError> {
    let service::RequestCancelNexusOperationExecutionRequest {
        namespace,
        operation_id,
        run_id,
        identity,
        request_id,
        reason,
    } = call.message.clone();
    let request = Request { request_id, identity, reason };
    send(frontend, &call, (&namespace, operation_id, run_id), request, Kind::RequestCancel).await?;
    Ok(service::RequestCancelNexusOperationExecutionResponse {})
}

pub async fn terminate(
    frontend: &Frontend,
    call: Call<service::TerminateNexusOperationExecutionRequest>,
) -> Result<service::TerminateNexusOperationExecutionResponse, ApiError> {
    let service::TerminateNexusOperationExecutionRequest {
        namespace,
        operation_id,
        run_id,
        identity,
        request_id,
        reason,
    } = call.message.clone();
    let request = Request { request_id, identity, reason };
    send(frontend, &call, (&namespace, operation_id, run_id), request, Kind::Terminate).await?;
    Ok(service::TerminateNexusOperationExecutionResponse {})
}

pub async fn delete(
    frontend: &Frontend,
    call: Call<service::DeleteNexusOperationExecutionRequest>,
) -> Result<service::DeleteNexusOperationExecutionResponse, ApiError> {
    let service::DeleteNexusOperationExecutionRequest { namespace, operation_id, run_id } = call.message.clone();
    send(frontend, &call, (&namespace, operation_id, run_id), Request::default(), Kind::Delete).await?;
    Ok(service::DeleteNexusOperationExecutionResponse {})
}

/// Validates and commits a command for an existing operation.
async fn send<T: Message + prost::Name>(
    frontend: &Frontend,
    call: &Call<T>,
    (namespace, operation_id, run_id): (&str, String, String),
    mut request: Request,
    kind: fn(Command) -> Kind,
) -> Result<(), ApiError> {
    let namespace = namespace_of(frontend, call, namespace).await?;
    check_ids(&operation_id, &run_id)?;
    check_request_id(&mut request.request_id)?;
    length("identity", &request.identity)?;
    if request.reason.len() > REASON_BYTES_MAX {
        let text = format!("reason exceeds length limit. Length={} Limit={REASON_BYTES_MAX}", request.reason.len());
        return Err(Reject::invalid_argument(text).into());
    }
    let command = Command {
        namespace_id: namespace.id.clone(),
        operation_id: operation_id.clone(),
        run_id,
        request: Some(request),
    };
    let op = op::Kind::Nexus(Op { kind: Some(kind(command)) });
    frontend.propose(&namespace.id, &operation_id, op, call.until(CALL_TIMEOUT)).await.map(drop)
}
