//! Keeps the entries that a new leader replaces in this node's log, in files of the folder `truncated`.
//!
//! Nobody has acknowledged such entries, unless another voter's disk has forgotten them. A disk that forgets only its last
//! moments looks exactly like a crash, so the node cannot tell, and these files may be the only copy.
//!
//! A file has the rows of the entries, each as a key of 12 bytes, a length of 4, and a value. Its name has all else.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use everstep_base::clock;
use parking_lot::Mutex;
use statemachine::time::DAY;

use super::log_rows::{Payload, decode_entry, encode_entry, entry_key};
use super::options::{create_dir, sync_dir};
use super::{LogEntry, StoreError};

const FOLDER: &str = "truncated";
/// Files have payloads, which must not long outlive their workflows. A file that is in doubt stays.
const KEPT_FOR: i64 = 7 * DAY;
/// Beyond these limits, the oldest files are deleted, those in doubt last.
const FILES_MAX: usize = 1000;
const BYTES_MAX: u64 = 256 << 20;

/// What is known of a file's entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Open,
    /// They may have been acknowledged.
    InDoubt,
    /// They were not acknowledged, or an operator has dealt with them.
    Cleared,
}

impl Verdict {
    fn extension(self) -> &'static str {
        match self {
            Self::Open => "",
            Self::InDoubt => "in-doubt",
            Self::Cleared => "cleared",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    pub path: PathBuf,
    saved: i64,
    pub entries: u64,
    /// The times of the first and the last proposal.
    pub proposed: RangeInclusive<i64>,
    pub verdict: Verdict,
}

impl File {
    fn of(path: PathBuf) -> Option<Self> {
        let numbers = Vec::from_iter(path.file_stem()?.to_str()?.split('-').filter_map(|word| word.parse().ok()));
        let [saved, _shard, entries, first, last]: [i64; 5] = numbers.try_into().ok()?;
        let mut verdicts = [Verdict::Open, Verdict::InDoubt, Verdict::Cleared].into_iter();
        let verdict = verdicts.find(|verdict| path.extension().unwrap_or_default() == verdict.extension())?;
        Some(Self { path, saved, entries: entries.unsigned_abs(), proposed: first..=last, verdict })
    }
}

pub struct Truncated {
    data_dir: PathBuf,
    /// Never locked while the disk works.
    known: Mutex<Vec<File>>,
    changing: Mutex<()>,
}

impl Truncated {
    pub(super) fn open(data_dir: &Path) -> io::Result<Self> {
        Ok(Self { data_dir: data_dir.into(), known: Mutex::new(files(data_dir)?), changing: Mutex::default() })
    }

    /// Returns the number of entries in some files, without using the disk.
    pub fn count(&self, is_meant: impl Fn(&File) -> bool) -> u64 {
        self.known.lock().iter().filter(|file| is_meant(file)).map(|file| file.entries).sum()
    }

    /// Writes a file, which is on disk when this returns.
    pub fn save(
        &self,
        shard: u32,
        entries: &[LogEntry],
        proposed: RangeInclusive<i64>,
        is_cleared: bool,
    ) -> io::Result<()> {
        let (folder, count, (first, last)) = (self.data_dir.join(FOLDER), entries.len(), proposed.into_inner());
        let path = folder.join(format!("{}-shard-{shard}-entries-{count}-from-{first}-to-{last}", clock::wall()));
        let verdict = if is_cleared { Verdict::Cleared } else { Verdict::Open };
        self.prune(clock::wall()).ok();
        self.change(|_| {
            create_dir(&folder)?;
            let mut file = fs_err::File::create(folder.join("unfinished"))?;
            for entry in entries {
                let (key, value) = (entry_key(shard, entry.id.index), encode_entry(entry));
                file.write_all(&[&key[..], &(value.len() as u32).to_be_bytes(), &value].concat())?;
            }
            file.sync_all()?;
            fs_err::rename(file.path(), path.with_extension(verdict.extension()))?;
            sync_dir(&folder)
        })
    }

    pub fn judge(&self, is_meant: impl Fn(&File) -> bool, verdict: Verdict) -> io::Result<()> {
        self.change(|files| {
            for File { path, .. } in files.into_iter().filter(is_meant) {
                fs_err::rename(&path, path.with_extension(verdict.extension()))?;
                sync_dir(&self.data_dir.join(FOLDER))?;
            }
            Ok(())
        })
    }

    /// Deletes the files that are too old or too many.
    pub fn prune(&self, now: i64) -> io::Result<()> {
        self.change(|mut files| {
            files.sort_by_key(|file| file.verdict == Verdict::InDoubt);
            let mut kept_bytes = 0;
            for (kept, file) in files.into_iter().rev().enumerate() {
                let is_old = file.saved < now - KEPT_FOR && file.verdict != Verdict::InDoubt;
                if is_old || kept >= FILES_MAX || kept_bytes >= BYTES_MAX {
                    fs_err::remove_file(&file.path)?;
                } else {
                    kept_bytes += fs_err::metadata(&file.path)?.len();
                }
            }
            Ok(())
        })
    }

    fn change(&self, change: impl FnOnce(Vec<File>) -> io::Result<()>) -> io::Result<()> {
        let _changing = self.changing.lock();
        let changed = change(files(&self.data_dir)?);
        let after = files(&self.data_dir)?;
        *self.known.lock() = after;
        changed
    }
}

/// Returns the files, the oldest first.
pub fn files(data_dir: &Path) -> io::Result<Vec<File>> {
    let entries = match fs_err::read_dir(data_dir.join(FOLDER)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let mut files = Vec::from_iter(entries.iter().filter_map(|entry| File::of(entry.path())));
    files.sort_by_key(|file| file.saved);
    Ok(files)
}

/// Entries by shard, index and term. Two files may have the same entry.
pub type Entries = BTreeMap<(u32, u64, u64), LogEntry>;

/// Adds a file's entries. If it is damaged, those before the damage are added despite the error.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogId;

    #[test]
    fn entries_read_back_for_a_week_or_while_in_doubt_and_a_cut_file_is_an_error() -> io::Result<()> {
        let data_dir = tempfile::tempdir()?;
        let entry = |index| LogEntry { id: LogId { term: 3, leader: 2, index }, kind: 1, payload: "op".into() };
        let truncated = Truncated::open(data_dir.path())?;
        truncated.save(5, &[entry(8), entry(9)], 100..=200, false)?;
        let File { saved: time, path, .. } = files(data_dir.path())?.remove(0);
        truncated.prune(time + KEPT_FOR)?;
        let (mut all, mut first) = Default::default();
        read(&path, &mut all)?;
        assert_eq!(all, [((5, 8, 3), entry(8)), ((5, 9, 3), entry(9))].into());
        fs_err::write(&path, &fs_err::read(&path)?[..40])?;
        assert!(read(&path, &mut first).is_err() && first.len() == 1);
        for (verdict, left) in [(Verdict::InDoubt, 2), (Verdict::Cleared, 0)] {
            truncated.judge(|file| file.proposed == (100..=200), verdict)?;
            truncated.prune(time + KEPT_FOR + 1)?;
            assert_eq!(Truncated::open(data_dir.path())?.count(|_| true), left);
        }
        Ok(())
    }
}
