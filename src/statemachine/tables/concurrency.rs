//! A data shard's rows for concurrency limits. Key layouts after [0xFFFF][table][namespace id 16][task type u8][queue]:
//!
//! | table       | key                                                            | value                  |
//! |-------------|----------------------------------------------------------------|------------------------|
//! | Fence       | (none)                                                         | concurrency::Fence     |
//! | Holder      | workflow type, key, slot u16, run 16, activity's event id u64  | concurrency::Execution |
//! | HolderCount | workflow type; or workflow type, key                           | u64; zero has no row   |

use std::ops::RangeInclusive;

use proto::Message;
use proto::everstep::concurrency::v1::{Execution, Fence, HeldPlace};

use super::outbox::number;
use super::{KeyReader, KeyWriter, RunKey, Table, id_bytes, id_text, prefix_end, read, read_all};
use crate::concurrency::queue_of;
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, QueueKey, Txn, split};

fn queue_prefix(table: Table, queue: &QueueKey) -> KeyWriter {
    let namespace = id_bytes(&queue.namespace_id).unwrap_or_default();
    KeyWriter::new(SHARD_WIDE, table).raw(&namespace).u8(queue.task_type as u8).text(&queue.name)
}

fn prefix(table: Table, queue: &QueueKey, workflow_type: &str, key: Option<&str>) -> KeyWriter {
    key.into_iter().fold(queue_prefix(table, queue).text(workflow_type), KeyWriter::text)
}

pub fn fence(kv: &dyn Kv, queue: &QueueKey) -> Result<Option<Fence>, Fault> {
    read(kv, "fence row", &queue_prefix(Table::Fence, queue).done())
}

pub fn fences(kv: &dyn Kv) -> Result<Vec<Fence>, Fault> {
    read_all(kv, "fence row", &KeyWriter::new(SHARD_WIDE, Table::Fence).done(), usize::MAX)
}

/// Stores a fence, or deletes it if nothing is limited.
pub fn put_fence(txn: &mut Txn<'_>, queue: &QueueKey, row: &Fence) {
    let key = queue_prefix(Table::Fence, queue).done();
    match row.workflow_types.is_empty() {
        true => txn.delete(key),
        false => txn.put(key, row.encode_to_vec()),
    }
}

/// Returns the number of holders of one key, or of all keys.
pub fn holder_count(kv: &dyn Kv, queue: &QueueKey, workflow_type: &str, key: Option<&str>) -> Result<u64, Fault> {
    number(kv, &prefix(Table::HolderCount, queue, workflow_type, key).done())
}

/// Returns at most `max` holders of one key, or of all keys.
pub fn holders(
    kv: &dyn Kv,
    queue: &QueueKey,
    workflow_type: &str,
    key: Option<&str>,
    max: usize,
) -> Result<Vec<Execution>, Fault> {
    read_all(kv, "holder row", &prefix(Table::Holder, queue, workflow_type, key).done(), max)
}

#[derive(Debug, Clone, PartialEq)]
pub struct HolderKey {
    pub namespace_id: String,
    pub place: HeldPlace,
    pub run: RunKey,
    pub scheduled_event_id: i64,
}

impl HolderKey {
    pub fn queue(&self) -> QueueKey {
        queue_of(&self.namespace_id, &self.place.task_queue, &self.place.workflow_type)
    }

    fn encode(&self) -> Vec<u8> {
        let of_key = prefix(Table::Holder, &self.queue(), &self.place.workflow_type, Some(&self.place.key));
        of_key.u16(self.run.slot).raw(&self.run.run).i64(self.scheduled_event_id).done()
    }

    pub fn decode(key: &[u8]) -> Result<Self, Fault> {
        let mut reader = KeyReader::new(key)?;
        let (namespace_id, _task_type) = (id_text(&reader.id()?), reader.u8()?);
        let place = HeldPlace { task_queue: reader.text()?, workflow_type: reader.text()?, key: reader.text()? };
        let run = RunKey { slot: reader.u16()?, run: reader.id()? };
        Ok(Self { namespace_id, place, run, scheduled_event_id: reader.i64()? })
    }

    pub fn put(&self, txn: &mut Txn<'_>, row: &Execution) -> Result<(), Fault> {
        txn.put(self.encode(), row.encode_to_vec());
        self.count(txn, 1)
    }

    pub fn delete(&self, txn: &mut Txn<'_>) -> Result<(), Fault> {
        txn.delete(self.encode());
        self.count(txn, -1)
    }

    fn count(&self, txn: &mut Txn<'_>, change: i64) -> Result<(), Fault> {
        for key in [None, Some(self.place.key.as_str())] {
            let key = prefix(Table::HolderCount, &self.queue(), &self.place.workflow_type, key).done();
            match number(txn, &key)?.saturating_add_signed(change) {
                0 => txn.delete(key),
                count => txn.put(key, count.to_be_bytes().to_vec()),
            }
        }
        Ok(())
    }
}

/// Takes the holders that a split gives to other children out of the counts.
pub fn uncount_foreign_holders(txn: &mut Txn<'_>, slots: &RangeInclusive<u16>) -> Result<(), Fault> {
    let (table, mut foreign) = (KeyWriter::new(SHARD_WIDE, Table::Holder).done(), Vec::new());
    txn.scan(&table, &prefix_end(&table), &mut |key, _| {
        foreign.extend(split::is_foreign(slots, key).then(|| key.to_vec()));
        true
    })?;
    foreign.iter().try_for_each(|key| HolderKey::decode(key)?.count(txn, -1))
}
