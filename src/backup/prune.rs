//! Removes old parts of a backup.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use chrono::Utc;
use prost::Message;
use proto::everstep::peer::v1::SnapshotManifest;

use super::objects::{file, stored_clusters, ShardObjects};
use super::Storage;

/// Age from which on files without a snapshot are removed. A snapshot that is being copied is stored after its files.
const UNUSED_FILES_KEPT: chrono::TimeDelta = chrono::TimeDelta::days(1);

/// Removes what is not needed to restore any time within the last `keep`. Returns the number of removed objects. The newest snapshot of
/// each cluster stays.
pub async fn prune(storage: &Storage, keep: Duration) -> anyhow::Result<usize> {
    let oldest = crate::cluster::now().saturating_sub(i64::try_from(keep.as_nanos()).unwrap_or(i64::MAX));
    let mut removed = 0;
    for cluster in stored_clusters(storage).await? {
        for (shard, objects) in cluster.shards.iter().enumerate() {
            let folder = cluster.folder(shard);
            let unused = unused(objects, oldest);
            for path in &unused {
                storage.delete(&format!("{folder}/{path}")).await?;
            }
            removed += unused.len() + remove_files(storage, &folder).await?;
        }
    }
    Ok(removed)
}

/// Returns the snapshots and the log before the newest snapshot from which `oldest` can be restored. Snapshots come first: without its
/// log, one could no longer be restored.
fn unused(objects: &ShardObjects, oldest: i64) -> Vec<String> {
    let Some(kept) = objects.snapshots.iter().rev().find(|snapshot| snapshot.time <= oldest) else { return Vec::new() };
    let snapshots = objects.snapshots.iter().filter(|snapshot| *snapshot < kept).map(|snapshot| snapshot.path());
    let log = objects.log.iter().filter(|piece| piece.last <= kept.index).map(|piece| piece.path());
    snapshots.chain(log).collect()
}

/// Removes the files that belong to no snapshot.
async fn remove_files(storage: &Storage, folder: &str) -> anyhow::Result<usize> {
    let mut used = BTreeSet::new();
    let objects = storage.list(folder).await?;
    for snapshot in objects.iter().filter(|object| object.name.starts_with("snapshots/")) {
        let data = storage.read(&format!("{folder}/{}", snapshot.name)).await?;
        let manifest = SnapshotManifest::decode(data).with_context(|| snapshot.name.clone())?;
        used.extend(manifest.files.iter().map(|found| file(&found.hash)));
    }
    let mut removed = 0;
    for object in objects.iter().filter(|object| object.name.starts_with("files/")) {
        if !used.contains(&object.name) && Utc::now() - object.modified >= UNUSED_FILES_KEPT {
            storage.delete(&format!("{folder}/{}", object.name)).await?;
            removed += 1;
        }
    }
    Ok(removed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::objects::{LogName, SnapshotName};

    #[test]
    fn every_kept_time_can_still_be_restored() {
        let objects = ShardObjects {
            snapshots: vec![
                SnapshotName { index: 10, time: 100 },
                SnapshotName { index: 20, time: 200 },
                SnapshotName { index: 30, time: 300 },
            ],
            log: vec![
                LogName { first: 11, last: 20, time: 190 },
                LogName { first: 21, last: 25, time: 250 },
                LogName { first: 26, last: 40, time: 400 },
            ],
            ..ShardObjects::default()
        };
        assert_eq!(unused(&objects, 99), Vec::<String>::new());
        let removed = [objects.snapshots[0].path(), objects.log[0].path()];
        assert_eq!(unused(&objects, 250), removed);
        assert_eq!(unused(&objects, 900).len(), 4, "the newest snapshot stays, with the log after it");
    }
}
