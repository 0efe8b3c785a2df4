//! Converts all errors to gRPC statuses. Clients tell errors apart by the status code and by the type of the first
//! detail, which is sent inside a `google.rpc.Status` in the header `grpc-status-details-bin`.

use bytes::Bytes;
use everstep_archive::ArchiveError;
use everstep_cluster::{FetchError, RouteError};
use everstep_matching::Exhausted;
use prost::Name;
use proto::Message;
use proto::temporal::api::enums::v1::{ResourceExhaustedCause as Cause, ResourceExhaustedScope as Scope};
use proto::temporal::api::errordetails::v1::ResourceExhaustedFailure;
use statemachine::reject::{Stop, code};
use statemachine::text::{pascal_case, truncate};
use statemachine::{Fault, Reject, op};
use tonic::{Code, Status};

/// gRPC's header for the delay before a retry, and its value in milliseconds.
const PUSHBACK_KEY: &str = "grpc-retry-pushback-ms";
const PUSHBACK_MS: u32 = 1000;
/// Maximum length of an error message (Temporal: system.maxServiceErrorMessageLength).
const MESSAGE_BYTES_MAX: usize = 4000;

#[derive(Debug)]
pub enum ApiError {
    /// Caused by the caller, or by a limit that the caller has reached.
    Reject(Reject),
    /// Temporary failure of the cluster; a retry may succeed.
    Unavailable(String),
    /// This node is overloaded. Nothing was done; retry a little later.
    Overloaded,
    /// The caller's deadline has passed. The request may still take effect.
    DeadlineExceeded,
    /// Bug: another part of the server returned an unexpected answer.
    Internal(&'static str),
}

impl From<Reject> for ApiError {
    fn from(reject: Reject) -> Self {
        Self::Reject(reject)
    }
}

impl From<op::Reject> for ApiError {
    fn from(reject: op::Reject) -> Self {
        Self::Reject(Reject(Box::new(reject)))
    }
}

impl From<RouteError> for ApiError {
    fn from(error: RouteError) -> Self {
        match error {
            RouteError::DiskFull => Self::Reject(exhausted(
                Cause::PersistenceStorageLimit,
                Scope::System,
                "too little disk space is left on this shard's nodes",
            )),
            RouteError::Unknown { .. } | RouteError::Unavailable { .. } | RouteError::Split => {
                Self::Unavailable(error.to_string())
            }
        }
    }
}

impl From<FetchError> for ApiError {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Route(error) => error.into(),
            FetchError::Reject(reject) => reject.into(),
        }
    }
}

impl From<ArchiveError> for ApiError {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Cluster(error) => error.into(),
            error => error.into_reject().into(),
        }
    }
}

impl From<Exhausted> for ApiError {
    fn from(error: Exhausted) -> Self {
        let scope = match error {
            Exhausted::NamespacePollers | Exhausted::NamespaceQueues | Exhausted::QueuePollers => Scope::Namespace,
            Exhausted::Pollers | Exhausted::Queues | Exhausted::Queries => Scope::System,
        };
        Self::Reject(exhausted(Cause::ConcurrentLimit, scope, &error.to_string()))
    }
}

impl From<Stop> for ApiError {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Reject(reject) => Self::Reject(reject),
            Stop::Fault(fault) => fault.into(),
        }
    }
}

/// Returns the gRPC status code that the client receives for this result.
pub fn code_of<T>(result: &Result<T, Status>) -> Code {
    result.as_ref().map_or_else(Status::code, |_| Code::Ok)
}

/// Builds the ResourceExhausted error for a request that exceeds a limit.
pub fn exhausted(cause: Cause, scope: Scope, message: &str) -> Reject {
    let detail = ResourceExhaustedFailure { cause: cause as i32, scope: scope as i32 };
    Reject::with_detail(code::RESOURCE_EXHAUSTED, message, &detail)
}

impl From<Fault> for ApiError {
    fn from(fault: Fault) -> Self {
        tracing::error!(%fault, "a read failed");
        Self::Unavailable("shard unavailable, please backoff and retry".into())
    }
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        match error {
            ApiError::Reject(reject) => status_of(&reject.0),
            ApiError::Unavailable(message) => Self::unavailable(shortened(&message)),
            ApiError::Overloaded => overloaded(),
            ApiError::DeadlineExceeded => Self::deadline_exceeded("context deadline exceeded"),
            ApiError::Internal(what) => {
                tracing::error!(what, "internal error");
                Self::internal("something went wrong, please retry")
            }
        }
    }
}

/// Builds the error of an overloaded node, with gRPC's header for the delay before a retry.
fn overloaded() -> Status {
    let reject = exhausted(Cause::SystemOverloaded, Scope::System, "service is overloaded, please retry later");
    let mut status = status_of(&reject.0);
    status.metadata_mut().insert(PUSHBACK_KEY, PUSHBACK_MS.into());
    status
}

fn status_of(reject: &op::Reject) -> Status {
    let code = Code::from_i32(reject.code);
    let message = shortened(&reject.message);
    let Some(detail) = &reject.detail else { return Status::new(code, message) };
    let details =
        proto::google::rpc::Status { code: reject.code, message: message.to_owned(), details: vec![detail.clone()] };
    let mut status = Status::with_details(code, message, Bytes::from(details.encode_to_vec()));
    if let Some(limit) = limit_of(detail) {
        add_limit_headers(&mut status, &limit);
    }
    status
}

fn limit_of(detail: &prost_types::Any) -> Option<ResourceExhaustedFailure> {
    let named = detail.type_url.ends_with(&ResourceExhaustedFailure::full_name());
    named.then(|| ResourceExhaustedFailure::decode(detail.value.as_slice()).ok()).flatten()
}

/// Adds the response headers with the cause and scope of a ResourceExhausted error, as Temporal does
/// (common/rpc/interceptor/frontend_service_error.go).
fn add_limit_headers(status: &mut Status, limit: &ResourceExhaustedFailure) {
    let cause = pascal_case(limit.cause().as_str_name(), "RESOURCE_EXHAUSTED_CAUSE_");
    let scope = pascal_case(limit.scope().as_str_name(), "RESOURCE_EXHAUSTED_SCOPE_");
    for (name, value) in [("x-resource-exhausted-cause", cause), ("x-resource-exhausted-scope", scope)] {
        if let Ok(value) = value.parse() {
            status.metadata_mut().insert(name, value);
        }
    }
}

/// Truncates an error message to Temporal's maximum length, at a character boundary.
fn shortened(message: &str) -> &str {
    truncate(message, MESSAGE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use proto::google::rpc;
    use proto::temporal::api::errordetails::v1 as details;

    use super::*;

    fn detail_types(status: &Status) -> Vec<String> {
        let decoded = rpc::Status::decode(status.details()).expect("a status");
        decoded.details.iter().map(|any| any.type_url.clone()).collect()
    }

    #[test]
    fn a_reject_keeps_its_code_its_text_and_its_detail() {
        let status = Status::from(ApiError::from(Reject::namespace_not_found("nowhere")));
        assert_eq!(status.code(), Code::NotFound);
        assert_eq!(status.message(), "Namespace nowhere is not found.");
        let name = "type.googleapis.com/temporal.api.errordetails.v1.NamespaceNotFoundFailure";
        assert_eq!(detail_types(&status), [name]);
        let any = rpc::Status::decode(status.details()).expect("a status").details.remove(0);
        let failure = details::NamespaceNotFoundFailure::decode(any.value.as_slice()).expect("the detail");
        assert_eq!(failure.namespace, "nowhere");
    }

    #[test]
    fn an_overloaded_node_sends_a_retry_delay() {
        let status = Status::from(ApiError::Overloaded);
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert_eq!(status.metadata().get(PUSHBACK_KEY).and_then(|value| value.to_str().ok()), Some("1000"));
        assert_eq!(
            detail_types(&status),
            ["type.googleapis.com/temporal.api.errordetails.v1.ResourceExhaustedFailure"]
        );
    }

    #[test]
    fn a_reject_without_detail_has_no_details() {
        let status = Status::from(ApiError::from(Reject::invalid_argument("no")));
        assert_eq!((status.code(), status.details().len()), (Code::InvalidArgument, 0));
    }

    #[test]
    fn long_messages_are_cut_between_characters() {
        let status = Status::from(ApiError::from(Reject::invalid_argument("ä".repeat(3000) + "x")));
        assert_eq!(status.message().len(), 4000);
        let odd = "x".to_owned() + &"ä".repeat(3000);
        assert_eq!(shortened(&odd).len(), 3999);
    }
}
