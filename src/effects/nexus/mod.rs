//! Sends the requests that start and cancel Nexus operations, and proposes the replies.
//!
//! ```text
//!   request ─► the endpoint ─┬─► handlers: a worker, through matching ─┬─► propose Settle
//!                            └─► an HTTP server ───────────────────────┘
//!   the handler's callback ─► complete: propose Complete
//! ```

#![expect(clippy::result_large_err, reason = "a Failure is the error of Nexus, and is made at most once per request")]

pub mod complete;
pub mod handlers;
mod request;

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use everstep_base::config::Config;
use everstep_base::http_client::HttpClient;
use everstep_base::nexus::failure::{call_error, handler_error, handler_error_type};
use everstep_base::nexus::{self, client, headers, links};
use everstep_cluster::{self as cluster, Router};
use everstep_matching::Matching;
use futures::future::BoxFuture;
use http_body_util::Full;
use proto::Message;
use proto::everstep::nexus::v1::op::Kind;
use proto::everstep::nexus::v1::{CallbackToken, DropRequest, Op, Reply, Settle, outcome, reply};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::nexus::v1::StartOperationRequest;
use proto::temporal::api::nexus::v1::endpoint_target::Variant as Target;
use proto::temporal::api::nexus::v1::request::Variant;
use statemachine::nexus::endpoint;
use statemachine::nexus::operation::{self, TOKEN_BYTES_MAX, is_retryable};
use statemachine::tables::{self, NexusKey, Table};
use statemachine::time::timestamp;
use statemachine::{Fault, Kv, failure, op};
use tokio::time::{Instant, sleep_until};

use self::request::Due;
use super::outbound::{self, Permit, Permits, Sender};

/// The endpoint through which workflows call the server itself.
pub const SYSTEM_ENDPOINT: &str = "__temporal_system";
/// A worker that comes within this time gets a request as it is.
const WAIT_MIN: Duration = Duration::from_secs(1);
const RESEND_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Serves [`SYSTEM_ENDPOINT`], whose operations are all synchronous.
pub trait SystemHandler: Send + Sync {
    fn start<'a>(
        &'a self,
        namespace_id: &'a str,
        request: StartOperationRequest,
        scheduled: i64,
        deadline: Instant,
    ) -> BoxFuture<'a, Reply>;
}

/// The Nexus client of a node, shared by all shards.
pub struct NexusSender {
    router: Arc<Router>,
    matching: Matching,
    config: Arc<Config>,
    client: HttpClient<Full<Bytes>>,
    permits: Arc<Permits>,
    system: OnceLock<Weak<dyn SystemHandler>>,
}

impl NexusSender {
    pub fn new(router: Arc<Router>, matching: Matching, config: Arc<Config>) -> Arc<Self> {
        let permits = Permits::for_namespaces(config.nexus.concurrent, config.nexus.concurrent_per_destination);
        Arc::new(Self { router, matching, config, client: HttpClient::for_users(), permits, system: OnceLock::new() })
    }

    pub fn set_system_handler(&self, handler: Weak<dyn SystemHandler>) {
        self.system.set(handler).ok();
    }

    /// Returns the handler's reply, or else why there is none.
    async fn call(&self, due: &mut Due, time_limit: Duration) -> Result<Reply, Failure> {
        let deadline = Instant::now() + time_limit;
        if let Some(Variant::StartOperation(start)) =
            due.request.variant.take_if(|_| due.row.endpoint == SYSTEM_ENDPOINT)
        {
            let handler =
                self.system.get().and_then(Weak::upgrade).ok_or_else(|| call_error("this node is starting", true))?;
            return Ok(handler.start(&due.of.namespace_id, start, due.row.scheduled_time, deadline).await);
        }
        // An endpoint that was deleted and created again has another id.
        let find = |kv: &dyn Kv| match tables::endpoint(kv, &due.row.endpoint_id)? {
            None => tables::endpoint_named(kv, &due.row.endpoint),
            found => Ok(found),
        };
        let missing = || handler_error("NOT_FOUND", "endpoint not registered");
        let found = handlers::find_endpoint(&self.router, find, deadline).await?.ok_or_else(missing)?;
        if !endpoint::allows(&found, &due.of.namespace_id) {
            let text = format!("namespace {:?} may not call the endpoint {:?}", due.namespace, due.row.endpoint);
            return Err(handler_error("UNAUTHORIZED", &text));
        }
        let (target, mut request) = (endpoint::target(&found).ok_or_else(missing)?, std::mem::take(&mut due.request));
        if let Some(Variant::StartOperation(start)) = &mut request.variant {
            let token = CallbackToken {
                operation: Some(due.of.clone()),
                external: matches!(target, Target::External(_)),
                handler_namespace_id: found.target_namespace_id.clone(),
            };
            start.callback_header.insert(headers::CALLBACK_TOKEN.into(), complete::seal_token(&self.router, &token)?);
            if let Target::External(_) = target {
                // The Nexus specification requires this header, and Temporal's servers read the other one.
                start.callback_header.insert(
                    headers::STANDARD_CALLBACK_TOKEN.into(),
                    start.callback_header[headers::CALLBACK_TOKEN].clone(),
                );
            }
            start.callback = match target {
                Target::Worker(_) if self.config.nexus.system_callback_url => nexus::SYSTEM_CALLBACK.into(),
                Target::Worker(_) => self.callback_url("", &due.namespace)?,
                Target::External(external) => self.callback_url(&external.url, &due.namespace)?,
            };
        }
        match target {
            Target::Worker(worker) => {
                request.endpoint = endpoint::name(&found).into();
                let queue = (found.target_namespace_id.as_str(), worker.task_queue.as_str());
                // Waiting must not use up the handler's time, so a request that has waited is sent anew.
                let wait_max =
                    (time_limit == self.config.nexus.request_timeout).then(|| (time_limit / 5).max(WAIT_MIN));
                handlers::dispatch(&self.router, &self.matching, queue, request, wait_max, deadline).await
            }
            Target::External(external) => {
                request.header.insert(headers::REQUEST_TIMEOUT.into(), headers::format_duration(time_limit));
                let request = client::request(&external.url, &request).map_err(|why| call_error(&why, false))?;
                let bytes_max = self.router.directory.live.of(&due.namespace).limits.blob_bytes;
                self.post(request, operation::is_started(&due.row), time_limit, bytes_max).await
            }
        }
    }

    /// A mistake in this node's settings is retried, here and in [`Self::post`], so that it fails no operation.
    fn callback_url(&self, target: &str, namespace: &str) -> Result<String, Failure> {
        let url = self.config.nexus_callback_url(target);
        let url = url.ok_or_else(|| call_error("this endpoint needs the setting nexus.callback_url", true))?;
        Ok(url.replace("{{.NamespaceName}}", &links::escaped(namespace)))
    }

    async fn post(
        &self,
        request: client::HttpRequest,
        is_cancel: bool,
        time_limit: Duration,
        bytes_max: usize,
    ) -> Result<Reply, Failure> {
        outbound::http::check_allowed(&request, &self.config.callbacks)?;

        let (head, body) = outbound::http::exchange(&self.client, request, bytes_max, time_limit).await?.into_parts();
        // The status of an error is enough, so that an oversized error page ends no operation.
        let is_error = !head.status.is_success() && head.status != http::StatusCode::FAILED_DEPENDENCY;
        let body = if is_error { body.unwrap_or_default() } else { body? };
        Ok(client::reply(is_cancel, head.status, &head.headers, body))
    }

    /// Replaces a reply that the history cannot take with an error.
    fn checked(reply: Option<reply::Kind>, is_cancel: bool, bytes_max: usize) -> reply::Kind {
        use reply::Kind::{CancelAccepted, Error, OperationToken, Outcome};

        match (reply, is_cancel) {
            (Some(Outcome(outcome)), false) => match &outcome.kind {
                Some(outcome::Kind::Succeeded(success))
                    if success.result.as_ref().map_or(0, Message::encoded_len) > bytes_max =>
                {
                    Error(outbound::http::too_large())
                }
                _ => Outcome(outcome),
            },
            (Some(OperationToken(token)), false) if token.len() > TOKEN_BYTES_MAX => {
                let limit = format!("({}/{TOKEN_BYTES_MAX})", token.len());
                Error(call_error(&format!("invalid operation token: length exceeds allowed limit {limit}"), false))
            }
            // Only an excerpt of a retried error is kept, so the rest need not enter the log with every attempt.
            (Some(Error(error)), _) if is_retryable(&error) => Error(failure::for_retry(&error)),
            (Some(reply @ OperationToken(_)), false)
            | (Some(reply @ CancelAccepted(_)), true)
            | (Some(reply @ Error(_)), _) => reply,
            _ => Error(handler_error("INTERNAL", "empty outcome")),
        }
    }
}

impl Sender<{ Table::NexusReady as u8 }> for NexusSender {
    fn permits(&self) -> &Arc<Permits> {
        &self.permits
    }

    async fn send(&self, shard: u32, key: &NexusKey, permit: Permit) -> Result<bool, Fault> {
        let commit = |kind| outbound::commit(shard, &self.router, op::op::Kind::Nexus(Op { kind: Some(kind) }));
        let (first_sent, turn_began, timeout) = (cluster::now(), Instant::now(), self.config.nexus.request_timeout);
        // A request that is sent anew keeps its permit and its time, and so its place in the task queue.
        let (due, time_limit, called) = loop {
            let (now, begun) = (cluster::now(), Instant::now());
            let (due, is_stored) = match self.router.directory.local(shard) {
                Some(rows) => (Due::read(&rows, key, now)?, rows.get(&key.encode())?.is_some()),
                None => return Ok(false),
            };
            let Some(mut due) = due else {
                drop(permit);
                let op = Kind::DropRequest(DropRequest { key: key.encode().into() });
                return Ok(!is_stored || commit(op).await.unwrap_or(false));
            };
            let time_limit = due.time_left(now).map_or(timeout, |left| left.min(timeout));
            if time_limit.is_zero() {
                return Ok(false);
            }
            due.request.scheduled_time = Some(timestamp(first_sent));
            match self.call(&mut due, time_limit).await {
                Ok(reply) if reply.is_too_late => sleep_until(begun + RESEND_INTERVAL_MIN).await,
                called => break (due, time_limit, called),
            }
            let has_had_its_turn = turn_began.elapsed() >= timeout && permit.is_scarce();
            if has_had_its_turn || self.router.directory.outbound(shard).is_paused() {
                return Ok(false);
            }
        };
        let cancel = operation::is_started(&due.row);
        // A caller's own short timeout says nothing about the destination.
        let is_judged = called.is_ok() || time_limit == timeout;
        let is_up = called.as_ref().map_or_else(|error| !is_retryable(error), |reply| !is_overloaded(reply));
        if is_judged.then_some(permit).is_some_and(|permit| permit.report(is_up)) {
            let (namespace, endpoint) = (&due.namespace, &due.row.endpoint);
            tracing::warn!(namespace, endpoint, "a Nexus endpoint is failing, so its circuit breaker has opened");
            metrics::counter!("everstep_nexus_breakers_opened_total").increment(1);
        }
        let Reply { kind, links, .. } = called.unwrap_or_else(nexus::error);
        let limits = &self.router.directory.live.of(&due.namespace).limits;
        let reply = Self::checked(kind, cancel, limits.blob_bytes);
        metrics::counter!("everstep_nexus_requests_total", "outcome" => label(&reply)).increment(1);
        let (attempt, links) = (operation::attempts(&due.row), links::for_event(&links, limits));
        let settle = Settle { operation: Some(due.of), cancel, attempt, ..Default::default() };
        let too_heavy = match commit(Kind::Settle(Settle { reply: Some(nexus::reply(reply)), links, ..settle.clone() }))
            .await
        {
            Ok(is_settled) => return Ok(is_settled),
            Err(reject) => {
                nexus::error(call_error(&format!("the handler's reply cannot be stored: {}", reject.message()), false))
            }
        };
        Ok(commit(Kind::Settle(Settle { reply: Some(too_heavy), ..settle })).await.unwrap_or(false))
    }
}

/// Returns whether a reply says that the handler cannot serve requests at the moment. Other errors, even retried ones,
/// may be due to one operation's input, and must not hold up the other operations.
fn is_overloaded(reply: &Reply) -> bool {
    let Some(reply::Kind::Error(error)) = &reply.kind else { return false };
    let kind = handler_error_type(error);
    is_retryable(error) && matches!(kind, None | Some("UNAVAILABLE" | "RESOURCE_EXHAUSTED"))
}

fn label(reply: &reply::Kind) -> &'static str {
    match reply {
        reply::Kind::Error(error) if is_retryable(error) => "retried",
        reply::Kind::Error(_) => "failed",
        reply::Kind::Outcome(_) | reply::Kind::OperationToken(_) | reply::Kind::CancelAccepted(_) => "answered",
    }
}
