//! Completion callbacks. The key is [slot][table] run 16, number u64, and the value a `state::Callback`.

use proto::Message;

use super::rows::{read, read_all};
use super::{RunKey, Table};
use crate::{Fault, Kv, Txn, state};

pub fn callback(kv: &dyn Kv, key: RunKey, number: u64) -> Result<Option<state::Callback>, Fault> {
    read(kv, "callback row", &key.in_table(Table::Callback).u64(number).done())
}

/// Returns the callbacks of a run in the order they were attached.
pub fn callbacks(kv: &dyn Kv, key: RunKey) -> Result<Vec<state::Callback>, Fault> {
    read_all(kv, "callback row", &key.in_table(Table::Callback).done(), usize::MAX)
}

pub fn put_callback(txn: &mut Txn<'_>, key: RunKey, row: &state::Callback) {
    txn.put(key.in_table(Table::Callback).u64(row.number).done(), row.encode_to_vec());
}

pub fn delete_callback(txn: &mut Txn<'_>, key: RunKey, number: u64) {
    txn.delete(key.in_table(Table::Callback).u64(number).done());
}
