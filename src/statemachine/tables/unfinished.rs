//! Work that continues in a later entry. Key layouts:
//!
//! | table      | key                                   | value                               |
//! |------------|---------------------------------------|-------------------------------------|
//! | Cleanup    | [slot][table] run 16                  | state::Cleanup                      |
//! | ResetDraft | [slot][table] run 16 of the base run  | state::ResetDraft                   |
//! | Resync     | [0xFFFF][table]                       | the next key of the table `Visible` |

use proto::Message;

use super::rows::read;
use super::{KeyWriter, RunKey, Table};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, Txn, state};

pub fn cleanup(kv: &dyn Kv, key: RunKey) -> Result<Option<state::Cleanup>, Fault> {
    read(kv, "cleanup row", &key.in_table(Table::Cleanup).done())
}

pub fn put_cleanup(txn: &mut Txn<'_>, key: RunKey, row: &state::Cleanup) {
    txn.put(key.in_table(Table::Cleanup).done(), row.encode_to_vec());
}

pub fn delete_cleanup(txn: &mut Txn<'_>, key: RunKey) {
    txn.delete(key.in_table(Table::Cleanup).done());
}

pub fn reset_draft(kv: &dyn Kv, base: RunKey) -> Result<Option<state::ResetDraft>, Fault> {
    read(kv, "reset draft row", &base.in_table(Table::ResetDraft).done())
}

pub fn put_reset_draft(txn: &mut Txn<'_>, base: RunKey, row: &state::ResetDraft) {
    txn.put(base.in_table(Table::ResetDraft).done(), row.encode_to_vec());
}

pub fn delete_reset_draft(txn: &mut Txn<'_>, base: RunKey) {
    txn.delete(base.in_table(Table::ResetDraft).done());
}

fn resync_key() -> Vec<u8> {
    KeyWriter::new(SHARD_WIDE, Table::Resync).done()
}

/// Returns the key of the visibility row at which a resync continues, if one is under way.
pub fn resync_position(kv: &dyn Kv) -> Result<Option<Vec<u8>>, Fault> {
    kv.get(&resync_key())
}

pub fn put_resync_position(txn: &mut Txn<'_>, position: Vec<u8>) {
    txn.put(resync_key(), position);
}

pub fn delete_resync_position(txn: &mut Txn<'_>) {
    txn.delete(resync_key());
}
