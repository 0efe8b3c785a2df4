//! Delivers completion callbacks: by an HTTP request, or by an op if the caller is in this cluster. As in Nexus, errors
//! that a retry cannot fix are final.

#![expect(clippy::result_large_err, reason = "a Failure is the error of Nexus, and is made at most once per request")]

pub mod completion;

use std::sync::Arc;

use bytes::Bytes;
use everstep_base::config::Config;
use everstep_base::http_client::HttpClient;
use everstep_base::nexus::failure::{call_error, handler_error, handler_error_type};
use everstep_base::nexus::{client, headers};
use everstep_cluster::{Router, SYSTEM_SHARD};
use http_body_util::Full;
use proto::everstep::nexus::v1::{Complete, outcome};
use proto::temporal::api::failure::v1::Failure;
use statemachine::Fault;
use statemachine::callback::OWN_SCHEME;
use statemachine::nexus::operation::is_retryable;
use statemachine::op::{SettleCallback, op};
use statemachine::tables::{self, CallbackKey, Table};
use statemachine::text::truncate;
use tokio::time::Instant;

use self::completion::Completion;
use super::nexus::complete;
use super::outbound::{self, Permit, Permits, Sender};

/// Maximum number of bytes read from a response body.
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// Maximum size of an error message that is stored.
const MESSAGE_BYTES_MAX: usize = 2000;

/// The callback client of a node, shared by all shards.
pub struct CallbackSender {
    router: Arc<Router>,
    config: Arc<Config>,
    client: HttpClient<Full<Bytes>>,
    permits: Arc<Permits>,
}

impl CallbackSender {
    pub fn new(router: Arc<Router>, config: Arc<Config>) -> Arc<Self> {
        let permits = Permits::new(config.callbacks.concurrent, config.callbacks.concurrent_per_destination);
        Arc::new(Self { router, config, client: HttpClient::for_users(), permits })
    }

    /// Returns whether the outcome is one that this cluster has reached alone, after it handed the namespace over. The
    /// callback is then retried, because the export can be undone by force.
    fn is_after_export(&self, completion: &Completion) -> Result<bool, Fault> {
        let Some(rows) = self.router.directory.local(SYSTEM_SHARD) else { return Ok(false) };
        let migration = tables::namespace(&rows, &completion.namespace_id)?.and_then(|namespace| namespace.migration);
        Ok(migration.is_some_and(|migration| (1..completion.close_time).contains(&migration.cut_time)))
    }

    async fn post(&self, completion: &Completion) -> Result<(), Failure> {
        let request = completion.request().map_err(|why| call_error(&why, false))?;
        // An earlier release stored the requests of updates without checking their addresses.
        if completion.of_update {
            outbound::http::check_allowed(&request, &self.config.callbacks)?;
        }
        let time_limit = self.config.callbacks.request_timeout;
        let (head, body) =
            outbound::http::exchange(&self.client, request, ANSWER_BYTES_MAX, time_limit).await?.into_parts();
        match head.status.is_success() {
            true => Ok(()),
            false => Err(client::error_of(head.status, &head.headers, &body.unwrap_or_default())),
        }
    }

    /// Completes an operation of this cluster. The shards' times are kept in the order of cause and effect, so that a
    /// point-in-time restore never has the delivered callback without the completed operation.
    async fn complete(&self, shard: u32, key: &CallbackKey, completion: &Completion) -> Result<(), Failure> {
        let header = |name: &str| completion.header.get(name).map_or("", String::as_str);
        let token = complete::open_token(&self.router, header(headers::CALLBACK_TOKEN))?;
        // The token stands in the handler's history, so readers of that namespace know it.
        let has_roles = self.router.directory.live.cluster().auth.required;
        if has_roles && !token.external && token.handler_namespace_id != completion.namespace_id {
            return Err(handler_error("UNAUTHORIZED", "only the handler's namespace may complete the operation"));
        }
        let op = Complete {
            operation: token.operation,
            outcome: Some(completion.outcome.clone()),
            operation_token: header(headers::TOKEN).to_owned(),
            links: vec![completion.link.clone()],
            sender: format!("{}/{}", completion.run_id, key.number),
        };
        let deadline = Instant::now() + self.config.callbacks.request_timeout;
        let propose = |op| complete::propose(&self.router, op, completion.close_time, deadline);
        let plain = Complete { operation: op.operation.clone(), sender: op.sender.clone(), ..Default::default() };
        let time = match propose(op).await {
            // No other outcome will come, so the caller learns why it does not get this one.
            Err(error) if handler_error_type(&error) == Some("BAD_REQUEST") => {
                let outcome = everstep_base::nexus::outcome(outcome::Kind::Failed(error));
                propose(Complete { outcome: Some(outcome), ..plain }).await?
            }
            proposed => proposed?,
        };
        self.router.directory.catch_up_with(shard, time).await;
        Ok(())
    }
}

impl Sender<{ Table::CallbackReady as u8 }> for CallbackSender {
    fn permits(&self) -> &Arc<Permits> {
        &self.permits
    }

    /// Different spellings of a host count as one destination.
    fn counted_as(destination: &str) -> String {
        client::without_user(destination).0.to_lowercase()
    }

    async fn send(&self, shard: u32, key: &CallbackKey, permit: Permit) -> Result<bool, Fault> {
        let read = self.router.directory.local(shard).map(|rows| Completion::read(&rows, key));
        let Some(completion) = read.transpose()?.flatten() else { return Ok(false) };
        let delivered = match completion.url.starts_with(OWN_SCHEME) {
            _ if self.is_after_export(&completion)? => {
                Err(call_error("the namespace has moved to another server", true))
            }
            true => self.complete(shard, key, &completion).await,
            false => self.post(&completion).await,
        };
        drop(permit);
        let error = delivered.err();
        let retryable = error.as_ref().is_some_and(is_retryable);
        let label = error.as_ref().map_or("delivered", |_| if retryable { "retried" } else { "failed" });
        metrics::counter!("everstep_callback_requests", "outcome" => label).increment(1);
        let settle = SettleCallback {
            namespace_id: completion.namespace_id,
            workflow_id: completion.workflow_id,
            run_id: completion.run_id,
            of_activity: completion.of_activity,
            number: key.number,
            attempt: completion.attempt,
            delivered: error.is_none(),
            message: error.as_ref().map(message_of).unwrap_or_default(),
            retryable,
        };
        Ok(outbound::commit(shard, &self.router, op::Kind::SettleCallback(settle)).await.unwrap_or(false))
    }
}

/// Returns the text that a callback stores about a failed attempt.
pub fn message_of(error: &Failure) -> String {
    let text = match (handler_error_type(error), error.message.as_str()) {
        (Some(kind), "") => format!("handler error ({kind})"),
        (Some(kind), message) => format!("handler error ({kind}): {message}"),
        (None, message) => message.to_owned(),
    };
    truncate(&text, MESSAGE_BYTES_MAX).to_owned()
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue, StatusCode};

    use super::*;

    fn answered(status: u16, headers: &[(&'static str, &'static str)], body: &str) -> (String, bool) {
        let status = StatusCode::from_u16(status).expect("a status");
        let header = |&(name, value): &(&'static str, &'static str)| {
            (HeaderName::from_static(name), HeaderValue::from_static(value))
        };
        let error = client::error_of(status, &headers.iter().map(header).collect(), body.as_bytes());
        (message_of(&error), is_retryable(&error))
    }

    #[test]
    fn error_responses_are_classified_as_in_nexus() {
        let failed = |message: &str, retryable| (message.to_owned(), retryable);
        assert_eq!(answered(503, &[], "busy"), failed("handler error (UNAVAILABLE)", true));
        assert_eq!(answered(429, &[], ""), failed("handler error (RESOURCE_EXHAUSTED)", true));
        assert_eq!(answered(404, &[], ""), failed("handler error (NOT_FOUND)", false));
        assert_eq!(answered(418, &[], ""), failed("unexpected response status: \"418 I'm a teapot\"", true));
        let json = ("content-type", "application/json; charset=utf-8");
        let body = "{\"message\":\"gone\"}";
        assert_eq!(answered(404, &[json], body), failed("handler error (NOT_FOUND): gone", false));
        let retry = ("nexus-request-retryable", "true");
        assert_eq!(answered(400, &[retry], ""), failed("handler error (BAD_REQUEST)", true));
        let body = "{\"message\":\"no\",\"metadata\":{\"type\":\"nexus.HandlerError\"},\
                    \"details\":{\"type\":\"INTERNAL\",\"retryableOverride\":false}}";
        assert_eq!(answered(500, &[json], body), failed("handler error (INTERNAL): no", false));
    }

    #[test]
    fn destinations_ignore_case_and_credentials() {
        assert_eq!(CallbackSender::counted_as("HTTP://me:secret@Example.com:80"), "http://example.com:80");
        assert_ne!(CallbackSender::counted_as("http://a"), CallbackSender::counted_as("https://a"));
    }

    #[test]
    fn stored_error_messages_are_truncated() {
        assert_eq!(message_of(&call_error(&"ä".repeat(5000), true)).len(), MESSAGE_BYTES_MAX);
    }
}
