//! The Nexus routes of the HTTP port: callers start and cancel operations on a worker's task queue, and handlers
//! complete the operations of workflows.

use std::time::Duration;

use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::Router;
use bytes::Bytes;
use everstep_base::nexus::failure::handler_error;
use everstep_base::nexus::{self, headers, links, server};
use everstep_effects::nexus::{complete, handlers};
use http::request::Parts;
use proto::everstep::nexus::v1::{outcome, Complete, Reply};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::nexus::v1::{endpoint_target, request::Variant};
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::Message;
use serde::Deserialize;
use statemachine::nexus::endpoint;
use statemachine::{tables, Rule};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::Gateway;
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{name_of, require_registered, CALL_TIMEOUT};
use crate::memory::Reservation;
use crate::quotas::LongPoll;
use crate::{nexus_endpoints, validate};

/// The names under which these requests are authorized. Both need the role `write`.
const DISPATCH: &str = "/temporal.api.workflowservice.v1.WorkflowService/DispatchNexusTask";
const COMPLETE: &str = "/temporal.api.workflowservice.v1.WorkflowService/CompleteNexusOperation";
/// The header that tells a handler's own failures from the server's.
const FAILURE_SOURCE: &str = "temporal-nexus-failure-source";
/// Longest wait for a worker's reply.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

pub(super) fn routes() -> Router<Gateway> {
    let mut routes = Router::new()
        .route("/nexus/callback", post(completion))
        .route("/namespaces/{namespace}/nexus/callback", post(completion));
    for service in
        ["/namespaces/{namespace}/task-queues/{queue}/nexus-services", "/nexus/endpoints/{endpoint}/services"]
    {
        routes = routes
            .route(&format!("{service}/{{service}}/{{operation}}"), post(|g, p, r| operation(g, p, r, false)))
            .route(&format!("{service}/{{service}}/{{operation}}/cancel"), post(|g, p, r| operation(g, p, r, true)));
    }
    routes
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Names {
    namespace: String,
    queue: String,
    endpoint: Option<String>,
    service: String,
    operation: String,
}

async fn operation(
    State(gateway): State<Gateway>,
    names: Result<Path<Names>, PathRejection>,
    request: Request,
    is_cancel: bool,
) -> Response {
    let (head, body) = request.into_parts();
    let reply = match names {
        Ok(Path(names)) => dispatch(&gateway, names, &head, body, is_cancel).await,
        Err(_) => Err(bad_request("failed to parse URL path")),
    };
    let is_of_worker = reply.as_ref().is_ok_and(|reply| *reply != nexus::error(handlers::timeout()));
    let mut response = respond(&gateway, &reply.unwrap_or_else(nexus::error), &head);
    if is_of_worker && !response.status().is_success() {
        response.headers_mut().insert(FAILURE_SOURCE, http::HeaderValue::from_static("worker"));
    }
    response
}

fn respond(gateway: &Gateway, reply: &Reply, head: &Parts) -> Response {
    let counted = |body: Bytes| Body::from(gateway.frontend.memory.count_bytes(body));
    server::response(reply, &head.headers).map(counted)
}

async fn dispatch(
    gateway: &Gateway,
    mut names: Names,
    head: &Parts,
    body: Body,
    is_cancel: bool,
) -> Result<Reply, Failure> {
    let frontend = &gateway.frontend;
    let call = gateway.authenticate(DISPATCH, head).await.map_err(refused)?;
    let timeout = match headers::text(&head.headers, headers::REQUEST_TIMEOUT) {
        "" => TIMEOUT_MAX,
        text => headers::parse_duration(text).ok_or_else(|| bad_request("invalid request timeout header"))?,
    };
    let deadline = Instant::now() + timeout.min(TIMEOUT_MAX);
    frontend.require("Nexus operations", Rule::Nexus).map_err(refused)?;
    let endpoint = resolve(gateway, &call, &mut names, deadline).await?;
    let namespace = frontend.namespace(&call, &names.namespace).await.map_err(refused)?;
    require_registered(&namespace).map_err(refused)?;
    validate::task_queue(&mut Some(TaskQueue { name: names.queue.clone(), ..Default::default() })).map_err(refused)?;
    let _waiting = frontend.quotas.enter(&namespace, LongPoll::NexusReply).map_err(refused)?;
    let (body, _reservation) = receive(gateway, body).await?;
    let query = head.uri.query().unwrap_or_default();
    let address = server::Address { service: &names.service, operation: &names.operation, query };
    let request = match is_cancel {
        true => server::cancel_request(&address, &head.headers),
        false => server::start_request(&address, &head.headers, body),
    };
    let mut request = request.map_err(|why| bad_request(&why))?;
    if let Some(Variant::StartOperation(start)) = &mut request.variant {
        if validate::blob_is_too_big(start.payload.as_ref(), &frontend.config.limits) {
            return Err(bad_request("input exceeds size limit"));
        }
        validate::request_id(&mut start.request_id).map_err(refused)?;
    }
    request.endpoint = endpoint;
    let queue = (namespace.id.as_str(), names.queue.as_str());
    handlers::dispatch(&frontend.router, &frontend.matching, queue, request, deadline).await
}

/// Fills in the namespace and the task queue of a request that names an endpoint. Returns the endpoint's name.
async fn resolve(gateway: &Gateway, call: &Call<()>, names: &mut Names, deadline: Instant) -> Result<String, Failure> {
    let Some(id) = &names.endpoint else { return Ok(String::new()) };
    let missing = || handler_error("NOT_FOUND", "nexus endpoint not found");
    nexus_endpoints::check_id(id).map_err(|_| missing())?;
    let found = handlers::find_endpoint(&gateway.frontend.router, |kv| tables::endpoint(kv, id), deadline).await?;
    let found = found.ok_or_else(missing)?;
    let Some(endpoint_target::Variant::Worker(worker)) = endpoint::target(&found) else {
        return Err(bad_request("invalid endpoint target"));
    };
    let namespace = gateway.frontend.namespace_by_id(call, &found.target_namespace_id).await.map_err(refused)?;
    (names.namespace, names.queue) = (name_of(&namespace).into(), worker.task_queue.clone());
    Ok(endpoint::name(&found).into())
}

async fn completion(
    State(gateway): State<Gateway>,
    names: Result<Path<Names>, PathRejection>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let namespace = names.map(|Path(names)| names.namespace).unwrap_or_default();
    match try_completion(&gateway, &namespace, &head, body).await {
        Ok(()) => ().into_response(),
        Err(error) => respond(&gateway, &nexus::error(error), &head),
    }
}

/// The token of an external endpoint is its server's only credential. The token of a worker's endpoint stands in the
/// history of the handler's workflow, where readers see it, so it needs a role as well.
async fn try_completion(gateway: &Gateway, namespace: &str, head: &Parts, body: Body) -> Result<(), Failure> {
    let frontend = &gateway.frontend;
    let token = match headers::text(&head.headers, headers::CALLBACK_TOKEN) {
        "" => headers::text(&head.headers, headers::STANDARD_CALLBACK_TOKEN),
        token => token,
    };
    let token = complete::open_token(&frontend.router, token)?;
    if headers::is_compressed(&head.headers) {
        return Err(bad_request("the body is compressed"));
    }
    let namespace_id = token.operation.as_ref().map_or("", |of| &of.namespace_id);
    if !namespace.is_empty()
        && frontend.namespaces.by_id(namespace_id).await.is_ok_and(|own| name_of(&own) != namespace)
    {
        return Err(bad_request("invalid callback token"));
    }
    if !token.external {
        let call = gateway.authenticate(COMPLETE, head).await.map_err(refused)?;
        frontend.namespace_by_id(&call, namespace_id).await.map_err(refused)?;
    }
    let (body, _reservation) = receive(gateway, body).await?;
    let outcome = server::completion(&head.headers, body).map_err(|why| bad_request(&why))?;
    if let Some(outcome::Kind::Succeeded(success)) = &outcome.kind {
        if success.result.as_ref().map_or(0, Message::encoded_len) > frontend.config.limits.blob_bytes {
            return Err(bad_request("result exceeds size limit"));
        }
    }
    let op = Complete {
        operation: token.operation,
        outcome: Some(outcome),
        operation_token: headers::text(&head.headers, headers::TOKEN).into(),
        links: links::for_event(&links::from_headers(&head.headers).unwrap_or_default(), &frontend.config.limits),
        sender: String::new(),
    };
    complete::propose(&frontend.router, op, 0, Instant::now() + CALL_TIMEOUT).await.map(drop)
}

async fn receive(gateway: &Gateway, body: Body) -> Result<(Bytes, Option<Reservation>), Failure> {
    let frontend = &gateway.frontend;
    let received = frontend.memory.receive_http("DispatchNexusTask", body, frontend.config.limits.blob_bytes).await;
    received.map_err(|status| of_status(&status))
}

fn bad_request(why: &str) -> Failure {
    handler_error("BAD_REQUEST", why)
}

fn refused(error: impl Into<ApiError>) -> Failure {
    of_status(&error.into().into())
}

/// Converts a gRPC status to a handler error (Temporal: common/nexus/failure.go, ConvertGRPCError).
fn of_status(status: &Status) -> Failure {
    let kind = match status.code() {
        Code::AlreadyExists | Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => "BAD_REQUEST",
        Code::Aborted | Code::Unavailable => "UNAVAILABLE",
        Code::DeadlineExceeded => "UPSTREAM_TIMEOUT",
        Code::NotFound => "NOT_FOUND",
        Code::PermissionDenied => "UNAUTHORIZED",
        Code::Unauthenticated => "UNAUTHENTICATED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::Unimplemented => "NOT_IMPLEMENTED",
        Code::Ok | Code::Cancelled | Code::Unknown | Code::Internal | Code::DataLoss => "INTERNAL",
    };
    handler_error(kind, status.message())
}
