//! Objects in a local folder or an S3-compatible bucket, for data that leaves the cluster, and their encryption
//! (docs/encryption.md).
//!
//! ```text
//!   key files ── open ─► key object in the storage ── holds ─► data key ── derives ─► a key for each object
//!    (`keys`)             (`key_object`, `rotation`)           (`guard`)              (`cipher`)
//! ```
//!
//! A storage is either encrypted or plain, and its first write decides which. [`Storage`] refuses to work unless its keys
//! fit. [`RawStorage`] ignores keys, for objects such as claims, which hold no data and must work without a key.
//!
//! A request that meets an outage is repeated briefly, or for longer within [`patiently`].

mod bucket;
#[cfg(test)]
mod bucket_test;
mod cipher;
mod guard;
mod http;
mod key_object;
mod keys;
mod outage;
mod raw;
mod rotation;
mod storage;
#[cfg(test)]
mod tests;

pub use keys::{Key, KeyId, Keys};
pub use outage::{PATIENCE, patiently};
pub use raw::{Inconclusive, Object, RawStorage};
pub use storage::{Storage, Upload};

/// The error for keys that do not fit a storage, and for a key object that is lost or damaged. It says nothing about the
/// other objects, so no caller may delete or replace one because of it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct KeyError(pub String);

/// The error for an object that was changed, cut short or put in another's place.
#[derive(Debug, thiserror::Error)]
#[error("{object} is damaged: {why}")]
pub struct Damaged {
    /// The object's name, with the storage's location.
    pub object: String,
    pub why: &'static str,
}

impl Damaged {
    /// Turns the read of a damaged object into that of a missing one, for callers that treat both alike.
    pub fn count_as_missing<T>(read: anyhow::Result<Option<T>>) -> anyhow::Result<Option<T>> {
        read.or_else(|error| if error.is::<Self>() { Ok(None) } else { Err(error) })
    }
}
