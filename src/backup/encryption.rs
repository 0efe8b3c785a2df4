//! How backups use the encryption of their storage (docs/encryption.md).
//!
//! Snapshots, log segments and gap records are encrypted. `cluster.json`, `progress.json` and the objects of claims stay
//! plain, so fencing, promotion and recovery need no key: they use [`Storage::raw`].

use std::sync::Arc;

use anyhow::Context;
use everstep_base::config::Backup;

use super::{Keys, Storage};

/// Opens the storage of a cluster's continuous backup, if it has one.
pub fn open_own(settings: &Backup) -> anyhow::Result<Option<Arc<Storage>>> {
    let keys = own_keys(settings)?;
    settings.storage.as_deref().map(|location| open(location, keys).map(Arc::new)).transpose().context("backup.storage")
}

fn own_keys(settings: &Backup) -> anyhow::Result<Keys> {
    Keys::read(&settings.key_files).context("backup.key_files")
}

/// Returns the keys of the backup that a cluster is restored from, or follows.
pub fn source_keys(settings: &Backup) -> anyhow::Result<Keys> {
    match &settings.source_key_files {
        Some(files) => Keys::read(files).context("backup.source_key_files"),
        None => own_keys(settings),
    }
}

/// Opens a backup storage, and creates its folder if that is missing.
pub fn open(location: &str, keys: Keys) -> anyhow::Result<Storage> {
    Ok(Storage::open(location)?.with_keys(keys).with_data_names(is_data))
}

pub fn open_existing(location: &str, keys: Keys) -> anyhow::Result<Storage> {
    Ok(Storage::open_existing(location)?.with_keys(keys).with_data_names(is_data))
}

/// Returns whether a name is that of a cluster's folder, or of a shard's object. A claim may be in a storage before its key
/// object is, and so may files that belong to no backup.
fn is_data(name: &str) -> bool {
    let mut parts = name.split('/');
    parts.next().is_some_and(|uuid| uuid::Uuid::try_parse(uuid).is_ok())
        && parts.next().is_none_or(|shard| shard.parse::<u32>().is_ok())
}

#[cfg(test)]
mod tests {
    use everstep_objectstore::{Key, KeyError};

    use super::*;
    use crate::objects::{CLUSTER, Description, ENCRYPTED_FORMAT};
    use crate::standby::claims::Claims;
    use crate::stored_clusters;

    #[tokio::test(flavor = "multi_thread")]
    async fn claims_need_no_key_and_a_description_tells_whether_its_backup_is_encrypted() {
        let folder = tempfile::tempdir().expect("a directory");
        let (location, uuid) = (folder.path().to_string_lossy(), uuid::Uuid::new_v4().to_string());
        let keys = Keys::from_iter(Key::create_file(&folder.path().join("key")));
        let [keyed, keyless] = [keys, Keys::default()].map(|keys| open(&location, keys).expect("it exists"));
        let claims = Claims { storage: &keyless, primary: &uuid };
        let is_refused = async |storage, format| {
            let mut description = Description::new("a".into(), 1, Vec::new());
            description.format = format;
            let text = serde_json::to_vec(&description).expect("it is JSON");
            keyless.raw().write(&format!("{uuid}/{CLUSTER}"), text.into()).await.expect("it is writable");
            stored_clusters(storage, None).await.is_err_and(|error| error.is::<KeyError>())
        };
        claims.check_storage().await.expect("it is writable");
        assert!(is_refused(&keyless, ENCRYPTED_FORMAT).await, "the key object is lost");
        keyed.prepare_writes().await.expect("a claim is no data");
        assert!(is_refused(&keyed, 1).await, "an older version has written a plain backup");
        assert!(!is_refused(&keyed, ENCRYPTED_FORMAT).await);
        assert!(claims.standbys().await.expect("it needs no key").has_standby);
        claims.record_restore("b").await.expect("it needs no key");
    }
}
