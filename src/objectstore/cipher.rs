//! The format of an encrypted object.
//!
//! The construction is that of Tink's AES-GCM-HKDF streaming encryption, with a header of our own: STREAM (Hoang,
//! Reyhanitabar, Rogaway and Vizár, 2015) from `aead-stream`, over AES-256-GCM from `ring`.
//!
//! ```text
//!   header:  magic 8 | id of the key 8 | plain size 8 | salt 32 | nonce prefix 7 | checksum 8
//!   chunks:  64 KiB of ciphertext | tag 16;  the last chunk may be shorter, and is empty only in an empty object
//! ```
//!
//! HKDF derives the object's own key from the salt, the whole header and the object's name. STREAM puts each chunk's number,
//! and whether it is the last, into its nonce. The header's checksum adds no security: it tells an object that another key
//! has encrypted from one whose header is damaged.

use std::ops::Range;

use aead_stream::aead::consts::{U12, U16};
use aead_stream::aead::inout::InOutBuf;
use aead_stream::aead::{self, AeadCore, AeadInOut, TagPosition};
use aead_stream::{NewStream, StreamBE32, StreamPrimitive};
use anyhow::{anyhow, ensure};
use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};

use super::keys::{KEY_ID_BYTES, Key, KeyId, derive, random};

const MAGIC: &[u8; 8] = b"EVSTENC1";
const SALT_BYTES: usize = 32;
const PREFIX_BYTES: usize = 7;
const CHECKSUM_BYTES: usize = 8;
pub(super) const HEADER_BYTES: u64 =
    (MAGIC.len() + KEY_ID_BYTES + 8 + SALT_BYTES + PREFIX_BYTES + CHECKSUM_BYTES) as u64;
pub(super) const CHUNK_BYTES: u64 = 64 << 10;
const TAG_BYTES: u64 = 16;
const STORED_CHUNK_BYTES: u64 = CHUNK_BYTES + TAG_BYTES;
/// STREAM numbers the chunks with 32 bits.
const PLAIN_BYTES_MAX: u64 = CHUNK_BYTES << 32;

fn chunk_count(plain_bytes: u64) -> u64 {
    plain_bytes.div_ceil(CHUNK_BYTES).max(1)
}

pub(super) fn stored_bytes(plain_bytes: u64) -> u64 {
    HEADER_BYTES + plain_bytes + chunk_count(plain_bytes) * TAG_BYTES
}

/// The inverse of `stored_bytes`.
pub(super) fn plain_bytes(stored_bytes: u64) -> u64 {
    let chunks = stored_bytes.saturating_sub(HEADER_BYTES);
    chunks / STORED_CHUNK_BYTES * CHUNK_BYTES + (chunks % STORED_CHUNK_BYTES).saturating_sub(TAG_BYTES)
}

pub(super) struct Header {
    pub(super) key: KeyId,
    pub(super) plain_bytes: u64,
    salt: [u8; SALT_BYTES],
    prefix: [u8; PREFIX_BYTES],
}

impl Header {
    fn encode(&self) -> Vec<u8> {
        let fields =
            [MAGIC.as_slice(), &self.key.0, &self.plain_bytes.to_be_bytes(), &self.salt, &self.prefix].concat();
        [&fields, &digest(&SHA256, &fields).as_ref()[..CHECKSUM_BYTES]].concat()
    }

    /// Returns the header with which an object begins, or `None` if the object is plain or its header is damaged.
    pub(super) fn decode(object: &[u8]) -> Option<Self> {
        let (key, rest) = object.strip_prefix(MAGIC)?.split_first_chunk()?;
        let (size, rest) = rest.split_first_chunk()?;
        let (salt, rest) = rest.split_first_chunk()?;
        let header = Self {
            key: KeyId(*key),
            plain_bytes: u64::from_be_bytes(*size),
            salt: *salt,
            prefix: *rest.first_chunk()?,
        };
        (header.plain_bytes <= PLAIN_BYTES_MAX && object.starts_with(&header.encode())).then_some(header)
    }
}

/// Encrypts or decrypts the chunks of one object.
pub(super) struct Cipher {
    stream: StreamBE32<Aes256Gcm>,
    pub(super) plain_bytes: u64,
}

impl Cipher {
    pub(super) fn new(key: &Key, name: &str, header: &Header) -> Self {
        let own = derive(&key.secret, &header.salt, &[&header.encode(), name.as_bytes()]);
        let aead = Aes256Gcm(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &own).expect("the key has 256 bits")));
        Self { stream: StreamBE32::from_aead(aead, &header.prefix.into()), plain_bytes: header.plain_bytes }
    }

    fn is_last(&self, chunk: u64) -> bool {
        chunk + 1 == chunk_count(self.plain_bytes)
    }

    /// Returns where the chunks with a range of the plain bytes are stored. For an empty range, that is one chunk too.
    pub(super) fn stored_range(&self, plain: &Range<u64>) -> Range<u64> {
        let first = self.first_chunk(plain);
        let end = HEADER_BYTES + plain.end.div_ceil(CHUNK_BYTES).max(first + 1) * STORED_CHUNK_BYTES;
        HEADER_BYTES + first * STORED_CHUNK_BYTES..end.min(stored_bytes(self.plain_bytes))
    }

    fn first_chunk(&self, plain: &Range<u64>) -> u64 {
        (plain.start / CHUNK_BYTES).min(chunk_count(self.plain_bytes) - 1)
    }

    /// Returns a range of the plain bytes, given the bytes of its `stored_range`, or `None` if those are not authentic.
    pub(super) fn decrypt(&self, plain: &Range<u64>, stored: &[u8]) -> Option<Bytes> {
        let (first, expected) = (self.first_chunk(plain), self.stored_range(plain));
        if stored.len() as u64 != expected.end - expected.start {
            return None;
        }
        let (mut all, mut buffer) = (Vec::with_capacity(stored.len()), Vec::new());
        for (number, chunk) in (first..).zip(stored.chunks(STORED_CHUNK_BYTES as usize)) {
            chunk.clone_into(&mut buffer);
            self.stream.decrypt_in_place(number.try_into().ok()?, self.is_last(number), &[], &mut buffer).ok()?;
            all.extend_from_slice(&buffer);
        }
        let [start, end] = [plain.start, plain.end].map(|at| (at - first * CHUNK_BYTES) as usize);
        (end <= all.len()).then(|| Bytes::from(all).slice(start..end))
    }

    /// Returns the plain bytes of the chunks in `stored`, with zeros for each that is not authentic.
    pub(super) fn decrypt_remains(&self, stored: &[u8]) -> Bytes {
        let mut all = Vec::with_capacity(stored.len());
        for start in (0..self.plain_bytes).step_by(CHUNK_BYTES as usize) {
            let plain = start..self.plain_bytes.min(start + CHUNK_BYTES);
            let Range { start, end } = self.stored_range(&plain);
            let Some(chunk) = stored.get(start as usize..end as usize) else { break };
            all.extend_from_slice(&self.decrypt(&plain, chunk).unwrap_or_default());
            all.resize(plain.end as usize, 0);
        }
        all.into()
    }
}

/// Encrypts an object of a known size, piece by piece.
pub(super) struct Encryptor {
    cipher: Cipher,
    /// The encoded header, until the first piece takes it along.
    header: Vec<u8>,
    /// The number of the chunk that `waiting` begins.
    next: u64,
    waiting: Vec<u8>,
}

impl Encryptor {
    pub(super) fn new(key: &Key, name: &str, plain_bytes: u64) -> anyhow::Result<Self> {
        ensure!(plain_bytes <= PLAIN_BYTES_MAX, "{name} is too large to be encrypted");
        let header = Header { key: key.id(), plain_bytes, salt: random()?, prefix: random()? };
        Ok(Self { cipher: Cipher::new(key, name, &header), header: header.encode(), next: 0, waiting: Vec::new() })
    }

    pub(super) fn is_finished(&self) -> bool {
        self.next == chunk_count(self.cipher.plain_bytes)
    }

    /// Takes the next plain bytes, and returns the stored bytes that are complete with them.
    pub(super) fn push(&mut self, mut plain: &[u8]) -> anyhow::Result<Bytes> {
        let mut stored = std::mem::take(&mut self.header);
        stored.reserve(stored_bytes((self.waiting.len() + plain.len()) as u64) as usize);
        while !self.is_finished() {
            let size = CHUNK_BYTES.min(self.cipher.plain_bytes - self.next * CHUNK_BYTES) as usize;
            let (taken, rest) = plain.split_at(plain.len().min(size - self.waiting.len()));
            self.waiting.extend_from_slice(taken);
            plain = rest;
            if self.waiting.len() < size {
                break;
            }
            let (number, is_last) = (u32::try_from(self.next)?, self.cipher.is_last(self.next));
            let encrypted = self.cipher.stream.encrypt_in_place(number, is_last, &[], &mut self.waiting);
            encrypted.map_err(|_| anyhow!("cannot encrypt"))?;
            stored.append(&mut self.waiting);
            self.next += 1;
        }
        ensure!(plain.is_empty(), "an object is larger than announced");
        Ok(stored.into())
    }
}

pub(super) fn encrypt(key: &Key, name: &str, plain: &[u8]) -> anyhow::Result<Bytes> {
    Encryptor::new(key, name, plain.len() as u64)?.push(plain)
}

/// Returns the contents of a whole object, or `None` unless `key` has encrypted exactly these bytes under this name.
pub(super) fn decrypt(key: &Key, name: &str, stored: &[u8]) -> Option<Bytes> {
    let header = Header::decode(stored)?;
    Cipher::new(key, name, &header).decrypt(&(0..header.plain_bytes), &stored[HEADER_BYTES as usize..])
}

/// Gives `aead-stream` the cipher of `ring`, which TLS uses already, and whose assembly code is fast in every build profile.
struct Aes256Gcm(LessSafeKey);

impl AeadCore for Aes256Gcm {
    type NonceSize = U12;
    type TagSize = U16;
    const TAG_POSITION: TagPosition = TagPosition::Postfix;
}

impl AeadInOut for Aes256Gcm {
    fn encrypt_inout_detached(
        &self,
        nonce: &aead::Nonce<Self>,
        associated: &[u8],
        buffer: InOutBuf<'_, '_, u8>,
    ) -> aead::Result<aead::Tag<Self>> {
        let (nonce, data) = (Nonce::assume_unique_for_key(nonce.0), buffer.into_out_with_copied_in());
        let tag = self.0.seal_in_place_separate_tag(nonce, Aad::from(associated), data).map_err(|_| aead::Error)?;
        tag.as_ref().try_into().map_err(|_| aead::Error)
    }

    fn decrypt_inout_detached(
        &self,
        nonce: &aead::Nonce<Self>,
        associated: &[u8],
        buffer: InOutBuf<'_, '_, u8>,
        tag: &aead::Tag<Self>,
    ) -> aead::Result<()> {
        let (nonce, data) = (Nonce::assume_unique_for_key(nonce.0), buffer.into_out_with_copied_in());
        let opened = self.0.open_in_place_separate_tag(nonce, Aad::from(associated), tag.0.into(), data, 0..);
        opened.map(drop).map_err(|_| aead::Error)
    }
}
