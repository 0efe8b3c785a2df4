//! API keys, on the system shard: [0xFFFF][ApiKey] id, with a key::Key.

use proto::Message;
use proto::everstep::key::v1::Key;

use super::rows::{read, read_all};
use super::{KeyWriter, Table};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, Txn};

fn key(id: &str) -> Vec<u8> {
    KeyWriter::new(SHARD_WIDE, Table::ApiKey).raw(id.as_bytes()).done()
}

pub fn api_key(kv: &dyn Kv, id: &str) -> Result<Option<Key>, Fault> {
    read(kv, "API key row", &key(id))
}

/// Returns the API keys by id, at most `max`.
pub fn api_keys(kv: &dyn Kv, max: usize) -> Result<Vec<Key>, Fault> {
    read_all(kv, "API key row", &key(""), max)
}

pub fn put_api_key(txn: &mut Txn<'_>, row: &Key) {
    txn.put(key(&row.id), row.encode_to_vec());
}

pub fn delete_api_key(txn: &mut Txn<'_>, id: &str) {
    txn.delete(key(id));
}
