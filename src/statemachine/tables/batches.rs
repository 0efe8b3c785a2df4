//! Batch operations. Key layouts:
//!
//! | table      | key                                                    | value                       |
//! |------------|--------------------------------------------------------|-----------------------------|
//! | Batch      | [slot][table] run 16, 0                                | batch::Job                  |
//! | Batch      | [slot][table] run 16, 1                                | batch::Start                |
//! | Batch      | [slot][table] run 16, 2, number u64                    | batch::Target               |
//! | BatchId    | [slot][table] namespace id 16, job id                  | run 16                      |
//! | BatchReady | [0xFFFF][table] start time u64, slot u16, run 16       | empty                       |
//!
//! The slot is computed from the job id. A job has a UUID of its own, like a run.

use proto::Message;
use proto::everstep::batch::v1::{Job, Start, Target};

use super::rows::{delete_all, read, read_all};
use super::{KeyReader, KeyWriter, RunKey, Table, id_bytes, prefix_end};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, Txn};

/// Key suffixes that distinguish a job's rows in the `Batch` table.
const JOB: u8 = 0;
const START: u8 = 1;
const TARGET: u8 = 2;

fn row_key(key: RunKey, part: u8) -> KeyWriter {
    key.in_table(Table::Batch).u8(part)
}

fn id_key(namespace_id: &str, job_id: &str) -> Vec<u8> {
    KeyWriter::new(crate::slot_of(namespace_id, job_id), Table::BatchId)
        .raw(&id_bytes(namespace_id).unwrap_or_default())
        .raw(job_id.as_bytes())
        .done()
}

pub fn batch(kv: &dyn Kv, key: RunKey) -> Result<Option<Job>, Fault> {
    read(kv, "batch row", &row_key(key, JOB).done())
}

pub fn put_batch(txn: &mut Txn<'_>, key: RunKey, job: &Job) {
    txn.put(row_key(key, JOB).done(), job.encode_to_vec());
}

/// Returns the job with this id and its key.
pub fn batch_named(kv: &dyn Kv, namespace_id: &str, job_id: &str) -> Result<Option<(RunKey, Job)>, Fault> {
    let Some(value) = kv.get(&id_key(namespace_id, job_id))? else { return Ok(None) };
    let run = value.as_slice().try_into().map_err(|_| Fault::corrupt("batch id row", "wrong length"))?;
    let key = RunKey { slot: crate::slot_of(namespace_id, job_id), run };
    let job = batch(kv, key)?.ok_or_else(|| Fault::corrupt("batch id row", "no such job"))?;
    Ok(Some((key, job)))
}

pub fn put_batch_id(txn: &mut Txn<'_>, key: RunKey, job: &Job) {
    txn.put(id_key(&job.namespace_id, &job.job_id), key.run.to_vec());
}

/// Returns the op that started a job, with its request.
pub fn batch_start(kv: &dyn Kv, key: RunKey) -> Result<Option<Start>, Fault> {
    read(kv, "batch start row", &row_key(key, START).done())
}

pub fn put_batch_start(txn: &mut Txn<'_>, key: RunKey, start: &Start) {
    txn.put(row_key(key, START).done(), start.encode_to_vec());
}

pub fn batch_target(kv: &dyn Kv, key: RunKey, number: u64) -> Result<Option<Target>, Fault> {
    read(kv, "batch target row", &row_key(key, TARGET).u64(number).done())
}

/// Returns the targets that are being processed, by number.
pub fn batch_targets(kv: &dyn Kv, key: RunKey) -> Result<Vec<Target>, Fault> {
    read_all(kv, "batch target row", &row_key(key, TARGET).done(), usize::MAX)
}

pub fn put_batch_target(txn: &mut Txn<'_>, key: RunKey, target: &Target) {
    txn.put(row_key(key, TARGET).u64(target.number).done(), target.encode_to_vec());
}

pub fn delete_batch_target(txn: &mut Txn<'_>, key: RunKey, number: u64) {
    txn.delete(row_key(key, TARGET).u64(number).done());
}

pub fn delete_batch_targets(txn: &mut Txn<'_>, key: RunKey) -> Result<(), Fault> {
    delete_all(txn, &row_key(key, TARGET).done())
}

/// Deletes all rows of a job except its row in the table `BatchReady`.
pub fn delete_batch(txn: &mut Txn<'_>, key: RunKey, job: &Job) -> Result<(), Fault> {
    txn.delete(id_key(&job.namespace_id, &job.job_id));
    delete_all(txn, &key.in_table(Table::Batch).done())
}

/// Key of a `BatchReady` row, which tells the leader that a job is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunningBatch {
    pub start_time: i64,
    pub key: RunKey,
}

impl RunningBatch {
    pub fn encode(&self) -> Vec<u8> {
        KeyWriter::new(SHARD_WIDE, Table::BatchReady).i64(self.start_time).u16(self.key.slot).raw(&self.key.run).done()
    }

    fn decode(key: &[u8]) -> Result<Self, Fault> {
        let mut reader = KeyReader::new(key)?;
        let start_time = reader.i64()?;
        Ok(Self { start_time, key: RunKey { slot: reader.u16()?, run: reader.id()? } })
    }

    pub fn put(&self, txn: &mut Txn<'_>) {
        txn.put(self.encode(), Vec::new());
        txn.effect(crate::Effect::BatchReady);
    }

    /// Removes the row. The leader then stops processing the job.
    pub fn delete(&self, txn: &mut Txn<'_>) {
        txn.delete(self.encode());
        txn.effect(crate::Effect::BatchReady);
    }

    /// Returns the running jobs of the shard, oldest first, at most `max`.
    pub fn first(kv: &dyn Kv, max: usize) -> Result<Vec<Self>, Fault> {
        let prefix = KeyWriter::new(SHARD_WIDE, Table::BatchReady).done();
        let mut keys = Vec::new();
        let mut bad = None;
        kv.scan(&prefix, &prefix_end(&prefix), &mut |key, _| {
            match Self::decode(key) {
                Ok(key) => keys.push(key),
                Err(fault) => bad = Some(fault),
            }
            bad.is_none() && keys.len() < max
        })?;
        bad.map_or(Ok(keys), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryKv;

    const KEY: RunKey = RunKey { slot: 7, run: [1; 16] };

    #[test]
    fn running_jobs_come_oldest_first() {
        let running = |start_time, slot| RunningBatch { start_time, key: RunKey { slot, run: [1; 16] } };
        let keys = [running(3, 1), running(1, 9), running(2, 5)];
        let mut kv = MemoryKv::default();
        let mut txn = Txn::new(&kv);
        keys.iter().for_each(|key| key.put(&mut txn));
        let writes = txn.into_writes();
        kv.write(writes);
        assert_eq!(RunningBatch::first(&kv, 2).expect("no fault"), [keys[1], keys[2]]);
    }

    #[test]
    fn the_bytes_of_the_rows_never_change() {
        let running = RunningBatch { start_time: 2, key: KEY };
        let expected = [&[0xff, 0xff, 66][..], &[0, 0, 0, 0, 0, 0, 0, 2], &[0, 7], &[1; 16]];
        assert_eq!(running.encode(), expected.concat());
        assert_eq!(RunningBatch::decode(&running.encode()).expect("a key"), running);
        let target = [&[0, 7, 64][..], &[1; 16], &[2], &[0, 0, 0, 0, 0, 0, 0, 3]];
        assert_eq!(row_key(KEY, TARGET).u64(3).done(), target.concat());
        let job = Job { job_id: "j".into(), done: 2, ..Default::default() };
        assert_eq!(job.encode_to_vec(), [18, 1, b'j', 88, 2]);
    }
}
