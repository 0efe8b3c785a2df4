//! Builds a restored data directory in a staging folder, so that no node starts with a partial restore.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use super::StoreError;
use super::options::{create_dir, sync_dir};

/// Staging folder inside the data directory. Its presence marks a restore as unfinished.
const UNFINISHED: &str = "restoring";
const CONTENTS: [&str; 2] = ["log", "state"];
/// Some file systems create this folder at their root; a data directory that has nothing else counts as empty.
const LOST_FOUND: &str = "lost+found";

/// A data directory that is being restored.
pub struct RestoringDirectory {
    directory: PathBuf,
    _lock: RestoreLock,
}

/// Keeps other processes from restoring or discarding a data directory.
pub(super) struct RestoreLock(File);

impl RestoreLock {
    pub(super) fn take(directory: &Path) -> Result<Self, StoreError> {
        let file = fs_err::File::open(directory).map_err(failed)?.into_file();
        match file.try_lock() {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err(StoreError::io("data directory", "another process is restoring it")),
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }
}

impl Drop for RestoreLock {
    fn drop(&mut self) {
        // Closing is not enough while a child process that is just starting has a copy of the descriptor.
        self.0.unlock().ok();
    }
}

impl RestoringDirectory {
    /// Begins with an empty directory, or with one that an earlier restore has left unfinished.
    pub fn create(directory: &Path) -> Result<Self, StoreError> {
        let begun = directory.join(UNFINISHED);
        create_dir(directory).map_err(failed)?;
        let _lock = RestoreLock::take(directory)?;
        if !begun.exists() {
            let mut found = fs_err::read_dir(directory).map_err(failed)?.filter_map(Result::ok);
            if found.any(|entry| entry.file_name() != LOST_FOUND) {
                return Err(StoreError::io("restoring", "the data directory is not empty"));
            }
            create_dir(&begun).and_then(|()| sync_dir(directory)).map_err(failed)?;
        }
        let left = CONTENTS.iter().flat_map(|name| [begun.join(name), directory.join(name)]);
        for path in left.filter(|path| path.exists()) {
            fs_err::remove_dir_all(path).map_err(failed)?;
        }
        Ok(Self { directory: directory.into(), _lock })
    }

    /// Returns the directory in which to build the contents.
    pub fn path(&self) -> PathBuf {
        self.directory.join(UNFINISHED)
    }

    /// Moves `log/` and `state/` into place, and then removes the staging folder, which marks the restore as finished.
    pub fn finish(self) -> Result<(), StoreError> {
        for name in CONTENTS {
            fs_err::rename(self.path().join(name), self.directory.join(name)).map_err(failed)?;
        }
        sync_dir(&self.directory).map_err(failed)?;
        fs_err::remove_dir_all(self.path()).and_then(|()| sync_dir(&self.directory)).map_err(failed)
    }
}

/// Fails if a restore of the directory was not finished.
pub fn check_finished(directory: &Path) -> Result<(), StoreError> {
    match directory.join(UNFINISHED).exists() {
        false => Ok(()),
        true => Err(StoreError::io(
            "data directory",
            "a restore or the creation of a standby is unfinished: run the same command again, or empty the directory to give it up",
        )),
    }
}

fn failed(error: std::io::Error) -> StoreError {
    StoreError::io("data directory", error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_can_be_repeated_until_it_is_finished_and_never_overwrites_data() {
        let directory = tempfile::tempdir().expect("a directory");
        let data = directory.path().join("data");
        for is_last in [false, true] {
            let restoring = RestoringDirectory::create(&data).expect("nothing is there yet");
            CONTENTS.iter().for_each(|name| fs_err::create_dir(restoring.path().join(name)).expect("it is empty"));
            assert!(check_finished(&data).is_err());
            assert!(RestoringDirectory::create(&data).is_err() && crate::identity::discard(&data).is_err());
            if is_last {
                restoring.finish().expect("complete");
            }
        }
        check_finished(&data).expect("finished");
        assert!(CONTENTS.iter().all(|name| data.join(name).is_dir()));
        assert!(RestoringDirectory::create(&data).is_err(), "a node's data is there");
    }
}
