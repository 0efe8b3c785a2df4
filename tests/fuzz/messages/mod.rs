//! Generates any protobuf message from its descriptor, so that every field of Temporal's API gets values without
//! dedicated code.
//!
//! All-zero choices give a message that passes validation: it has the required fields (see `fields`), filled with ids
//! that the caller knows to exist. Other choices add or omit fields, and use values that are empty, not ASCII, or at
//! the limits of their type.

mod fields;
mod values;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost::encoding::{WireType, encode_key, encode_varint};
use prost::{Message, Name};
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
pub use values::ZONE_DATA;

use crate::input::Choices;

/// Maximum nesting depth. Messages nested deeper are left empty.
const DEPTH_MAX: usize = 10;

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(proto::ALL_DESCRIPTORS).expect("made by our own build"));

pub fn descriptor(name: &str) -> MessageDescriptor {
    POOL.get_message_by_name(name).unwrap_or_else(|| panic!("there is no message {name}"))
}

/// Prints a message if `EVERSTEP_FUZZ_SHOW` is set.
pub fn show(name: &str, message: &(impl Message + std::fmt::Debug)) {
    if std::env::var_os("EVERSTEP_FUZZ_SHOW").is_some() {
        let dynamic = DynamicMessage::decode(descriptor(name), message.encode_to_vec().as_slice()).ok();
        // JSON has no form for times and durations outside protobuf's range.
        let json = dynamic.and_then(|dynamic| serde_json::to_string(&dynamic).ok());
        eprintln!("{}", json.unwrap_or_else(|| format!("{message:?}")));
    }
}

/// Field values that refer to existing things, such as workflow ids and run ids.
#[derive(Default)]
pub struct Known {
    /// Likely values by the name of their field, the likeliest first.
    pub texts: BTreeMap<&'static str, Vec<String>>,
    pub numbers: BTreeMap<&'static str, Vec<i64>>,
    /// Encoded messages by the name of their type. A field of such a type is always present and has this value.
    pub messages: BTreeMap<&'static str, Vec<u8>>,
    /// Seconds since the epoch.
    pub now: i64,
}

pub struct Generator<'g, 'i> {
    choices: &'g mut Choices<'i>,
    known: &'g Known,
    depth: usize,
    /// If set, messages get a third of all their fields, and odd values are frequent.
    is_wild: bool,
}

impl<'g, 'i> Generator<'g, 'i> {
    pub fn new(choices: &'g mut Choices<'i>, known: &'g Known) -> Self {
        Self { choices, known, depth: 0, is_wild: false }
    }

    /// Returns a generator that sets many fields and odd values at once. Most of its messages are refused.
    pub fn wild(choices: &'g mut Choices<'i>, known: &'g Known) -> Self {
        Self { is_wild: true, ..Self::new(choices, known) }
    }

    pub fn message<M: Message + Name + Default>(&mut self) -> M {
        M::decode(self.encoded(&descriptor(&M::full_name())).as_slice()).expect("generated messages decode")
    }

    /// Generates a message with one field. `path` may continue with a field of that field: `schedule.create`.
    pub fn message_with<M: Message + Name + Default>(&mut self, path: &str) -> M {
        M::decode(self.encoded_with(&descriptor(&M::full_name()), path).as_slice()).expect("generated messages decode")
    }

    fn encoded_with(&mut self, message: &MessageDescriptor, path: &str) -> Vec<u8> {
        let (name, rest) = path.split_once('.').unwrap_or((path, ""));
        let field = message.get_field_by_name(name).unwrap_or_else(|| panic!("{} has no {name}", message.name()));
        let mut encoded = Vec::new();
        match field.kind() {
            Kind::Message(inner) if !rest.is_empty() => {
                put(field.number(), &self.encoded_with(&inner, rest), &mut encoded)
            }
            _ => self.field(&field, &mut encoded),
        }
        encoded
    }

    fn encoded(&mut self, message: &MessageDescriptor) -> Vec<u8> {
        if let Some(encoded) = self.known.messages.get(message.name()).cloned().or_else(|| self.special(message)) {
            return encoded;
        }
        let mut encoded = Vec::new();
        if self.depth < DEPTH_MAX {
            self.depth += 1;
            self.fields_of(message).iter().for_each(|field| self.field(field, &mut encoded));
            self.depth -= 1;
        }
        encoded
    }

    /// Chooses the fields that a message has. A repeated field may be chosen several times.
    fn fields_of(&mut self, message: &MessageDescriptor) -> Vec<FieldDescriptor> {
        let all: Vec<_> = message.fields().collect();
        let is_known = |field: &FieldDescriptor| {
            field.kind().as_message().is_some_and(|message| self.known.messages.contains_key(message.name()))
        };
        let (mut chosen, others): (Vec<_>, Vec<_>) = all.into_iter().partition(is_known);
        let left_out = if self.choices.one_in(64) { self.choices.any(&others) } else { None };
        for field in others.iter().filter(|field| Some(*field) != left_out) {
            let is_added = self.is_wild && field.containing_oneof().is_none() && self.choices.one_in(3);
            if is_added || fields::is_required(field) || fields::is_usual(field) && !self.choices.one_in(3) {
                chosen.push(field.clone());
            }
        }
        for oneof in message.oneofs().filter(|oneof| !oneof.is_synthetic()) {
            let members: Vec<_> =
                oneof.fields().flat_map(|field| vec![field.clone(); fields::weight(&field)]).collect();
            if !self.choices.one_in(64) {
                chosen.push(self.choices.of(&members));
            }
        }
        while self.choices.below(4) >= if others.len() > 8 { 1 } else { 3 } {
            let added = self.choices.any(&others).filter(|field| field.is_list() || !chosen.contains(field));
            chosen.extend(added.cloned());
        }
        chosen
    }

    fn field(&mut self, field: &FieldDescriptor, into: &mut Vec<u8>) {
        let times = if self.is_wild && field.name() == "paths" { 6 } else { 1 };
        (0..times).for_each(|_| self.value(field, into));
        while (field.is_list() || field.is_map()) && self.choices.one_in(3) {
            self.value(field, into);
        }
    }

    fn value(&mut self, field: &FieldDescriptor, into: &mut Vec<u8>) {
        let (number, name) = (field.number(), field.name());
        let mut scalar = |wire_type, value: u64| {
            encode_key(number, wire_type, into);
            match wire_type {
                WireType::ThirtyTwoBit => into.extend(&value.to_le_bytes()[..4]),
                WireType::SixtyFourBit => into.extend(value.to_le_bytes()),
                _ => encode_varint(value, into),
            }
        };
        match field.kind() {
            Kind::Message(message) => put(number, &self.encoded(&message), into),
            Kind::String => put(number, self.text(name).as_bytes(), into),
            Kind::Bytes => put(number, &self.bytes(name), into),
            Kind::Bool => scalar(WireType::Varint, 1),
            Kind::Enum(kind) => {
                // An enum's first value means "unspecified", so skip it.
                let numbers: Vec<_> = kind.values().skip(1).map(|value| value.number()).chain([0]).collect();
                let value =
                    if self.choices.one_in(64) { self.choices.of(&[99, -1]) } else { self.choices.of(&numbers) };
                scalar(WireType::Varint, value as u64);
            }
            Kind::Float => scalar(WireType::ThirtyTwoBit, (self.float() as f32).to_bits().into()),
            Kind::Double => scalar(WireType::SixtyFourBit, self.float().to_bits()),
            Kind::Fixed32 | Kind::Sfixed32 => scalar(WireType::ThirtyTwoBit, self.number(name) as u64),
            Kind::Fixed64 | Kind::Sfixed64 => scalar(WireType::SixtyFourBit, self.number(name) as u64),
            Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Sint32 | Kind::Sint64 => {
                scalar(WireType::Varint, self.number(name) as u64);
            }
        }
    }
}

/// Appends a length-delimited protobuf field.
pub fn put(number: u32, content: &[u8], into: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, into);
    encode_varint(content.len() as u64, into);
    into.extend(content);
}
