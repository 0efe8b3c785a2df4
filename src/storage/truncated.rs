//! Keeps the entries that a new leader replaces in this node's log, in files of the folder `truncated`.
//!
//! Nobody has acknowledged such entries, unless another voter's disk has forgotten them. A disk that forgets only its last
//! moments looks exactly like a crash, so the node cannot tell, and these files may be the only copy.
//!
//! A file has the rows of the entries, each as a key of 12 bytes, a length of 4, and a value. Its name begins with its time.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use everstep_base::clock;
use statemachine::time::DAY;

use super::log_rows::{decode_entry, encode_entry, entry_key, Payload};
use super::options::{create_dir, sync_dir};
use super::{LogEntry, StoreError};

const FOLDER: &str = "truncated";
/// Files have payloads, which must not long outlive their workflows.
const KEPT_FOR: i64 = 7 * DAY;
/// Beyond these limits, the oldest files are deleted.
const FILES_MAX: usize = 1000;
const BYTES_MAX: u64 = 256 << 20;

/// Writes a file, which is on disk when this returns.
pub(super) fn save(data_dir: &Path, shard: u32, entries: &[LogEntry]) -> io::Result<()> {
    let (folder, first) = (data_dir.join(FOLDER), entries.first().map_or(0, |entry| entry.id.index));
    create_dir(&folder)?;
    let path = folder.join(format!("{}-shard-{shard}-entry-{first}", clock::wall()));
    let mut file = fs_err::File::create(path)?;
    for entry in entries {
        let value = encode_entry(entry);
        file.write_all(&[&entry_key(shard, entry.id.index)[..], &(value.len() as u32).to_be_bytes(), &value].concat())?;
    }
    file.sync_all()?;
    sync_dir(&folder)?;
    prune(data_dir, clock::wall())
}

/// Returns the files with their times, the oldest first.
pub fn files(data_dir: &Path) -> io::Result<Vec<(i64, PathBuf)>> {
    let entries = match fs_err::read_dir(data_dir.join(FOLDER)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let time = |entry: &fs_err::DirEntry| entry.file_name().to_str()?.split_once("-shard-")?.0.parse().ok();
    let mut files = Vec::from_iter(entries.iter().filter_map(|entry| Some((time(entry)?, entry.path()))));
    files.sort();
    Ok(files)
}

/// Entries by shard, index and term. Two files may have the same entry.
pub type Entries = BTreeMap<(u32, u64, u64), LogEntry>;

/// Adds a file's entries. If a crash or a full disk has cut it short, those before the cut are added despite the error.
pub fn read(path: &Path, entries: &mut Entries) -> Result<(), StoreError> {
    let data = fs_err::read(path).map_err(|error| StoreError::io("truncated entries", error))?;
    let damaged = || StoreError::corrupt("truncated entries", format!("{} is cut short or changed", path.display()));
    let number = |bytes: &[u8]| bytes.first_chunk().copied().map_or(0, u32::from_be_bytes);
    let mut rest = data.as_slice();
    while !rest.is_empty() {
        let (key, length) = rest.split_off(..16).ok_or_else(damaged)?.split_at(12);
        let row = decode_entry(key, rest.split_off(..number(length) as usize).ok_or_else(damaged)?);
        let row = row.map_err(|_| damaged())?;
        let Payload::InRow(payload) = row.payload else { return Err(damaged()) };
        entries.insert((number(key), row.id.index, row.id.term), LogEntry { id: row.id, kind: row.kind, payload });
    }
    Ok(())
}

/// Deletes the files that are too old or too many.
pub fn prune(data_dir: &Path, now: i64) -> io::Result<()> {
    let mut newer_bytes = 0;
    for (newer, (time, path)) in files(data_dir)?.into_iter().rev().enumerate() {
        if time < now - KEPT_FOR || newer >= FILES_MAX || newer_bytes >= BYTES_MAX {
            // Another shard may be deleting it too.
            fs_err::remove_file(&path).or_else(|error| if path.exists() { Err(error) } else { Ok(()) })?;
        } else {
            newer_bytes += path.metadata().map_or(0, |file| file.len());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogId;

    #[test]
    fn entries_read_back_for_a_week_and_a_cut_file_is_an_error() -> io::Result<()> {
        let data_dir = tempfile::tempdir()?;
        let entry = |index| LogEntry { id: LogId { term: 3, leader: 2, index }, kind: 1, payload: "op".into() };
        save(data_dir.path(), 5, &[entry(8), entry(9)])?;
        let (time, path) = files(data_dir.path())?.remove(0);
        prune(data_dir.path(), time + KEPT_FOR)?;
        let (mut all, mut first) = Default::default();
        read(&path, &mut all)?;
        assert_eq!(all, [((5, 8, 3), entry(8)), ((5, 9, 3), entry(9))].into());
        fs_err::write(&path, &fs_err::read(&path)?[..40])?;
        assert!(read(&path, &mut first).is_err() && first.len() == 1);
        prune(data_dir.path(), time + KEPT_FOR + 1)?;
        assert_eq!(files(data_dir.path())?, []);
        Ok(())
    }
}
