//! Records in the machine's shared memory how far the log was synced.
//!
//! A disk that has lost its last moments looks like one after a crash. The record outlasts the process, and is part of no disk
//! image, so a node that finds it at its next start knows whether its log is whole. A node without it knows nothing.
//!
//! The file has RocksDB's sequence number, the time of the node's start, and the log's path.

use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use everstep_base::platform;
use everstep_base::simulation::{self, Safeguard};
use fs_err::os::unix::fs::{FileExt, OpenOptionsExt};

use super::StoreError;

const PREFIX: &str = "everstep-log-";
const BYTES_MAX: u64 = 8192;

#[derive(Default)]
pub(super) struct SyncRecord {
    file: Option<fs_err::File>,
    sequence: u64,
}

struct Recorded {
    sequence: u64,
    started: i64,
    log: PathBuf,
}

fn folder() -> Option<PathBuf> {
    simulation::current().map(|simulator| simulator.shared_memory()).or_else(|| platform::SHARED_MEMORY.map(Into::into))
}

fn path_for(folder: &Path, log: &Path) -> PathBuf {
    folder.join(format!("{PREFIX}{:.32}", blake3::hash(log.as_os_str().as_bytes()).to_hex()))
}

fn read(path: &Path) -> Option<Recorded> {
    // Anybody can write to the folder.
    fs_err::symlink_metadata(path).ok().filter(std::fs::Metadata::is_file)?;
    let mut data = Vec::new();
    fs_err::File::open(path).ok()?.take(BYTES_MAX).read_to_end(&mut data).ok()?;
    let (sequence, rest) = data.split_first_chunk()?;
    let (started, log) = rest.split_first_chunk()?;
    let (sequence, started) = (u64::from_be_bytes(*sequence), i64::from_be_bytes(*started));
    Some(Recorded { sequence, started, log: OsStr::from_bytes(log).into() })
}

/// Fails if a log that ends at `sequence` lacks what its latest process, which began at `started`, has synced. Returns false if
/// that is unknown.
pub(super) fn check(log: &Path, started: i64, sequence: u64) -> Result<bool, StoreError> {
    let (Some(folder), Ok(log)) = (folder(), fs_err::canonicalize(log)) else { return Ok(false) };
    let path = path_for(&folder, &log);
    match read(&path).filter(|it| it.started == started && !simulation::omits(Safeguard::DivergenceChecks)) {
        Some(recorded) if recorded.sequence > sequence => Err(StoreError::corrupt(
            "log",
            format!(
                "it ends before this node's last sync: acknowledged entries are lost; replace this node. If you have set all \
                 nodes back on purpose, delete {}",
                path.display()
            ),
        )),
        recorded => Ok(recorded.is_some()),
    }
}

impl SyncRecord {
    /// Creates the file, once. Also deletes the records of logs that are gone.
    pub(super) fn publish(&mut self, log: &Path, started: i64) -> io::Result<()> {
        let Some(folder) = folder().filter(|_| self.file.is_none()) else { return Ok(()) };
        let log = fs_err::canonicalize(log)?;
        let own = path_for(&folder, &log);
        let records = fs_err::read_dir(folder)?.flatten();
        for path in records.filter(|it| it.file_name().as_bytes().starts_with(PREFIX.as_bytes())).map(|it| it.path()) {
            if path == own || read(&path).is_some_and(|it| !it.log.exists()) {
                fs_err::remove_file(path).ok();
            }
        }
        let mut file = fs_err::OpenOptions::new().write(true).create_new(true).mode(0o600).open(own)?;
        file.write_all(&[&self.sequence.to_be_bytes(), &started.to_be_bytes(), log.as_os_str().as_bytes()].concat())?;
        self.file = Some(file);
        Ok(())
    }

    /// Must run before the synced writes are acknowledged.
    pub(super) fn advance(&mut self, sequence: u64) {
        self.sequence = sequence;
        if let Some(outdated) = self.file.take_if(|file| file.write_at(&sequence.to_be_bytes(), 0).is_err()) {
            fs_err::remove_file(outdated.path()).ok();
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_the_log_that_the_latest_process_has_left_is_whole() -> io::Result<()> {
        let (log, other) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let mut record = SyncRecord::default();
        record.publish(log.path(), 7)?;
        record.advance(20);
        let found =
            [(7, 20), (7, 21), (7, 19), (6, 19), (8, 30)].map(|(start, end)| check(log.path(), start, end).ok());
        assert_eq!(found, [Some(true), Some(true), None, Some(false), Some(false)]);
        assert_eq!(check(other.path(), 7, 20).ok(), Some(false));
        drop(log);
        SyncRecord::default().publish(other.path(), 7)?;
        assert!(record.file.is_some_and(|file| !file.path().exists()));
        Ok(())
    }
}
