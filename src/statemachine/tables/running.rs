//! The number of a shard's running activities that have started under format 3's concurrency limit.
//!
//! The key is `[0xFFFF][RunningTasks][namespace id 16][task queue name]`, and the value is a u64. A count of zero has
//! no row.
//!
//! A count cannot be divided, so a split gives it to the first child, and the others' counts wrap below zero. Only the
//! wrapping sum over all shards has a meaning.

use super::{KeyWriter, Table, id_bytes};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, Txn};

fn key(namespace_id: &str, queue: &str) -> Vec<u8> {
    let namespace = id_bytes(namespace_id).unwrap_or_default();
    KeyWriter::new(SHARD_WIDE, Table::RunningTasks).raw(&namespace).raw(queue.as_bytes()).done()
}

pub fn running_tasks(kv: &dyn Kv, namespace_id: &str, queue: &str) -> Result<u64, Fault> {
    let Some(value) = kv.get(&key(namespace_id, queue))? else { return Ok(0) };
    let bytes = value.as_slice().try_into().map_err(|_| Fault::corrupt("running tasks row", "wrong length"))?;
    Ok(u64::from_be_bytes(bytes))
}

pub fn put_running_tasks(txn: &mut Txn<'_>, namespace_id: &str, queue: &str, count: u64) {
    match count {
        0 => txn.delete(key(namespace_id, queue)),
        _ => txn.put(key(namespace_id, queue), count.to_be_bytes().to_vec()),
    }
}
