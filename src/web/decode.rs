//! Converts messages of Temporal's API to readable JSON and text. Payloads that are not JSON are described by encoding and size; a codec
//! server can decode them in the browser.

use std::fmt::Write;

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use maud::{Escaper, Markup, PreEscaped};
use serde_json::{Map, Value};

use crate::effects::json;

/// Keys of the object that stands for a payload which is not JSON: the payload itself, and its description.
const ENCODED: &str = "\u{0}payload";
const DESCRIPTION: &str = "\u{0}description";

/// Converts a message. A type missing in the descriptor pool becomes `null`.
pub fn to_json<M: prost::Message + prost::Name>(message: &M) -> Value {
    readable(json::to_json(message))
}

/// Replaces each Payload and Payloads by its content.
fn readable(value: Value) -> Value {
    match value {
        Value::Object(fields) => match payload(&fields) {
            Some(content) => content,
            None => {
                let said = fields.into_iter().filter(|(_, value)| !is_empty_message(value));
                unwrap_payloads(said.map(|(name, value)| (name, readable(value))).collect())
            }
        },
        Value::Array(items) => Value::Array(items.into_iter().map(readable).collect()),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value,
    }
}

/// Returns true for a message without fields. (A payload with the content `{}` has metadata.)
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

/// Decodes a Payload, if these are the fields of one.
fn payload(fields: &Map<String, Value>) -> Option<Value> {
    let encoding = STANDARD.decode(fields.get("metadata")?.as_object()?.get("encoding")?.as_str()?).ok()?;
    let encoding = String::from_utf8_lossy(&encoding).into_owned();
    let data = match fields.get("data") {
        Some(data) => STANDARD.decode(data.as_str()?).ok()?,
        None => Vec::new(),
    };
    Some(match encoding.as_str() {
        "binary/null" => Value::Null,
        "json/plain" | "json/protobuf" => match serde_json::from_slice(&data) {
            Ok(value) => value,
            Err(_) => Value::String(format!("({encoding}, but not JSON: {} bytes)", data.len())),
        },
        _ => {
            let payload = Value::String(Value::Object(fields.clone()).to_string());
            let description = Value::String(format!("({encoding}, {} bytes)", data.len()));
            Value::Object(Map::from_iter([(ENCODED.to_owned(), payload), (DESCRIPTION.to_owned(), description)]))
        }
    })
}

/// Formats a value as one line of JSON, without markup.
pub fn one_line(value: &Value) -> String {
    match value {
        Value::Object(fields) => match fields.get(DESCRIPTION).and_then(Value::as_str) {
            Some(description) => description.to_owned(),
            None => {
                let fields =
                    fields.iter().map(|(name, value)| format!("{}:{}", Value::from(name.as_str()), one_line(value)));
                format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
            }
        },
        Value::Array(items) => format!("[{}]", items.iter().map(one_line).collect::<Vec<_>>().join(",")),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.to_string(),
    }
}

/// Formats a value as indented `name: value` lines. Null becomes an empty text.
pub fn lines(value: &Value) -> Markup {
    let mut text = String::new();
    if !value.is_null() {
        write_value(value, 0, &mut text);
    }
    PreEscaped(text.trim().to_string())
}

fn escape(text: &str, into: &mut String) {
    // Writing to a string cannot fail.
    let _ = Escaper::new(into).write_str(text);
}

fn write_value(value: &Value, depth: usize, text: &mut String) {
    match value {
        Value::Object(fields) if !fields.contains_key(ENCODED) => {
            for (name, value) in fields {
                indent(depth, text);
                escape(name, text);
                text.push(':');
                write_nested(value, depth, text);
            }
        }
        Value::Array(items) => {
            for item in items {
                indent(depth, text);
                text.push('-');
                write_nested(item, depth, text);
            }
        }
        _ => write_nested(value, depth, text),
    }
}

fn write_nested(value: &Value, depth: usize, text: &mut String) {
    match value {
        Value::Object(fields) if fields.contains_key(ENCODED) => {
            let field = |name: &str| fields.get(name).and_then(Value::as_str).unwrap_or_default();
            text.push_str(" <span data-payload=\"");
            escape(field(ENCODED), text);
            text.push_str("\">");
            escape(field(DESCRIPTION), text);
            text.push_str("</span>\n");
        }
        Value::Object(fields) if !fields.is_empty() => {
            text.push('\n');
            write_value(value, depth + 1, text);
        }
        Value::Array(items) if !items.is_empty() => {
            text.push('\n');
            write_value(value, depth + 1, text);
        }
        Value::String(string) if string.contains('\n') => {
            text.push('\n');
            for line in string.lines() {
                indent(depth + 1, text);
                escape(line, text);
                text.push('\n');
            }
        }
        _ => {
            text.push(' ');
            escape(&value.to_string(), text);
            text.push('\n');
        }
    }
}

fn indent(depth: usize, text: &mut String) {
    text.extend(std::iter::repeat_n("  ", depth));
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proto::temporal::api::common::v1::{Payload, Payloads};
    use serde_json::json;

    use super::*;

    fn payload(encoding: &str, data: &str) -> Payload {
        let metadata = BTreeMap::from([("encoding".to_string(), encoding.to_string().into())]);
        Payload { metadata, data: data.to_string().into(), ..Payload::default() }
    }

    #[test]
    fn payloads_are_read() {
        let one = Payloads { payloads: vec![payload("json/plain", "{\"a\":[1,null]}")] };
        assert_eq!(to_json(&one), json!({"a": [1, null]}));
        let many = Payloads {
            payloads: vec![payload("binary/null", ""), payload("binary/encrypted", "xyz"), payload("json/plain", "{")],
        };
        let decoded = to_json(&many);
        assert_eq!(one_line(&decoded), r#"[null,(binary/encrypted, 3 bytes),"(json/plain, but not JSON: 1 bytes)"]"#);
        let shown = lines(&decoded).into_string();
        assert!(shown.contains("<span data-payload=\"{&quot;data&quot;:&quot;eHl6&quot;"), "{shown}");
    }

    #[test]
    fn values_become_lines() {
        let value = json!({"a": 1, "b": {"c": "<x>", "d": []}, "e": ["y", {"f": "two\nlines"}]});
        let expected =
            "a: 1\nb:\n  c: &quot;&lt;x&gt;&quot;\n  d: []\ne:\n  - &quot;y&quot;\n  -\n    f:\n      two\n      lines";
        assert_eq!(lines(&value).into_string(), expected);
    }
}
