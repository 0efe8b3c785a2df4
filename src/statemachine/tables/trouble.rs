//! A data shard's watched tasks and notices. Key layouts after [0xFFFF][table][namespace id 16], before [slot u16][run 16][number u64]:
//!
//! | table   | key                                                      | number             | value           |
//! |---------|----------------------------------------------------------|--------------------|-----------------|
//! | Watched | worker u64, task type u8, is lost u8, queue, started u64 | the task's event   | op::WatchedTask |
//! | Notice  | hook, due u64                                            | the trouble's kind | trouble::Notice |
//!
//! The rows whose keys differ only from the time on are a *group*: a worker's tasks of a queue, or a hook's notices.

use proto::Message;
use proto::everstep::trouble::v1::Notice;

use super::{KeyWriter, RunKey, Table, id_bytes, prefix_end, read};
use crate::op::WatchedTask;
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv};

/// The length of a key's time, run and number.
const ROW_BYTES: usize = 8 + 26;

fn of_namespace(table: Table, namespace_id: &str) -> KeyWriter {
    KeyWriter::new(SHARD_WIDE, table).raw(&id_bytes(namespace_id).unwrap_or_default())
}

fn row_key(group: KeyWriter, time: i64, run: RunKey, number: i64) -> Vec<u8> {
    group.i64(time).u16(run.slot).raw(&run.run).i64(number).done()
}

pub fn watched_key(row: &WatchedTask) -> Option<Vec<u8>> {
    let (task, worker) = (row.task.as_ref()?, row.worker?);
    let group = of_namespace(Table::Watched, &task.namespace_id).u64(worker.id).u8(task.task_type as u8);
    let run = RunKey::new(&task.namespace_id, &task.workflow_id, &task.run_id)?;
    Some(row_key(group.u8(row.is_lost.into()).text(&task.queue), task.started_time, run, task.scheduled_event_id))
}

/// Returns the group of a hook's notices.
pub fn notices_of(namespace_id: &str, hook: &str) -> Vec<u8> {
    of_namespace(Table::Notice, namespace_id).text(hook).done()
}

pub fn notice_key(row: &Notice) -> Option<Vec<u8>> {
    let run = RunKey::new(&row.namespace_id, &row.workflow_id, &row.run_id)?;
    Some(row_key(KeyWriter::resume(notices_of(&row.namespace_id, &row.hook)), row.due, run, row.trouble.into()))
}

pub fn notice(kv: &dyn Kv, key: &[u8]) -> Result<Option<Notice>, Fault> {
    read(kv, "notice row", key)
}

/// Returns each group of one of these tables, with its oldest row.
pub fn groups<M: Message + Default>(kv: &dyn Kv, table: Table) -> Result<Vec<(Vec<u8>, M)>, Fault> {
    let (mut from, mut found) = (KeyWriter::new(SHARD_WIDE, table).done(), Vec::new());
    let end = prefix_end(&from);
    while let Some((mut group, row)) = rows(kv, &from, &end, 1)?.pop() {
        group.truncate(group.len().checked_sub(ROW_BYTES).ok_or_else(|| Fault::corrupt("key", "too short"))?);
        from = prefix_end(&group);
        found.push((group, row));
    }
    Ok(found)
}

/// Returns the oldest rows of a group whose times are before `until`, with their keys.
pub fn rows_of_group<M: Message + Default>(
    kv: &dyn Kv,
    group: &[u8],
    until: i64,
    max: usize,
) -> Result<Vec<(Vec<u8>, M)>, Fault> {
    rows(kv, group, &KeyWriter::resume(group.to_vec()).i64(until).done(), max)
}

fn rows<M: Message + Default>(kv: &dyn Kv, from: &[u8], to: &[u8], max: usize) -> Result<Vec<(Vec<u8>, M)>, Fault> {
    let mut found = Vec::new();
    kv.scan(from, to, &mut |key, value| {
        found.push(super::decode("watched task or notice", value).map(|row| (key.to_vec(), row)));
        found.len() < max
    })?;
    found.into_iter().collect()
}
