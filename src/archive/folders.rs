//! Where the objects of a namespace's archive are, below the storage's root:
//!
//! ```text
//!   archives/ID                                          the marker by which nodes know the storage
//!   HISTORY-URI/NAMESPACE-ID/day=2026-03-01/NUMBER.runs  runs that closed on that day
//!   HISTORY-URI/NAMESPACE-ID/day=2026-03-01/erased/RUN   records that a run which began or closed on that day is erased
//!   HISTORY-URI/NAMESPACE-ID/day=2026-03-01/erased/file-NUMBER   records that a lost file was given up
//!   VISIBILITY-URI/NAMESPACE-ID/day=2026-03-01/NUMBER.parquet
//! ```

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use chrono::{DateTime, NaiveDate};
use everstep_objectstore::Storage;
use statemachine::archive::{FileId, Root, day_of, settings, start_of};
use statemachine::state::Namespace;
use statemachine::tables;

use crate::ArchiveError;
use crate::runs_file::LargeHeads;

pub(crate) const RUNS: &str = "runs";
pub(crate) const INDEX: &str = "parquet";
const ERASED: &str = "erased";
/// A longer range takes several requests.
const RANGE_BYTES_MAX: u64 = 128 << 20;

pub(crate) struct Folders<'a> {
    pub(crate) storage: &'a Storage,
    pub(crate) large_heads: &'a LargeHeads,
    pub(crate) namespace: &'a Namespace,
    root: &'a Root,
    pub(crate) of_runs: String,
    pub(crate) of_indexes: String,
}

pub(crate) fn marker(root: &Root) -> String {
    format!("archives/{}", root.id)
}

pub(crate) fn day_folder(folder: &str, day: u32) -> String {
    format!("{folder}/day={}", DateTime::from_timestamp_nanos(start_of(day)).date_naive())
}

pub(crate) fn parse_day(name: &str) -> Option<u32> {
    let date: NaiveDate = name.strip_prefix("day=")?.parse().ok()?;
    date.and_hms_opt(0, 0, 0)?.and_utc().timestamp_nanos_opt().map(day_of)
}

/// Returns the number in the name of a file with this extension.
pub(crate) fn parse_number(name: &str, extension: &str) -> Option<u64> {
    let number = u64::from_str_radix(name.split_once('.')?.0, 16).ok()?;
    (file_name(number, extension) == name).then_some(number)
}

/// Returns the name, among those of erased runs, that records that a file was given up.
pub(crate) fn given_up(file: FileId) -> String {
    format!("file-{:016x}", file.number)
}

fn file_name(number: u64, extension: &str) -> String {
    format!("{number:016x}.{extension}")
}

impl<'a> Folders<'a> {
    pub(crate) fn of(
        storage: &'a Storage,
        large_heads: &'a LargeHeads,
        namespace: &'a Namespace,
    ) -> Result<Self, ArchiveError> {
        let root = namespace.archival.as_ref().and_then(|archival| archival.root.as_ref());
        let (root, config) = root.zip(namespace.config.as_ref()).ok_or(ArchiveError::NoArchive)?;
        let below = |uri: &str| {
            let folder = settings::folder(root, uri).ok_or(ArchiveError::NoArchive)?;
            Ok::<_, ArchiveError>(format!("{folder}/{}", namespace.id).trim_start_matches('/').to_owned())
        };
        let (of_runs, of_indexes) = (below(&config.history_archival_uri)?, below(&config.visibility_archival_uri)?);
        Ok(Self { storage, large_heads, namespace, root, of_runs, of_indexes })
    }

    pub(crate) fn runs(&self, file: FileId) -> String {
        format!("{}/{}", day_folder(&self.of_runs, file.day), file_name(file.number, RUNS))
    }

    pub(crate) fn index(&self, file: FileId) -> String {
        format!("{}/{}", day_folder(&self.of_indexes, file.day), file_name(file.number, INDEX))
    }

    pub(crate) fn erased_folder(&self, day: u32) -> String {
        format!("{}/{ERASED}", day_folder(&self.of_runs, day))
    }

    /// Returns the ids of a day's erased runs.
    pub(crate) async fn erased(&self, day: u32) -> Result<BTreeSet<String>, ArchiveError> {
        Ok(self.storage.list(&self.erased_folder(day)).await?.into_iter().map(|object| object.name).collect())
    }

    /// A restore can reopen the run, which then closes on another day. So the day of its start has a record too.
    pub(crate) async fn note_erased_run(&self, day: u32, run_id: &str) -> Result<(), ArchiveError> {
        for day in BTreeSet::from([day_of(tables::id_time(run_id)), day]) {
            self.note_erased(day, run_id).await?;
        }
        Ok(())
    }

    pub(crate) async fn note_erased(&self, day: u32, name: &str) -> Result<(), ArchiveError> {
        Ok(self.storage.write_plain(&format!("{}/{name}", self.erased_folder(day)), Bytes::new()).await?)
    }

    pub(crate) async fn has_runs(&self, file: FileId) -> Result<bool, ArchiveError> {
        Ok(self.storage.raw().has(&self.runs(file)).await?)
    }

    /// Returns an object's name with the storage's location.
    pub(crate) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.storage.to_string().trim_end_matches('/'))
    }

    pub(crate) fn damaged(&self, name: &str, why: &str) -> ArchiveError {
        ArchiveError::Damaged(format!("{} is damaged: {why}", self.path(name)))
    }

    pub(crate) fn missing(&self, name: &str) -> ArchiveError {
        ArchiveError::Damaged(format!("{} is missing", self.path(name)))
    }

    /// Reads a range of an object that must exist.
    pub(crate) async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, ArchiveError> {
        let mut parts = Vec::new();
        for start in range.clone().step_by(RANGE_BYTES_MAX as usize) {
            let part = self.storage.read_range(name, start..range.end.min(start + RANGE_BYTES_MAX)).await?;
            parts.push(self.found(name, part).await?);
        }
        Ok(if parts.len() == 1 { parts.swap_remove(0) } else { parts.concat().into() })
    }

    /// Reads the first bytes of an object that must exist, or all of a shorter one.
    pub(crate) async fn read_start(&self, name: &str, bytes: u64) -> Result<Bytes, ArchiveError> {
        self.found(name, self.storage.read_start(name, bytes).await?).await
    }

    async fn found(&self, name: &str, read: Option<Bytes>) -> Result<Bytes, ArchiveError> {
        if read.is_none() {
            self.check_marker().await?;
        }
        read.ok_or_else(|| self.missing(name))
    }

    /// Fails if this is not the storage in which the archive began, such as an empty mount point or a folder of one node.
    pub(crate) async fn check_marker(&self) -> Result<(), ArchiveError> {
        let marker = marker(self.root);
        self.storage.read_plain(&marker).await?.map(drop).ok_or_else(|| ArchiveError::OtherStorage(self.path(&marker)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_read_back_and_others_are_not_taken_for_them() {
        assert_eq!((day_folder("n", 20_513).as_str(), parse_day("day=2026-03-01")), ("n/day=2026-03-01", Some(20_513)));
        assert_eq!(parse_number(&file_name(0xab, RUNS), RUNS), Some(0xab));
        for name in ["ab.runs", "00000000000000ab.parquet", "00000000000000AB.runs", "00000000000000ab.runs.bak"] {
            assert_eq!(parse_number(name, RUNS), None, "{name}");
        }
    }
}
