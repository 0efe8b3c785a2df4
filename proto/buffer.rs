//! Buffers for copying a payload behind a short header.
//!
//! Large allocations begin at a page boundary, so the copy's destination would lie a few bytes past the source's offset
//! within its page. On AMD's Zen 3, `memcpy` is then several times slower (glibc bug 30994). Large buffers therefore
//! start with some unused bytes.

use bytes::{Buf, Bytes, BytesMut};

use crate::Message;

/// Smallest buffer that gets padding. Shorter copies use other instructions, and are not slowed down.
const LARGE_BYTES_MIN: usize = 4 << 10;
/// Unused bytes at the start of a large buffer's allocation.
const OFFSET: usize = 256;

/// Returns an empty buffer with capacity for `bytes`.
pub fn with_capacity(bytes: usize) -> BytesMut {
    let offset = offset_for(bytes);
    let mut buffer = BytesMut::with_capacity(offset + bytes);
    buffer.resize(offset, 0);
    buffer.advance(offset);
    buffer
}

/// Encodes a message into a buffer that begins like one from [`with_capacity`].
pub fn encode(message: &dyn Message) -> Bytes {
    let bytes = message.encoded_len();
    let offset = offset_for(bytes);
    let mut buffer = Vec::with_capacity(offset + bytes);
    buffer.resize(offset, 0);
    message.encode_into(&mut buffer);
    let mut encoded = Bytes::from(buffer);
    encoded.advance(offset);
    encoded
}

fn offset_for(bytes: usize) -> usize {
    if bytes < LARGE_BYTES_MIN { 0 } else { OFFSET }
}
