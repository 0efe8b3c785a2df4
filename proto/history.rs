//! A hand-written `temporal.api.history.v1.History` that can hold encoded events. The tables store histories encoded,
//! so the server can pass the stored bytes on to a client without decoding and encoding them again.

use bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType, message, skip_field};
use prost::{DecodeError, Message};

use crate::temporal::api::history::v1::HistoryEvent;

/// Protobuf field number of `events`.
const EVENTS: u32 = 1;

/// A workflow history: encoded events, followed by decoded events. Decoding a `History` fills only `events`.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Encoded `History` messages. In protobuf, their concatenation is a valid longer `History`.
    pub encoded: Vec<Vec<u8>>,
    /// Decoded events, which follow the encoded events.
    pub events: Vec<HistoryEvent>,
}

impl History {
    /// Appends an encoded `History`. Panics if this history already has decoded events.
    pub fn append(&mut self, encoded: Vec<u8>) {
        assert!(self.events.is_empty(), "encoded events come first");
        self.encoded.push(encoded);
    }

    /// Returns all events, decoding the encoded part.
    pub fn into_events(self) -> Result<Vec<HistoryEvent>, DecodeError> {
        if self.encoded.is_empty() {
            return Ok(self.events);
        }
        let mut events = <Self as crate::Message>::decode(self.encoded.concat().as_slice())?.events;
        events.extend(self.events);
        Ok(events)
    }
}

impl From<Vec<HistoryEvent>> for History {
    fn from(events: Vec<HistoryEvent>) -> Self {
        Self { encoded: Vec::new(), events }
    }
}

impl PartialEq for History {
    fn eq(&self, other: &Self) -> bool {
        self.encode_to_vec() == other.encode_to_vec()
    }
}

impl Message for History {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        self.encoded.iter().for_each(|part| buffer.put_slice(part));
        message::encode_repeated(EVENTS, &self.events, buffer);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            EVENTS => message::merge_repeated(wire_type, &mut self.events, buffer, context),
            _ => skip_field(wire_type, tag, buffer, context),
        }
    }

    fn encoded_len(&self) -> usize {
        self.encoded.iter().map(Vec::len).sum::<usize>() + message::encoded_len_repeated(EVENTS, &self.events)
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}
