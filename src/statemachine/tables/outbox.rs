//! Messages to other shards, and a record of the messages from other shards that were applied. Key layouts after
//! [0xFFFF][table]:
//!
//! | table  | key                     | value                                  |
//! |--------|-------------------------|----------------------------------------|
//! | Outbox | (none)                  | the last id given out, u64             |
//! | Outbox | id u64                  | state::Outbox                          |
//! | Inbox  | from shard u32          | ids below this are all applied, u64    |
//! | Inbox  | from shard u32, id u64  | empty: applied                         |

use proto::Message;

use super::rows::{decode, read};
use super::{KeyReader, KeyWriter, Table, prefix_end};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, Txn, state};

fn outbox_key(id: u64) -> Vec<u8> {
    KeyWriter::new(SHARD_WIDE, Table::Outbox).u64(id).done()
}

fn inbox_key(from_shard: u32) -> KeyWriter {
    KeyWriter::new(SHARD_WIDE, Table::Inbox).raw(&from_shard.to_be_bytes())
}

pub(super) fn number(kv: &dyn Kv, key: &[u8]) -> Result<u64, Fault> {
    let Some(bytes) = kv.get(key)? else { return Ok(0) };
    let bytes = <[u8; 8]>::try_from(bytes.as_slice()).map_err(|_| Fault::corrupt("counter row", "wrong length"))?;
    Ok(u64::from_be_bytes(bytes))
}

pub fn last_outbox_id(kv: &dyn Kv) -> Result<u64, Fault> {
    number(kv, &KeyWriter::new(SHARD_WIDE, Table::Outbox).done())
}

/// Returns a new id for a message of this shard. Ids only grow, and the new one is at least `least`.
pub fn next_outbox_id(txn: &mut Txn<'_>, least: u64) -> Result<u64, Fault> {
    let key = KeyWriter::new(SHARD_WIDE, Table::Outbox).done();
    let id = least.max(number(txn, &key)? + 1);
    txn.put(key, id.to_be_bytes().to_vec());
    Ok(id)
}

pub fn outbox(kv: &dyn Kv, id: u64) -> Result<Option<state::Outbox>, Fault> {
    read(kv, "outbox row", &outbox_key(id))
}

pub fn put_outbox(txn: &mut Txn<'_>, row: &state::Outbox) {
    txn.put(outbox_key(row.id), row.encode_to_vec());
}

pub fn delete_outbox(txn: &mut Txn<'_>, id: u64) {
    txn.delete(outbox_key(id));
}

/// Returns the undelivered messages with ids above `after`, oldest first, at most `max`.
pub fn outbox_after(kv: &dyn Kv, after: u64, max: usize) -> Result<Vec<state::Outbox>, Fault> {
    let to = prefix_end(&KeyWriter::new(SHARD_WIDE, Table::Outbox).done());
    let mut rows = Vec::new();
    let mut bad = None;
    kv.scan(&outbox_key(after.saturating_add(1)), &to, &mut |_, value| {
        match decode("outbox row", value) {
            Ok(row) => rows.push(row),
            Err(fault) => bad = Some(fault),
        }
        bad.is_none() && rows.len() < max
    })?;
    bad.map_or(Ok(rows), Err)
}

/// Returns the smallest id of an undelivered message, or 0 if there is none. All messages before it are applied at
/// their targets.
pub fn outbox_floor(kv: &dyn Kv) -> Result<u64, Fault> {
    let to = prefix_end(&KeyWriter::new(SHARD_WIDE, Table::Outbox).done());
    let mut first = None;
    kv.scan(&outbox_key(0), &to, &mut |key, _| {
        first = Some(KeyReader::new(key).and_then(|mut reader| reader.u64()));
        false
    })?;
    first.unwrap_or(Ok(0))
}

/// Returns whether a message from another shard was applied here.
pub fn is_delivered(kv: &dyn Kv, from_shard: u32, id: u64) -> Result<bool, Fault> {
    Ok(id < number(kv, &inbox_key(from_shard).done())? || kv.get(&inbox_key(from_shard).u64(id).done())?.is_some())
}

pub fn put_delivered(txn: &mut Txn<'_>, from_shard: u32, id: u64) {
    txn.put(inbox_key(from_shard).u64(id).done(), Vec::new());
}

/// Raises a source shard's inbox floor, the watermark below which all messages count as applied, and deletes the inbox
/// rows below it. The floor rises less if that would delete more than `max` rows.
pub fn raise_floor(txn: &mut Txn<'_>, from_shard: u32, mut floor: u64, max: usize) -> Result<(), Fault> {
    let key = inbox_key(from_shard).done();
    let before = number(txn, &key)?;
    if floor <= before {
        return Ok(());
    }
    let mut keys = Vec::new();
    txn.scan(&inbox_key(from_shard).u64(before).done(), &inbox_key(from_shard).u64(floor).done(), &mut |key, _| {
        if keys.len() == max {
            floor = key.last_chunk().map_or(floor, |id| u64::from_be_bytes(*id));
            return false;
        }
        keys.push(key.to_vec());
        true
    })?;
    for key in keys {
        txn.delete(key);
    }
    txn.put(key, floor.to_be_bytes().to_vec());
    Ok(())
}
