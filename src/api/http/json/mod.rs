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

use prost_reflect::{FieldDescriptor, MessageDescriptor};

pub(super) use self::read::read_leaf;
pub use self::read::{read, Options};
pub use self::text::pretty;
pub use self::write::write;

const PAYLOAD: &str = "temporal.api.common.v1.Payload";
const PAYLOADS: &str = "temporal.api.common.v1.Payloads";
/// Maximum length of a client's text in an error message.
const EXCERPT_CHARS_MAX: usize = 100;

/// Finds a field by either of its names: `workflowId` or `workflow_id`.
pub(super) fn field_named(message: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    message.get_field_by_json_name(name).or_else(|| message.get_field_by_name(name))
}

/// Returns as much of a client's text as an error message repeats.
pub(super) fn excerpt(text: &str) -> &str {
    text.char_indices().nth(EXCERPT_CHARS_MAX).map_or(text, |(end, _)| &text[..end])
}

/// Returns true for the messages that have a JSON form of their own, such as `Duration`.
fn is_well_known(message: &MessageDescriptor) -> bool {
    message.package_name() == "google.protobuf"
}
