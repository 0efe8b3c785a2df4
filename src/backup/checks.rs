//! Reads objects, and compares them with their hashes and checksums. An error means that an object cannot be read now, not that it is
//! damaged.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::TryStreamExt;
use proto::everstep::peer::v1::{Entry, SnapshotFile, SnapshotManifest};
use tokio::time::Instant;

use super::objects::{file_path, LogName};
use super::{log_segment, Storage};
use crate::rate_limit::Pacer;
use crate::storage::{blocking, FileHash};

/// Time for which a file that was whole is not read again.
const TRUSTED_FOR: Duration = Duration::from_secs(24 * 3600);

/// Returns the entries of a segment of the log. `None` if it is missing or damaged.
pub(super) async fn read_segment(storage: &Storage, folder: &str, name: LogName) -> anyhow::Result<Option<Vec<Entry>>> {
    let Some(object) = storage.read(&format!("{folder}/{}", name.path())).await? else { return Ok(None) };
    let entries = blocking::in_place(|| log_segment::read(&object)).ok();
    Ok(entries.filter(|entries| entries.iter().map(|entry| entry.index).eq(name.first..=name.last)))
}

/// Reads a file of a snapshot, and passes its parts on. Returns whether it was whole.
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

/// Checks the files of snapshots, and remembers those that were whole: consecutive snapshots share most of theirs.
pub(super) struct FileChecks {
    pacer: Pacer,
    intact: BTreeMap<String, Instant>,
}

impl FileChecks {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self { pacer: Pacer::per_second(bytes_per_second.max(1) as f64), intact: BTreeMap::new() }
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
            // Read twice, because the damage may have happened on the way.
            if self.intact.contains_key(&path) || read().await? || read().await? {
                self.intact.entry(path).or_insert_with(Instant::now);
            } else {
                damaged.push(file_path(file));
            }
        }
        Ok(damaged)
    }
}
