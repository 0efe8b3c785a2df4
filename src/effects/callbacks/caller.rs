//! HTTP client for completion callbacks. Limits the number of concurrent requests, in total and per destination, and
//! their duration. Interprets responses as Nexus does: errors that a retry cannot fix are final.

use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use bytes::Bytes;
use http::header::{HeaderValue, AUTHORIZATION};
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use statemachine::text::truncate;
use tokio::sync::futures::Notified;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::completion::Completion;
use crate::config::Callbacks;
use crate::http_client::HttpClient;

/// Maximum number of bytes read from a response body.
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// Maximum size of an error message that is stored.
const MESSAGE_BYTES_MAX: usize = 2000;
/// URL scheme of Temporal-internal callbacks. These belong to Nexus operations, which are not supported yet.
const OWN_SCHEME: &str = "temporal://";

/// The callback client of a node, shared by all shards.
pub struct CallbackCaller {
    client: HttpClient<Full<Bytes>>,
    limits: Callbacks,
    in_use: Mutex<HashMap<String, usize>>,
    released: Notify,
}

/// Result of [`CallbackCaller::acquire`].
pub enum PermitResult {
    Permit(Permit),
    DestinationBusy,
    NodeBusy,
}

/// Permit for one request. Dropping it releases the permit.
pub struct Permit {
    caller: Arc<CallbackCaller>,
    destination: String,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Delivered,
    Failed { message: String, retryable: bool },
}

impl Outcome {
    fn failed(message: impl Into<String>, retryable: bool) -> Self {
        let message = truncate(&message.into(), MESSAGE_BYTES_MAX).to_owned();
        Self::Failed { message, retryable }
    }
}

impl CallbackCaller {
    pub fn new(limits: &Callbacks) -> Arc<Self> {
        Arc::new(Self {
            client: HttpClient::direct(),
            limits: limits.clone(),
            in_use: Mutex::default(),
            released: Notify::new(),
        })
    }

    pub fn per_destination(&self) -> usize {
        self.limits.concurrent_per_destination
    }

    /// Returns a future that completes when a permit is released.
    pub fn released(&self) -> Notified<'_> {
        self.released.notified()
    }

    /// Acquires a permit for a request to this destination. Different spellings of a host count as one destination.
    pub fn acquire(self: &Arc<Self>, destination: &str) -> PermitResult {
        let destination = normalized(destination);
        let mut in_use = self.in_use.lock();
        if in_use.values().sum::<usize>() >= self.limits.concurrent {
            return PermitResult::NodeBusy;
        }
        let of_destination = in_use.entry(destination.clone()).or_default();
        if *of_destination >= self.limits.concurrent_per_destination {
            return PermitResult::DestinationBusy;
        }
        *of_destination += 1;
        PermitResult::Permit(Permit { caller: self.clone(), destination })
    }

    fn release(&self, destination: &str) {
        let mut in_use = self.in_use.lock();
        if let Some(of_destination) = in_use.get_mut(destination) {
            *of_destination -= 1;
            if *of_destination == 0 {
                in_use.remove(destination);
            }
        }
        drop(in_use);
        self.released.notify_waiters();
    }
}

/// Normalizes a destination: lower case, without user and password.
fn normalized(destination: &str) -> String {
    let (scheme, authority) = destination.split_once("://").unwrap_or(("", destination));
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    format!("{scheme}://{host}").to_lowercase()
}

/// Formats an error with its causes.
fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.caller.release(&self.destination);
    }
}

impl Permit {
    pub async fn call(&self, completion: &Completion) -> Outcome {
        if completion.url.starts_with(OWN_SCHEME) {
            // Nexus operations don't exist yet, so no token can be valid.
            return Outcome::failed("handler error (BAD_REQUEST): invalid callback token", false);
        }
        let request = match request(completion) {
            Ok(request) => request,
            Err(why) => return Outcome::failed(why, false),
        };
        let time_limit = self.caller.limits.request_timeout;
        match timeout(time_limit, self.exchange(request)).await {
            Ok(outcome) => outcome,
            Err(_) => Outcome::failed(format!("no answer within {time_limit:?}"), true),
        }
    }

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Outcome {
        let (head, body) = match self.caller.client.send(request).await {
            Ok(response) => response.into_parts(),
            Err(error) => return Outcome::failed(with_causes(&error), true),
        };
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
        if head.status.is_success() {
            return Outcome::Delivered;
        }
        let body = body.map(|body| body.to_bytes()).unwrap_or_default();
        failure_of(head.status, &head.headers, &body)
    }
}

pub fn request(completion: &Completion) -> Result<Request<Full<Bytes>>, String> {
    let mut headers = completion.headers.clone()?;
    let (url, user) = without_user(completion.url.split('#').next().unwrap_or_default());
    if let Some(user) = user.filter(|_| !headers.contains_key(AUTHORIZATION)) {
        let value = format!("Basic {}", STANDARD.encode(unescaped(user)));
        headers.insert(AUTHORIZATION, HeaderValue::try_from(value).map_err(|error| error.to_string())?);
    }
    let mut request = Request::builder()
        .method(Method::POST)
        .uri(url)
        .body(Full::new(completion.body.clone()))
        .map_err(|error| error.to_string())?;
    *request.headers_mut() = headers;
    Ok(request)
}

/// Removes the `user:password` part from a URL. Returns the remaining URL and the removed part.
fn without_user(url: &str) -> (String, Option<&str>) {
    let Some((scheme, rest)) = url.split_once("://") else { return (url.to_owned(), None) };
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    match authority.rsplit_once('@') {
        Some((user, host)) => (format!("{scheme}://{host}{path}"), Some(user)),
        None => (url.to_owned(), None),
    }
}

/// Percent-decodes a URL's credentials into the `user:password` form of a Basic authorization header.
fn unescaped(user: &str) -> Vec<u8> {
    let mut bytes: Vec<u8> = percent_decode_str(user).collect();
    if !user.contains(':') {
        bytes.push(b':');
    }
    bytes
}

/// Converts an HTTP error response to a Nexus handler error, using its body or else its status code.
pub fn failure_of(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Outcome {
    let answer = headers
        .get(http::header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .filter(|kind| kind.split(';').next().is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json")))
        .and_then(|_| serde_json::from_slice::<Value>(body).ok())
        .unwrap_or_default();
    let message = answer["message"].as_str().unwrap_or_default();
    let message_of = |kind: &str| match message {
        "" => format!("handler error ({kind})"),
        message => format!("handler error ({kind}): {message}"),
    };
    if answer["metadata"]["type"] == "nexus.HandlerError" {
        let kind = answer["details"]["type"].as_str().unwrap_or("INTERNAL");
        let retryable = answer["details"]["retryableOverride"].as_bool().unwrap_or_else(|| is_retryable(kind));
        return Outcome::failed(message_of(kind), retryable);
    }
    let Some(kind) = kind_of(status) else {
        return Outcome::failed(format!("unexpected response status: \"{status}\""), true);
    };
    let retryable = match headers.get("nexus-request-retryable").map(|value| value.as_bytes().to_ascii_lowercase()) {
        Some(value) if value == b"true" => true,
        Some(value) if value == b"false" => false,
        _ => is_retryable(kind),
    };
    Outcome::failed(message_of(kind), retryable)
}

fn kind_of(status: StatusCode) -> Option<&'static str> {
    Some(match status.as_u16() {
        400 => "BAD_REQUEST",
        401 => "UNAUTHENTICATED",
        403 => "UNAUTHORIZED",
        404 => "NOT_FOUND",
        408 => "REQUEST_TIMEOUT",
        409 => "CONFLICT",
        429 => "RESOURCE_EXHAUSTED",
        500 => "INTERNAL",
        501 => "NOT_IMPLEMENTED",
        503 => "UNAVAILABLE",
        520 => "UPSTREAM_TIMEOUT",
        _ => return None,
    })
}

fn is_retryable(kind: &str) -> bool {
    !matches!(kind, "BAD_REQUEST" | "UNAUTHENTICATED" | "UNAUTHORIZED" | "NOT_FOUND" | "CONFLICT" | "NOT_IMPLEMENTED")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(status: u16, headers: &[(&'static str, &'static str)], body: &str) -> Outcome {
        let status = StatusCode::from_u16(status).expect("a status");
        let headers = headers
            .iter()
            .map(|(name, value)| (http::HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect();
        failure_of(status, &headers, body.as_bytes())
    }

    #[test]
    fn error_responses_are_classified_as_in_nexus() {
        let failed = |message: &str, retryable| Outcome::Failed { message: message.into(), retryable };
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
    fn url_credentials_are_extracted_for_basic_auth() {
        assert_eq!(without_user("http://me:p%40ss@h:1/x?y"), ("http://h:1/x?y".to_owned(), Some("me:p%40ss")));
        assert_eq!(without_user("http://h/x@y"), ("http://h/x@y".to_owned(), None));
        assert_eq!(unescaped("me:p%40ss"), b"me:p@ss");
        assert_eq!(unescaped("me"), b"me:");
    }

    #[test]
    fn destinations_ignore_case_and_credentials() {
        assert_eq!(normalized("HTTP://me:secret@Example.com:80"), "http://example.com:80");
        assert_ne!(normalized("http://a"), normalized("https://a"));
    }

    #[test]
    fn permits_are_limited() {
        let limits = Callbacks { concurrent: 3, concurrent_per_destination: 2, ..Callbacks::default() };
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let _entered = runtime.enter();
        let caller = CallbackCaller::new(&limits);
        let first = caller.acquire("a");
        let _second = caller.acquire("a");
        assert!(matches!(caller.acquire("a"), PermitResult::DestinationBusy));
        let _third = caller.acquire("b");
        assert!(matches!(caller.acquire("c"), PermitResult::NodeBusy));
        drop(first);
        assert!(matches!(caller.acquire("a"), PermitResult::Permit(_)));
    }

    #[test]
    fn stored_error_messages_are_truncated() {
        let Outcome::Failed { message, .. } = Outcome::failed("ä".repeat(5000), true) else { unreachable!() };
        assert_eq!(message.len(), MESSAGE_BYTES_MAX);
    }
}
