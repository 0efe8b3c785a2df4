//! Tables of the system shard. Key layouts after [0xFFFF][table]:
//!
//! | table         | key            | value             |
//! |---------------|----------------|-------------------|
//! | Cluster       | (none)         | state::Cluster    |
//! | Node          | node id u64    | state::Node       |
//! | SlotRange     | first slot u16 | state::SlotRange  |
//! | Namespace     | id 16          | state::Namespace  |
//! | NamespaceName | name           | id 16             |
//! | QueueConfig   | namespace id 16, task type u8, name | state::QueueConfig |
//! | SystemCall    | 0, op id / 1, number u64 | state::SystemCall / op id |
//! | NamespaceHere | namespace id 16 | state::NamespaceHere, on data shards |

use proto::Message;

use super::rows::{decode, read, read_all};
use super::{KeyWriter, Table, id_bytes, id_text, prefix_end};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, QueueKey, Txn, state};

/// Number of answers kept for retries. A request is retried for up to half a minute, so this suffices for dozens per
/// second.
const CALLS_MAX: u64 = 1024;

fn key(table: Table) -> KeyWriter {
    KeyWriter::new(SHARD_WIDE, table)
}

pub fn cluster(kv: &dyn Kv) -> Result<Option<state::Cluster>, Fault> {
    read(kv, "cluster row", &key(Table::Cluster).done())
}

pub fn put_cluster(txn: &mut Txn<'_>, row: &state::Cluster) {
    txn.put(key(Table::Cluster).done(), row.encode_to_vec());
}

pub fn nodes(kv: &dyn Kv) -> Result<Vec<state::Node>, Fault> {
    read_all(kv, "node row", &key(Table::Node).done(), usize::MAX)
}

pub fn put_node(txn: &mut Txn<'_>, row: &state::Node) {
    txn.put(key(Table::Node).u64(row.node_id).done(), row.encode_to_vec());
}

pub fn node(kv: &dyn Kv, node_id: u64) -> Result<Option<state::Node>, Fault> {
    read(kv, "node row", &key(Table::Node).u64(node_id).done())
}

pub fn delete_node(txn: &mut Txn<'_>, node_id: u64) {
    txn.delete(key(Table::Node).u64(node_id).done());
}

/// Returns the slot map, by first slot.
pub fn slot_ranges(kv: &dyn Kv) -> Result<Vec<state::SlotRange>, Fault> {
    read_all(kv, "slot row", &key(Table::SlotRange).done(), usize::MAX)
}

pub fn put_slot_range(txn: &mut Txn<'_>, row: &state::SlotRange) {
    txn.put(key(Table::SlotRange).u16(row.first_slot as u16).done(), row.encode_to_vec());
}

pub fn namespace(kv: &dyn Kv, id: &str) -> Result<Option<state::Namespace>, Fault> {
    let Some(id) = id_bytes(id) else { return Ok(None) };
    read(kv, "namespace row", &key(Table::Namespace).raw(&id).done())
}

pub fn namespace_by_name(kv: &dyn Kv, name: &str) -> Result<Option<state::Namespace>, Fault> {
    let Some(id) = kv.get(&key(Table::NamespaceName).raw(name.as_bytes()).done())? else { return Ok(None) };
    let id = <[u8; 16]>::try_from(id.as_slice()).map_err(|_| Fault::corrupt("namespace name row", "wrong length"))?;
    namespace(kv, &id_text(&id))
}

/// Returns a page of namespaces ordered by name, after the name `after`.
pub fn namespaces(kv: &dyn Kv, after: Option<&str>, max: usize) -> Result<Vec<state::Namespace>, Fault> {
    let prefix = key(Table::NamespaceName).done();
    let mut from = prefix.clone();
    if let Some(after) = after {
        from.extend_from_slice(after.as_bytes());
        from.push(0);
    }
    let mut ids = Vec::new();
    kv.scan(&from, &prefix_end(&prefix), &mut |_, id| {
        ids.push(id.to_vec());
        ids.len() < max
    })?;
    let mut rows = Vec::with_capacity(ids.len());
    for id in ids {
        if let Some(bytes) = kv.get(&key(Table::Namespace).raw(&id).done())? {
            rows.push(decode("namespace row", &bytes)?);
        }
    }
    Ok(rows)
}

pub fn put_namespace(txn: &mut Txn<'_>, row: &state::Namespace) {
    let id = id_bytes(&row.id).unwrap_or_default();
    let name = row.info.as_ref().map(|info| info.name.as_str()).unwrap_or_default();
    txn.put(key(Table::NamespaceName).raw(name.as_bytes()).done(), id.to_vec());
    txn.put(key(Table::Namespace).raw(&id).done(), row.encode_to_vec());
}

/// Deletes the name of a namespace, so that it can be used again. The namespace's row stays under its id.
pub fn delete_namespace_name(txn: &mut Txn<'_>, name: &str) {
    txn.delete(key(Table::NamespaceName).raw(name.as_bytes()).done());
}

/// Deletes the row and the name of a deleted namespace.
pub fn delete_namespace(txn: &mut Txn<'_>, row: &state::Namespace) {
    let id = id_bytes(&row.id).unwrap_or_default();
    delete_namespace_name(txn, row.info.as_ref().map(|info| info.name.as_str()).unwrap_or_default());
    txn.delete(key(Table::Namespace).raw(&id).done());
}

fn here_key(namespace_id: &str) -> Vec<u8> {
    key(Table::NamespaceHere).raw(&id_bytes(namespace_id).unwrap_or_default()).done()
}

/// Returns the metadata about a namespace that this data shard stores.
pub fn namespace_here(kv: &dyn Kv, namespace_id: &str) -> Result<state::NamespaceHere, Fault> {
    Ok(read(kv, "namespace-here row", &here_key(namespace_id))?.unwrap_or_default())
}

pub fn put_namespace_here(txn: &mut Txn<'_>, namespace_id: &str, row: &state::NamespaceHere) {
    txn.put(here_key(namespace_id), row.encode_to_vec());
}

fn queue_config_key(queue: &QueueKey) -> Vec<u8> {
    key(Table::QueueConfig)
        .raw(&id_bytes(&queue.namespace_id).unwrap_or_default())
        .u8(queue.task_type as u8)
        .raw(queue.name.as_bytes())
        .done()
}

pub fn queue_config(kv: &dyn Kv, queue: &QueueKey) -> Result<Option<state::QueueConfig>, Fault> {
    read(kv, "queue config row", &queue_config_key(queue))
}

pub fn put_queue_config(txn: &mut Txn<'_>, queue: &QueueKey, row: &state::QueueConfig) {
    txn.put(queue_config_key(queue), row.encode_to_vec());
}

pub fn delete_queue_config(txn: &mut Txn<'_>, queue: &QueueKey) {
    txn.delete(queue_config_key(queue));
}

/// Returns the settings of a namespace's task queues, or of all namespaces' if there is no id, at most `max`.
pub fn queue_configs(kv: &dyn Kv, namespace_id: Option<&str>, max: usize) -> Result<Vec<state::QueueConfig>, Fault> {
    let prefix = match namespace_id {
        Some(id) => key(Table::QueueConfig).raw(&id_bytes(id).unwrap_or_default()).done(),
        None => key(Table::QueueConfig).done(),
    };
    read_all(kv, "queue config row", &prefix, max)
}

/// Returns the stored answer of the system shard op with this id, unless it is too old to be remembered.
pub fn system_call(kv: &dyn Kv, op_id: &[u8]) -> Result<Option<state::SystemCall>, Fault> {
    read(kv, "system call row", &key(Table::SystemCall).u8(0).raw(op_id).done())
}

/// Stores an op's answer for retries, and forgets the oldest answer once there are `CALLS_MAX`.
pub fn put_system_call(txn: &mut Txn<'_>, row: &state::SystemCall) -> Result<(), Fault> {
    let numbers = key(Table::SystemCall).u8(1).done();
    let mut last = None;
    txn.scan_back(&numbers, &prefix_end(&numbers), &mut |key, _| {
        last = Some(key.to_vec());
        false
    })?;
    let number = match last {
        Some(key) => key.last_chunk().map_or(0, |number| u64::from_be_bytes(*number)) + 1,
        None => 0,
    };
    let by_number = |number: u64| key(Table::SystemCall).u8(1).u64(number).done();
    if let Some(oldest) = number.checked_sub(CALLS_MAX)
        && let Some(op_id) = txn.get(&by_number(oldest))?
    {
        txn.delete(key(Table::SystemCall).u8(0).raw(&op_id).done());
        txn.delete(by_number(oldest));
    }
    txn.put(by_number(number), row.op_id.to_vec());
    txn.put(key(Table::SystemCall).u8(0).raw(&row.op_id).done(), row.encode_to_vec());
    Ok(())
}
