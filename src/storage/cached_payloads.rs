//! Releases old blob files of a state store from the page cache.
//!
//! A payload is usually read soon after it was written, and then never again. Left in the page cache, payloads would displace the tables,
//! and each new file would need memory that the kernel has to find first (docs/internals/storage-contract.md).

use std::collections::BTreeSet;

use everstep_base::platform;
use parking_lot::Mutex;
use proto::everstep::peer::v1::SnapshotManifest;

use super::Checkpoint;

/// Names of the blob files that were new in the last snapshot.
#[derive(Default)]
pub(super) struct CachedPayloads(Mutex<Vec<String>>);

impl CachedPayloads {
    /// Releases the files that were new in the previous snapshot. Each file is released once, so payloads that are read later stay cached.
    pub(super) fn release_old(&self, previous: Option<&Checkpoint>, newest: &Checkpoint) {
        for name in self.take_old(previous.map(Checkpoint::manifest), newest.manifest()) {
            if let Err(error) = platform::release_from_page_cache(&newest.directory().join(name)) {
                tracing::debug!(%error, "cannot release a blob file from the page cache");
            }
        }
    }

    fn take_old(&self, previous: Option<&SnapshotManifest>, newest: &SnapshotManifest) -> Vec<String> {
        let (before, now) = (previous.map(blob_files).unwrap_or_default(), blob_files(newest));
        let new = now.difference(&before).map(|&name| name.to_owned()).collect();
        let mut old = std::mem::replace(&mut *self.0.lock(), new);
        old.retain(|name| now.contains(name.as_str()));
        old
    }
}

fn blob_files(manifest: &SnapshotManifest) -> BTreeSet<&str> {
    manifest.files.iter().map(|file| file.name.as_str()).filter(|name| name.ends_with(".blob")).collect()
}

#[cfg(test)]
mod tests {
    use proto::everstep::peer::v1::SnapshotFile;

    use super::*;

    #[test]
    fn a_blob_file_is_released_once_with_its_second_snapshot() {
        let (cached, mut previous) = (CachedPayloads::default(), None);
        let mut released_by = |names: &str| {
            let files = names.split(' ').map(|name| SnapshotFile { name: name.to_owned(), ..Default::default() });
            let newest = SnapshotManifest { files: files.collect(), ..Default::default() };
            cached.take_old(previous.replace(newest.clone()).as_ref(), &newest).join(" ")
        };
        assert_eq!(released_by("1.blob 2.sst"), "");
        assert_eq!(released_by("1.blob 2.sst 3.blob 4.blob"), "1.blob");
        assert_eq!(released_by("1.blob 2.sst 4.blob"), "4.blob");
        assert_eq!(released_by("1.blob 2.sst 4.blob"), "");
    }
}
