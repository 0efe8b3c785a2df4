//! Adds and removes the keys that open a storage. The data key stays, so no other object is written.
//!
//! A change creates the key object's next version, reads the newest version back, and only then deletes the older ones. One
//! of the caller's keys must open the version that it creates. So whatever is interrupted or runs at once, the newest
//! version is one that its writer could open.

use anyhow::{Context, bail, ensure};

use super::key_object::{self, ATTEMPTS_MAX, KeyObject};
use super::keys::{KEYS_MAX, Key, KeyId};
use super::{KeyError, Storage};

impl Storage {
    /// Returns the ids of the keys that open this storage. This needs no key.
    pub async fn key_ids(&self) -> anyhow::Result<Vec<KeyId>> {
        Ok(self.key_object().await?.wrapped.into_keys().collect())
    }

    /// Lets another key open this storage. Returns the ids of all that do.
    pub async fn add_key(&self, key: &Key) -> anyhow::Result<Vec<KeyId>> {
        self.change_keys(|object, data_key| {
            object.add(key, data_key)?;
            ensure!(object.wrapped.len() <= KEYS_MAX, "{self} has {KEYS_MAX} keys, which is the limit: remove one");
            Ok(())
        })
        .await
    }

    /// Removes a key, if this storage has it. Returns the ids of the remaining keys, one of which the caller must have.
    pub async fn remove_key(&self, id: KeyId) -> anyhow::Result<Vec<KeyId>> {
        self.change_keys(|object, _| {
            object.wrapped.remove(&id);
            let why = format!("none of the given keys would open {self} without the key {id}: give one that stays");
            object.open(self.keys(), self.raw()).map(drop).map_err(|_| KeyError(why).into())
        })
        .await
    }

    async fn key_object(&self) -> anyhow::Result<KeyObject> {
        if let Some(object) = KeyObject::newest(self.raw()).await? {
            return Ok(object);
        }
        // This names a key object that was lost.
        self.check_keys().await?;
        KeyObject::newest(self.raw()).await?.with_context(|| KeyError(format!("{self} has no encrypted data")))
    }

    async fn change_keys(
        &self,
        change: impl Fn(&mut KeyObject, &Key) -> anyhow::Result<()>,
    ) -> anyhow::Result<Vec<KeyId>> {
        let (raw, mut created) = (self.raw(), None);
        for _ in 0..ATTEMPTS_MAX {
            let newest = self.key_object().await?;
            // A slow writer may have created a version that others had already replaced and deleted.
            if let Some(outdated) = created.take().filter(|version| *version < newest.version) {
                raw.delete(&key_object::name(outdated)).await?;
            }
            let mut next = KeyObject { version: newest.version + 1, ..newest.clone() };
            change(&mut next, &newest.open(self.keys(), raw)?)?;
            if next.wrapped.keys().eq(newest.wrapped.keys()) {
                self.delete_versions_before(&newest).await?;
                return Ok(newest.wrapped.into_keys().collect());
            }
            created = next.create(raw).await?.then_some(next.version);
        }
        bail!("the keys of {self} keep changing: try again")
    }

    async fn delete_versions_before(&self, newest: &KeyObject) -> anyhow::Result<()> {
        for version in key_object::versions(self.raw()).await?.into_iter().filter(|version| *version < newest.version) {
            match KeyObject::read(self.raw(), version).await {
                // If the newest version was copied here by mistake, this one may be the only copy of the right data key.
                Ok(Some(older)) if older.data_key != newest.data_key => {}
                Err(error) if !error.is::<KeyError>() => return Err(error),
                Ok(_) | Err(_) => self.raw().delete(&key_object::name(version)).await?,
            }
        }
        Ok(())
    }
}
