//! Requests to the HTTP API, and its conversion between JSON and protobuf.

use everstep::api::http::bindings::{BINDINGS, find};
use everstep::api::http::browsers::objection;
use everstep::api::http::json::{Options, pretty, read, write};
use everstep::config::Config;
use http::{HeaderValue, Method, Request, Uri};
use prost::{Message, Name};
use prost_reflect::{DynamicMessage, MessageDescriptor};
use proto::temporal::api::common::v1::Payloads;
use proto::temporal::api::history::v1::HistoryEvent;
use serde_json::Value;

use crate::input::{Choices, parts, text};
use crate::messages::{Generator, Known, descriptor};

const SHORT: Options = Options { shorthand: true, bytes_max: 1 << 20, skips_unknown: false };
const LONG: Options = Options { shorthand: false, ..SHORT };

/// Input: the URL, the body, and the headers `host` and `origin`. An accepted request is a valid message, and a page of
/// another site can change nothing.
pub fn request(input: &[u8]) {
    let mut parts = parts(input);
    let [url, body, host, origin] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let uri = Uri::try_from(url).unwrap_or_default();
    let found = [Method::GET, Method::POST, Method::DELETE].map(|verb| find(&verb, uri.path()).ok());
    let chosen = BINDINGS.get(input.len() % BINDINGS.len());
    for binding in found.into_iter().chain([chosen]).flatten() {
        for options in [SHORT, LONG] {
            let Ok(encoded) = binding.encode(&uri, body, options) else { continue };
            let decoded = DynamicMessage::decode(binding.rpc.input(), encoded.as_slice());
            // The reader and the decoder count levels differently, and only a chain of causes gets that deep.
            assert!(decoded.is_ok() || text(body).matches("cause").count() > 90, "{decoded:?}");
        }
    }

    let (Ok(host), Ok(origin)) = (HeaderValue::from_bytes(host), HeaderValue::from_bytes(origin)) else { return };
    let request = Request::post("/").header("host", &host).header("origin", &origin).body(()).expect("valid headers");
    if objection(&Config::default(), &request.into_parts().0).is_none() {
        assert!(origin.as_bytes().ends_with(&[b"://", &host.as_bytes().to_ascii_lowercase()[..]].concat()));
    }
}

/// Input: the data of a payload, also used as choices to generate an event.
pub fn json(input: &[u8]) {
    let payloads = descriptor(&Payloads::full_name());
    for metadata in [&[("encoding", "json/plain")][..], &[("encoding", "json/protobuf"), ("messageType", "a.B")]] {
        let mut stored = Payloads { payloads: vec![Default::default()] };
        stored.payloads[0].metadata = metadata.iter().map(|&(key, value)| (key.into(), value.into())).collect();
        stored.payloads[0].data = input.to_vec().into();
        let written = write(payloads.clone(), stored.encode_to_vec().into(), true).expect("any payload can be written");
        assert!(read(&payloads, &written, SHORT).is_ok() || input.len() > 10_000, "{}", text(&written));
    }
    if let Ok(value) = serde_json::from_slice::<Value>(input) {
        check_shorthand(&payloads, input, &value);
    }
    let event: HistoryEvent = Generator::wild(&mut Choices(input), &Known::default()).message();
    check_long_form(&descriptor(&HistoryEvent::full_name()), &event.encode_to_vec());
}

/// Checks that a JSON value reaches the workflow and comes back unchanged, unless it has a key with a special meaning.
fn check_shorthand(payloads: &MessageDescriptor, input: &[u8], value: &Value) {
    if value.is_null() || ["metadata", "_protoMessageType"].iter().any(|key| value.get(key).is_some()) {
        return;
    }
    let encoded = read(payloads, &[b"[", input, b"]"].concat(), SHORT).expect("any value is a payload");
    let data = Payloads::decode(encoded.as_slice()).expect("it decodes").payloads.remove(0).data;
    assert_eq!(serde_json::from_slice::<Value>(&data).ok().as_ref(), Some(value));
    assert_eq!(serde_json::from_slice::<Value>(&pretty(&data)).ok().as_ref(), Some(value));
    assert_eq!(write(payloads.clone(), encoded.into(), true).ok(), Some([b"[", &data[..], b"]"].concat()));
}

/// Checks that writing and reading without the shorthand agree with prost-reflect.
fn check_long_form(message: &MessageDescriptor, encoded: &[u8]) {
    let decode = |encoded: &[u8]| DynamicMessage::decode(message.clone(), encoded).ok();
    let parse = |text: &[u8]| serde_json::from_slice::<Value>(text).expect("it is JSON");
    let as_json = |message: DynamicMessage| serde_json::to_vec(&message).ok().map(|text| parse(&text));
    let written = write(message.clone(), encoded.to_vec().into(), false).ok();
    // prost-reflect refuses the times and durations that the writer brings into their range.
    if let Some(expected) = decode(encoded).and_then(as_json) {
        assert_eq!(written.as_deref().map(parse), Some(expected));
    }
    let Some(written) = written else { return };
    let expected = DynamicMessage::deserialize(message.clone(), &mut serde_json::Deserializer::from_slice(&written));
    let again = read(message, &pretty(&written), LONG).ok().and_then(|encoded| decode(&encoded));
    assert_eq!(again.and_then(as_json), expected.ok().and_then(as_json));
}
