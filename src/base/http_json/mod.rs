//! Converts between encoded protobuf messages and protobuf's JSON, with Temporal's shorthand for payloads.
//!
//! In the shorthand, a `Payload` is the JSON value that it contains, and a `Payloads` is an array of such values. That
//! text is the user's data, so it is copied instead of parsed: numbers keep every digit, and keys keep their order.
//! prost-reflect has no hook for this. So this folder walks through the messages, and leaves the syntax to serde_json,
//! and the reading of numbers, bytes, times and durations to prost-reflect.

mod read;
mod shorthand;
mod text;
mod write;

use http::StatusCode;
use prost_reflect::{FieldDescriptor, MessageDescriptor};
use tonic::Code;

pub use self::read::read_leaf;
pub use self::read::{Options, read};
pub use self::text::pretty;
pub use self::write::write;

const PAYLOAD: &str = "temporal.api.common.v1.Payload";
const PAYLOADS: &str = "temporal.api.common.v1.Payloads";
/// Maximum length of a client's text in an error message.
const EXCERPT_CHARS_MAX: usize = 100;

/// Finds a field by either of its names: `workflowId` or `workflow_id`.
pub fn field_named(message: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    message.get_field_by_json_name(name).or_else(|| message.get_field_by_name(name))
}

/// Returns as much of a client's text as an error message repeats.
pub fn excerpt(text: &str) -> &str {
    text.char_indices().nth(EXCERPT_CHARS_MAX).map_or(text, |(end, _)| &text[..end])
}

/// Returns true for the messages that have a JSON form of their own, such as `Duration`.
fn is_well_known(message: &MessageDescriptor) -> bool {
    message.package_name() == "google.protobuf"
}

/// Returns the HTTP status of a gRPC code, as in google/rpc/code.proto.
pub fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Cancelled => StatusCode::from_u16(499).expect("it has three digits"),
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
    }
}
