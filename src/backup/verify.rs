//! Reads a backup and compares it with its hashes and checksums.

use std::collections::BTreeSet;

use anyhow::{ensure, Context};
use futures::TryStreamExt;
use prost::Message;
use proto::everstep::peer::v1::SnapshotManifest;

use super::objects::{file, stored_clusters, ShardObjects};
use super::{log_piece, Storage};
use crate::storage::{blocking, FileHash};

/// Result of reading a backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Verified {
    pub objects: usize,
    pub bytes: u64,
}

/// Reads every object of every cluster. Fails at the first one that is missing or damaged.
pub async fn verify(storage: &Storage) -> anyhow::Result<Verified> {
    let mut verified = Verified::default();
    for cluster in stored_clusters(storage).await? {
        for (shard, objects) in cluster.shards.iter().enumerate() {
            verify_shard(storage, &cluster.folder(shard), objects, &mut verified).await?;
        }
    }
    Ok(verified)
}

async fn verify_shard(
    storage: &Storage,
    folder: &str,
    objects: &ShardObjects,
    verified: &mut Verified,
) -> anyhow::Result<()> {
    let mut known = BTreeSet::new();
    for snapshot in &objects.snapshots {
        let path = format!("{folder}/{}", snapshot.path());
        let manifest =
            SnapshotManifest::decode(storage.read(&path).await?).with_context(|| format!("{path}: damaged"))?;
        verified.objects += 1;
        for found in manifest.files.iter().filter(|found| known.insert(found.hash.clone())) {
            let path = format!("{folder}/{}", file(&found.hash));
            let mut hash = FileHash::new(found.hash_function());
            let mut parts = std::pin::pin!(storage.read_parts(&path, found.size));
            while let Some(data) = parts.try_next().await? {
                blocking::in_place(|| hash.update(&data));
            }
            ensure!(hash.matches(found), "{path}: damaged");
            verified.objects += 1;
            verified.bytes += found.size;
        }
    }
    for piece in &objects.log {
        let path = format!("{folder}/{}", piece.path());
        let data = storage.read(&path).await?;
        let entries = blocking::in_place(|| log_piece::read(&data)).with_context(|| path.clone())?;
        let indexes = entries.iter().map(|entry| entry.index);
        ensure!(indexes.eq(piece.first..=piece.last), "{path}: entries are missing");
        verified.objects += 1;
        verified.bytes += data.len() as u64;
    }
    Ok(())
}
