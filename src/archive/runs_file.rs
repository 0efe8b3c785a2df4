//! The file that holds archived runs:
//!
//! ```text
//!   "EVRUNS01" │ checksum 32 │ capacity u32 │ length u32 │ Contents, with Snappy, and zeros up to the capacity │ records
//! ```
//!
//! The checksum is BLAKE3 of the namespace's id, the file's day and number, and the bytes from the capacity up to the first
//! record. The contents have the size and the digest of each record. An erasure empties a run's entry, and fills its record with
//! zeros.

use std::collections::BTreeSet;
use std::future::Future;
use std::ops::Range;

use bytes::Bytes;
use everstep_base::blocking;
use proto::Message;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use statemachine::archive::{Contents, Entry, FileId};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::folders::Folders;
use crate::{ArchiveError, index};

const MAGIC: &[u8; 8] = b"EVRUNS01";
const CHECKED_FROM: usize = MAGIC.len() + blake3::OUT_LEN;
const HEADER_BYTES: usize = CHECKED_FROM + 8;
/// A larger capacity is damage, and is not read.
const CAPACITY_MAX: u32 = 64 << 20;
/// The first request for a head asks for so much. That is one encrypted chunk, and enough for some hundred runs.
const FIRST_BYTES: u64 = 64 << 10;

/// Limits the memory of the larger heads that are on their way, however many files are read at once.
pub(crate) struct LargeHeads {
    /// A permit for each KiB.
    room: Semaphore,
    kibibytes_max: usize,
}

impl LargeHeads {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let kibibytes_max = (bytes_max >> 10).max(1);
        Self { room: Semaphore::new(kibibytes_max), kibibytes_max }
    }

    async fn room_for(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        self.room.acquire_many(self.kibibytes_max.min(bytes as usize >> 10) as u32).await.ok()
    }
}

pub(crate) fn digest(data: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&blake3::hash(data).as_bytes()[..16])
}

/// The beginning of a file, up to its first record.
pub(crate) struct Head {
    pub(crate) contents: Contents,
    /// Where the first record begins; 0 in a new file.
    pub(crate) bytes: u64,
}

/// The two objects of a file, ready to be written.
pub(crate) struct Encoded {
    pub(crate) runs: Bytes,
    pub(crate) index: Bytes,
}

fn checksum(folders: &Folders<'_>, file: FileId, parts: &[&[u8]]) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    hasher.update(format!("{}/{}/{}/", folders.namespace.id, file.day, file.number).as_bytes());
    parts.iter().fold(&mut hasher, |hasher, part| hasher.update(part)).finalize()
}

/// Returns the run of an entry, unless it is erased.
pub(crate) fn info(entry: &Entry) -> Option<WorkflowExecutionInfo> {
    WorkflowExecutionInfo::decode(entry.info.clone()).ok().filter(|info| info.execution.is_some())
}

/// Returns whether an entry's run is among these, and not erased yet.
pub(crate) fn is_among(entry: &Entry, run_ids: &BTreeSet<String>) -> bool {
    !run_ids.is_empty() && info(entry).and_then(|info| info.execution).is_some_and(|run| run_ids.contains(&run.run_id))
}

/// Repeats a read that has met damage, because an erasure may have replaced the file between two of its requests.
pub(crate) async fn again_if_damaged<T, F>(read: impl Fn() -> F) -> Result<T, ArchiveError>
where
    F: Future<Output = Result<T, ArchiveError>>,
{
    match read().await {
        Err(ArchiveError::Damaged(_)) => {}
        other => return other,
    }
    read().await
}

impl Head {
    pub(crate) async fn read(folders: &Folders<'_>, file: FileId) -> Result<Self, ArchiveError> {
        again_if_damaged(|| Self::read_once(folders, file)).await
    }

    async fn read_once(folders: &Folders<'_>, file: FileId) -> Result<Self, ArchiveError> {
        let name = folders.runs(file);
        let damaged = || folders.damaged(&name, "its table of contents was changed, or belongs to another file");
        let mut start = folders.read_start(&name, FIRST_BYTES).await?;
        let header = start.first_chunk::<HEADER_BYTES>().copied().ok_or_else(damaged)?;
        let number = |at: usize| header[at..].first_chunk().copied().map_or(0, u32::from_be_bytes);
        let (capacity, length) = (number(CHECKED_FROM), number(CHECKED_FROM + 4));
        if !header.starts_with(MAGIC) || capacity > CAPACITY_MAX || length > capacity {
            return Err(damaged());
        }
        let (bytes, mut _room) = (HEADER_BYTES as u64 + u64::from(capacity), None);
        if bytes > FIRST_BYTES {
            _room = folders.large_heads.room_for(bytes).await;
            start = folders.read_start(&name, bytes).await?;
        }
        let rest = start.get(HEADER_BYTES..bytes as usize).ok_or_else(damaged)?;
        if checksum(folders, file, &[&header[CHECKED_FROM..], rest]) != header[MAGIC.len()..CHECKED_FROM] {
            return Err(damaged());
        }
        let plain = snap::raw::Decoder::new().decompress_vec(&rest[..length as usize]).map_err(|_| damaged())?;
        Ok(Self { contents: Contents::decode(Bytes::from(plain)).map_err(|_| damaged())?, bytes })
    }

    /// Returns each entry with the place of its record in the file.
    pub(crate) fn records(&self) -> impl Iterator<Item = (&Entry, Range<u64>)> {
        self.contents.entries.iter().scan(self.bytes, |start, entry| {
            let range = *start..start.saturating_add(entry.bytes);
            *start = range.end;
            Some((entry, range))
        })
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.records().last().map_or(self.bytes, |(_, range)| range.end)
    }

    /// Returns the digest that the shard keeps of the file.
    pub(crate) fn digest(&self) -> Bytes {
        digest(&Vec::from_iter(self.contents.entries.iter().flat_map(|entry| entry.digest.iter().copied())))
    }

    /// Builds the file, with these records, and its index. The records of a file that exists stay where they are.
    pub(crate) fn encode(
        &mut self,
        folders: &Folders<'_>,
        file: FileId,
        records: &[u8],
    ) -> Result<Encoded, ArchiveError> {
        let failed =
            |why: &dyn std::fmt::Display| ArchiveError::Storage(format!("cannot encode {}: {why}", folders.runs(file)));
        let index = index::encode(folders.namespace, self.contents.entries.iter().filter_map(info));
        let index = Bytes::from(index.map_err(|error| failed(&error))?);
        self.contents.index_digest = digest(&index);
        let contents =
            snap::raw::Encoder::new().compress_vec(&self.contents.encode_to_vec()).map_err(|error| failed(&error))?;
        if self.bytes == 0 {
            // Contents with fewer entries may compress a little worse.
            self.bytes = (HEADER_BYTES + contents.len() + contents.len() / 32 + 256) as u64;
        }
        let capacity = u32::try_from(self.bytes - HEADER_BYTES as u64).unwrap_or(u32::MAX);
        if capacity > CAPACITY_MAX || contents.len() > capacity as usize {
            return Err(failed(&"its table of contents is too large"));
        }
        let mut runs = Vec::with_capacity(self.bytes as usize + records.len());
        runs.extend(MAGIC.iter().chain(&[0; blake3::OUT_LEN]));
        runs.extend([capacity, contents.len() as u32].iter().flat_map(|number| number.to_be_bytes()));
        runs.extend_from_slice(&contents);
        runs.resize(self.bytes as usize, 0);
        let checksum = checksum(folders, file, &[&runs[CHECKED_FROM..]]);
        runs[MAGIC.len()..CHECKED_FROM].copy_from_slice(checksum.as_bytes());
        runs.extend_from_slice(records);
        Ok(Encoded { runs: runs.into(), index })
    }

    pub(crate) fn erase(&mut self, records: &mut [u8], run_ids: &BTreeSet<String>) {
        let mut start = 0;
        for entry in &mut self.contents.entries {
            let record = start..start + entry.bytes as usize;
            start = record.end;
            if is_among(entry, run_ids) {
                entry.info.clear();
                records[record].fill(0);
            }
        }
    }
}

/// Writes a file and its index again, without the runs that are recorded as erased.
///
/// Another erasure may write the file at the same time. Each records its runs first, and looks again afterwards, so the last
/// writer knows them all.
pub(crate) async fn rewrite(folders: &Folders<'_>, file: FileId) -> Result<(), ArchiveError> {
    const ATTEMPTS_MAX: usize = 10;
    let (name, mut erased) = (folders.runs(file), folders.erased(file.day).await?);
    for _ in 0..ATTEMPTS_MAX {
        let mut head = Head::read(folders, file).await?;
        let mut records = Vec::from(again_if_damaged(|| folders.read(&name, head.bytes..head.file_bytes())).await?);
        let Encoded { runs, index } = blocking::in_place(|| {
            head.erase(&mut records, &erased);
            head.encode(folders, file, &records)
        })?;
        drop(records);
        // An interrupted erasure must find its runs again, so they leave the table of contents last.
        folders.storage.write_plain(&folders.index(file), index).await?;
        folders.storage.write(&name, runs).await?;
        if std::mem::replace(&mut erased, folders.erased(file.day).await?) == erased {
            return Ok(());
        }
    }
    Err(ArchiveError::Storage(format!("other erasures keep changing {}; try again", folders.path(&name))))
}
