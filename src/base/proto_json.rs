//! Converts messages of Temporal's API to and from protobuf JSON.

use std::sync::LazyLock;

use prost::Message as _;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor};
use serde_json::Value;

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(proto::PUBLIC_DESCRIPTORS).expect("made by our own build"));

/// Returns the description of a message of Temporal's API.
pub fn descriptor(full_name: &str) -> Option<MessageDescriptor> {
    POOL.get_message_by_name(full_name)
}

/// Returns the message as JSON; `null` for a message that is not part of Temporal's API.
pub fn to_json<M: proto::Message + prost::Name>(message: &M) -> Value {
    let Some(descriptor) = descriptor(&M::full_name()) else { return Value::Null };
    let text = crate::http_json::write(descriptor, proto::Message::encode_to_vec(message).into(), false);
    text.ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or(Value::Null)
}

/// Returns one of Everstep's own messages as a line of JSON, with the HTTP API's shorthand for payloads.
pub fn internal_to_text<M: proto::Message + prost::Name>(message: &M) -> Option<String> {
    static ALL: LazyLock<DescriptorPool> =
        LazyLock::new(|| DescriptorPool::decode(proto::ALL_DESCRIPTORS).expect("made by our own build"));
    let encoded = proto::Message::encode_to_vec(message).into();
    let text = crate::http_json::write(ALL.get_message_by_name(&M::full_name())?, encoded, true).ok()?;
    // Payloads keep their white space. In JSON, a line break is never part of a value.
    Some(String::from_utf8(text).ok()?.replace(['\n', '\r'], " "))
}

/// Reads a message from protobuf JSON. The error says what is wrong with the text.
pub fn from_json<M: proto::Message + prost::Name + Default>(text: &str) -> Result<M, String> {
    let descriptor = descriptor(&M::full_name()).ok_or("not a message of Temporal's API")?;
    let mut source = serde_json::Deserializer::from_str(text);
    let message = DynamicMessage::deserialize(descriptor, &mut source).map_err(|error| error.to_string())?;
    source.end().map_err(|error| error.to_string())?;
    proto::Message::decode(message.encode_to_vec().as_slice()).map_err(|error| error.to_string())
}

/// Reads a message that another server has written, and skips the fields that only newer versions know.
pub fn from_value<M: proto::Message + prost::Name + Default>(value: &Value) -> Option<M> {
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let message = DynamicMessage::deserialize_with_options(descriptor(&M::full_name())?, value, &options);
    proto::Message::decode(message.ok()?.encode_to_vec().as_slice()).ok()
}
