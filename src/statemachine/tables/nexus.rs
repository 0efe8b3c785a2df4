//! Nexus endpoints and operations. Key layouts:
//!
//! | table           | shards | key                                                   | value       |
//! |-----------------|--------|-------------------------------------------------------|-------------|
//! | Endpoint        | system | [0xFFFF][table] part u8 = 0, id 16                    | `Endpoint`  |
//! | Endpoint        | system | [0xFFFF][table] part u8 = 1, name                     | id          |
//! | Endpoint        | system | [0xFFFF][table] part u8 = 2, target namespace 16, id 16 | name      |
//! | NexusOperation  | data   | [slot][table] run 16, scheduled event id u64          | `Operation` |
//! | NexusCompletion | data   | [slot][table] run 16, scheduled event id u64          | `Completion` |

use proto::Message;
use proto::everstep::nexus::v1::{Completion, Endpoint, Operation};

use super::rows::{first_row, read, read_all};
use super::{KeyWriter, RunKey, Table, id_bytes, prefix_end};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, Txn};

const BY_ID: u8 = 0;
const BY_NAME: u8 = 1;
const BY_TARGET: u8 = 2;
/// Size at which a page of endpoints ends, so that it fits into a gRPC message.
const PAGE_BYTES_MAX: usize = 2 << 20;

fn part(part: u8) -> KeyWriter {
    KeyWriter::new(SHARD_WIDE, Table::Endpoint).u8(part)
}

fn with_id(key: KeyWriter, id: &str) -> KeyWriter {
    key.raw(&id_bytes(id).unwrap_or_default())
}

pub fn endpoint(kv: &dyn Kv, id: &str) -> Result<Option<Endpoint>, Fault> {
    read(kv, "endpoint row", &with_id(part(BY_ID), id).done())
}

pub fn endpoint_named(kv: &dyn Kv, name: &str) -> Result<Option<Endpoint>, Fault> {
    let Some(id) = kv.get(&part(BY_NAME).raw(name.as_bytes()).done())? else { return Ok(None) };
    endpoint(kv, &String::from_utf8_lossy(&id))
}

/// Returns up to `max` endpoints whose names follow `after`. A page of large endpoints ends early.
pub fn endpoints_after(kv: &dyn Kv, after: &str, max: usize) -> Result<Vec<Endpoint>, Fault> {
    let (mut from, end) = (part(BY_NAME).raw(after.as_bytes()).u8(0).done(), prefix_end(&part(BY_NAME).done()));
    let (mut page, mut bytes) = (Vec::new(), 0);
    while page.len() < max && bytes < PAGE_BYTES_MAX {
        let Some((key, id)) = first_row(kv, &from, &end)? else { break };
        let row =
            endpoint(kv, &String::from_utf8_lossy(&id))?.ok_or_else(|| Fault::corrupt("endpoint row", "missing"))?;
        bytes += row.encoded_len();
        page.push(row);
        from = KeyWriter::resume(key).u8(0).done();
    }
    Ok(page)
}

/// Counts the endpoints, up to `max`.
pub fn count_endpoints(kv: &dyn Kv, max: usize) -> Result<usize, Fault> {
    let (prefix, mut count) = (part(BY_NAME).done(), 0);
    kv.scan(&prefix, &prefix_end(&prefix), &mut |_, _| {
        count += 1;
        count < max
    })?;
    Ok(count)
}

/// Returns the name of an endpoint whose target is a task queue of this namespace.
pub fn endpoint_into(kv: &dyn Kv, namespace_id: &str) -> Result<Option<String>, Fault> {
    let prefix = with_id(part(BY_TARGET), namespace_id).done();
    Ok(first_row(kv, &prefix, &prefix_end(&prefix))?.map(|(_, name)| String::from_utf8_lossy(&name).into_owned()))
}

fn rows_of(row: &Endpoint) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    let name = row.spec.as_ref().map_or("", |spec| &spec.name).as_bytes();
    let by_target = with_id(with_id(part(BY_TARGET), &row.target_namespace_id), &row.id).done();
    [
        (with_id(part(BY_ID), &row.id).done(), row.encode_to_vec()),
        (part(BY_NAME).raw(name).done(), row.id.clone().into()),
    ]
    .into_iter()
    .chain((!row.target_namespace_id.is_empty()).then(|| (by_target, name.to_vec())))
}

pub fn put_endpoint(txn: &mut Txn<'_>, row: &Endpoint) {
    rows_of(row).for_each(|(key, value)| txn.put(key, value));
}

pub fn delete_endpoint(txn: &mut Txn<'_>, row: &Endpoint) {
    rows_of(row).for_each(|(key, _)| txn.delete(key));
}

pub fn nexus_operation(kv: &dyn Kv, key: RunKey, scheduled_event_id: i64) -> Result<Option<Operation>, Fault> {
    read(kv, "Nexus operation row", &key.in_table(Table::NexusOperation).i64(scheduled_event_id).done())
}

/// Returns a run's pending operations in the order in which they were scheduled.
pub fn nexus_operations(kv: &dyn Kv, key: RunKey) -> Result<Vec<Operation>, Fault> {
    read_all(kv, "Nexus operation row", &key.in_table(Table::NexusOperation).done(), usize::MAX)
}

pub fn put_nexus_operation(txn: &mut Txn<'_>, key: RunKey, row: &Operation) {
    txn.put(key.in_table(Table::NexusOperation).i64(row.scheduled_event_id).done(), row.encode_to_vec());
}

pub fn delete_nexus_operation(txn: &mut Txn<'_>, key: RunKey, scheduled_event_id: i64) {
    txn.delete(key.in_table(Table::NexusOperation).i64(scheduled_event_id).done());
}

pub fn nexus_completion(kv: &dyn Kv, key: RunKey, scheduled_event_id: i64) -> Result<Option<Completion>, Fault> {
    read(kv, "Nexus completion row", &key.in_table(Table::NexusCompletion).i64(scheduled_event_id).done())
}

pub fn put_nexus_completion(txn: &mut Txn<'_>, key: RunKey, scheduled_event_id: i64, row: &Completion) {
    txn.put(key.in_table(Table::NexusCompletion).i64(scheduled_event_id).done(), row.encode_to_vec());
}
