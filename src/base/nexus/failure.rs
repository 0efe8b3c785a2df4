//! Converts failures to and from the JSON of Nexus: message and stack trace as plain fields, everything else as details
//! of a named type (Temporal: common/nexus/failure.go).

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::StatusCode;
use prost::Name;
use proto::Message;
use proto::everstep::nexus::v1::{Outcome, outcome};
use proto::temporal::api::common::v1::{Payload, Payloads};
use proto::temporal::api::enums::v1::NexusHandlerErrorRetryBehavior as Behavior;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::failure::v1::{
    ApplicationFailureInfo, CanceledFailureInfo, Failure, NexusHandlerFailureInfo,
};
use proto::temporal::api::nexus::v1::Failure as OlderFailure;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use crate::proto_json::{from_json, from_value, to_json};

/// Maximum total size of the encoded details in a failure chain. Each failure's details repeat all its causes, so the
/// size would otherwise grow quadratically.
const DETAILS_BYTES_MAX: usize = 4 << 20;
/// Maximum number of causes that are read.
const CAUSES_MAX: usize = 20;
/// The field in which a parsed failure has the text of its details. `Value` would round their numbers, and limit their depth.
const RAW_DETAILS: &str = "rawDetails";
const HANDLER_ERROR: &str = "nexus.HandlerError";
const OPERATION_ERROR: &str = "nexus.OperationError";
/// The types of handler errors, with their HTTP status codes.
const TYPES: [(&str, u16); 11] = [
    ("BAD_REQUEST", 400),
    ("UNAUTHENTICATED", 401),
    ("UNAUTHORIZED", 403),
    ("NOT_FOUND", 404),
    ("REQUEST_TIMEOUT", 408),
    ("CONFLICT", 409),
    ("RESOURCE_EXHAUSTED", 429),
    ("INTERNAL", 500),
    ("NOT_IMPLEMENTED", 501),
    ("UNAVAILABLE", 503),
    ("UPSTREAM_TIMEOUT", 520),
];

/// Returns a handler error, whose type decides whether the request is retried.
pub fn handler_error(kind: &str, message: &str) -> Failure {
    let info = NexusHandlerFailureInfo { r#type: kind.into(), ..Default::default() };
    Failure {
        message: message.into(),
        failure_info: Some(FailureInfo::NexusHandlerFailureInfo(info)),
        ..Default::default()
    }
}

/// Returns the error for a request that has got no usable reply.
pub fn call_error(message: &str, retryable: bool) -> Failure {
    Failure {
        message: message.into(),
        failure_info: Some(application("CallError", !retryable, None)),
        ..Default::default()
    }
}

fn application(kind: &str, non_retryable: bool, details: Option<Payloads>) -> FailureInfo {
    let info = ApplicationFailureInfo { r#type: kind.into(), non_retryable, details, ..Default::default() };
    FailureInfo::ApplicationFailureInfo(info)
}

pub fn handler_error_type(failure: &Failure) -> Option<&str> {
    match &failure.failure_info {
        Some(FailureInfo::NexusHandlerFailureInfo(info)) => Some(&info.r#type),
        _ => None,
    }
}

pub(super) fn type_of_status(status: StatusCode) -> Option<&'static str> {
    TYPES.into_iter().find(|(_, code)| status == *code).map(|(kind, _)| kind)
}

pub(super) fn status_of(error: &Failure) -> StatusCode {
    let known = TYPES.into_iter().find(|(kind, _)| handler_error_type(error) == Some(kind));
    known.and_then(|(_, code)| StatusCode::from_u16(code).ok()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// Converts a failure and its causes. Beyond the size limit, `details` omits the causes, which still appear under
/// `cause`.
pub fn to_nexus(failure: &Failure) -> Value {
    level(failure, &mut { DETAILS_BYTES_MAX })
}

fn level(failure: &Failure, left: &mut usize) -> Value {
    let (kind, details) = match &failure.failure_info {
        Some(FailureInfo::NexusHandlerFailureInfo(info)) => (HANDLER_ERROR.to_owned(), handler_details(info, failure)),
        _ => {
            let cause = failure.cause.clone().filter(|_| failure.encoded_len() <= *left);
            *left = left.saturating_sub(failure.encoded_len());
            let rest = Failure {
                source: failure.source.clone(),
                encoded_attributes: failure.encoded_attributes.clone(),
                failure_info: failure.failure_info.clone(),
                cause,
                ..Default::default()
            };
            (Failure::full_name(), to_json(&rest))
        }
    };
    let mut fields = Map::new();
    fields.insert("message".into(), failure.message.clone().into());
    if !failure.stack_trace.is_empty() {
        fields.insert("stackTrace".into(), failure.stack_trace.clone().into());
    }
    fields.insert("metadata".into(), json!({ "type": kind }));
    fields.insert("details".into(), details);
    if let Some(cause) = &failure.cause {
        fields.insert("cause".into(), level(cause, left));
    }
    Value::Object(fields)
}

fn handler_details(info: &NexusHandlerFailureInfo, failure: &Failure) -> Value {
    let mut fields = Map::new();
    fields.insert("type".into(), info.r#type.clone().into());
    match info.retry_behavior() {
        Behavior::Retryable => drop(fields.insert("retryableOverride".into(), true.into())),
        Behavior::NonRetryable => drop(fields.insert("retryableOverride".into(), false.into())),
        Behavior::Unspecified => {}
    }
    if let Some(encoded) = &failure.encoded_attributes {
        fields.insert("encodedAttributes".into(), URL_SAFE_NO_PAD.encode(to_json(encoded).to_string()).into());
    }
    Value::Object(fields)
}

/// Wraps the cause of an unsuccessful operation, and marks the wrapper as one that a Temporal caller removes.
pub(super) fn operation_error(state: &str, cause: Value) -> Value {
    let metadata = json!({ "type": OPERATION_ERROR, "unwrap-error": "true" });
    json!({ "message": "operation error", "metadata": metadata, "details": { "state": state }, "cause": cause })
}

/// Reads the outcome of an unsuccessful operation from its state and its failure.
pub(super) fn unsuccessful(state: &str, sent: &Value) -> Result<Outcome, String> {
    let is_wrapped = sent["metadata"]["unwrap-error"] == "true" && sent["cause"].is_object();
    let outcome = outcome_of(state, from_nexus(if is_wrapped { &sent["cause"] } else { sent }))?;
    sent.is_object().then_some(outcome).ok_or_else(|| "the body is not a failure in JSON".into())
}

/// SDKs recognise a cancellation by its cause, so a canceled operation always gets such a cause.
pub fn outcome_of(state: &str, mut cause: Failure) -> Result<Outcome, String> {
    match state {
        "failed" => Ok(super::outcome(outcome::Kind::Failed(cause))),
        "canceled" => {
            if !matches!(cause.failure_info, Some(FailureInfo::CanceledFailureInfo(_))) {
                cause.failure_info = Some(FailureInfo::CanceledFailureInfo(CanceledFailureInfo::default()));
            }
            Ok(super::outcome(outcome::Kind::Canceled(cause)))
        }
        _ => Err("invalid operation state".into()),
    }
}

/// Parses a JSON object that may be a failure.
pub(super) fn parse(text: &str) -> Option<Value> {
    parse_level(text, CAUSES_MAX)
}

fn parse_level(text: &str, causes: usize) -> Option<Value> {
    let mut parsed = json!({});
    for (name, raw) in serde_json::from_str::<BTreeMap<String, &RawValue>>(text).ok()? {
        match name.as_str() {
            "details" => set_details(&mut parsed, raw),
            "cause" if causes > 0 && raw.get().starts_with('{') => parsed[name] = parse_level(raw.get(), causes - 1)?,
            "cause" | RAW_DETAILS => {}
            _ => parsed[name] = serde_json::from_str(raw.get()).ok()?,
        }
    }
    Some(parsed)
}

fn set_details(failure: &mut Value, raw: &RawValue) {
    failure["details"] = serde_json::from_str(raw.get()).unwrap_or_default();
    let (mut is_quoted, mut is_escaped) = (false, false);
    let compact = String::from_iter(raw.get().chars().filter(|&letter| {
        is_quoted ^= letter == '"' && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        is_quoted || !letter.is_ascii_whitespace()
    }));
    if compact != "null" {
        failure[RAW_DETAILS] = compact.into();
    }
}

/// Converts a failure of Nexus. Details that Temporal does not know are kept in an application failure.
pub fn from_nexus(sent: &Value) -> Failure {
    read_level(sent, CAUSES_MAX)
}

fn read_level(sent: &Value, causes: usize) -> Failure {
    let (details, text) = (&sent["details"], |value: &Value| value.as_str().unwrap_or_default().to_owned());
    let with = |info| Some(Failure { failure_info: Some(info), ..Default::default() });
    let known = match sent["metadata"]["type"].as_str().unwrap_or_default() {
        HANDLER_ERROR => Some(read_handler_error(details)),
        OPERATION_ERROR if details["state"] == "canceled" => with(FailureInfo::CanceledFailureInfo(Default::default())),
        OPERATION_ERROR => with(application("OperationError", true, None)),
        kind if kind == Failure::full_name() => from_value(details),
        _ if sent["metadata"].is_null() && sent[RAW_DETAILS].is_null() => Some(Failure::default()),
        _ => None,
    };
    let mut failure = known.or_else(|| with(application("NexusFailure", false, Some(kept(sent))))).unwrap_or_default();
    (failure.message, failure.stack_trace) = (text(&sent["message"]), text(&sent["stackTrace"]));
    if sent["cause"].is_object() && causes > 0 {
        failure.cause = Some(Box::new(read_level(&sent["cause"], causes - 1)));
    }
    failure
}

fn read_handler_error(details: &Value) -> Failure {
    let behavior = match details["retryableOverride"].as_bool() {
        Some(true) => Behavior::Retryable,
        Some(false) => Behavior::NonRetryable,
        None => Behavior::Unspecified,
    };
    let r#type = details["type"].as_str().unwrap_or("INTERNAL").into();
    let encoded = details["encodedAttributes"].as_str().and_then(|text| URL_SAFE_NO_PAD.decode(text).ok());
    Failure {
        failure_info: Some(FailureInfo::NexusHandlerFailureInfo(NexusHandlerFailureInfo {
            r#type,
            retry_behavior: behavior as i32,
        })),
        encoded_attributes: encoded.and_then(|json| from_json(&String::from_utf8_lossy(&json)).ok()),
        ..Default::default()
    }
}

/// Returns a failure's metadata and details as a JSON payload.
fn kept(sent: &Value) -> Payloads {
    let metadata = sent.get("metadata").filter(|it| !it.is_null()).map(|metadata| format!("\"metadata\":{metadata}"));
    let details = sent[RAW_DETAILS].as_str().map(|details| format!("\"details\":{details}"));
    let fields = Vec::from_iter(metadata.into_iter().chain(details));
    let (metadata, data) =
        ([("encoding".into(), "json/plain".into())].into(), format!("{{{}}}", fields.join(",")).into());
    Payloads { payloads: vec![Payload { metadata, data, ..Default::default() }] }
}

/// Converts the failure of an older SDK. Returns `None` if its details are not JSON.
pub fn from_older(sent: &OlderFailure) -> Option<Failure> {
    let chain: Vec<_> = std::iter::successors(Some(sent), |sent| sent.cause.as_deref()).take(CAUSES_MAX).collect();
    let as_json = chain.into_iter().try_rfold(Value::Null, |cause, sent| {
        let metadata = Some(&sent.metadata).filter(|metadata| !metadata.is_empty());
        let (message, trace) = (&sent.message, &sent.stack_trace);
        let mut level = json!({ "message": message, "stackTrace": trace, "metadata": metadata, "cause": cause });
        if !sent.details.is_empty() {
            set_details(&mut level, serde_json::from_slice(&sent.details).ok()?);
        }
        Some(level)
    });
    as_json.as_ref().map(from_nexus)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_and_stack_trace_are_top_level_fields() {
        let info = ApplicationFailureInfo { r#type: "Golden".into(), ..Default::default() };
        let failure = Failure {
            message: "it broke".into(),
            stack_trace: "here".into(),
            source: "golden".into(),
            failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
            cause: Some(Box::new(Failure { message: "deeper".into(), ..Default::default() })),
            ..Default::default()
        };
        let shown = to_nexus(&failure);
        assert_eq!(shown["message"], "it broke");
        assert_eq!(shown["stackTrace"], "here");
        assert_eq!(shown["metadata"], json!({ "type": "temporal.api.failure.v1.Failure" }));
        assert_eq!(shown["details"]["source"], "golden");
        assert_eq!(shown["details"]["applicationFailureInfo"], json!({ "type": "Golden" }));
        assert_eq!(shown["details"].get("message"), None);
        assert_eq!(shown["cause"]["message"], "deeper");
        assert_eq!(from_nexus(&shown), failure);
    }

    #[test]
    fn details_of_a_long_chain_are_bounded() {
        let one = |cause| Failure { message: "x".repeat(30 << 10), cause, ..Default::default() };
        let chain = |causes| one((0..causes).fold(None, |cause, _| Some(Box::new(one(cause)))));
        let short = to_nexus(&chain(2));
        assert_eq!(short["details"]["cause"]["cause"]["message"], short["message"], "a short chain is whole");
        let long = to_nexus(&chain(60));
        assert!(long.to_string().len() < 8 << 20);
        let deepest = (0..60).fold(&long, |level, _| &level["cause"]);
        assert_eq!(deepest["message"], short["message"], "every cause is told once");
    }

    #[test]
    fn handler_errors_use_the_nexus_handler_error_type() {
        let info =
            NexusHandlerFailureInfo { r#type: "NOT_FOUND".into(), retry_behavior: Behavior::NonRetryable as i32 };
        let failure = Failure { failure_info: Some(FailureInfo::NexusHandlerFailureInfo(info)), ..Default::default() };
        let shown = to_nexus(&failure);
        assert_eq!(shown["metadata"], json!({ "type": "nexus.HandlerError" }));
        assert_eq!(shown["details"], json!({ "type": "NOT_FOUND", "retryableOverride": false }));
    }
}
