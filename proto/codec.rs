//! The gRPC codec of all services: prost, with buffers sized to their messages. tonic's default allocates 8 KB twice
//! for each RPC, and copies a large message again each time its buffer grows.

use std::marker::PhantomData;

use bytes::{Buf, Bytes};
use tonic::Status;
use tonic::codec::{self, BufferSettings, DecodeBuf, EncodeBuf};

use crate::Message;

/// Initial buffer size, which is enough for most requests.
const BUFFER_BYTES: usize = 1 << 10;
/// Messages of a stream are combined up to this size (tonic's default).
const CHUNK_BYTES: usize = 32 << 10;

/// Sends messages of type `T` and receives messages of type `U`.
pub struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + 'static, U: Message + Default + 'static> codec::Codec for Codec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = Encoder<T>;
    type Decoder = Decoder<U>;

    fn encoder(&mut self) -> Encoder<T> {
        Encoder(PhantomData)
    }

    fn decoder(&mut self) -> Decoder<U> {
        Decoder(PhantomData)
    }
}

pub struct Encoder<T>(PhantomData<T>);

impl<T: Message> codec::Encoder for Encoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        encode(&message, buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

pub struct Decoder<U>(PhantomData<U>);

impl<U: Message + Default> codec::Decoder for Decoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        Undecoded.decode(buffer)?.map(decode).transpose()
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

/// A decoder that returns a message's bytes.
pub struct Undecoded;

impl codec::Decoder for Undecoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

pub(crate) fn buffer_settings() -> BufferSettings {
    BufferSettings::new(BUFFER_BYTES, CHUNK_BYTES)
}

pub(crate) fn encode(message: &dyn Message, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
    buffer.reserve(message.encoded_len());
    message.encode_into_body(buffer);
    Ok(())
}

pub(crate) fn decode<M: Message + Default>(encoded: Bytes) -> Result<M, Status> {
    M::decode(encoded).map_err(malformed)
}

/// gRPC prescribes Internal for a message that cannot be parsed.
fn malformed(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}
