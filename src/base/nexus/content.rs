//! Converts between payloads and HTTP bodies. Common encodings have their standard content type, all others use
//! Temporal's own (Temporal: common/nexus/payload_serializer.go).

use bytes::Bytes;
use mime::Mime;
use proto::Message;
use proto::temporal::api::common::v1::Payload;

const OWN_TYPE: &str = "application/x-temporal-payload";
/// The encoding of a payload that keeps its content type, because Temporal has no name for it.
const UNKNOWN: &str = "unknown/nexus-content";

/// Returns the content type and the body.
pub fn to_body(payload: Option<&Payload>) -> (Option<String>, Bytes) {
    let Some(payload) = payload else { return (None, Bytes::new()) };
    let text = |name: &str| payload.metadata.get(name).map(|value| String::from_utf8_lossy(value).into_owned());
    let (encoding, kind) = (text("encoding").unwrap_or_default(), text("messageType").unwrap_or_default());
    let content_type = match (encoding.as_str(), payload.metadata.len()) {
        ("json/plain", 1) => "application/json".to_owned(),
        ("binary/plain", 1) => "application/octet-stream".to_owned(),
        ("binary/null", 1) => return (None, payload.data.clone()),
        ("json/protobuf", 2) if !kind.is_empty() => {
            format!("application/json; format=protobuf; message-type={kind:?}")
        }
        ("binary/protobuf", 2) if !kind.is_empty() => format!("application/x-protobuf; message-type={kind:?}"),
        (UNKNOWN, _) => return (text("type"), payload.data.clone()),
        _ => return (Some(OWN_TYPE.to_owned()), payload.encode_to_vec().into()),
    };
    (Some(content_type), payload.data.clone())
}

/// Returns the payload for a body. `content_type` is empty if the message has none.
pub fn from_body(content_type: &str, data: Bytes) -> Result<Payload, prost::DecodeError> {
    let parsed = content_type.parse::<Mime>().ok();
    let parameter = |name: &str| parsed.as_ref()?.get_param(name).map(|value| value.as_str());
    // JSON is always UTF-8, but many clients say so.
    let is_utf8 = parameter("charset").is_some_and(|charset| charset.eq_ignore_ascii_case("utf-8"));
    let parameters = parsed.as_ref().map_or(0, |parsed| parsed.params().count()) - usize::from(is_utf8);
    let metadata = match (parsed.as_ref().map_or("", Mime::essence_str), parameters, parameter("message-type")) {
        (OWN_TYPE, ..) => return Payload::decode(data),
        ("application/json", 0, _) => vec![("encoding", "json/plain")],
        ("application/json", 2, Some(kind)) if parameter("format") == Some("protobuf") => {
            vec![("encoding", "json/protobuf"), ("messageType", kind)]
        }
        ("application/x-protobuf", 1, Some(kind)) => vec![("encoding", "binary/protobuf"), ("messageType", kind)],
        ("application/octet-stream", 0, _) => vec![("encoding", "binary/plain")],
        _ if content_type.is_empty() => vec![("encoding", if data.is_empty() { "binary/null" } else { UNKNOWN })],
        _ => vec![("encoding", UNKNOWN), ("type", content_type)],
    };
    let metadata = metadata.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned().into())).collect();
    Ok(Payload { metadata, data, ..Default::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(metadata: &[(&str, &str)]) -> Payload {
        let metadata = metadata.iter().map(|(name, value)| (name.to_string(), value.to_string().into())).collect();
        Payload { metadata, data: "{}".into(), ..Default::default() }
    }

    #[test]
    fn payloads_come_back_unchanged() {
        let cases: [(&[(&str, &str)], &str); 7] = [
            (&[("encoding", "json/plain")], "application/json"),
            (&[("encoding", "binary/plain")], "application/octet-stream"),
            (
                &[("encoding", "binary/protobuf"), ("messageType", "a.B")],
                "application/x-protobuf; message-type=\"a.B\"",
            ),
            (
                &[("encoding", "json/protobuf"), ("messageType", "a.B")],
                "application/json; format=protobuf; message-type=\"a.B\"",
            ),
            (&[("encoding", UNKNOWN), ("type", "text/csv")], "text/csv"),
            (&[("encoding", "json/plain"), ("more", "x")], OWN_TYPE),
            (&[], OWN_TYPE),
        ];
        for (metadata, expected) in cases {
            let (content_type, body) = to_body(Some(&payload(metadata)));
            assert_eq!(content_type.as_deref(), Some(expected));
            assert_eq!(from_body(expected, body), Ok(payload(metadata)));
        }
    }

    #[test]
    fn an_empty_body_is_null_and_json_may_name_its_charset() {
        assert_eq!(to_body(None), (None, Bytes::new()));
        assert_eq!(from_body("", Bytes::new()).expect("valid").metadata["encoding"], "binary/null");
        assert_eq!(
            from_body("application/json; charset=UTF-8", "{}".into()),
            Ok(payload(&[("encoding", "json/plain")]))
        );
    }
}
