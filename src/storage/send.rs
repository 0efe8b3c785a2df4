//! Reads a snapshot for sending: its files in the order of the manifest, as one sequence of chunks.

use std::collections::BTreeSet;
use std::io::Read;
use std::sync::Arc;

use proto::everstep::peer::v1::SnapshotFile;

use super::{Checkpoint, FileHash, StoreError};

/// Reader of a snapshot's files. It checks their hashes, because a faulty disk may have changed them, and keeps them from being removed.
pub struct SnapshotReader {
    checkpoint: Arc<Checkpoint>,
    files: Vec<SnapshotFile>,
    /// Index of the current file or, if `current` is `None`, of the next one.
    at: usize,
    current: Option<Current>,
}

struct Current {
    file: fs_err::File,
    hash: FileHash,
}

impl SnapshotReader {
    pub fn new(checkpoint: Arc<Checkpoint>) -> Self {
        let files = checkpoint.manifest().files.clone();
        Self { checkpoint, files, at: 0, current: None }
    }

    /// Returns a reader of the files with these names only.
    pub fn of_files(checkpoint: Arc<Checkpoint>, names: &[String]) -> Self {
        let names: BTreeSet<&String> = names.iter().collect();
        let files = checkpoint.manifest().files.iter().filter(|file| names.contains(&file.name)).cloned().collect();
        Self { checkpoint, files, at: 0, current: None }
    }

    /// Returns the next chunk, which never spans two files, or `None` after the last. Fails with `Corrupt` after the last chunk of a file
    /// that does not match its hash. Blocks on the disk.
    pub fn read(&mut self, bytes_max: usize) -> Result<Option<Vec<u8>>, StoreError> {
        let io = |error: std::io::Error| StoreError::io("reading a snapshot", error);
        while let Some(file) = self.files.get(self.at) {
            let current = match &mut self.current {
                Some(current) => current,
                none => {
                    let hash = FileHash::new(file.hash_function());
                    let file = fs_err::File::open(self.checkpoint.directory().join(&file.name)).map_err(io)?;
                    none.insert(Current { file, hash })
                }
            };
            let mut data = Vec::with_capacity(bytes_max);
            current.file.by_ref().take(bytes_max as u64).read_to_end(&mut data).map_err(io)?;
            current.hash.update(&data);
            if !data.is_empty() {
                return Ok(Some(data));
            }
            if self.current.take().is_none_or(|current| !current.hash.matches(file)) {
                return Err(StoreError::corrupt("snapshot", format!("{} does not match its hash", file.name)));
            }
            self.at += 1;
        }
        Ok(None)
    }
}
