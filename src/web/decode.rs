//! Converts Temporal API messages to readable text. JSON payloads keep their exact text. Other payloads are shown as
//! their encoding and size, and the browser can have a codec server decode them.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use everstep_base::abridge::real_size;
use everstep_base::proto_json;
use maud::{Escaper, Markup, PreEscaped, html};
use proto::temporal::api::common::v1::Payload;
use serde_json::{Map, Value};
use statemachine::text::truncate;

use super::format::bytes;
use super::frame::is_hidden;

/// Marks a payload in a JSON tree: the payload's protobuf JSON is wrapped in an object with this single key.
const PAYLOAD: &str = "\u{0}payload";
/// Maximum number of payload bytes shown in a one-line summary.
const LINE_BYTES_MAX: usize = 200;

/// Converts a message for [`lines`] and [`one_line`]. A type missing in the descriptor pool becomes `null`.
pub fn to_json<M: proto::Message + prost::Name>(message: &M) -> Value {
    readable(proto_json::to_json(message))
}

fn encoding(payload: &Payload) -> &[u8] {
    payload.metadata.get("encoding").map_or(&[], |encoding| encoding)
}

/// Returns a JSON payload's text, or `None` for other encodings. Control and text direction characters become `\u`
/// escapes, which mean the same in JSON.
pub(super) fn json_text(payload: &Payload) -> Option<String> {
    let text = match encoding(payload) {
        b"binary/null" => "null",
        b"json/plain" | b"json/protobuf" => std::str::from_utf8(&payload.data).ok()?,
        _ => return None,
    };
    let mut shown = String::with_capacity(text.len());
    for character in text.chars().filter(|character| *character != '\r') {
        match is_hidden(character) {
            true => shown.push_str(&format!("\\u{:04x}", u32::from(character))),
            false => shown.push(character),
        }
    }
    Some(shown)
}

/// Parses a JSON payload, such as a search attribute. Returns `null` for other encodings. Large numbers lose precision.
pub(super) fn value(payload: &Payload) -> Value {
    json_text(payload).and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
}

fn description(payload: &Payload) -> String {
    let encoding = String::from_utf8_lossy(encoding(payload));
    format!(
        "({}, {})",
        truncate(&encoding, LINE_BYTES_MAX),
        bytes(real_size(payload).unwrap_or(payload.data.len()) as i64)
    )
}

/// Renders a payload, truncated to `bytes_max`. The browser adds a copy button only to payloads that are not truncated.
pub(super) fn show(payload: &Payload, bytes_max: usize) -> Markup {
    let is_whole = real_size(payload).is_none();
    html! {
        @match json_text(payload) {
            Some(text) if is_whole && text.len() <= bytes_max => span data-json { (text) },
            Some(text) => { (truncate(&text, bytes_max)) "… " (description(payload)) },
            None if is_whole && payload.data.len() <= bytes_max => span data-payload=(proto_json::to_json(payload).to_string()) { (description(payload)) },
            None => (description(payload)),
        }
    }
}

/// Wraps each payload in a JSON tree under the `PAYLOAD` key, and removes empty messages.
fn readable(value: Value) -> Value {
    match value {
        Value::Object(fields) if fields.get("metadata").is_some_and(|metadata| metadata["encoding"].is_string()) => {
            Value::Object(Map::from_iter([(PAYLOAD.to_owned(), Value::Object(fields))]))
        }
        Value::Object(fields) => {
            let said = fields.into_iter().filter(|(_, value)| !is_empty_message(value));
            unwrap_payloads(said.map(|(name, value)| (name, readable(value))).collect())
        }
        Value::Array(items) => Value::Array(items.into_iter().map(readable).collect()),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value,
    }
}

/// Returns true for a protobuf message without fields. A payload whose content is `{}` does not count, because it has
/// metadata.
fn is_empty_message(value: &Value) -> bool {
    value.as_object().is_some_and(Map::is_empty)
}

/// Simplifies `{payloads: [x]}` to `x`.
fn unwrap_payloads(mut fields: Map<String, Value>) -> Value {
    if fields.len() == 1 {
        match fields.remove("payloads") {
            Some(Value::Array(mut items)) if items.len() == 1 => return items.remove(0),
            Some(items) => return items,
            None => {}
        }
    }
    Value::Object(fields)
}

/// Returns true for a wrapped payload. Checking for the `PAYLOAD` key is not enough, because a memo field may have that
/// name.
fn is_payload(value: &Value) -> bool {
    value[PAYLOAD]["metadata"].is_object()
}

/// Unwraps and decodes a payload that `readable` has marked. Returns `None` for any other JSON value.
fn payload(value: &Value) -> Option<Payload> {
    let fields = value.get(PAYLOAD).filter(|_| is_payload(value))?;
    let decoded = |value: &Value| STANDARD.decode(value.as_str().unwrap_or_default()).unwrap_or_default().into();
    let metadata = fields["metadata"].as_object()?.iter().map(|(name, value)| (name.clone(), decoded(value)));
    Some(Payload { metadata: metadata.collect(), data: decoded(&fields["data"]), ..Payload::default() })
}

/// Formats a value as one line of plain-text JSON. Large payloads are truncated.
pub fn one_line(value: &Value) -> String {
    if let Some(payload) = payload(value) {
        return json_text(&payload)
            .map_or_else(|| description(&payload), |text| truncate(&text, LINE_BYTES_MAX).into());
    }
    match value {
        Value::Object(fields) => {
            let fields =
                fields.iter().map(|(name, value)| format!("{}:{}", Value::from(name.as_str()), one_line(value)));
            format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
        }
        Value::Array(items) => format!("[{}]", items.iter().map(one_line).collect::<Vec<_>>().join(",")),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.to_string(),
    }
}

/// Formats a value as indented `name: value` lines. Each payload and string is truncated to `bytes_max`, and null
/// becomes an empty string.
pub fn lines(value: &Value, bytes_max: usize) -> Markup {
    let mut lines = Lines { text: String::new(), bytes_max };
    if !value.is_null() {
        lines.write(value, 0);
    }
    PreEscaped(lines.text.trim().to_string())
}

struct Lines {
    text: String,
    bytes_max: usize,
}

impl Lines {
    fn write(&mut self, value: &Value, depth: usize) {
        match value {
            Value::Object(fields) if !is_payload(value) => {
                for (name, value) in fields {
                    self.add(depth, &format!("{name}:"));
                    self.write_nested(value, depth);
                }
            }
            Value::Array(items) => {
                for item in items {
                    self.add(depth, "-");
                    self.write_nested(item, depth);
                }
            }
            _ => self.write_nested(value, depth),
        }
    }

    fn write_nested(&mut self, value: &Value, depth: usize) {
        if let Some(payload) = payload(value) {
            return self.text.extend([" ", &show(&payload, self.bytes_max).0, "\n"]);
        }
        match value {
            Value::String(string) if string.contains('\n') || string.len() > self.bytes_max => {
                self.text.push('\n');
                let ellipsis = if string.len() > self.bytes_max { "…" } else { "" };
                for line in format!("{}{ellipsis}", truncate(string, self.bytes_max)).lines() {
                    self.add(depth + 1, &format!("{line}\n"));
                }
            }
            _ if value.as_object().is_some_and(|fields| !fields.is_empty()) || value.get(0).is_some() => {
                self.text.push('\n');
                self.write(value, depth + 1);
            }
            _ => self.add(0, &format!(" {value}\n")),
        }
    }

    fn add(&mut self, depth: usize, text: &str) {
        self.text.extend(std::iter::repeat_n("  ", depth));
        // Writing to a string cannot fail.
        let _ = Escaper::new(&mut self.text).write_str(text);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proto::temporal::api::common::v1::{Memo, Payload, Payloads};
    use serde_json::json;

    use super::*;

    fn payload(encoding: &str, data: &str) -> Payload {
        let metadata = BTreeMap::from([("encoding".to_string(), encoding.to_string().into())]);
        Payload { metadata, data: data.to_string().into(), ..Payload::default() }
    }

    #[test]
    fn payloads_keep_their_text() {
        let exact = "{\"z\":19.90,\"a\":25000000000000000001,\"n\":NaN}";
        let all =
            [("binary/null", ""), ("binary/encrypted", "xyz"), ("json/plain", exact), ("json/plain", "\"\u{202e}\"")];
        let decoded = to_json(&Payloads { payloads: all.map(|(encoding, data)| payload(encoding, data)).into() });
        assert_eq!(one_line(&decoded), format!(r#"[null,(binary/encrypted, 3 B),{exact},"\u202e"]"#));
        let shown = lines(&decoded, 100).into_string();
        assert!(shown.contains("<span data-payload=\"{&quot;data&quot;:&quot;eHl6&quot;"), "{shown}");
        assert!(shown.contains(&format!("<span data-json>{}</span>", exact.replace('"', "&quot;"))), "{shown}");
    }

    #[test]
    fn a_large_payload_is_cut_and_cannot_be_copied() {
        assert_eq!(show(&payload("json/plain", "123456"), 3).into_string(), "123… (json/plain, 6 B)");
        assert_eq!(show(&payload("binary/zlib", "123456"), 3).into_string(), "(binary/zlib, 6 B)");
    }

    #[test]
    fn a_field_may_be_named_like_the_key_of_a_payload() {
        let memo = Memo { fields: BTreeMap::from([(PAYLOAD.to_owned(), payload("json/plain", "7"))]) };
        assert!(lines(&to_json(&memo), 100).0.ends_with("payload: <span data-json>7</span>"));
    }

    #[test]
    fn values_become_lines() {
        let value = json!({"a": 1, "b": {"c": "<x>", "d": []}, "e": ["y", {"f": "two\nlines"}]});
        let expected =
            "a: 1\nb:\n  c: &quot;&lt;x&gt;&quot;\n  d: []\ne:\n  - &quot;y&quot;\n  -\n    f:\n      two\n      lines";
        assert_eq!(lines(&value, 100).into_string(), expected);
    }
}
