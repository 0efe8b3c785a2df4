//! The rows of the archive. Keys after `[0xFFFF][table][namespace id 16]`:
//!
//! | table          | key                                                             | value   |
//! |----------------|-----------------------------------------------------------------|---------|
//! | ArchiveWaiting | close time u64, slot u16, run 16                                | Waiting |
//! | ArchiveStub    | hash of the workflow id 12, time in the run id u64, slot, run   | Stub    |
//! | ArchiveFile    | day u64, number u64                                             | File    |
//! | ArchiveErased  | day u64, slot u16, run 16                                       | empty   |

use proto::Message;
use proto::everstep::archive::v1::{File, Settled, Stub, Waiting};

use super::rows::{decode, read, read_all};
use super::{KeyReader, KeyWriter, RunKey, Table, first_row, id_bytes, id_text, id_time, prefix_end};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, Txn};

/// Maximum number of stubs that are compared to find a workflow's latest run. Only imported runs have ids without a time.
const UNORDERED_STUBS_MAX: usize = 10_000;

/// Stands for a workflow id in the keys of stubs, so that their size does not depend on it.
pub type WorkflowHash = [u8; 12];

pub fn workflow_hash(workflow_id: &str) -> WorkflowHash {
    blake3::hash(workflow_id.as_bytes()).as_bytes().first_chunk().copied().unwrap_or_default()
}

/// Returns the prefix of a namespace's rows in one of the archive's tables.
pub fn archive_prefix(table: Table, namespace_id: &str) -> KeyWriter {
    KeyWriter::with_capacity(SHARD_WIDE, table, 64).raw(&id_bytes(namespace_id).unwrap_or_default())
}

/// A closed run that waits for the archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WaitingKey {
    pub namespace: [u8; 16],
    pub close_time: i64,
    pub run: RunKey,
}

impl WaitingKey {
    pub fn new(namespace_id: &str, close_time: i64, run: RunKey) -> Self {
        Self { namespace: id_bytes(namespace_id).unwrap_or_default(), close_time, run }
    }

    fn prefix(&self) -> KeyWriter {
        KeyWriter::new(SHARD_WIDE, Table::ArchiveWaiting).raw(&self.namespace)
    }

    fn encode(&self) -> Vec<u8> {
        self.prefix().i64(self.close_time).u16(self.run.slot).raw(&self.run.run).done()
    }

    pub fn decode(key: &[u8]) -> Result<Self, Fault> {
        let mut key = KeyReader::new(key)?;
        Ok(Self { namespace: key.id()?, close_time: key.i64()?, run: RunKey { slot: key.u16()?, run: key.id()? } })
    }

    pub fn get(&self, kv: &dyn Kv) -> Result<Option<Waiting>, Fault> {
        read(kv, "waiting row", &self.encode())
    }

    pub fn put(&self, txn: &mut Txn<'_>, row: &Waiting) {
        txn.put(self.encode(), row.encode_to_vec());
    }

    pub fn delete(&self, txn: &mut Txn<'_>) {
        txn.delete(self.encode());
    }

    /// Returns how an op names this run, with its stub.
    pub fn settled(&self, stub: Stub) -> Settled {
        let stub = Some(Stub { close_time: self.close_time, ..stub });
        Settled { slot: self.run.slot.into(), run: self.run.run.to_vec().into(), stub, ..Default::default() }
    }

    /// Returns the oldest waiting run of each namespace.
    pub fn oldest(kv: &dyn Kv) -> Result<Vec<Self>, Fault> {
        let mut from = KeyWriter::new(SHARD_WIDE, Table::ArchiveWaiting).done();
        let (end, mut found) = (prefix_end(&from), Vec::new());
        while let Some((key, _)) = first_row(kv, &from, &end)? {
            let key = Self::decode(&key)?;
            from = prefix_end(&key.prefix().done());
            found.push(key);
        }
        Ok(found)
    }

    /// Returns at most `max` of the namespace's waiting runs, from this one on.
    pub fn page(&self, kv: &dyn Kv, max: usize) -> Result<Vec<(Self, Waiting)>, Fault> {
        let mut rows = Vec::new();
        kv.scan(&self.encode(), &prefix_end(&self.prefix().done()), &mut |key, value| {
            rows.push(Self::decode(key).and_then(|key| Ok((key, decode("waiting row", value)?))));
            rows.len() < max
        })?;
        rows.into_iter().collect()
    }
}

/// An archived run. A workflow's stubs are in the order in which its runs began.
#[derive(Debug, Clone, Copy)]
pub struct StubKey<'n> {
    pub namespace_id: &'n str,
    pub workflow: WorkflowHash,
    pub run: RunKey,
}

impl<'n> StubKey<'n> {
    /// Returns `None` if the run id is not a UUID.
    pub fn new(namespace_id: &'n str, workflow_id: &str, run_id: &str) -> Option<Self> {
        let run = RunKey::new(namespace_id, workflow_id, run_id)?;
        Some(Self { namespace_id, workflow: workflow_hash(workflow_id), run })
    }

    fn encode(&self) -> Vec<u8> {
        let prefix = archive_prefix(Table::ArchiveStub, self.namespace_id).raw(&self.workflow);
        prefix.i64(id_time(&id_text(&self.run.run))).u16(self.run.slot).raw(&self.run.run).done()
    }

    /// Returns the prefix of the stubs of a workflow, or of one of its runs.
    pub fn prefix(namespace_id: &str, workflow_id: &str, run_id: &str) -> Vec<u8> {
        let of_workflow = archive_prefix(Table::ArchiveStub, namespace_id).raw(&workflow_hash(workflow_id));
        match run_id {
            "" => of_workflow.done(),
            _ => StubKey::new(namespace_id, workflow_id, run_id)
                .map_or(of_workflow.i64(i64::MAX).done(), |key| key.encode()),
        }
    }

    pub fn get(&self, kv: &dyn Kv) -> Result<Option<Stub>, Fault> {
        read(kv, "stub", &self.encode())
    }

    pub fn put(&self, txn: &mut Txn<'_>, row: &Stub) {
        txn.put(self.encode(), row.encode_to_vec());
    }
}

/// Returns the run id and the stub of a workflow's latest archived run.
pub fn latest_stub(kv: &dyn Kv, namespace_id: &str, workflow_id: &str) -> Result<Option<(String, Stub)>, Fault> {
    let (prefix, mut rows) = (StubKey::prefix(namespace_id, workflow_id, ""), Vec::<(String, Vec<u8>)>::new());
    kv.scan_back(&prefix, &prefix_end(&prefix), &mut |key, value| {
        let run_id = id_text(&key.last_chunk().copied().unwrap_or_default());
        let may_be_latest = rows.first().is_none_or(|(first, _)| id_time(first) == id_time(&run_id));
        rows.extend(may_be_latest.then(|| (run_id, value.to_vec())));
        may_be_latest && rows.len() < UNORDERED_STUBS_MAX
    })?;
    let stubs = rows.into_iter().map(|(run_id, value)| Ok((run_id, decode::<Stub>("stub", &value)?)));
    Ok(stubs.collect::<Result<Vec<_>, Fault>>()?.into_iter().max_by_key(|(_, stub)| stub.close_time))
}

/// Returns the run with which the key of a stub or of an erasure ends.
pub fn archived_run(key: &[u8]) -> RunKey {
    let Some((rest, run)) = key.split_last_chunk() else { return RunKey::NONE };
    RunKey { slot: rest.last_chunk().copied().map_or(0, u16::from_be_bytes), run: *run }
}

pub fn erased_on(namespace_id: &str, day: u32) -> KeyWriter {
    archive_prefix(Table::ArchiveErased, namespace_id).u64(day.into())
}

pub fn put_erased(txn: &mut Txn<'_>, namespace_id: &str, day: u32, run: RunKey) {
    txn.put(erased_on(namespace_id, day).u16(run.slot).raw(&run.run).done(), Vec::new());
}

fn files_of_day(namespace_id: &str, day: u64) -> KeyWriter {
    archive_prefix(Table::ArchiveFile, namespace_id).u64(day)
}

fn file_key(namespace_id: &str, file: &File) -> Vec<u8> {
    let id = file.id.unwrap_or_default();
    files_of_day(namespace_id, id.day.into()).u64(id.number).done()
}

/// Returns the stored row with a file's id.
pub fn archive_file(kv: &dyn Kv, namespace_id: &str, file: &File) -> Result<Option<File>, Fault> {
    read(kv, "archive file row", &file_key(namespace_id, file))
}

pub fn put_archive_file(txn: &mut Txn<'_>, namespace_id: &str, row: &File) {
    txn.put(file_key(namespace_id, row), row.encode_to_vec());
}

/// Returns the files of the newest day up to `last_day` that has any.
pub fn archive_files(kv: &dyn Kv, namespace_id: &str, last_day: u32) -> Result<Vec<File>, Fault> {
    let [from, to] = [0, u64::from(last_day) + 1].map(|day| files_of_day(namespace_id, day).done());
    let mut of_day = None;
    kv.scan_back(&from, &to, &mut |key, _| {
        of_day = key.get(..from.len()).map(<[u8]>::to_vec);
        false
    })?;
    of_day.map_or(Ok(Vec::new()), |prefix| read_all(kv, "archive file row", &prefix, usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryKv;
    use crate::tables::slot_of_key;

    const NAMESPACE: &str = "aaaaaaaa-0000-7000-8000-000000000001";

    #[test]
    fn a_stub_has_the_same_small_size_for_every_workflow_id() {
        let key = StubKey::new(NAMESPACE, &"w".repeat(1000), NAMESPACE).expect("a UUID");
        let (close_time, file, digest) = (i64::MAX, u64::MAX, vec![1; 16].into());
        let stub =
            Stub { close_time, file, digest, offset: 1 << 25, bytes: 1 << 25, plain_bytes: 1 << 26, is_deleted: true };
        assert_eq!((key.encode().len(), stub.encoded_len()), (57, 53));
        assert_eq!(slot_of_key(&key.encode()), Some(key.run.slot));
        assert_eq!(hex::encode(workflow_hash("")), "af1349b9f5f9a1a6a0404dea");
    }

    #[test]
    fn the_latest_run_is_found_whether_or_not_its_id_has_a_time() -> Result<(), Fault> {
        let mut kv = MemoryKv::default();
        let ids = [
            "ffffffff-0000-4000-8000-000000000000",
            "11111111-0000-4000-8000-000000000000",
            "01900000-0000-7fff-8000-000000000000",
            "01900000-0000-7000-8000-000000000000",
            "01900000-0001-7000-8000-000000000000",
        ];
        for (close_time, run_id) in (1..).zip(ids) {
            let mut txn = Txn::new(&kv);
            StubKey::new(NAMESPACE, "w", run_id)
                .expect("a UUID")
                .put(&mut txn, &Stub { close_time, ..Stub::default() });
            let writes = txn.into_writes();
            kv.write(writes);
            assert_eq!(latest_stub(&kv, NAMESPACE, "w")?.map(|(id, _)| id).as_deref(), Some(run_id));
        }
        assert_eq!(latest_stub(&kv, NAMESPACE, "other")?, None);
        Ok(())
    }
}
