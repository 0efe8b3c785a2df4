//! Encodes the payloads of a history that Temporal's Web UI has saved in readable form. Their data is taken as text, so
//! that numbers keep their digits and objects the order of their keys.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::value::{RawValue, to_raw_value};

/// How the names of encodings begin. In an encoded payload they are in base64.
const ENCODINGS: [&str; 2] = ["json/", "binary/"];
/// Maximum nesting at which payloads are looked for.
const DEPTH_MAX: usize = 64;

type Object = BTreeMap<String, Box<RawValue>>;

pub fn may_occur(json: &str) -> bool {
    ENCODINGS.iter().any(|start| json.contains(&format!("\"{start}")))
}

/// Returns the JSON with the metadata and the data of all payloads in base64.
pub fn encode_all(json: &str) -> serde_json::Result<String> {
    Ok(encode_within(serde_json::from_str(json)?, 0)?.get().into())
}

fn encode_within(value: Box<RawValue>, depth: usize) -> serde_json::Result<Box<RawValue>> {
    let (json, inner) = (value.get(), |value| encode_within(value, depth + 1));
    match json.as_bytes().first() {
        _ if depth == DEPTH_MAX || !may_occur(json) => Ok(value),
        Some(b'[') => {
            let all: Vec<_> = serde_json::from_str(json)?;
            to_raw_value(&all.into_iter().map(inner).collect::<Result<Vec<_>, _>>()?)
        }
        Some(b'{') => {
            let fields: Object = serde_json::from_str(json)?;
            if let Some(metadata) = decoded_metadata(&fields) {
                return encode(fields, metadata);
            }
            let fields = fields.into_iter().map(|(name, value)| Ok((name, inner(value)?)));
            to_raw_value(&fields.collect::<serde_json::Result<Object>>()?)
        }
        _ => Ok(value),
    }
}

/// Returns an object's metadata, if it is a decoded payload.
fn decoded_metadata(fields: &Object) -> Option<BTreeMap<String, String>> {
    let metadata: BTreeMap<String, String> = serde_json::from_str(fields.get("metadata")?.get()).ok()?;
    let encoding = metadata.get("encoding")?;
    ENCODINGS.iter().any(|start| encoding.starts_with(start)).then_some(metadata)
}

fn encode(mut payload: Object, mut metadata: BTreeMap<String, String>) -> serde_json::Result<Box<RawValue>> {
    if let Some(data) = payload.remove("data").filter(|_| metadata["encoding"] != "binary/null") {
        payload.insert("data".into(), to_raw_value(&BASE64_STANDARD.encode(compact(data.get())))?);
    }
    metadata.values_mut().for_each(|text| *text = BASE64_STANDARD.encode(&*text));
    payload.insert("metadata".into(), to_raw_value(&metadata)?);
    to_raw_value(&payload)
}

/// Removes the white space between the tokens of valid JSON.
fn compact(json: &str) -> String {
    let (mut is_in_string, mut is_escaped) = (false, false);
    let is_kept = |c: &char| {
        is_in_string ^= *c == '"' && !is_escaped;
        is_escaped = *c == '\\' && !is_escaped;
        is_in_string || !c.is_ascii_whitespace()
    };
    json.chars().filter(is_kept).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_keeps_its_digits_its_strings_and_the_order_of_its_keys() {
        let saved = r#"{ "z": 121.48339215437561, "a": [123456789012345678901234567890, "\" \\", " x "] }"#;
        let sent = r#"{"z":121.48339215437561,"a":[123456789012345678901234567890,"\" \\"," x "]}"#;
        for encoding in ["json/plain", "binary/plain"] {
            let payload =
                |encoding: &str, data: &str| format!(r#"[{{"data":{data},"metadata":{{"encoding":"{encoding}"}}}}]"#);
            let encoded = payload(&BASE64_STANDARD.encode(encoding), &format!("{:?}", BASE64_STANDARD.encode(sent)));
            assert_eq!(encode_all(&payload(encoding, saved)).expect("JSON"), encoded);
            assert_eq!(encode_all(&encoded).expect("JSON"), encoded);
        }
    }
}
