//! Temporal's shorthand for one payload (api-go: common/v1/payload_json.go).
//!
//! | encoding | shorthand |
//! |---|---|
//! | `json/plain` | the data |
//! | `json/protobuf` | the data, an object, with the message's type under the key `_protoMessageType` |
//! | `binary/null` | `null` in a request; the long form in a response |

use bytes::Bytes;
use proto::temporal::api::common::v1::Payload;

use super::text::{Cursor, compact};

const TYPE_KEY: &str = "\"_protoMessageType\"";
const NULL_IN_LONG_FORM: &[u8] = br#"{"metadata":{"encoding":"YmluYXJ5L251bGw="}}"#;

/// Returns the payload that the value at the cursor stands for, and steps over the value.
pub(super) fn expand(cursor: &mut Cursor<'_>) -> Payload {
    let (start, value, mut data) = (*cursor, cursor.value(), Vec::new());
    let named = start.members().find(|(key, _)| *key == TYPE_KEY);
    let metadata = match named.and_then(|(_, name)| serde_json::from_str::<String>(name).ok()) {
        None if value == "null" => vec![("encoding", Bytes::from("binary/null"))],
        None => {
            compact(value, &mut data);
            vec![("encoding", "json/plain".into())]
        }
        Some(name) => {
            write_object(start.members().filter(|(key, _)| *key != TYPE_KEY), &mut data);
            vec![("encoding", "json/protobuf".into()), ("messageType", name.into())]
        }
    };
    let metadata = metadata.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
    Payload { metadata, data: data.into(), ..Default::default() }
}

/// Returns true if the object at the cursor, which can be read as `payload`, is meant as that and not as shorthand.
pub(super) fn is_long_form(cursor: Cursor<'_>, payload: &Payload) -> bool {
    let has_data = || cursor.members().any(|(key, value)| key == "\"data\"" && value != "null");
    payload.metadata.get("encoding").is_some_and(|encoding| encoding == "binary/null" || has_data())
}

/// Returns a payload's shorthand, or `None` if it has another encoding, further metadata, or data that is not JSON.
pub(super) fn abbreviate(payload: &Payload) -> Option<Vec<u8>> {
    let encoding = payload.metadata.get("encoding").filter(|_| payload.external_payloads.is_empty())?;
    let mut text = Vec::new();
    match (&encoding[..], payload.metadata.len()) {
        (b"binary/null", 1) => {}
        (b"json/plain", 1) => compact(Cursor::new(&payload.data).ok()?.rest(), &mut text),
        (b"json/protobuf", 2) => {
            let name =
                std::str::from_utf8(payload.metadata.get("messageType")?).ok().filter(|name| !name.is_empty())?;
            let name = serde_json::to_string(name).ok()?;
            let object = Cursor::new(&payload.data).ok().filter(|data| data.rest().starts_with('{'))?;
            let members = object.members().filter(|(key, _)| *key != TYPE_KEY);
            write_object([(TYPE_KEY, name.as_str())].into_iter().chain(members), &mut text);
        }
        _ => return None,
    }
    Some(if matches!(&text[..], b"" | b"null") { NULL_IN_LONG_FORM.to_vec() } else { text })
}

fn write_object<'t>(members: impl Iterator<Item = (&'t str, &'t str)>, out: &mut Vec<u8>) {
    out.push(b'{');
    for (index, (key, value)) in members.enumerate() {
        out.extend((index > 0).then_some(b','));
        out.extend_from_slice(key.as_bytes());
        out.push(b':');
        compact(value, out);
    }
    out.push(b'}');
}
