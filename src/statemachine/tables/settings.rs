//! Live settings. Key layouts after [0xFFFF][table]:
//!
//! | table     | key                                     | value               |
//! |-----------|-----------------------------------------|---------------------|
//! | Settings  | (none), in the system shard             | settings::Settings  |
//! | Overrides | [namespace id], or none for the cluster | settings::Overrides |

use proto::Message;
use proto::everstep::settings::v1::{Overrides, Settings};

use super::{KeyWriter, Table, read};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, Txn};

pub fn settings(kv: &dyn Kv) -> Result<Settings, Fault> {
    Ok(read(kv, "settings row", &KeyWriter::new(SHARD_WIDE, Table::Settings).done())?.unwrap_or_default())
}

pub fn put_settings(txn: &mut Txn<'_>, row: &Settings) {
    txn.put(KeyWriter::new(SHARD_WIDE, Table::Settings).done(), row.encode_to_vec());
}

fn key(namespace_id: &str) -> Vec<u8> {
    KeyWriter::new(SHARD_WIDE, Table::Overrides).raw(namespace_id.as_bytes()).done()
}

pub fn overrides(kv: &dyn Kv, namespace_id: &str) -> Result<Overrides, Fault> {
    Ok(read(kv, "overrides row", &key(namespace_id))?.unwrap_or_default())
}

pub fn put_overrides(txn: &mut Txn<'_>, namespace_id: &str, row: &Overrides) {
    txn.put(key(namespace_id), row.encode_to_vec());
}
