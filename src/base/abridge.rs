//! Shortens the payloads and texts of a message, for pages that show only their beginnings.

use bytes::Bytes;
use prost_reflect::{DynamicMessage, MapKey, Value};
use proto::Message;
use proto::temporal::api::common::v1::Payload;
use statemachine::text::truncate;

use crate::proto_json;

/// The metadata in which a shortened payload has its real size.
const SIZE: &str = "abridgedFromBytes";

/// Returns a copy that shares no buffer with the message, and in which no payload or text exceeds `bytes_max`.
pub fn abridged<M: Message + prost::Name + Default>(message: &M, bytes_max: usize) -> Option<M> {
    let mut encoded = Message::encode_to_vec(message);
    if encoded.len() > bytes_max {
        let mut message =
            DynamicMessage::decode(proto_json::descriptor(&M::full_name())?, Bytes::from(encoded)).ok()?;
        shorten_fields(&mut message, bytes_max);
        encoded = prost::Message::encode_to_vec(&message);
    }
    Message::decode(Bytes::from(encoded)).ok()
}

/// Returns the real size of a payload that was shortened.
pub fn real_size(payload: &Payload) -> Option<usize> {
    std::str::from_utf8(payload.metadata.get(SIZE)?).ok()?.parse().ok()
}

fn shorten_fields(message: &mut DynamicMessage, bytes_max: usize) {
    let size = message.get_field_by_name("data").and_then(|data| data.as_bytes().map(Bytes::len));
    message.fields_mut().for_each(|(_, value)| shorten(value, bytes_max));
    if let Some(size) = size.filter(|size| *size > bytes_max)
        && let Some(Value::Map(metadata)) = message.get_field_by_name_mut("metadata")
    {
        metadata.insert(MapKey::String(SIZE.into()), Value::Bytes(size.to_string().into()));
    }
}

fn shorten(value: &mut Value, bytes_max: usize) {
    match value {
        Value::String(text) if text.len() > bytes_max => *text = format!("{}…", truncate(text, bytes_max)),
        Value::Bytes(data) if data.len() > bytes_max => {
            data.truncate(std::str::from_utf8(&data[..bytes_max]).map_or_else(|cut| cut.valid_up_to(), str::len));
        }
        Value::Message(message) => shorten_fields(message, bytes_max),
        Value::List(values) => values.iter_mut().for_each(|value| shorten(value, bytes_max)),
        Value::Map(values) => values.values_mut().for_each(|value| shorten(value, bytes_max)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::Payloads;

    use super::*;

    #[test]
    fn a_long_payload_is_cut_between_characters_and_keeps_its_size() {
        let payloads = ["ä", "ääää"].map(|text| Payload { data: text.into(), ..Default::default() }).into();
        let shown = abridged(&Payloads { payloads }, 5).expect("it is Temporal's").payloads;
        let shown = Vec::from_iter(shown.iter().map(|payload| (payload.data.len(), real_size(payload))));
        assert_eq!(shown, [(2, None), (4, Some(8))]);
    }
}
