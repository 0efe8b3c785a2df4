//! Receives a snapshot from another node: its files in the order of the manifest, hashed on arrival.

use std::io::Write;
use std::sync::Arc;

use proto::everstep::peer::v1::SnapshotManifest;

use super::checkpoint::write_manifest;
use super::generation::RemovableDirectory;
use super::{Checkpoint, FileHash, Resources, StoreError, verification};

const FILES_MAX: usize = 100_000;

/// Writes the received files to a new directory. They are removed on drop unless the snapshot was finished and installed.
pub struct SnapshotReceiver {
    directory: RemovableDirectory,
    manifest: SnapshotManifest,
    resources: Resources,
    /// Number of complete files.
    done: usize,
    current: Option<Current>,
}

struct Current {
    file: fs_err::File,
    hash: FileHash,
    left: u64,
}

impl SnapshotReceiver {
    /// Starts with an empty `directory`, which nothing else may use.
    pub(super) fn new(
        directory: RemovableDirectory,
        manifest: SnapshotManifest,
        resources: Resources,
    ) -> Result<Self, StoreError> {
        directory.retire();
        let plain = |name: &str| !name.is_empty() && !name.contains(['/', '\\', '\0']) && !name.starts_with('.');
        if manifest.files.len() > FILES_MAX || !manifest.files.iter().all(|file| plain(&file.name)) {
            return Err(StoreError::corrupt("snapshot manifest", "invalid file names, or too many files"));
        }
        Ok(Self { directory, manifest, resources, done: 0, current: None })
    }

    pub fn write(&mut self, mut data: &[u8]) -> Result<(), StoreError> {
        let io = |error: std::io::Error| StoreError::io("receiving a snapshot", error);
        while !data.is_empty() {
            self.open_next()?;
            let Some(current) = &mut self.current else {
                return Err(StoreError::corrupt("snapshot", "more data than its manifest lists"));
            };
            let length = data.len().min(usize::try_from(current.left).unwrap_or(usize::MAX));
            let (now, later) = data.split_at(length);
            current.file.write_all(now).map_err(io)?;
            current.hash.update(now);
            current.left -= length as u64;
            data = later;
            self.close_complete()?;
        }
        Ok(())
    }

    /// Opens the next file that is not empty, and creates the empty files before it.
    fn open_next(&mut self) -> Result<(), StoreError> {
        while self.current.is_none() {
            let Some(file) = self.manifest.files.get(self.done) else { return Ok(()) };
            let path = self.directory.path().join(&file.name);
            let opened =
                fs_err::File::create_new(path).map_err(|error| StoreError::io("receiving a snapshot", error))?;
            self.current = Some(Current { file: opened, hash: FileHash::new(file.hash_function()), left: file.size });
            self.close_complete()?;
        }
        Ok(())
    }

    fn close_complete(&mut self) -> Result<(), StoreError> {
        let Some(current) = self.current.take_if(|current| current.left == 0) else { return Ok(()) };
        let expected = &self.manifest.files[self.done];
        if !current.hash.matches(expected) {
            return Err(StoreError::corrupt("snapshot", format!("{} does not match its hash", expected.name)));
        }
        current.file.sync_all().map_err(|error| StoreError::io("receiving a snapshot", error))?;
        self.done += 1;
        Ok(())
    }

    /// Checks that the snapshot is complete and undamaged, and writes its manifest durably.
    pub fn finish(mut self) -> Result<Arc<Checkpoint>, StoreError> {
        self.open_next()?;
        if self.current.is_some() || self.done < self.manifest.files.len() {
            return Err(StoreError::corrupt("snapshot", "incomplete transfer"));
        }
        if !self.manifest.is_checked {
            verification::scan(self.directory.path(), &self.resources, &Default::default())?;
            self.manifest.is_checked = true;
        }
        write_manifest(self.directory.path(), &self.manifest)?;
        Ok(Arc::new(Checkpoint::new(self.directory, self.manifest)))
    }
}
