//! The Nexus routes of the HTTP port: callers start and cancel operations on a worker's task queue, and handlers
//! complete the operations of workflows.

#![expect(clippy::result_large_err, reason = "a Failure is the error of Nexus, and is made at most once per request")]

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, post};
use bytes::Bytes;
use everstep_base::nexus::failure::handler_error;
use everstep_base::nexus::{self, headers, links, server};
use everstep_base::telemetry::requests::name_namespace;
use everstep_effects::nexus::{complete, handlers};
use http::request::Parts;
use proto::Message;
use proto::everstep::nexus::v1::{Complete, Reply, outcome, reply};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::nexus::v1::endpoint_target;
use proto::temporal::api::nexus::v1::request::Variant;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use serde::Deserialize;
use statemachine::nexus::endpoint;
use statemachine::{Rule, tables};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::Gateway;
use super::guard::Guard;
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Namespace, name_of, namespace_error, require_registered};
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
    let refuse = |kind: &'static str, why: &'static str| {
        move |State(gateway): State<Gateway>, head: Parts| async move {
            respond(&gateway, &nexus::error(handler_error(kind, why)), &head)
        }
    };
    let mut routes = Router::new()
        .route("/nexus/callback", post(completion))
        .route("/namespaces/{namespace}/nexus/callback", post(completion));
    for service in
        ["/namespaces/{namespace}/task-queues/{queue}/nexus-services", "/nexus/endpoints/{endpoint}/services"]
    {
        routes = routes
            .route(&format!("{service}/{{service}}/{{operation}}"), post(|g, p, r| operation(g, p, r, false)))
            .route(&format!("{service}/{{service}}/{{operation}}/cancel"), post(|g, p, r| operation(g, p, r, true)))
            .route(
                &format!("{service}/{{service}}/{{operation}}/{{token}}/cancel"),
                post(|g, p, r| operation(g, p, r, true)),
            )
            .route(&format!("{service}/{{service}}"), any(refuse("NOT_FOUND", "not found")))
            .route(&format!("{service}/{{service}}/{{operation}}/{{token}}"), any(refuse("NOT_FOUND", "not found")));
    }
    routes.method_not_allowed_fallback(refuse("BAD_REQUEST", "invalid request method: expected POST"))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Names {
    namespace: String,
    queue: String,
    endpoint: Option<String>,
    service: String,
    operation: String,
    /// Older callers name the operation to cancel in the path.
    token: Option<String>,
}

async fn operation(
    State(gateway): State<Gateway>,
    names: Result<Path<Names>, PathRejection>,
    request: Request,
    is_cancel: bool,
) -> Response {
    let (head, body) = request.into_parts();
    let mut guard = Guard::new(&gateway, DISPATCH, &head);
    let reply = match names {
        Ok(Path(names)) => dispatch(&mut guard, names, &head, body, is_cancel).await,
        Err(_) => Err(bad_request("failed to parse URL path")),
    };
    guard.end(match &reply {
        Err(error) | Ok(Reply { kind: Some(reply::Kind::Error(error)), .. }) => code_of(error),
        Ok(_) => Code::Ok,
    });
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
    guard: &mut Guard<'_>,
    mut names: Names,
    head: &Parts,
    body: Body,
    is_cancel: bool,
) -> Result<Reply, Failure> {
    let (gateway, call) = (guard.gateway, guard.authenticate().await);
    guard.note(&[
        ("namespace", &names.namespace),
        ("task_queue", &names.queue),
        ("endpoint", names.endpoint.as_deref().unwrap_or_default()),
        ("service", &names.service),
        ("operation", &names.operation),
        ("action", if is_cancel { "cancel" } else { "start" }),
    ]);
    let (frontend, call) = (&gateway.frontend, call.map_err(refused)?);
    let timeout = match headers::text(&head.headers, headers::REQUEST_TIMEOUT) {
        "" => TIMEOUT_MAX,
        text => headers::parse_duration(text).ok_or_else(|| bad_request("invalid request timeout header"))?,
    };
    let deadline = Instant::now() + timeout.min(TIMEOUT_MAX);
    frontend.require("Nexus operations", Rule::Nexus).map_err(refused)?;
    let endpoint = resolve(gateway, &call, &mut names, deadline).await?;
    guard.note(&[("namespace", &names.namespace), ("task_queue", &names.queue), ("endpoint", &endpoint)]);
    let namespace = frontend.namespace(&call, &names.namespace).await.map_err(refused)?;
    require_registered(&namespace).map_err(refused)?;
    validate::task_queue(&mut Some(TaskQueue { name: names.queue.clone(), ..Default::default() })).map_err(refused)?;
    let _waiting = frontend.quotas.enter(&namespace, LongPoll::NexusReply).map_err(refused)?;
    let (body, _reservation) = receive(gateway, &namespace, body).await?;
    let in_path = names
        .token
        .as_deref()
        .map(|token| form_urlencoded::Serializer::new(String::new()).append_pair("token", token).finish());
    let query = in_path.as_deref().or(head.uri.query()).unwrap_or_default();
    let address = server::Address { service: &names.service, operation: &names.operation, query };
    let request = match is_cancel {
        true => server::cancel_request(&address, &head.headers),
        false => server::start_request(&address, &head.headers, body),
    };
    let mut request = request.map_err(|why| bad_request(&why))?;
    if let Some(Variant::StartOperation(start)) = &mut request.variant {
        if validate::blob_is_too_big(start.payload.as_ref(), &frontend.settings(&namespace).limits) {
            return Err(bad_request("input exceeds size limit"));
        }
        validate::request_id(&mut start.request_id).map_err(refused)?;
    }
    request.endpoint = endpoint;
    let queue = (namespace.id.as_str(), names.queue.as_str());
    handlers::dispatch(&frontend.router, &frontend.matching, queue, request, None, deadline).await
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
    let mut guard = Guard::new(&gateway, COMPLETE, &head);
    let completed = try_completion(&mut guard, &namespace, &head, body).await;
    guard.end(completed.as_ref().map_or_else(code_of, |()| Code::Ok));
    match completed {
        Ok(()) => ().into_response(),
        Err(error) => respond(&gateway, &nexus::error(error), &head),
    }
}

/// The token of an external endpoint is its server's only credential. The token of a worker's endpoint stands in the
/// history of the handler's workflow, where readers see it, so it needs a role as well.
async fn try_completion(guard: &mut Guard<'_>, namespace: &str, head: &Parts, body: Body) -> Result<(), Failure> {
    let (gateway, frontend) = (guard.gateway, &guard.gateway.frontend);
    let token = match headers::text(&head.headers, headers::CALLBACK_TOKEN) {
        "" => headers::text(&head.headers, headers::STANDARD_CALLBACK_TOKEN),
        token => token,
    };
    let token = complete::open_token(&frontend.router, token)?;
    if headers::is_compressed(&head.headers) {
        return Err(bad_request("the body is compressed"));
    }
    let of = token.operation.clone().unwrap_or_default();
    let own = frontend
        .namespaces
        .by_id(&of.namespace_id)
        .await
        .map_err(|error| refused(namespace_error(error, &of.namespace_id)))?;
    if !namespace.is_empty() && name_of(&own) != namespace {
        return Err(bad_request("invalid callback token"));
    }
    let call = if token.external { Ok(guard.admit_by_token()) } else { guard.authenticate().await };
    guard.note(&[("namespace", name_of(&own)), ("workflow_id", &of.workflow_id), ("run_id", &of.run_id)]);
    let call = call.map_err(refused)?;
    if !token.external {
        frontend.authorize(&call, name_of(&own)).map_err(refused)?;
    }
    name_namespace(&call.extensions, name_of(&own));
    frontend.quotas.admit(&own, Instant::now()).map_err(refused)?;
    let (body, _reservation) = receive(gateway, &own, body).await?;
    let outcome = server::completion(&head.headers, body).map_err(|why| bad_request(&why))?;
    if let Some(outcome::Kind::Succeeded(success)) = &outcome.kind
        && success.result.as_ref().map_or(0, Message::encoded_len) > frontend.settings(&own).limits.blob_bytes
    {
        return Err(bad_request("result exceeds size limit"));
    }
    let op = Complete {
        operation: token.operation,
        outcome: Some(outcome),
        operation_token: headers::text(&head.headers, headers::TOKEN).into(),
        links: links::for_event(
            &links::from_headers(&head.headers).unwrap_or_default(),
            &frontend.settings(&own).limits,
        ),
        sender: String::new(),
    };
    complete::propose(&frontend.router, op, 0, Instant::now() + CALL_TIMEOUT).await.map(drop)
}

async fn receive(
    gateway: &Gateway,
    namespace: &Namespace,
    body: Body,
) -> Result<(Bytes, Option<Reservation>), Failure> {
    let frontend = &gateway.frontend;
    let own_limit = namespace.limits.map(|limits| limits.request_bytes as usize).filter(|bytes| *bytes > 0);
    let bytes_max = frontend.settings(namespace).limits.blob_bytes.min(own_limit.unwrap_or(usize::MAX));
    let received = frontend.memory.receive_http("DispatchNexusTask", body, bytes_max).await;
    received.map_err(|status| of_status(&status))
}

fn bad_request(why: &str) -> Failure {
    handler_error("BAD_REQUEST", why)
}

fn refused(error: impl Into<ApiError>) -> Failure {
    of_status(&error.into().into())
}

/// The type of handler error for each gRPC code; any other is INTERNAL (Temporal: common/nexus/failure.go, ConvertGRPCError).
const TYPES: [(&str, &[Code]); 8] = [
    ("BAD_REQUEST", &[Code::InvalidArgument, Code::AlreadyExists, Code::FailedPrecondition, Code::OutOfRange]),
    ("UNAVAILABLE", &[Code::Unavailable, Code::Aborted]),
    ("UPSTREAM_TIMEOUT", &[Code::DeadlineExceeded]),
    ("NOT_FOUND", &[Code::NotFound]),
    ("UNAUTHORIZED", &[Code::PermissionDenied]),
    ("UNAUTHENTICATED", &[Code::Unauthenticated]),
    ("RESOURCE_EXHAUSTED", &[Code::ResourceExhausted]),
    ("NOT_IMPLEMENTED", &[Code::Unimplemented]),
];

fn of_status(status: &Status) -> Failure {
    let known = TYPES.iter().find(|(_, codes)| codes.contains(&status.code()));
    handler_error(known.map_or("INTERNAL", |(kind, _)| kind), status.message())
}

fn code_of(error: &Failure) -> Code {
    TYPES
        .iter()
        .find(|(kind, _)| nexus::failure::handler_error_type(error) == Some(kind))
        .map_or(Code::Internal, |(_, codes)| codes[0])
}
