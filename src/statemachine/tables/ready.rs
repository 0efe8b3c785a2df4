//! Ready tasks in the order in which a queue hands them out. A task is in one of two tables:
//!
//! | table | key after [0xFFFF][table] | tasks |
//! |-------|---------------------------|-------|
//! | Ready | queue, priority u8, ready time ns u64, slot u16, run 16, scheduled event id u64 | without a fairness key |
//! | Lane  | queue, priority u8, fairness key, ready time …                                 | with one |
//!
//! The queue is [namespace id 16][task type u8][length u16, name]; the value is `state::ReadyTask`. A standalone
//! activity uses its own run id, its activity id as the workflow id, and scheduled event id 0. Tasks with a fairness
//! key have their own table, so that a page can include tasks of every fairness key, however long one key's backlog is.

use proto::Message;

use super::{KeyReader, KeyWriter, RunKey, Table, id_bytes, id_text, prefix_end};
use crate::effect::{QueueKey, TaskType};
use crate::slot::SHARD_WIDE;
use crate::{Fault, Kv, Txn, op, state};

/// Maximum number of fairness keys per queue that a page considers.
const LANES_MAX: usize = 1024;
/// Maximum number of a lane's rows to step over before seeking to the next lane instead.
const PASSED_ROWS_MAX: usize = 32;

type Row = (ReadyKey, state::ReadyTask);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadyKey {
    pub queue: QueueKey,
    pub priority: u8,
    /// The fairness key, which may be empty, or another name from `concurrency::lane`.
    pub lane: String,
    pub ready_time: i64,
    pub run: RunKey,
    pub scheduled_event_id: i64,
}

impl ReadyKey {
    fn queue_prefix(table: Table, queue: &QueueKey) -> KeyWriter {
        KeyWriter::new(SHARD_WIDE, table)
            .raw(&id_bytes(&queue.namespace_id).unwrap_or_default())
            .u8(queue.task_type as u8)
            .text(&queue.name)
    }

    fn table(&self) -> Table {
        if self.lane.is_empty() { Table::Ready } else { Table::Lane }
    }

    fn lane_prefix(&self) -> KeyWriter {
        let key = Self::queue_prefix(self.table(), &self.queue).u8(self.priority);
        match self.lane.is_empty() {
            true => key,
            false => key.text(&self.lane),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        self.lane_prefix()
            .i64(self.ready_time)
            .u16(self.run.slot)
            .raw(&self.run.run)
            .i64(self.scheduled_event_id)
            .done()
    }

    pub fn decode(key: &[u8]) -> Result<Self, Fault> {
        let mut reader = KeyReader::new(key)?;
        let namespace_id = id_text(&reader.id()?);
        let task_type = TaskType::from_number(i32::from(reader.u8()?))
            .ok_or_else(|| Fault::corrupt("ready key", "unknown task type"))?;
        let queue = QueueKey { namespace_id, task_type, name: reader.text()? };
        let priority = reader.u8()?;
        let lane = if is_lane(key) { reader.text()? } else { String::new() };
        let ready_time = reader.i64()?;
        let run = RunKey { slot: reader.u16()?, run: reader.id()? };
        Ok(Self { queue, priority, lane, ready_time, run, scheduled_event_id: reader.i64()? })
    }

    /// Returns the task reference for a row.
    pub fn to_task(&self, row: &state::ReadyTask) -> op::TaskRef {
        op::TaskRef {
            namespace_id: self.queue.namespace_id.clone(),
            workflow_id: row.workflow_id.clone(),
            run_id: id_text(&self.run.run),
            task_type: self.queue.task_type as i32,
            scheduled_event_id: self.scheduled_event_id,
            stamp: row.stamp,
            enqueues: row.enqueues,
            awaits_place: row.awaits_place,
            attempt: row.attempt,
            workflow_type: row.workflow_type.clone(),
            ready_time: self.ready_time,
            priority: i32::from(self.priority),
            queue: self.queue.name.clone(),
            standalone: self.queue.task_type == TaskType::Activity && self.scheduled_event_id == 0,
            ..Default::default()
        }
    }

    /// Returns the key of a task's row if the task has this fairness key.
    pub fn of_task(task: &op::TaskRef, lane: String) -> Option<Self> {
        let task_type = TaskType::from_number(task.task_type)?;
        Some(Self {
            queue: QueueKey { namespace_id: task.namespace_id.clone(), task_type, name: task.queue.clone() },
            priority: u8::try_from(task.priority).ok()?,
            lane,
            ready_time: task.ready_time,
            run: RunKey::new(&task.namespace_id, &task.workflow_id, &task.run_id)?,
            scheduled_event_id: task.scheduled_event_id,
        })
    }

    pub fn put(&self, txn: &mut Txn<'_>, row: &state::ReadyTask) {
        txn.put(self.encode(), row.encode_to_vec());
    }

    pub fn delete(&self, txn: &mut Txn<'_>) {
        txn.delete(self.encode());
    }

    /// Returns a queue's first `max` ready tasks: by priority, then round-robin over fairness keys, then by time. A
    /// shorter page means that the queue has no more.
    pub fn page(kv: &dyn Kv, queue: &QueueKey, max: usize) -> Result<Vec<Row>, Fault> {
        let prefix = Self::queue_prefix(Table::Ready, queue).done();
        let plain = read(kv, &prefix, &prefix_end(&prefix), max)?;
        let lanes = lanes(kv, &Self::queue_prefix(Table::Lane, queue).done())?;
        if lanes.is_empty() {
            return Ok(plain);
        }
        let mut share = max.div_ceil(lanes.len() + 1);
        loop {
            let mut rows = vec![plain.clone()];
            for lane in &lanes {
                rows.push(read(kv, lane, &prefix_end(lane), share)?);
            }
            let found: usize = rows.iter().map(Vec::len).sum();
            let cut = rows.iter().skip(1).any(|lane| lane.len() == share);
            if found >= max || !cut {
                return Ok(in_turn(rows, max));
            }
            share *= 2;
        }
    }

    /// Returns at most `max` rows of this key's lane (priority and fairness key), starting at this key.
    pub fn rest_of_lane(&self, kv: &dyn Kv, max: usize) -> Result<Vec<Row>, Fault> {
        read(kv, &self.encode(), &self.after_lane(), max)
    }

    /// Returns at most `max` rows from the key `from` up to the key `to`.
    pub fn between(kv: &dyn Kv, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Row>, Fault> {
        read(kv, from, to, max)
    }

    /// Returns the first row of each lane, for at most `max` lanes from the key `from` on, and the key to continue
    /// from. A lane is a queue's tasks with one priority and fairness key. Without `queue`, lists all the shard's
    /// queues.
    pub fn first_of_lanes(
        kv: &dyn Kv,
        queue: Option<&QueueKey>,
        from: &[u8],
        max: usize,
    ) -> Result<(Vec<Row>, Option<Vec<u8>>), Fault> {
        let mut rows = Vec::new();
        for table in [Table::Lane, Table::Ready] {
            let prefix =
                queue.map_or(KeyWriter::new(SHARD_WIDE, table), |queue| Self::queue_prefix(table, queue)).done();
            let (mut from, end) = (from.max(&prefix).to_vec(), prefix_end(&prefix));
            while from < end {
                if rows.len() >= max {
                    return Ok((rows, Some(from)));
                }
                // Stepping over the rows of a short lane is much cheaper than seeking past them.
                let (before, mut passed, mut bad) = (rows.len(), 0, None);
                kv.scan(&from.clone(), &end, &mut |key, value| {
                    if key < from.as_slice() {
                        passed += 1;
                        return passed < PASSED_ROWS_MAX;
                    }
                    match decode(key, value) {
                        Ok(row) => {
                            (from, passed) = (row.0.after_lane(), 0);
                            rows.push(row);
                        }
                        Err(fault) => bad = Some(fault),
                    }
                    bad.is_none() && rows.len() < max
                })?;
                bad.map_or(Ok(()), Err)?;
                if rows.len() == before {
                    break;
                }
            }
        }
        Ok((rows, None))
    }

    fn after_lane(&self) -> Vec<u8> {
        prefix_end(&self.lane_prefix().done())
    }

    /// Returns the first row of the shard at or after the key `from`, queue by queue. A queue with fairness keys comes
    /// up once per table.
    pub fn first_of_shard(kv: &dyn Kv, from: Option<&[u8]>) -> Result<Option<Row>, Fault> {
        for table in [Table::Lane, Table::Ready] {
            let prefix = KeyWriter::new(SHARD_WIDE, table).done();
            let start = from.filter(|from| *from > prefix.as_slice()).unwrap_or(&prefix);
            if let Some(row) = read(kv, start, &prefix_end(&prefix), 1)?.pop() {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Returns a key that sorts after all rows of the queue in this table, and before the rows of the next queue.
    pub fn after_queue(&self) -> Vec<u8> {
        prefix_end(&Self::queue_prefix(self.table(), &self.queue).done())
    }

    /// Visits the priority and ready time of each row of a queue without decoding the values, until `visit` returns
    /// `false`.
    pub fn count(kv: &dyn Kv, queue: &QueueKey, visit: &mut dyn FnMut(u8, i64) -> bool) -> Result<(), Fault> {
        let mut bad = None;
        for table in [Table::Ready, Table::Lane] {
            let prefix = Self::queue_prefix(table, queue).done();
            kv.scan(&prefix, &prefix_end(&prefix), &mut |key, _| match Self::decode(key) {
                Ok(key) => visit(key.priority, key.ready_time),
                Err(fault) => {
                    bad = Some(fault);
                    false
                }
            })?;
        }
        bad.map_or(Ok(()), Err)
    }

    /// Visits the namespace id of every row of the shard.
    pub fn count_all(kv: &dyn Kv, visit: &mut dyn FnMut([u8; 16])) -> Result<(), Fault> {
        for table in [Table::Ready, Table::Lane] {
            let prefix = KeyWriter::new(SHARD_WIDE, table).done();
            kv.scan(&prefix, &prefix_end(&prefix), &mut |key, _| {
                KeyReader::new(key).and_then(|mut key| key.id()).map(&mut *visit).is_ok()
            })?;
        }
        Ok(())
    }
}

fn is_lane(key: &[u8]) -> bool {
    key.get(2) == Some(&(Table::Lane as u8))
}

fn decode(key: &[u8], value: &[u8]) -> Result<Row, Fault> {
    Ok((ReadyKey::decode(key)?, super::rows::decode("ready row", value)?))
}

fn read(kv: &dyn Kv, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Row>, Fault> {
    let mut rows = Vec::new();
    let mut bad = None;
    kv.scan(from, to, &mut |key, value| {
        match decode(key, value) {
            Ok(row) => rows.push(row),
            Err(fault) => bad = Some(fault),
        }
        bad.is_none() && rows.len() < max
    })?;
    bad.map_or(Ok(rows), Err)
}

/// Returns the key prefix of each fairness key of a queue, by priority, at most [`LANES_MAX`].
fn lanes(kv: &dyn Kv, queue: &[u8]) -> Result<Vec<Vec<u8>>, Fault> {
    let (mut from, end) = (queue.to_vec(), prefix_end(queue));
    let mut found = Vec::new();
    while found.len() < LANES_MAX {
        let mut first = None;
        kv.scan(&from, &end, &mut |key, _| {
            first = Some(key.to_vec());
            false
        })?;
        let Some(key) = first else { break };
        let decoded = ReadyKey::decode(&key)?;
        let lane = KeyWriter::resume(queue.to_vec()).u8(decoded.priority).text(&decoded.lane).done();
        from = prefix_end(&lane);
        found.push(lane);
    }
    Ok(found)
}

/// Sorts by priority, then takes the first row of each fairness key, then the second of each, and so on.
fn in_turn(lanes: Vec<Vec<Row>>, max: usize) -> Vec<Row> {
    let mut rows = Vec::new();
    for lane in lanes {
        let mut turn = (0, 0);
        for row in lane {
            turn = if row.0.priority == turn.0 { (turn.0, turn.1 + 1) } else { (row.0.priority, 0) };
            rows.push((turn, row));
        }
    }
    rows.sort_by_key(|(turn, row)| (*turn, row.0.ready_time));
    rows.into_iter().map(|(_, row)| row).take(max).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryKv;

    fn queue(name: &str) -> QueueKey {
        let namespace_id = "32049b68-7872-4094-8e63-d0dd59896a83".into();
        QueueKey { namespace_id, task_type: TaskType::Activity, name: name.into() }
    }

    fn key(name: &str, lane: &str, priority: u8, time: i64) -> ReadyKey {
        ReadyKey {
            queue: queue(name),
            priority,
            lane: lane.into(),
            ready_time: time,
            run: RunKey { slot: 7, run: [9; 16] },
            scheduled_event_id: 5,
        }
    }

    fn store(keys: &[ReadyKey]) -> MemoryKv {
        let empty = MemoryKv::default();
        let mut txn = Txn::new(&empty);
        keys.iter().for_each(|key| key.put(&mut txn, &state::ReadyTask::default()));
        let mut kv = MemoryKv::default();
        kv.write(txn.into_writes());
        kv
    }

    fn times(rows: &[Row]) -> Vec<i64> {
        rows.iter().map(|(key, _)| key.ready_time).collect()
    }

    #[test]
    fn keys_survive_a_round_trip_and_keep_their_bytes() {
        for key in [key("q", "", 3, 10), key("q", "tenant", 1, 10)] {
            assert_eq!(ReadyKey::decode(&key.encode()).expect("a key"), key);
        }
        let lane = key("q", "t", 3, 10).encode();
        assert_eq!(&lane[..3], [0xff, 0xff, 31]);
        assert_eq!(&lane[20..26], [0, 1, b'q', 3, 0, 1], "queue, priority, lane");
    }

    #[test]
    fn every_fairness_key_has_its_share_of_a_page() {
        let mut keys: Vec<_> = (0..100).map(|time| key("q", "many", 3, time)).collect();
        keys.extend((100..103).map(|time| key("q", "few", 3, time)));
        keys.extend([key("q", "", 3, 200), key("q", "late", 4, 1), key("q", "soon", 1, 300), key("qq", "", 1, 0)]);
        let kv = store(&keys);
        let page = ReadyKey::page(&kv, &queue("q"), 6).expect("a page");
        assert_eq!(times(&page), [300, 0, 100, 200, 1, 101], "the first of every fairness key, then the second");
        assert_eq!(ReadyKey::page(&kv, &queue("q"), 1000).expect("a page").len(), 106);
        let mut counted = 0;
        let count = &mut |_, _| {
            counted += 1;
            true
        };
        ReadyKey::count(&kv, &queue("q"), count).expect("readable");
        assert_eq!(counted, 106);
    }

    #[test]
    fn lanes_are_listed_and_read_one_by_one() {
        let lanes = [("q", "a", 3), ("q", "ab", 3), ("q", "a", 4), ("r", "a", 3), ("q", "", 1), ("q", "", 3)];
        let of_lane = |(at, (name, lane, priority)): (i64, _)| {
            (0..3_i64).map(move |time| key(name, lane, priority, 10 * at + time))
        };
        let keys: Vec<_> = (0..).zip(lanes).flat_map(of_lane).collect();
        let kv = store(&keys);
        let listed = |queue: Option<&QueueKey>, max| {
            let (mut from, mut found) = (Some(Vec::new()), Vec::new());
            while let Some(at) = from {
                let (rows, next) = ReadyKey::first_of_lanes(&kv, queue, &at, max).expect("readable");
                found.extend(times(&rows));
                from = next;
            }
            found
        };
        for max in [1, 2, 100] {
            assert_eq!(listed(None, max), [0, 10, 20, 30, 40, 50]);
            assert_eq!(listed(Some(&queue("q")), max), [0, 10, 20, 40, 50]);
        }
        let long: Vec<_> = (0..100).map(|time| key("q", ["a", "b"][time as usize / 50], 3, time)).collect();
        assert_eq!(times(&ReadyKey::first_of_lanes(&store(&long), None, &[], 9).expect("readable").0), [0, 50]);
        for at in [0, 12] {
            let first = keys[at].ready_time;
            assert_eq!(times(&keys[at + 1].rest_of_lane(&kv, 5).expect("readable")), [first + 1, first + 2]);
            assert_eq!(times(&keys[at].rest_of_lane(&kv, 1).expect("readable")), [first]);
        }
    }

    #[test]
    fn the_queues_of_a_shard_are_listed_in_order() {
        let kv = store(&[key("a", "", 3, 1), key("a", "x", 3, 1), key("b", "", 3, 1), key("bb", "y", 1, 1)]);
        let (mut from, mut names) = (None, Vec::new());
        while let Some((first, _)) = ReadyKey::first_of_shard(&kv, from.as_deref()).expect("readable") {
            from = Some(first.after_queue());
            names.push(first.queue.name);
        }
        assert_eq!(names, ["a", "bb", "a", "b"], "those with fairness keys first");
    }
}
