//! The gRPC codec of all services: prost, with buffers sized to their messages. tonic's default allocates 8 KB twice
//! for each RPC, and copies a large message again each time its buffer grows.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::{self, BufferSettings, EncodeBuf};
use tonic::Status;
use tonic_prost::ProstDecoder;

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
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Encoder<T> {
        Encoder(PhantomData)
    }

    fn decoder(&mut self) -> ProstDecoder<U> {
        ProstDecoder::new(BufferSettings::new(BUFFER_BYTES, CHUNK_BYTES))
    }
}

pub struct Encoder<T>(PhantomData<T>);

impl<T: Message> codec::Encoder for Encoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(message.encoded_len());
        message.encode_raw(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, CHUNK_BYTES)
    }
}
