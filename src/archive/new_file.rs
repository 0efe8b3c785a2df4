//! Collects records for a new file, and writes it.

use std::collections::BTreeSet;

use bytes::Bytes;
use everstep_base::blocking;
use proto::Message;
use statemachine::archive::{Contents, Entry, File, FileId, Settled, Stub, day_of};
use statemachine::state::Run;
use statemachine::tables::{self, WaitingKey};
use statemachine::visibility;

use crate::ArchiveError;
use crate::folders::Folders;
use crate::runs_file::{Encoded, Head, digest};

/// Runs that closed on one day.
#[derive(Default)]
pub(crate) struct NewFile {
    entries: Vec<Entry>,
    first_start_time: Option<i64>,
    pub(crate) records: Vec<u8>,
    /// The runs of the entries. Their stubs lack the file, and their offsets count from the first record.
    pub(crate) runs: Vec<Settled>,
}

impl NewFile {
    /// Adds a run with its compressed record. Returns the size of its entry.
    pub(crate) fn add(&mut self, key: WaitingKey, run: &Run, record: &[u8]) -> usize {
        let info = Bytes::from(visibility::listed_info(run).encode_to_vec());
        let entry_bytes = info.len();
        self.first_start_time = Some(self.first_start_time.map_or(run.start_time, |first| first.min(run.start_time)));
        let (offset, bytes, digest) = (self.records.len() as u64, record.len() as u64, digest(record));
        let plain_bytes = snap::raw::decompress_len(record).unwrap_or_default() as u64;
        let stub = Stub { offset, bytes, plain_bytes, digest: digest.clone(), ..Stub::default() };
        let workflow_hash = tables::workflow_hash(&run.workflow_id).to_vec().into();
        self.runs.push(Settled { workflow_hash, ..key.settled(stub) });
        self.entries.push(Entry { info, bytes, digest });
        self.records.extend_from_slice(record);
        entry_bytes
    }

    /// Returns the file's objects, its row, and its runs with their stubs. The runs in `erased` are erased in it from the start.
    pub(crate) fn encode(
        self,
        folders: &Folders<'_>,
        erased: &BTreeSet<String>,
    ) -> Result<(Encoded, File, Vec<Settled>), ArchiveError> {
        let Self { entries, first_start_time, mut records, mut runs } = self;
        let times = || runs.iter().filter_map(|run| Some(run.stub.as_ref()?.close_time));
        let (first_close_time, last_close_time) = times().min().zip(times().max()).unwrap_or_default();
        let id = FileId { day: day_of(first_close_time), number: rand::random() };
        let mut head = Head { contents: Contents { entries, ..Default::default() }, bytes: 0 };
        let encoded = blocking::in_place(|| {
            head.erase(&mut records, erased);
            head.encode(folders, id, &records)
        })?;
        for stub in runs.iter_mut().filter_map(|run| run.stub.as_mut()) {
            (stub.file, stub.offset) = (id.number, head.bytes + stub.offset);
        }
        let file = File {
            id: Some(id),
            first_close_time,
            last_close_time,
            first_start_time: first_start_time.unwrap_or_default(),
            runs: runs.len() as u32,
            stubs: 0,
            digest: head.digest(),
        };
        Ok((encoded, file, runs))
    }
}

pub(crate) async fn write(folders: &Folders<'_>, id: FileId, encoded: Encoded) -> Result<(), ArchiveError> {
    // An erasure finds a run by the table of contents, so no index is written before it.
    folders.storage.write(&folders.runs(id), encoded.runs).await?;
    if let Err(error) = folders.storage.write_plain(&folders.index(id), encoded.index).await {
        // Each attempt has a file of its own, and a lasting fault would pile them up.
        let taken_back = async {
            folders.storage.delete(&folders.index(id)).await?;
            folders.storage.delete(&folders.runs(id)).await
        };
        taken_back.await.unwrap_or_else(|error| tracing::debug!(%error, "cannot take an upload back"));
        return Err(error.into());
    }
    Ok(())
}
