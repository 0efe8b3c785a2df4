//! Quarantine. Key layouts after [0xFFFF][table]:
//!
//! | table        | key                                                   | value                  |
//! |--------------|-------------------------------------------------------|------------------------|
//! | Quarantine   | (none)                                                | quarantine::Totals     |
//! | Quarantine   | kind u8, namespace id 16, id                          | quarantine::Quarantine |
//! | Parked       | number u64 of the quarantine, shelf u8, the row's key | the row's value        |
//! | RefusedEntry | index u64                                             | quarantine::Refusal    |
//!
//! A parked message has no original key; its arrival time (i64) and its number (u64) take that place.

use proto::Message;
use proto::everstep::quarantine::v1::{Quarantine, Refusal, Subject, Totals};

use super::rows::{decode, first_row, read};
use super::{KeyWriter, Table, id_bytes, prefix_end};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, Txn};

/// Kinds of parked rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Shelf {
    /// Rows that make the leader act: ready tasks, ready callbacks, a running batch operation.
    Work = 0,
    Deadlines = 1,
    Messages = 2,
}

fn totals_key() -> Vec<u8> {
    KeyWriter::new(SHARD_WIDE, Table::Quarantine).done()
}

pub fn quarantine_totals(kv: &dyn Kv) -> Result<Totals, Fault> {
    Ok(read(kv, "quarantine totals row", &totals_key())?.unwrap_or_default())
}

pub fn put_quarantine_totals(txn: &mut Txn<'_>, totals: &Totals) {
    txn.put(totals_key(), totals.encode_to_vec());
}

fn quarantine_key(subject: &Subject) -> Vec<u8> {
    KeyWriter::new(SHARD_WIDE, Table::Quarantine)
        .u8(subject.kind() as u8)
        .raw(&id_bytes(&subject.namespace_id).unwrap_or_default())
        .raw(subject.id.as_bytes())
        .done()
}

/// Returns the key prefix of a namespace's quarantined workflows.
pub fn quarantined_workflows(namespace_id: &str) -> Vec<u8> {
    quarantine_key(&Subject { namespace_id: namespace_id.into(), ..Default::default() })
}

pub fn quarantine(kv: &dyn Kv, subject: &Subject) -> Result<Option<Quarantine>, Fault> {
    read(kv, "quarantine row", &quarantine_key(subject))
}

/// Returns up to `max` of the shard's quarantines, starting after the subject `after`.
pub fn quarantines(kv: &dyn Kv, after: Option<&Subject>, max: usize) -> Result<Vec<Quarantine>, Fault> {
    let from = KeyWriter::resume(after.map_or_else(totals_key, quarantine_key)).u8(0).done();
    let mut rows = Vec::new();
    kv.scan(&from, &prefix_end(&totals_key()), &mut |_, value| {
        rows.push(decode("quarantine row", value));
        rows.len() < max
    })?;
    rows.into_iter().collect()
}

pub fn put_quarantine(txn: &mut Txn<'_>, row: &Quarantine) {
    txn.put(quarantine_key(&row.subject.clone().unwrap_or_default()), row.encode_to_vec());
}

pub fn delete_quarantine(txn: &mut Txn<'_>, subject: &Subject) {
    txn.delete(quarantine_key(subject));
}

/// Returns the key prefix of one kind of parked rows in the quarantine with this number.
pub fn shelf_key(number: u64, shelf: Shelf) -> Vec<u8> {
    KeyWriter::new(SHARD_WIDE, Table::Parked).u64(number).u8(shelf as u8).done()
}

pub fn put_parked(txn: &mut Txn<'_>, number: u64, shelf: Shelf, key: &[u8], value: Vec<u8>) {
    txn.put([&shelf_key(number, shelf), key].concat(), value);
}

fn refused_entries() -> KeyWriter {
    KeyWriter::new(SHARD_WIDE, Table::RefusedEntry)
}

/// Returns the refusal of the log entry with this index, if it was refused and is still remembered.
pub fn refused_entry(kv: &dyn Kv, index: u64) -> Result<Option<Refusal>, Fault> {
    read(kv, "refused entry row", &refused_entries().u64(index).done())
}

pub fn put_refused_entry(txn: &mut Txn<'_>, refusal: &Refusal) {
    txn.put(refused_entries().u64(refusal.index).done(), refusal.encode_to_vec());
}

pub fn delete_oldest_refused_entry(txn: &mut Txn<'_>) -> Result<(), Fault> {
    let prefix = refused_entries().done();
    if let Some((key, _)) = first_row(txn, &prefix, &prefix_end(&prefix))? {
        txn.delete(key);
    }
    Ok(())
}
