//! The caller's side of Nexus over HTTP: builds requests, and interprets responses.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{ACCEPT_ENCODING, AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderValue, StatusCode};
use http_body_util::Full;
use percent_encoding::percent_decode_str;
use proto::everstep::nexus::v1::{CancelAccepted, Reply, Success, outcome, reply};
use proto::temporal::api::enums::v1::NexusHandlerErrorRetryBehavior as Behavior;
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::nexus::v1::Request;
use proto::temporal::api::nexus::v1::request::Variant;
use serde_json::Value;

use super::failure::{self, call_error};
use super::links::escaped;
use super::{content, headers, links};

const PRODUCT: &str = concat!("everstep/", env!("CARGO_PKG_VERSION"));

pub type HttpRequest = http::Request<Full<Bytes>>;

/// Builds the request for the service at the URL `base`.
pub fn request(base: &str, request: &Request) -> Result<HttpRequest, String> {
    let base = base.split('#').next().unwrap_or_default();
    let (base, query) = base.split_once('?').unwrap_or((base, ""));
    let mut query = form_urlencoded::Serializer::for_suffix(query.to_owned(), 0);
    let mut header = request.header.clone();
    header.retain(|name, _| !name.starts_with(headers::CALLBACK_PREFIX) && !name.starts_with("content-"));
    header.insert(headers::FAILURE_SUPPORT.into(), "true".into());
    header.insert(ACCEPT_ENCODING.to_string(), "identity".into());
    let (path, body) = match request.variant.as_ref().ok_or("the request is empty")? {
        Variant::StartOperation(start) => {
            query.append_pair("callback", &start.callback);
            let for_callback = start.callback_header.iter();
            header.extend(
                for_callback.map(|(name, value)| (format!("{}{name}", headers::CALLBACK_PREFIX), value.clone())),
            );
            let (content_type, body) = content::to_body(start.payload.as_ref());
            header.extend(content_type.map(|value| (CONTENT_TYPE.to_string(), value)));
            (path(&start.service, &start.operation)?, body)
        }
        Variant::CancelOperation(cancel) => {
            header.insert(headers::TOKEN.into(), cancel.operation_token.clone());
            (path(&cancel.service, &cancel.operation)? + "/cancel", Bytes::new())
        }
    };
    let url = format!("{}/{path}?{}", base.trim_end_matches('/'), query.finish());
    post(url.trim_end_matches('?'), &header, body)
}

/// Refuses names with which a workflow could reach a path outside the endpoint's URL.
fn path(service: &str, operation: &str) -> Result<String, String> {
    match [service, operation].into_iter().find(|name| ["", ".", ".."].contains(name)) {
        Some(name) => Err(format!("{name:?} cannot be the name of a service or an operation in a URL")),
        None => Ok(format!("{}/{}", escaped(service), escaped(operation))),
    }
}

/// Builds a POST request. A user and a password in the URL become an `Authorization` header.
pub fn post(url: &str, header: &BTreeMap<String, String>, body: Bytes) -> Result<HttpRequest, String> {
    let mut headers = headers::to_http(header)?;
    // Some servers answer 411 to a POST without a length, which the HTTP library leaves out for an empty body.
    headers.insert(http::header::CONTENT_LENGTH, body.len().into());
    headers.entry(USER_AGENT).or_insert(HeaderValue::from_static(PRODUCT));
    let (url, user) = without_user(url.split('#').next().unwrap_or_default());
    if let Some(user) = user {
        let value = format!("Basic {}", STANDARD.encode(unescaped(user)));
        headers.entry(AUTHORIZATION).or_insert(HeaderValue::try_from(value).map_err(|error| error.to_string())?);
    }
    let mut request = http::Request::post(url).body(Full::new(body)).map_err(|error| error.to_string())?;
    *request.headers_mut() = headers;
    Ok(request)
}

/// Removes the `user:password` part from a URL. Returns the remaining URL and the removed part.
pub fn without_user(url: &str) -> (String, Option<&str>) {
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

/// Interprets the response to a start request, or to a cancel request.
pub fn reply(is_cancel: bool, status: StatusCode, headers: &HeaderMap, body: Bytes) -> Reply {
    let unexpected = |why: &str| reply::Kind::Error(call_error(why, true));
    let kind = match (is_cancel, status) {
        (false, StatusCode::OK) if headers::is_compressed(headers) => unexpected("the response's body is compressed"),
        (true, StatusCode::ACCEPTED) => reply::Kind::CancelAccepted(CancelAccepted {}),
        (false, StatusCode::OK) => match content::from_body(headers::text(headers, CONTENT_TYPE.as_str()), body) {
            Ok(result) => {
                reply::Kind::Outcome(super::outcome(outcome::Kind::Succeeded(Success { result: Some(result) })))
            }
            Err(_) => unexpected("the response's body is not a payload"),
        },
        (false, StatusCode::CREATED) => match json(headers, &body) {
            info if info["state"] != "running" => unexpected("invalid operation state in response info"),
            info => match info["token"].as_str().or(info["id"].as_str()).unwrap_or_default() {
                "" => unexpected("empty operation token in response"),
                token => reply::Kind::OperationToken(token.into()),
            },
        },
        (false, StatusCode::FAILED_DEPENDENCY) => {
            // The specification has deprecated the header, and names the state in the failure.
            let sent = json(headers, &body);
            let state =
                sent["details"]["state"].as_str().filter(|_| sent["metadata"]["type"] == "nexus.OperationError");
            match failure::unsuccessful(state.unwrap_or(headers::text(headers, headers::STATE)), &sent) {
                Ok(outcome) => reply::Kind::Outcome(outcome),
                Err(why) => unexpected(&why),
            }
        }
        _ => reply::Kind::Error(error_of(status, headers, &body)),
    };
    Reply { links: links::from_headers(headers).unwrap_or_default(), ..super::reply(kind) }
}

/// Returns a body that is a JSON object, or `null` for any other body.
pub(super) fn json(headers: &HeaderMap, body: &[u8]) -> Value {
    let content_type = headers::text(headers, CONTENT_TYPE.as_str()).split(';').next().unwrap_or_default();
    let is_json = content_type.trim().eq_ignore_ascii_case("application/json");
    let read = || std::str::from_utf8(body).ok().and_then(failure::parse).or_else(|| failure::parse(&repaired(body)));
    is_json.then(read).flatten().unwrap_or_default()
}

/// Replaces bytes that are not UTF-8, and escaped surrogates, which JavaScript leaves unpaired when it cuts a text. A
/// flaw in a failure's message must not lose the outcome.
fn repaired(json: &[u8]) -> String {
    let is_surrogate = |code: &&str| matches!(u16::from_str_radix(code, 16), Ok(0xD800..=0xDFFF));
    let repair = |part: &str| match part.get(..4).filter(is_surrogate) {
        Some(code) => part.replacen(code, "fffd", 1),
        None => part.to_owned(),
    };
    String::from_utf8_lossy(json).split("\\u").map(repair).collect::<Vec<_>>().join("\\u")
}

/// Converts an error response to a handler error, by its body or else by its status code.
pub fn error_of(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Failure {
    let sent = json(headers, body);
    let cause = sent.is_object().then(|| failure::from_nexus(&sent));
    if let Some(error) = cause.clone().filter(|cause| failure::handler_error_type(cause).is_some()) {
        return error;
    }
    let Some(kind) = failure::type_of_status(status) else {
        return call_error(&format!("unexpected response status: \"{status}\""), true);
    };
    let mut error = failure::handler_error(kind, sent["message"].as_str().unwrap_or_default());
    error.cause = cause
        .filter(|cause| cause.failure_info.is_some() || cause.cause.is_some() || !cause.stack_trace.is_empty())
        .map(Box::new);
    if let Some(FailureInfo::NexusHandlerFailureInfo(info)) = &mut error.failure_info {
        match headers::text(headers, headers::RETRYABLE).to_ascii_lowercase().as_str() {
            "true" => info.set_retry_behavior(Behavior::Retryable),
            "false" => info.set_retry_behavior(Behavior::NonRetryable),
            _ => {}
        }
    }
    error
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::nexus::v1::StartOperationRequest;

    use super::*;

    #[test]
    fn url_credentials_are_extracted_for_basic_auth() {
        assert_eq!(without_user("http://me:p%40ss@h:1/x?y"), ("http://h:1/x?y".to_owned(), Some("me:p%40ss")));
        assert_eq!(without_user("http://h/x@y"), ("http://h/x@y".to_owned(), None));
        assert_eq!(unescaped("me:p%40ss"), b"me:p@ss");
        assert_eq!(unescaped("me"), b"me:");
    }

    #[test]
    fn an_operation_fails_without_the_state_header_and_with_flawed_text() {
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        let rest = br#"\ud83d","metadata":{"type":"nexus.OperationError"},"details":{"state":"failed"}}"#;
        let body = [b"{\"message\":\"cut \xE4".as_slice(), rest].concat();
        let Some(reply::Kind::Outcome(outcome)) =
            reply(false, StatusCode::FAILED_DEPENDENCY, &headers, body.into()).kind
        else {
            panic!("no outcome")
        };
        assert!(matches!(outcome.kind, Some(outcome::Kind::Failed(cause)) if cause.message == "cut \u{FFFD}\u{FFFD}"));
    }

    #[test]
    fn names_stay_below_the_url_of_the_endpoint() {
        let url = |service: &str| {
            let (service, operation, callback) = (service.into(), "op".into(), "http://me/x".into());
            let start = StartOperationRequest { service, operation, callback, ..Default::default() };
            let sent = Request { variant: Some(Variant::StartOperation(start)), ..Default::default() };
            request("http://h/base/?key=1", &sent).map(|request| request.uri().to_string())
        };
        assert_eq!(url("../a?").as_deref(), Ok("http://h/base/..%2Fa%3F/op?key=1&callback=http%3A%2F%2Fme%2Fx"));
        assert!(url("..").is_err());
    }
}
