//! Reads backup objects and verifies their hashes and checksums.
//!
//! A missing or damaged object is an `Ok` result (`None` or `false`). An `Err` means only that the object cannot be
//! read at the moment, or with these keys.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use chrono::{DateTime, Utc};
use everstep_base::blocking;
use everstep_base::rate_limit::Pacer;
use everstep_objectstore::Damaged;
use everstep_storage::FileHash;
use futures::TryStreamExt;
use proto::everstep::peer::v1::{Entry, HashFunction, SnapshotFile, SnapshotManifest};
use tokio::time::Instant;

use super::objects::{LogName, SnapshotName, file_path};
use super::{Storage, StoredCluster, log_segment, unchecked};

/// How long a snapshot file that was found intact is trusted without being read again, unless it is rewritten.
const TRUSTED_FOR: Duration = Duration::from_secs(24 * 3600);

/// Returns a log segment's entries, or `None` if the segment is missing or damaged.
pub(super) async fn read_segment(storage: &Storage, folder: &str, name: LogName) -> anyhow::Result<Option<Vec<Entry>>> {
    let object = storage.read(&format!("{folder}/{}", name.path())).await;
    let Some(object) = Damaged::count_as_missing(object)? else { return Ok(None) };
    let entries = blocking::in_place(|| log_segment::read(&object)).ok();
    Ok(entries.filter(|entries| entries.iter().map(|entry| entry.index).eq(name.first..=name.last)))
}

/// Reads a bad segment a second time, because it may only have been corrupted in transit.
pub(super) async fn is_whole_segment(storage: &Storage, folder: &str, name: LogName) -> anyhow::Result<bool> {
    let read = || read_segment(storage, folder, name);
    Ok(read().await?.is_some() || read().await?.is_some())
}

/// Returns the paths of the missing or damaged segments among those that lead from a snapshot to a moment.
async fn damaged_log(
    storage: &Storage,
    cluster: &StoredCluster,
    (shard, snapshot): (usize, SnapshotName),
    moment: i64,
) -> anyhow::Result<Vec<String>> {
    let mut paths = Vec::new();
    for segment in cluster.shards[shard].log_after(snapshot.index) {
        paths.extend((!is_whole_segment(storage, &cluster.folder(shard), segment).await?).then(|| segment.path()));
        if segment.time >= moment {
            break;
        }
    }
    Ok(paths)
}

/// Streams a snapshot file's contents to `take`. Returns whether the file exists and matches its hash.
pub(super) async fn read_file(
    storage: &Storage,
    folder: &str,
    file: &SnapshotFile,
    mut take: impl FnMut(&[u8]),
    pacer: &Pacer,
) -> anyhow::Result<bool> {
    let (path, mut hash) = (format!("{folder}/{}", file_path(file)), FileHash::new(file.hash_function()));
    let mut parts = std::pin::pin!(storage.read_parts(&path, file.size));
    while let Some(part) = parts.try_next().await? {
        let Some(data) = part else { return Ok(false) };
        pacer.take(data.len() as f64).await;
        blocking::in_place(|| {
            hash.update(&data);
            take(&data);
        });
    }
    Ok(hash.matches(file))
}

/// Returns whether a file that fails its check is whole, because a manifest without a checksum has the wrong size or hash function.
pub(super) async fn is_misdescribed(
    storage: &Storage,
    folder: &str,
    manifest: &SnapshotManifest,
    file: &SnapshotFile,
) -> anyhow::Result<bool> {
    let stored = if manifest.is_checked { Vec::new() } else { storage.list(&format!("{folder}/files")).await? };
    let Some(stored) = stored.iter().find(|it| it.name == hex::encode(&file.hash)) else { return Ok(false) };
    for function in [HashFunction::Blake3, HashFunction::Sha256] {
        let file = SnapshotFile { size: stored.bytes, hash_function: function.into(), ..file.clone() };
        if read_file(storage, folder, &file, |_| {}, &Pacer::unlimited()).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Verifies snapshot files and remembers the intact ones, because consecutive snapshots share most of their files.
pub(super) struct FileChecks {
    pacer: Pacer,
    intact: BTreeMap<String, Instant>,
    /// For each shard's folder, the modification times of its files at the latest listing.
    modified: BTreeMap<String, BTreeMap<String, DateTime<Utc>>>,
}

impl FileChecks {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self {
            pacer: Pacer::per_second(bytes_per_second.max(1) as f64),
            intact: BTreeMap::new(),
            modified: BTreeMap::new(),
        }
    }

    /// Ends the trust in a shard's files that were written since the previous call.
    pub(super) async fn forget_rewritten(&mut self, storage: &Storage, folder: &str) -> anyhow::Result<()> {
        let files = storage.list(&format!("{folder}/files")).await?.into_iter();
        let now = BTreeMap::from_iter(files.map(|file| (format!("{folder}/files/{}", file.name), file.modified)));
        let before = self.modified.entry(folder.into()).or_default();
        for path in now.keys().chain(before.keys()).filter(|path| before.get(*path) != now.get(*path)) {
            self.intact.remove(path);
        }
        *before = now;
        Ok(())
    }

    /// Reads all that leads from some snapshots to a moment, and returns the shards and paths of what is missing or damaged. Returns
    /// `None` if one of them is unchecked, and there is no `scratch` folder in which to read its rows.
    pub(super) async fn damaged_until(
        &mut self,
        storage: &Storage,
        cluster: &StoredCluster,
        (bases, moment): (Vec<(usize, SnapshotName)>, i64),
        scratch: Option<&Path>,
    ) -> anyhow::Result<Option<Vec<(usize, String)>>> {
        let mut found = Vec::new();
        for base @ (shard, _) in bases {
            let folder = cluster.folder(shard);
            let mut paths = match (cluster.manifest(base), scratch) {
                (None, _) => Vec::new(),
                (Some(manifest), _) if manifest.is_checked => self.damaged(storage, &folder, manifest).await?,
                (Some(_), Some(scratch)) => Vec::from_iter(unchecked::damage(storage, cluster, base, scratch).await?),
                (Some(_), None) => return Ok(None),
            };
            paths.extend(damaged_log(storage, cluster, base, moment).await?);
            found.extend(paths.into_iter().map(|path| (shard, path)));
        }
        Ok(Some(found))
    }

    /// Returns the paths of a snapshot's files that are missing or damaged.
    pub(super) async fn damaged(
        &mut self,
        storage: &Storage,
        folder: &str,
        manifest: &SnapshotManifest,
    ) -> anyhow::Result<Vec<String>> {
        self.intact.retain(|_, checked| checked.elapsed() < TRUSTED_FOR);
        let mut damaged = Vec::new();
        for file in &manifest.files {
            let path = format!("{folder}/{}", file_path(file));
            let read = || read_file(storage, folder, file, |_| {}, &self.pacer);
            // Read a bad file a second time, because it may only have been corrupted in transit.
            if self.intact.contains_key(&path) || read().await? || read().await? {
                self.intact.entry(path).or_insert_with(Instant::now);
            } else if !is_misdescribed(storage, folder, manifest, file).await? {
                damaged.push(file_path(file));
            }
        }
        Ok(damaged)
    }
}
