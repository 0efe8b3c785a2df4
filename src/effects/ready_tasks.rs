//! Offers ready tasks to matching: as soon as they are committed, and again from the ready table if they still wait
//! there or their queue may have a new home.

use std::time::Duration;

use proto::temporal::api::common::v1::Priority;
use statemachine::op::TaskRef;
use statemachine::tables::ReadyKey;
use statemachine::{state, Fault, Kv, QueueKey};
use tokio::sync::mpsc;
use tokio::time::{interval_at, Instant, MissedTickBehavior};

use super::LeaderContext;
use crate::matching::{Matching, Task};
use crate::storage::blocking;

const BATCH_MAX: usize = 1024;
/// Interval of scans of the ready table while it may contain rows.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum age of tasks found by a scan, ns. Younger ones are still being offered by their effect.
const AGE_MIN: i64 = 1_000_000_000;
/// Maximum numbers of queues, and of tasks per queue, in one scan. The next scan continues with the following queues.
const QUEUES_MAX: usize = 256;
const TASKS_OF_QUEUE_MAX: usize = 64;

/// Runs while this node leads the shard.
pub(super) async fn offer_ready_tasks(shard: u32, context: LeaderContext, mut arriving: mpsc::Receiver<Task>) {
    let mut table = ReadyTable::default();
    let mut home_moves = context.matching.home_moves();
    // Tasks that became ready before this node was the leader.
    scan(shard, &context, &mut table, 0);
    let mut scans = interval_at(Instant::now() + SCAN_INTERVAL, SCAN_INTERVAL);
    scans.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut batch = Vec::new();
    loop {
        tokio::select! {
            received = arriving.recv_many(&mut batch, BATCH_MAX) => {
                if received == 0 {
                    return;
                }
                table.waiting = true;
                context.matching.offer(std::mem::take(&mut batch));
            }
            _ = scans.tick(), if table.waiting => scan(shard, &context, &mut table, AGE_MIN),
            Ok(()) = home_moves.changed() => scan(shard, &context, &mut table, 0),
        }
    }
}

fn scan(shard: u32, context: &LeaderContext, table: &mut ReadyTable, age_min: i64) {
    let Some(rows) = context.router.directory.local(shard) else { return };
    let until = context.router.directory.time(shard) - age_min;
    match blocking::in_place(|| table.scan(&rows, until, &|queue| context.matching.has_room_for(queue))) {
        Ok(tasks) => offer(&context.matching, tasks),
        Err(fault) => tracing::error!(shard, %fault, "cannot read the ready tasks"),
    }
}

fn offer(matching: &Matching, tasks: Vec<Task>) {
    if !tasks.is_empty() {
        matching.offer(tasks);
    }
}

/// Progress of the scans of a shard's ready table.
#[derive(Debug, Default)]
struct ReadyTable {
    /// `false` if the table is known to be empty.
    waiting: bool,
    /// Key at which the next scan begins.
    from: Option<Vec<u8>>,
}

impl ReadyTable {
    /// Returns the first tasks of the next queues that were ready at `until`.
    fn scan(
        &mut self,
        rows: &dyn Kv,
        until: i64,
        has_room_for: &dyn Fn(&QueueKey) -> bool,
    ) -> Result<Vec<Task>, Fault> {
        let mut tasks = Vec::new();
        let from_start = self.from.is_none();
        for visited in 0..QUEUES_MAX {
            let Some((first, _)) = ReadyKey::first_of_shard(rows, self.from.as_deref())? else {
                self.from = None;
                self.waiting = !(from_start && visited == 0);
                return Ok(tasks);
            };
            if has_room_for(&first.queue) {
                let page = ReadyKey::page(rows, &first.queue, TASKS_OF_QUEUE_MAX)?;
                let old_enough = page.iter().filter(|(key, _)| key.ready_time <= until);
                tasks.extend(old_enough.map(|(key, row)| task_of_row(key, row)));
            }
            self.from = Some(first.after_queue());
        }
        self.waiting = true;
        Ok(tasks)
    }
}

pub(super) fn task_of_row(key: &ReadyKey, row: &state::ReadyTask) -> Task {
    ready_task(key.queue.clone(), key.to_task(row), !row.normal_queue.is_empty(), row.priority.as_ref())
}

/// Creates a ready task with the fairness key and weight of its priority.
pub(super) fn ready_task(queue: QueueKey, task: TaskRef, sticky: bool, priority: Option<&Priority>) -> Task {
    let task = Task::ready(queue, task, sticky);
    match priority {
        Some(priority) => task.with_fairness(priority.fairness_key.clone(), fairness_weight(priority.fairness_weight)),
        None => task,
    }
}

/// Replaces 0, which stands for the default in the API.
fn fairness_weight(weight: f32) -> f32 {
    if weight > 0.0 {
        weight
    } else {
        1.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use statemachine::tables::RunKey;
    use statemachine::{MemoryKv, TaskType, Txn};

    const NAMESPACE: &str = "32049b68-7872-4094-8e63-d0dd59896a83";

    fn store(queues: &[(&str, usize)]) -> MemoryKv {
        let mut kv = MemoryKv::default();
        let base = kv.clone();
        let mut txn = Txn::new(&base);
        for &(name, count) in queues {
            let queue = QueueKey { namespace_id: NAMESPACE.into(), task_type: TaskType::Workflow, name: name.into() };
            for at in 0..count {
                let run = RunKey { slot: 1, run: [7; 16] };
                let scheduled_event_id = at as i64;
                let (queue, lane) = (queue.clone(), String::new());
                let key = ReadyKey { queue, priority: 3, lane, ready_time: 100, run, scheduled_event_id };
                key.put(&mut txn, &state::ReadyTask::default());
            }
        }
        let writes = txn.into_writes();
        kv.write(writes);
        kv
    }

    #[test]
    fn a_scan_takes_the_first_tasks_of_every_queue() {
        let kv = store(&[("a", 100), ("bb", 2), ("c", 1)]);
        let mut table = ReadyTable::default();
        let tasks = table.scan(&kv, 100, &|_| true).expect("readable");
        let count = |name: &str| tasks.iter().filter(|task| task.queue.name == name).count();
        assert_eq!((count("a"), count("bb"), count("c")), (TASKS_OF_QUEUE_MAX, 2, 1));
        assert!(table.waiting);
        assert!(table.scan(&kv, 99, &|_| true).expect("readable").is_empty());
        assert!(table.scan(&kv, 100, &|_| false).expect("readable").is_empty());
    }

    #[test]
    fn more_queues_than_one_scan_visits_are_visited_by_the_next() {
        let names: Vec<String> = (0..QUEUES_MAX + 10).map(|at| format!("queue-{at:04}")).collect();
        let kv = store(&names.iter().map(|name| (name.as_str(), 1)).collect::<Vec<_>>());
        let mut table = ReadyTable::default();
        assert_eq!(table.scan(&kv, 100, &|_| true).expect("readable").len(), QUEUES_MAX);
        assert_eq!(table.scan(&kv, 100, &|_| true).expect("readable").len(), 10);
        assert!(table.waiting);
    }

    #[test]
    fn an_empty_table_is_not_scanned_again() {
        let mut table = ReadyTable { waiting: true, from: None };
        assert!(table.scan(&MemoryKv::default(), 100, &|_| true).expect("readable").is_empty());
        assert!(!table.waiting);
    }
}
