//! Encoding and decoding without type parameters.
//!
//! prost's methods are generic over their buffer, so a message's code, with that of all messages inside it, is compiled
//! again for each type of buffer and in each package that calls it. [`Message`] fixes the buffers, and so this package
//! compiles that code once. The bytes and the errors are prost's.

use bytes::{Buf, Bytes};
use prost::DecodeError;
use prost::encoding::{WireType, decode_key};
pub use tonic::codec::EncodeBuf;

/// Use this trait instead of `prost::Message`. Every generated message has it, and [`impl_message!`] adds it to others.
pub trait Message: Send + Sync {
    fn encoded_len(&self) -> usize;

    /// Appends the encoded message.
    fn encode_into(&self, buffer: &mut Vec<u8>);

    /// Appends the encoded message to a gRPC body.
    fn encode_into_body(&self, buffer: &mut EncodeBuf<'_>);

    /// Decodes one field of the outermost message.
    fn decode_field(&mut self, tag: u32, wire_type: WireType, input: &mut Input<'_>) -> Result<(), DecodeError>;

    fn encode_to_vec(&self) -> Vec<u8> {
        let mut buffer = Vec::with_capacity(self.encoded_len());
        self.encode_into(&mut buffer);
        buffer
    }

    fn decode(encoded: impl Encoded) -> Result<Self, DecodeError>
    where
        Self: Default,
    {
        let mut message = Self::default();
        merge(&mut message, encoded.input())?;
        Ok(message)
    }
}

fn merge(message: &mut dyn Message, mut input: Input<'_>) -> Result<(), DecodeError> {
    while input.has_remaining() {
        let (tag, wire_type) = decode_key(&mut input)?;
        message.decode_field(tag, wire_type, &mut input)?;
    }
    Ok(())
}

/// Implements [`Message`] for types that derive `prost::Message`.
#[macro_export]
macro_rules! impl_message {
    ($($message:ty),+) => {$(
        impl $crate::Message for $message {
            fn encoded_len(&self) -> usize {
                ::prost::Message::encoded_len(self)
            }

            fn encode_into(&self, buffer: &mut Vec<u8>) {
                ::prost::Message::encode_raw(self, buffer);
            }

            fn encode_into_body(&self, buffer: &mut $crate::message::EncodeBuf<'_>) {
                ::prost::Message::encode_raw(self, buffer);
            }

            fn decode_field(
                &mut self,
                tag: u32,
                wire_type: ::prost::encoding::WireType,
                input: &mut $crate::message::Input<'_>,
            ) -> ::core::result::Result<(), ::prost::DecodeError> {
                ::prost::Message::merge_field(self, tag, wire_type, input, Default::default())
            }
        }
    )+};
}

impl_message!((), Bytes, prost_types::Any, crate::history::History, crate::failure::Failure);

impl<M: Message> Message for Box<M> {
    fn encoded_len(&self) -> usize {
        M::encoded_len(self)
    }

    fn encode_into(&self, buffer: &mut Vec<u8>) {
        M::encode_into(self, buffer);
    }

    fn encode_into_body(&self, buffer: &mut EncodeBuf<'_>) {
        M::encode_into_body(self, buffer);
    }

    fn decode_field(&mut self, tag: u32, wire_type: WireType, input: &mut Input<'_>) -> Result<(), DecodeError> {
        M::decode_field(self, tag, wire_type, input)
    }
}

/// An encoded message. Decoded byte fields share the memory of [`Bytes`], and are copied from a slice.
pub trait Encoded {
    fn input(&self) -> Input<'_>;
}

impl Encoded for &[u8] {
    fn input(&self) -> Input<'_> {
        Input { rest: self, shared: None }
    }
}

impl Encoded for Bytes {
    fn input(&self) -> Input<'_> {
        Input { rest: self, shared: Some(self) }
    }
}

/// The one type of buffer that decoders read.
pub struct Input<'a> {
    rest: &'a [u8],
    /// The bytes of which `rest` is a part, if fields may share them.
    shared: Option<&'a Bytes>,
}

impl Buf for Input<'_> {
    #[inline]
    fn remaining(&self) -> usize {
        self.rest.len()
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        self.rest
    }

    #[inline]
    fn advance(&mut self, count: usize) {
        self.rest.advance(count);
    }

    fn copy_to_bytes(&mut self, length: usize) -> Bytes {
        let (field, rest) = self.rest.split_at(length);
        self.rest = rest;
        self.shared.map_or_else(|| Bytes::copy_from_slice(field), |shared| shared.slice_ref(field))
    }
}
