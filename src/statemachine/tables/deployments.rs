//! Tables of worker deployments. Key layouts after [0xFFFF][table][namespace id 16]:
//!
//! | table           | shards | key                                  | value           |
//! |-----------------|--------|--------------------------------------|-----------------|
//! | Deployment      | system | name                                 | Deployment      |
//! | VersionMetadata | system | name, build id                       | VersionMetadata |
//! | Routing         | all    | name                                 | StoredRouting   |
//! | QueueVersions   | all    | task type u8, queue, deployment name | QueueVersions   |
//! | QueueVersions   | all    | (none)                               | empty; exists while the namespace has a Routing |
//! | Pinned          | data   | name, build id, slot u16, run 16     | empty           |

use proto::Message;
use proto::everstep::deployment::v1::{Deployment, QueueVersions, StoredRouting};
use proto::temporal::api::deployment::v1::{VersionMetadata, WorkerDeploymentVersion as Version};

use super::rows::{decode, first_row, read, read_all};
use super::{KeyWriter, RunKey, Table, id_bytes, prefix_end};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, QueueKey, Txn};

fn key(table: Table, namespace_id: &str) -> KeyWriter {
    KeyWriter::new(SHARD_WIDE, table).raw(&id_bytes(namespace_id).unwrap_or_default())
}

fn named(table: Table, namespace_id: &str, name: &str) -> Vec<u8> {
    key(table, namespace_id).raw(name.as_bytes()).done()
}

fn of_version(table: Table, namespace_id: &str, version: &Version) -> KeyWriter {
    key(table, namespace_id).text(&version.deployment_name).text(&version.build_id)
}

/// Returns the row after the one with this namespace id and name, or the table's first row.
fn next<M: Message + Default>(kv: &dyn Kv, table: Table, after: Option<(&str, &str)>) -> Result<Option<M>, Fault> {
    let all = KeyWriter::new(SHARD_WIDE, table).done();
    let from = after.map_or(all.clone(), |(id, name)| key(table, id).raw(name.as_bytes()).u8(0).done());
    first_row(kv, &from, &prefix_end(&all))?.map(|(_, value)| decode("deployment row", &value)).transpose()
}

pub fn deployment(kv: &dyn Kv, namespace_id: &str, name: &str) -> Result<Option<Deployment>, Fault> {
    read(kv, "deployment row", &named(Table::Deployment, namespace_id, name))
}

/// Returns the next deployment in the order of namespace id and name.
pub fn next_deployment(kv: &dyn Kv, after: Option<(&str, &str)>) -> Result<Option<Deployment>, Fault> {
    next(kv, Table::Deployment, after)
}

/// Counts a namespace's deployments, up to `max`.
pub fn count_deployments(kv: &dyn Kv, namespace_id: &str, max: usize) -> Result<usize, Fault> {
    let (prefix, mut count) = (key(Table::Deployment, namespace_id).done(), 0);
    kv.scan(&prefix, &prefix_end(&prefix), &mut |_, _| {
        count += 1;
        count < max
    })?;
    Ok(count)
}

pub fn put_deployment(txn: &mut Txn<'_>, row: &Deployment) {
    txn.put(named(Table::Deployment, &row.namespace_id, &row.name), row.encode_to_vec());
}

pub fn delete_deployment(txn: &mut Txn<'_>, row: &Deployment) {
    txn.delete(named(Table::Deployment, &row.namespace_id, &row.name));
}

pub fn version_metadata(kv: &dyn Kv, namespace_id: &str, version: &Version) -> Result<Option<VersionMetadata>, Fault> {
    read(kv, "version metadata row", &of_version(Table::VersionMetadata, namespace_id, version).done())
}

/// Stores a version's metadata, or deletes it if `row` is `None`.
pub fn set_version_metadata(txn: &mut Txn<'_>, namespace_id: &str, version: &Version, row: Option<&VersionMetadata>) {
    set(txn, of_version(Table::VersionMetadata, namespace_id, version).done(), row);
}

fn set(txn: &mut Txn<'_>, key: Vec<u8>, row: Option<&impl Message>) {
    match row {
        Some(row) => txn.put(key, row.encode_to_vec()),
        None => txn.delete(key),
    }
}

pub fn routing(kv: &dyn Kv, namespace_id: &str, name: &str) -> Result<Option<StoredRouting>, Fault> {
    read(kv, "routing row", &named(Table::Routing, namespace_id, name))
}

/// Returns the next routing in the order of namespace id and name.
pub fn next_routing(kv: &dyn Kv, after: Option<(&str, &str)>) -> Result<Option<StoredRouting>, Fault> {
    next(kv, Table::Routing, after)
}

/// Stores a deployment's routing, or deletes it if `row` is `None`.
pub fn set_routing(
    txn: &mut Txn<'_>,
    namespace_id: &str,
    name: &str,
    row: Option<&StoredRouting>,
) -> Result<(), Fault> {
    set(txn, named(Table::Routing, namespace_id, name), row);
    let prefix = key(Table::Routing, namespace_id).done();
    let has_any = first_row(txn, &prefix, &prefix_end(&prefix))?.is_some();
    set(txn, key(Table::QueueVersions, namespace_id).done(), has_any.then_some(&()));
    Ok(())
}

/// Returns whether a namespace has any deployment. This is a point read, which is cheaper than [`queue_versions`].
pub fn has_routing(kv: &dyn Kv, namespace_id: &str) -> Result<bool, Fault> {
    Ok(kv.get(&key(Table::QueueVersions, namespace_id).done())?.is_some())
}

fn of_queue(queue: &QueueKey) -> KeyWriter {
    key(Table::QueueVersions, &queue.namespace_id).u8(queue.task_type as u8).text(&queue.name)
}

/// Returns a row for each deployment whose workers have polled the queue.
pub fn queue_versions(kv: &dyn Kv, queue: &QueueKey) -> Result<Vec<QueueVersions>, Fault> {
    read_all(kv, "queue versions row", &of_queue(queue).done(), usize::MAX)
}

/// Returns the versions that one deployment has on a queue.
pub fn queue_versions_of(kv: &dyn Kv, queue: &QueueKey, deployment_name: &str) -> Result<Option<QueueVersions>, Fault> {
    read(kv, "queue versions row", &of_queue(queue).raw(deployment_name.as_bytes()).done())
}

/// Stores the versions that one deployment has on a queue, or deletes them if `row` is `None`.
pub fn set_queue_versions(txn: &mut Txn<'_>, queue: &QueueKey, deployment_name: &str, row: Option<&QueueVersions>) {
    set(txn, of_queue(queue).raw(deployment_name.as_bytes()).done(), row);
}

/// Adds a run to the open runs that are pinned to a version, or removes it.
pub fn set_pinned(txn: &mut Txn<'_>, namespace_id: &str, version: &Version, run: RunKey, is_pinned: bool) {
    let key = of_version(Table::Pinned, namespace_id, version).u16(run.slot).raw(&run.run).done();
    set(txn, key, is_pinned.then_some(&()));
}

/// Returns whether this shard has an open run that is pinned to the version.
pub fn has_pinned(kv: &dyn Kv, namespace_id: &str, version: &Version) -> Result<bool, Fault> {
    let prefix = of_version(Table::Pinned, namespace_id, version).done();
    Ok(first_row(kv, &prefix, &prefix_end(&prefix))?.is_some())
}
