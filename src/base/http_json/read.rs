//! Reads JSON as a message. The message is encoded while the text is read, so the limit on its size bounds the memory.

use std::collections::BTreeSet;

use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, int32, string};
use prost_reflect::{DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};
use proto::temporal::api::common::v1::Payload;
use tonic::Status;

use super::text::Cursor;
use super::{PAYLOAD, PAYLOADS, excerpt, field_named, is_well_known, shorthand};

/// Maximum nesting of messages, as in protobuf's decoders. The JSON inside a payload does not count.
const DEPTH_MAX: usize = 100;
/// Maximum length of a value such as a field mask, which prost-reflect parses into a tree.
const WELL_KNOWN_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy)]
pub struct Options {
    /// Accept Temporal's shorthand for payloads besides their long form.
    pub shorthand: bool,
    /// Maximum size of the encoded message.
    pub bytes_max: usize,
    /// Skip the fields that only newer versions know, instead of refusing them.
    pub skips_unknown: bool,
}

/// Returns the encoded message. An empty text is an empty message.
pub fn read(message: &MessageDescriptor, text: &[u8], options: Options) -> Result<Vec<u8>, Status> {
    if text.trim_ascii().is_empty() {
        return Ok(Vec::new());
    }
    let cursor = Cursor::new(text).map_err(|why| Status::invalid_argument(format!("invalid JSON: {why}")))?;
    let mut reader = Reader { cursor, options, depth: 0, out: Vec::new() };
    match reader.message(message) {
        Ok(()) => Ok(reader.out),
        Err(Mistake::TooLarge) => Err(Status::invalid_argument("http: request body too large once it is converted")),
        Err(Mistake::At(cursor, what)) => {
            let before = &text[..text.len() - cursor.rest().len()];
            let lines = before.split(|byte| *byte == b'\n');
            let (line, column) = lines.fold((0, 0), |(line, _), last| (line + 1, last.len() + 1));
            Err(Status::invalid_argument(format!("(line {line}:{column}): {what}")))
        }
    }
}

enum Mistake<'t> {
    At(Cursor<'t>, String),
    TooLarge,
}

type Outcome<'t> = Result<(), Mistake<'t>>;

struct Reader<'t> {
    cursor: Cursor<'t>,
    options: Options,
    depth: usize,
    out: Vec<u8>,
}

impl<'t> Reader<'t> {
    fn message(&mut self, message: &MessageDescriptor) -> Outcome<'t> {
        match message.full_name() {
            PAYLOAD if self.options.shorthand => self.payload(message),
            PAYLOADS if self.options.shorthand && self.cursor.rest().starts_with('[') => {
                self.list(&field_named(message, "payloads").expect("it is the message's only field"))
            }
            _ => self.fields(message),
        }
    }

    fn payload(&mut self, message: &MessageDescriptor) -> Outcome<'t> {
        let (start, mark) = (self.cursor, self.out.len());
        if start.rest().starts_with('{') {
            let is_long_form =
                |encoded: &[u8]| Payload::decode(encoded).is_ok_and(|p| shorthand::is_long_form(start, &p));
            match self.fields(message) {
                Ok(()) if is_long_form(&self.out[mark..]) => return Ok(()),
                Err(Mistake::TooLarge) => return Err(Mistake::TooLarge),
                Ok(()) | Err(Mistake::At(..)) => self.out.truncate(mark),
            }
        }
        self.cursor = start;
        shorthand::expand(&mut self.cursor).encode_raw(&mut self.out);
        Ok(())
    }

    fn fields(&mut self, message: &MessageDescriptor) -> Outcome<'t> {
        self.open("{", "an object")?;
        let (mut seen, mut oneofs) = (BTreeSet::new(), Vec::new());
        while let Some(key) = self.cursor.next_key() {
            let field = serde_json::from_str::<String>(key).ok().and_then(|name| field_named(message, &name));
            if field.is_none() && self.options.skips_unknown && message.full_name() != PAYLOAD {
                self.cursor.value();
                continue;
            }
            let field = field.ok_or_else(|| self.mistake(format!("unknown field {}", excerpt(key))))?;
            if !seen.insert(field.number()) {
                return Err(self.mistake(format!("duplicate field {}", excerpt(key))));
            }
            if self.cursor.skip("null") {
                continue;
            }
            if let Some(oneof) = field.containing_oneof() {
                if oneofs.contains(&oneof) {
                    return Err(self.mistake(format!("oneof {} is already set", oneof.full_name())));
                }
                oneofs.push(oneof);
            }
            match field.kind() {
                Kind::Message(entry) if field.is_map() => self.map(field.number(), &entry)?,
                _ if field.is_list() => self.list(&field)?,
                _ => self.value(&field)?,
            }
        }
        Ok(())
    }

    fn list(&mut self, field: &FieldDescriptor) -> Outcome<'t> {
        self.open("[", "an array")?;
        while self.cursor.next_element() {
            self.value(field)?;
        }
        Ok(())
    }

    fn map(&mut self, number: u32, entry: &MessageDescriptor) -> Outcome<'t> {
        self.open("{", "an object")?;
        let mut seen = BTreeSet::new();
        while let Some(key) = self.cursor.next_key() {
            if !seen.insert(key) {
                return Err(self.mistake(format!("duplicate map key {}", excerpt(key))));
            }
            self.nested(number, |reader| {
                let read = read_leaf(&entry.map_entry_key_field(), key, &mut reader.out);
                read.ok_or_else(|| reader.mistake(format!("invalid map key {}", excerpt(key))))?;
                reader.value(&entry.map_entry_value_field())
            })?;
        }
        Ok(())
    }

    /// Reads the value of a field, or one of its elements.
    fn value(&mut self, field: &FieldDescriptor) -> Outcome<'t> {
        let kind = match field.kind() {
            Kind::Message(message) if !is_well_known(&message) => {
                return self.nested(field.number(), |reader| reader.message(&message));
            }
            kind => kind,
        };
        let (start, value) = (self.cursor, self.cursor.value());
        if read_leaf(field, value, &mut self.out).is_none() {
            let kind = if kind.as_enum().is_some() { "enum".to_owned() } else { format!("{kind:?}") };
            return Err(Mistake::At(start, format!("invalid value for {kind} type: {}", excerpt(value))));
        }
        self.check_size()
    }

    /// Encodes what `content` writes as a field that holds a message.
    fn nested(&mut self, number: u32, content: impl FnOnce(&mut Self) -> Outcome<'t>) -> Outcome<'t> {
        if self.depth == DEPTH_MAX {
            return Err(self.mistake(format!("exceeded max depth of {DEPTH_MAX} messages")));
        }
        encode_key(number, WireType::LengthDelimited, &mut self.out);
        let start = self.out.len();
        self.depth += 1;
        let written = content(self);
        self.depth -= 1;
        written?;
        let mut length = Vec::new();
        encode_varint((self.out.len() - start) as u64, &mut length);
        self.out.splice(start..start, length);
        self.check_size()
    }

    fn open(&mut self, bracket: &str, expected: &str) -> Outcome<'t> {
        match self.cursor.skip(bracket) {
            true => Ok(()),
            false => Err(self.mistake(format!("expected {expected}"))),
        }
    }

    fn check_size(&self) -> Outcome<'t> {
        (self.out.len() <= self.options.bytes_max).then_some(()).ok_or(Mistake::TooLarge)
    }

    fn mistake(&self, what: String) -> Mistake<'t> {
        Mistake::At(self.cursor, what)
    }
}

/// Encodes a JSON value as a field, or as one of its elements, if the field's type is a scalar, an enum or a well-known
/// message. Returns `None` if the value does not fit the type.
pub fn read_leaf(field: &FieldDescriptor, value: &str, out: &mut Vec<u8>) -> Option<()> {
    match field.kind() {
        _ if value == "null" => return None,
        Kind::Message(message) if !is_well_known(&message) || value.len() > WELL_KNOWN_BYTES_MAX => return None,
        Kind::String => string::encode(field.number(), &serde_json::from_str(value).ok()?, out),
        Kind::Enum(values) => int32::encode(field.number(), &enum_number(&values, value)?, out),
        // prost-reflect reads only whole messages, so it gets one with just this field.
        _ => {
            let (open, close) = if field.is_list() { ("[", "]") } else { ("", "") };
            let object = format!("{{\"{}\":{open}{value}{close}}}", field.name());
            let mut source = serde_json::Deserializer::from_str(&object);
            DynamicMessage::deserialize(field.parent_message().clone(), &mut source).ok()?.encode_raw(out);
        }
    }
    Some(())
}

/// Reads a number or a name. Like Temporal, this also accepts a name without the type's prefix:
/// `AllowDuplicate` or `ALLOW_DUPLICATE` for `WORKFLOW_ID_REUSE_POLICY_ALLOW_DUPLICATE`.
fn enum_number(values: &EnumDescriptor, value: &str) -> Option<i32> {
    let Ok(name) = serde_json::from_str::<String>(value) else { return value.parse().ok() };
    let in_camel_case = || {
        let wanted = format!("{}{}", values.name(), name.replace('_', ""));
        values.values().find(|value| value.name().replace('_', "").eq_ignore_ascii_case(&wanted))
    };
    values.get_value_by_name(&name).or_else(in_camel_case).map(|value| value.number())
}
