//! Lets a shard's directory appear and disappear in one step, whenever the node may crash.
//!
//! Beside `state/<shard>/`, `<shard>.new/` is a store that is being built, and `<shard>.dropped/` says that the shard's log
//! has yet to be erased.

use std::path::{Path, PathBuf};

use super::StoreError;
use super::options::sync_dir;

const NEW: &str = "new";
const DROPPED: &str = "dropped";

/// The place of one shard's state store.
#[derive(Clone)]
pub struct ReplicaDirectory(PathBuf);

impl ReplicaDirectory {
    pub fn new(state_dir: &Path, shard: u32) -> Self {
        Self(state_dir.join(shard.to_string()))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the shards of which anything is on the disk.
    pub fn list(state_dir: &Path) -> std::collections::BTreeSet<u32> {
        let entries = fs_err::read_dir(state_dir).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.path().file_stem()?.to_str()?.parse().ok()).collect()
    }

    pub fn create(&self) -> Result<(), StoreError> {
        super::options::create_dir(&self.0).map_err(failed)
    }

    pub fn sync(&self) -> Result<(), StoreError> {
        sync_dir(&self.0).map_err(failed)
    }

    /// Returns an unused path at which to build the store.
    pub fn staging(&self) -> Result<PathBuf, StoreError> {
        self.remove(NEW).map(|()| self.0.with_extension(NEW))
    }

    /// Moves a closed store from [`Self::staging`], or from below it, into place.
    pub fn adopt(&self, built: &Path) -> Result<(), StoreError> {
        rename(built, &self.0)?;
        self.remove(NEW)
    }

    /// Gives up the store, which must be closed. The caller erases the log, and then calls [`Self::finish_drop`].
    pub fn begin_drop(&self) -> Result<(), StoreError> {
        match self.0.exists() {
            true => rename(&self.0, &self.0.with_extension(DROPPED)),
            false => Ok(()),
        }
    }

    pub fn is_being_dropped(&self) -> bool {
        self.0.with_extension(DROPPED).exists()
    }

    pub fn finish_drop(&self) -> Result<(), StoreError> {
        self.remove(NEW).and_then(|()| self.remove(DROPPED))
    }

    fn remove(&self, extension: &str) -> Result<(), StoreError> {
        match fs_err::remove_dir_all(self.0.with_extension(extension)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| sync_parent(&self.0)).map_err(failed),
        }
    }
}

fn rename(from: &Path, to: &Path) -> Result<(), StoreError> {
    fs_err::rename(from, to).and_then(|()| sync_parent(to)).map_err(failed)
}

fn sync_parent(path: &Path) -> std::io::Result<()> {
    path.parent().map_or(Ok(()), sync_dir)
}

fn failed(error: std::io::Error) -> StoreError {
    StoreError::io("directory of a replica", error)
}
