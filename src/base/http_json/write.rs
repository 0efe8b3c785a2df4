//! Writes a message as JSON without white space. Fields that have their default value are left out.

use std::collections::BTreeMap;
use std::error::Error;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use prost_reflect::{DynamicMessage, Kind, MapKey, MessageDescriptor, ReflectMessage, Value};
use proto::temporal::api::common::v1::Payloads;
use serde::Serialize;
use tonic::Status;

use super::{PAYLOAD, PAYLOADS, is_well_known, shorthand};

/// Converts an encoded message. A time or a duration that is out of range becomes the nearest one that has a JSON form.
pub fn write(message: MessageDescriptor, encoded: Bytes, shorthand: bool) -> Result<Vec<u8>, Status> {
    let mut writer = Writer { shorthand, out: Vec::with_capacity(encoded.len()) };
    let written = DynamicMessage::decode(message, encoded).map_err(Into::into).and_then(|read| writer.message(&read));
    written.map_err(|error| Status::internal(format!("the response has no JSON form: {error}")))?;
    Ok(writer.out)
}

type Outcome = Result<(), Box<dyn Error>>;

struct Writer {
    shorthand: bool,
    out: Vec<u8>,
}

impl Writer {
    fn message(&mut self, message: &DynamicMessage) -> Outcome {
        let descriptor = message.descriptor();
        let short = match descriptor.full_name() {
            "google.protobuf.Any" => return self.any(message),
            "google.protobuf.Duration" => return self.in_range(message, -315_576_000_000, 315_576_000_000),
            "google.protobuf.Timestamp" => return self.in_range(message, -62_135_596_800, 253_402_300_799),
            _ if is_well_known(&descriptor) => return self.plain(message),
            PAYLOAD if self.shorthand => shorthand::abbreviate(&message.transcode_to()?),
            // `Payloads` becomes an array only if each of its payloads has a shorthand.
            PAYLOADS if self.shorthand => {
                let payloads = message.transcode_to::<Payloads>()?.payloads;
                let values: Option<Vec<_>> = payloads.iter().map(shorthand::abbreviate).collect();
                values.map(|values| [&b"["[..], &values.join(&b',')[..], &b"]"[..]].concat())
            }
            _ => None,
        };
        if let Some(text) = short {
            self.out.extend_from_slice(&text);
            return Ok(());
        }
        self.out.push(b'{');
        self.fields(message)
    }

    /// Writes a time or a duration, whose first field has the seconds.
    fn in_range(&mut self, message: &DynamicMessage, min: i64, max: i64) -> Outcome {
        self.plain(message).or_else(|_| {
            let seconds = message.get_field_by_number(1).and_then(|seconds| seconds.as_i64()).unwrap_or_default();
            let mut nearest = DynamicMessage::new(message.descriptor());
            nearest.set_field_by_number(1, Value::I64(seconds.clamp(min, max)));
            self.plain(&nearest)
        })
    }

    /// Writes an `Any` as the message inside it, with the key `@type`.
    fn any(&mut self, message: &DynamicMessage) -> Outcome {
        let any: prost_types::Any = message.transcode_to()?;
        let name = any.type_url.rsplit('/').next().unwrap_or_default();
        let inner = message.descriptor().parent_pool().get_message_by_name(name);
        let Some(inner) = inner.filter(|inner| !is_well_known(inner)) else { return self.plain(message) };
        self.out.push(b'{');
        self.key("@type")?;
        self.plain(&any.type_url)?;
        self.fields(&DynamicMessage::decode(inner, any.value.as_slice())?)
    }

    /// Writes a message's fields into an open object, and closes it.
    fn fields(&mut self, message: &DynamicMessage) -> Outcome {
        for (field, value) in message.fields() {
            self.key(field.json_name())?;
            self.value(&field.kind(), value)?;
        }
        self.out.push(b'}');
        Ok(())
    }

    fn value(&mut self, kind: &Kind, value: &Value) -> Outcome {
        match value {
            Value::Bool(value) => self.plain(value),
            Value::I32(number) => self.plain(number),
            Value::U32(number) => self.plain(number),
            Value::I64(number) => self.plain(&number.to_string()),
            Value::U64(number) => self.plain(&number.to_string()),
            Value::F32(number) => self.float(number, (*number).into()),
            Value::F64(number) => self.float(number, *number),
            Value::String(text) => self.plain(text),
            Value::Bytes(bytes) => self.plain(&BASE64_STANDARD.encode(bytes)),
            Value::EnumNumber(number) => match kind.as_enum().and_then(|values| values.get_value(*number)) {
                Some(known) => self.plain(known.name()),
                None => self.plain(number),
            },
            Value::Message(message) => self.message(message),
            Value::List(elements) => {
                self.out.push(b'[');
                for element in elements {
                    self.separate();
                    self.value(kind, element)?;
                }
                self.out.push(b']');
                Ok(())
            }
            Value::Map(entries) => {
                let kind = kind.as_message().ok_or("a map without entries")?.map_entry_value_field().kind();
                self.out.push(b'{');
                for (key, value) in entries.iter().collect::<BTreeMap<_, _>>() {
                    self.key(&key_text(key))?;
                    self.value(&kind, value)?;
                }
                self.out.push(b'}');
                Ok(())
            }
        }
    }

    /// Writes a float with the digits of its own precision, or as a name if JSON has no number for it.
    fn float(&mut self, number: &impl Serialize, value: f64) -> Outcome {
        match value {
            f64::INFINITY => self.plain("Infinity"),
            f64::NEG_INFINITY => self.plain("-Infinity"),
            _ if value.is_nan() => self.plain("NaN"),
            _ => self.plain(number),
        }
    }

    fn key(&mut self, key: &str) -> Outcome {
        self.separate();
        self.plain(key)?;
        self.out.push(b':');
        Ok(())
    }

    /// Writes a comma, unless an array or object has just begun.
    fn separate(&mut self) {
        if !matches!(self.out.last(), Some(b'[' | b'{')) {
            self.out.push(b',');
        }
    }

    fn plain(&mut self, value: &(impl Serialize + ?Sized)) -> Outcome {
        Ok(serde_json::to_writer(&mut self.out, value)?)
    }
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key.clone(),
    }
}
