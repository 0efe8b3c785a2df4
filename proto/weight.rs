//! The weight of an encoded message: an estimate of its decoding cost, computed without decoding it.
//!
//! The size of a message says little about the cost of decoding it: an empty payload has two bytes on the wire and a
//! hundred in memory. A nested message weighs 1, an element of a list 2, an entry of a map 4, and a command or an event 6.
//! One unit then stands for at most about 160 bytes of memory.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// Maximum nesting depth that is weighed. Decoders refuse deeper messages anyway.
const DEPTH_MAX: u32 = 200;

/// A message type that can be weighed. `build_shapes.rs` lists the constants.
#[derive(Debug, Clone, Copy)]
pub struct Shape(usize);

struct Field {
    number: u32,
    weight: u8,
    /// Index of the field's message in `FIELDS`; `None` for text and bytes.
    message: Option<usize>,
}

include!(concat!(env!("OUT_DIR"), "/shapes.rs"));

impl Shape {
    /// Returns the weight of an encoded message of this type, up to its first malformed field.
    pub fn weigh(self, encoded: &[u8]) -> u64 {
        let mut weight = 0;
        walk(FIELDS[self.0], encoded, DEPTH_MAX, &mut |field, _| weight += u64::from(field.weight));
        weight
    }

    /// Returns the type of the request of one of Temporal's RPCs.
    pub fn of_request(method: &str) -> Option<Self> {
        REQUESTS.iter().find(|(name, _)| *name == method).map(|(_, index)| Self(*index))
    }

    /// Visits each message of the type `wanted` in an encoded message of this type.
    pub fn find(self, encoded: &[u8], wanted: Self, visit: &mut dyn FnMut(&[u8])) {
        walk(FIELDS[self.0], encoded, DEPTH_MAX, &mut |field, value| {
            if field.message == Some(wanted.0) {
                visit(value);
            }
        });
    }
}

fn walk(fields: &[Field], mut rest: &[u8], depth: u32, visit: &mut impl FnMut(&Field, &[u8])) -> Option<()> {
    while !rest.is_empty() {
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        if wire_type != WireType::LengthDelimited {
            skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
            continue;
        }
        let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
        let (value, after) = rest.split_at_checked(length)?;
        rest = after;
        let Ok(at) = fields.binary_search_by_key(&number, |field| field.number) else { continue };
        visit(&fields[at], value);
        if let Some(message) = fields[at].message {
            walk(FIELDS[message], value, depth.checked_sub(1)?, visit)?;
        }
    }
    Some(())
}
