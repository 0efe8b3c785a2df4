//! The key object, which holds a storage's data key, wrapped by each key that opens the storage.
//!
//! Its name is `everstep-keys/<version>.json`, and the highest version counts. A version is created only if it does not
//! exist, and never changes. So of two writers one wins, also in a folder, which has no conditional update.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::keys::{Key, KeyId, Keys};
use super::{KeyError, RawStorage, cipher};

pub(super) const FOLDER: &str = "everstep-keys";
const FORMAT: u32 = 1;
/// The name under which a data key is encrypted.
const WRAPPED_NAME: &str = "everstep data key";
const BYTES_MAX: u64 = 64 << 10;
/// How often a reader or writer starts again, because another writer has replaced the key object meanwhile.
pub(super) const ATTEMPTS_MAX: usize = 20;

#[derive(Clone)]
pub(super) struct KeyObject {
    pub(super) version: u64,
    pub(super) data_key: KeyId,
    pub(super) wrapped: BTreeMap<KeyId, Vec<u8>>,
}

/// A key object as JSON, with ids and wrapped keys in hex.
#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    data_key: String,
    keys: BTreeMap<String, String>,
    /// Tells a damaged key object from one that the given keys do not open.
    checksum: String,
}

impl Stored {
    fn expected_checksum(&self) -> String {
        let keys: String = self.keys.iter().map(|(id, wrapped)| format!(" {id} {wrapped}")).collect();
        hex::encode(digest(&SHA256, format!("{} {}{keys}", self.format, self.data_key).as_bytes()))
    }
}

pub(super) fn name(version: u64) -> String {
    format!("{FOLDER}/{version:010}.json")
}

/// Lists the versions of a storage's key object, the oldest first.
pub(super) async fn versions(raw: &RawStorage) -> anyhow::Result<Vec<u64>> {
    let version = |found: &str| {
        let version = found.strip_suffix(".json")?.parse::<u32>().ok()?.into();
        (name(version) == format!("{FOLDER}/{found}")).then_some(version)
    };
    let mut versions: Vec<u64> = raw.list(FOLDER).await?.iter().filter_map(|object| version(&object.name)).collect();
    versions.sort_unstable();
    Ok(versions)
}

/// Fails unless the storage refuses to create an object twice. Otherwise the later of two first writers would replace the data key
/// of the earlier one. The probe stays, because deleting it would spoil another writer's test.
pub(super) async fn require_conditions(raw: &RawStorage) -> anyhow::Result<()> {
    const NEEDED: &str = "encryption needs a bucket that can be written with the condition `If-None-Match`";
    let probe = format!("{FOLDER}/probe");
    let create = || raw.create(&probe, "probe\n".into());
    let is_ignored = !raw.is_folder() && create().await.context(NEEDED)? && create().await.context(NEEDED)?;
    ensure!(!is_ignored, "{NEEDED}, which {raw} ignores: use another bucket or a folder");
    Ok(())
}

impl KeyObject {
    /// Returns a first version, which all of `keys` open.
    pub(super) fn new(data_key: &Key, keys: &Keys) -> anyhow::Result<Self> {
        let mut object = Self { version: 1, data_key: data_key.id(), wrapped: BTreeMap::new() };
        keys.iter().try_for_each(|key| object.add(key, data_key))?;
        Ok(object)
    }

    pub(super) fn add(&mut self, key: &Key, data_key: &Key) -> anyhow::Result<()> {
        self.wrapped.insert(key.id(), cipher::encrypt(key, WRAPPED_NAME, &data_key.secret)?.into());
        Ok(())
    }

    /// Returns the data key, or a [`KeyError`] if none of `keys` opens this object.
    pub(super) fn open(&self, keys: &Keys, raw: &RawStorage) -> anyhow::Result<Key> {
        let Some((key, wrapped)) = keys.iter().find_map(|key| Some((key, self.wrapped.get(&key.id())?))) else {
            let own = list(self.wrapped.keys().copied());
            bail!(KeyError(match keys.is_empty() {
                true => format!("{raw} is encrypted, and no key file was given; the keys that open it are: {own}"),
                false => format!(
                    "wrong key for {raw}: the given keys are {}, and those that open it are: {own}",
                    list(keys.iter().map(Key::id))
                ),
            }));
        };
        let secret = cipher::decrypt(key, WRAPPED_NAME, wrapped).and_then(|secret| secret[..].try_into().ok());
        let data_key = secret.map(Key::new).filter(|data_key| data_key.id() == self.data_key);
        data_key.ok_or_else(|| damaged(raw, self.version))
    }

    /// Reads the newest version. Returns `None` if the storage has no key object.
    pub(super) async fn newest(raw: &RawStorage) -> anyhow::Result<Option<Self>> {
        let mut listed = 0;
        for _ in 0..ATTEMPTS_MAX {
            let Some(version) = versions(raw).await?.pop() else { return Ok(None) };
            if let Some(object) = Self::read(raw, version).await? {
                return Ok(Some(object));
            }
            listed = version;
        }
        Err(damaged(raw, listed))
    }

    /// Reads one version. Returns `None` if it does not exist.
    pub(super) async fn read(raw: &RawStorage, version: u64) -> anyhow::Result<Option<Self>> {
        let Some(text) = raw.read_at_most(&name(version), BYTES_MAX).await? else { return Ok(None) };
        let stored = serde_json::from_slice::<Stored>(&text).ok();
        let stored = stored.filter(|stored| stored.checksum == stored.expected_checksum());
        let stored = stored.ok_or_else(|| damaged(raw, version))?;
        ensure!(stored.format == FORMAT, KeyError(format!("{raw} was encrypted by a newer version of Everstep")));
        let decode = || {
            let wrapped = stored.keys.iter().map(|(id, key)| Some((id.parse().ok()?, hex::decode(key).ok()?)));
            Some(Self { version, data_key: stored.data_key.parse().ok()?, wrapped: wrapped.collect::<Option<_>>()? })
        };
        decode().map(Some).ok_or_else(|| damaged(raw, version))
    }

    /// Stores this version, unless another writer has. Returns whether this call has stored it.
    pub(super) async fn create(&self, raw: &RawStorage) -> anyhow::Result<bool> {
        let keys = self.wrapped.iter().map(|(id, wrapped)| (id.to_string(), hex::encode(wrapped))).collect();
        let mut stored = Stored { format: FORMAT, data_key: self.data_key.to_string(), keys, checksum: String::new() };
        stored.checksum = stored.expected_checksum();
        raw.create(&name(self.version), serde_json::to_vec_pretty(&stored)?.into()).await
    }
}

fn damaged(raw: &RawStorage, version: u64) -> anyhow::Error {
    let path = raw.path_of(&name(version));
    KeyError(format!("the key object {path} is damaged, and nothing can be decrypted without it: put a copy back"))
        .into()
}

fn list(ids: impl Iterator<Item = KeyId>) -> String {
    ids.map(|id| id.to_string()).collect::<Vec<_>>().join(", ")
}
