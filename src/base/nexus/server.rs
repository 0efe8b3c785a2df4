//! The handler's side of Nexus over HTTP: reads requests and completions, and builds responses.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Response, StatusCode};
use proto::everstep::nexus::v1::{Outcome, Reply, Success, outcome, reply};
use proto::temporal::api::common::v1::Payload;
use proto::temporal::api::enums::v1::NexusHandlerErrorRetryBehavior as Behavior;
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::nexus::v1::request::{Capabilities, Variant};
use proto::temporal::api::nexus::v1::{CancelOperationRequest, Request, StartOperationRequest};
use serde_json::{Value, json};

use super::{client, content, failure, headers, links};

/// The caller's credentials, which are meant for this server and must not reach a worker.
const CREDENTIALS: [&str; 5] =
    ["authorization", "authorization-extras", "grpc-metadata-authorization", "cookie", "proxy-authorization"];
const OF_TRANSPORT: [&str; 3] = ["accept-encoding", "x-forwarded-for", headers::FAILURE_SUPPORT];

/// The parts of a request's URL.
pub struct Address<'a> {
    pub service: &'a str,
    pub operation: &'a str,
    pub query: &'a str,
}

impl Address<'_> {
    fn parameter(&self, wanted: &str) -> String {
        let mut pairs = form_urlencoded::parse(self.query.as_bytes());
        pairs.find(|(name, _)| name == wanted).map(|(_, value)| value.into_owned()).unwrap_or_default()
    }
}

/// Reads a start request. Errors here are the caller's mistakes.
pub fn start_request(address: &Address<'_>, sent: &HeaderMap, body: Bytes) -> Result<Request, String> {
    let for_callback =
        |(name, value): (String, String)| Some((name.strip_prefix(headers::CALLBACK_PREFIX)?.into(), value));
    let start = StartOperationRequest {
        service: address.service.into(),
        operation: address.operation.into(),
        request_id: headers::text(sent, headers::REQUEST_ID).into(),
        callback: address.parameter("callback"),
        callback_header: texts(sent).filter_map(for_callback).collect(),
        links: links::from_headers(sent).ok_or("invalid \"nexus-link\" header")?,
        payload: Some(payload(sent, body)?),
    };
    Ok(for_worker(sent, Variant::StartOperation(start)))
}

#[expect(deprecated, reason = "older SDKs read the token as the operation's id")]
pub fn cancel_request(address: &Address<'_>, sent: &HeaderMap) -> Result<Request, String> {
    let token = match headers::text(sent, headers::TOKEN) {
        "" => address.parameter("token"),
        token => token.to_owned(),
    };
    if token.is_empty() {
        return Err("missing operation token".into());
    }
    let (service, operation) = (address.service.into(), address.operation.into());
    let cancel = CancelOperationRequest { service, operation, operation_id: token.clone(), operation_token: token };
    Ok(for_worker(sent, Variant::CancelOperation(cancel)))
}

fn for_worker(sent: &HeaderMap, variant: Variant) -> Request {
    let is_for_server = |name: &str| {
        let is_prefixed = name.starts_with("content-") || name.starts_with(headers::CALLBACK_PREFIX);
        is_prefixed || headers::is_framing(name) || CREDENTIALS.contains(&name) || OF_TRANSPORT.contains(&name)
    };
    let header = texts(sent).filter(|(name, _)| !is_for_server(name)).collect();
    let capabilities = Some(Capabilities { temporal_failure_responses: wraps_failures(sent) });
    Request { header, capabilities, variant: Some(variant), ..Default::default() }
}

fn wraps_failures(sent: &HeaderMap) -> bool {
    headers::text(sent, headers::FAILURE_SUPPORT) == "true"
}

fn texts(sent: &HeaderMap) -> impl Iterator<Item = (String, String)> + '_ {
    sent.keys().map(|name| (name.to_string(), headers::text(sent, name.as_str()).to_owned()))
}

fn payload(sent: &HeaderMap, body: Bytes) -> Result<Payload, String> {
    content::from_body(headers::text(sent, CONTENT_TYPE.as_str()), body).map_err(|_| "invalid input".into())
}

/// Reads the outcome from a request that completes an operation.
pub fn completion(sent: &HeaderMap, body: Bytes) -> Result<Outcome, String> {
    match headers::text(sent, headers::STATE) {
        "succeeded" => Ok(super::outcome(outcome::Kind::Succeeded(Success { result: Some(payload(sent, body)?) }))),
        state => failure::unsuccessful(state, &client::json(sent, &body)),
    }
}

/// Builds the response to a request with the headers `sent`.
pub fn response(reply: &Reply, sent: &HeaderMap) -> Response<Bytes> {
    try_response(reply, sent).unwrap_or_else(|why| {
        let error = super::error(failure::handler_error("INTERNAL", &format!("the handler's reply is invalid: {why}")));
        try_response(&error, sent).expect("an error has only valid headers")
    })
}

fn try_response(reply: &Reply, sent: &HeaderMap) -> Result<Response<Bytes>, String> {
    let wraps = wraps_failures(sent);
    let mut header = BTreeMap::new();
    let mut set = |name: &str, value: &str| drop(header.insert(name.to_owned(), value.to_owned()));
    let as_json = |value: Value| (Some("application/json".to_owned()), Bytes::from(value.to_string()));
    let mut unsuccessful = |state: &str, cause: &Failure| {
        set(headers::STATE, state);
        let cause = failure::to_nexus(cause);
        (StatusCode::FAILED_DEPENDENCY, as_json(if wraps { failure::operation_error(state, cause) } else { cause }))
    };
    let (status, (content_type, body)) = match reply.kind.as_ref().ok_or("it is empty")? {
        reply::Kind::Outcome(outcome) => match outcome.kind.as_ref().ok_or("it has no outcome")? {
            outcome::Kind::Succeeded(success) => (StatusCode::OK, content::to_body(success.result.as_ref())),
            outcome::Kind::Failed(cause) => unsuccessful("failed", cause),
            outcome::Kind::Canceled(cause) => unsuccessful("canceled", cause),
        },
        reply::Kind::OperationToken(token) => {
            (StatusCode::CREATED, as_json(json!({ "token": token, "state": "running" })))
        }
        reply::Kind::CancelAccepted(_) => (StatusCode::ACCEPTED, (None, Bytes::new())),
        reply::Kind::Error(error) => {
            if let Some(FailureInfo::NexusHandlerFailureInfo(info)) = &error.failure_info {
                match info.retry_behavior() {
                    Behavior::Retryable => set(headers::RETRYABLE, "true"),
                    Behavior::NonRetryable => set(headers::RETRYABLE, "false"),
                    Behavior::Unspecified => {}
                }
            }
            let shown = error.cause.as_deref().filter(|_| !wraps).unwrap_or(error);
            (failure::status_of(error), as_json(failure::to_nexus(shown)))
        }
    };
    if status == StatusCode::OK {
        set(headers::STATE, "succeeded");
    }
    content_type.inspect(|value| set(CONTENT_TYPE.as_str(), value));
    if !reply.links.is_empty() {
        set(headers::LINK, &links::to_header(&reply.links));
    }
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (status, headers::to_http(&header)?);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use proto::everstep::nexus::v1::CancelAccepted;
    use proto::temporal::api::failure::v1::CanceledFailureInfo;

    use super::*;
    use crate::nexus::{error, outcome, reply};

    #[test]
    fn a_caller_reads_the_reply_that_a_handler_gave() {
        let result = content::from_body("application/json", "1".into()).ok();
        let failure_info = Some(FailureInfo::CanceledFailureInfo(CanceledFailureInfo::default()));
        let canceled = Failure { message: "stop".into(), failure_info, ..Default::default() };
        let cause = Some(Box::new(failure::call_error("why", false)));
        let replies = [
            reply(reply::Kind::Outcome(outcome(outcome::Kind::Succeeded(Success { result })))),
            reply(reply::Kind::Outcome(outcome(outcome::Kind::Failed(failure::call_error("no", false))))),
            reply(reply::Kind::Outcome(outcome(outcome::Kind::Canceled(canceled)))),
            reply(reply::Kind::OperationToken("t".into())),
            reply(reply::Kind::CancelAccepted(CancelAccepted {})),
            error(Failure { cause, ..failure::handler_error("NOT_FOUND", "gone") }),
        ];
        let sent = headers::to_http(&[(headers::FAILURE_SUPPORT.to_owned(), "true".to_owned())].into()).expect("valid");
        for given in replies {
            let (head, body) = response(&given, &sent).into_parts();
            let is_cancel = matches!(given.kind, Some(reply::Kind::CancelAccepted(_)));
            assert_eq!(client::reply(is_cancel, head.status, &head.headers, body), given);
        }
    }

    #[test]
    fn a_worker_never_sees_the_credentials_of_the_caller() {
        let names = ["authorization", "cookie", "nexus-callback-key", "x-mine"];
        let sent = headers::to_http(&names.map(|name| (name.to_owned(), "v".to_owned())).into()).expect("valid");
        let address = Address { service: "s", operation: "o", query: "" };
        let request = start_request(&address, &sent, Bytes::new()).expect("valid");
        assert_eq!(request.header.keys().collect::<Vec<_>>(), ["x-mine"]);
    }
}
