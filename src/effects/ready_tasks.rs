//! Offers a shard's ready tasks to matching.
//!
//! Each task is offered as soon as its entry is applied. That offer may be lost, and a queue's home forgets its backlog
//! when it moves. So the leader also scans the ready table periodically, and quickly after a leader change. A scan
//! offers only the first task of each lane, which is enough for the home to pull the rest.

use std::time::Duration;

use everstep_base::blocking;
use everstep_matching::{HomeMoves, Task};
use proto::temporal::api::common::v1::Priority;
use statemachine::concurrency::lane;
use statemachine::op::TaskRef;
use statemachine::tables::ReadyKey;
use statemachine::{Fault, Kv, QueueKey, state};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::LeaderContext;

const BATCH_MAX: usize = 1024;
/// Interval of scans of the ready table while it may contain rows.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between scans of the ready table after a leader change, until every lane has been offered again.
const SHORT_SCAN_INTERVAL: Duration = Duration::from_millis(20);
/// A periodic scan offers only tasks that have been ready for this long, ns. A younger task's first offer may still be
/// in transit.
const AGE_MIN: i64 = 1_000_000_000;
/// Maximum number of lanes in one scan. The next scan continues with the following ones.
const LANES_MAX: usize = 512;
const STICKY_TASKS_MAX: usize = 64;

/// Offers new ready tasks, and scans the ready table for old ones. Runs while this node leads the shard.
pub(super) async fn offer_ready_tasks(shard: u32, context: &LeaderContext, arriving: &mut mpsc::Receiver<Task>) {
    let mut table = ReadyTable::anew();
    let mut home_moves = context.matching.home_moves();
    // The moves after which all lanes have been offered anew; `None` until this leader has done so for the first time.
    let mut handled: Option<HomeMoves> = None;
    let mut moves = home_moves.borrow_and_update().clone();
    let mut next_scan = std::pin::pin!(sleep(Duration::ZERO));
    let mut batch = Vec::new();
    loop {
        tokio::select! {
            received = arriving.recv_many(&mut batch, BATCH_MAX) => {
                if received == 0 {
                    return;
                }
                if !std::mem::replace(&mut table.waiting, true) {
                    next_scan.as_mut().reset(Instant::now() + SCAN_INTERVAL);
                }
                context.matching.offer(std::mem::take(&mut batch));
            }
            () = &mut next_scan, if table.waiting => {
                let has_moved = |shard| handled.as_ref().is_none_or(|handled| handled.get(&shard) != moves.get(&shard));
                scan(shard, context, &mut table, has_moved);
                if !table.is_anew {
                    handled = Some(moves.clone());
                }
                next_scan.as_mut().reset(Instant::now() + if table.is_anew { SHORT_SCAN_INTERVAL } else { SCAN_INTERVAL });
            }
            Ok(()) = home_moves.changed() => {
                (table, moves) = (ReadyTable::anew(), home_moves.borrow_and_update().clone());
                next_scan.as_mut().reset(Instant::now());
            }
        }
    }
}

fn scan(shard: u32, context: &LeaderContext, table: &mut ReadyTable, has_moved: impl Fn(u32) -> bool) {
    let directory = &context.router.directory;
    let Some(rows) = directory.local(shard).filter(|_| directory.has_quorum(shard)) else { return };
    let (is_anew, until) = (table.is_anew, directory.time(shard) - AGE_MIN);
    match blocking::in_place(|| table.scan(&rows)) {
        Ok(mut tasks) if is_anew => {
            tasks.retain(|task| context.matching.shard_of(&task.queue).is_none_or(&has_moved));
            context.matching.offer_anew(tasks);
        }
        Ok(tasks) => context.matching.offer(tasks.into_iter().filter(|task| task.ready_time <= until).collect()),
        Err(fault) => {
            table.is_anew = false;
            tracing::error!(shard, %fault, "cannot read the ready tasks");
        }
    }
}

/// Progress of the scans of a shard's ready table.
#[derive(Debug)]
struct ReadyTable {
    /// `false` if the table is known to be empty.
    waiting: bool,
    /// Set from a leader change until the scans have been through the whole table once.
    is_anew: bool,
    /// Key at which the next scan begins.
    from: Vec<u8>,
}

impl ReadyTable {
    fn anew() -> Self {
        Self { waiting: true, is_anew: true, from: Vec::new() }
    }

    /// Returns the first task of each of the next `LANES_MAX` lanes; the queue's home pulls the rest. A sticky lane
    /// yields several tasks, because a home does not pull for an unpolled queue, and an unpolled sticky queue's tasks
    /// must all be moved to the normal queue.
    fn scan(&mut self, rows: &dyn Kv) -> Result<Vec<Task>, Fault> {
        let (first, next) = ReadyKey::first_of_lanes(rows, None, &self.from, LANES_MAX)?;
        self.waiting = !(self.from.is_empty() && first.is_empty());
        self.is_anew &= next.is_some();
        self.from = next.unwrap_or_default();
        let mut tasks = Vec::new();
        for (key, row) in first {
            let is_sticky = !row.normal_queue.is_empty();
            let found = if is_sticky { key.rest_of_lane(rows, STICKY_TASKS_MAX)? } else { vec![(key, row)] };
            tasks.extend(found.iter().map(|(key, row)| task_of_row(key, row)));
        }
        Ok(tasks)
    }
}

pub(super) fn task_of_row(key: &ReadyKey, row: &state::ReadyTask) -> Task {
    ready_task(key.queue.clone(), key.to_task(row), !row.normal_queue.is_empty(), row.priority.as_ref())
}

/// Creates a ready task with the fairness key and weight from `priority`. Fairness does not apply to sticky queues,
/// whose rows are stored without a fairness key.
pub(super) fn ready_task(queue: QueueKey, task: TaskRef, sticky: bool, priority: Option<&Priority>) -> Task {
    let (key, weight) = priority.filter(|_| !sticky).map_or(("", 0.0), |it| (&it.fairness_key, it.fairness_weight));
    let lane = if task.awaits_place { lane::name(&task.workflow_type, key) } else { key.into() };
    Task::ready(queue, task, sticky).with_fairness(lane, weight)
}

#[cfg(test)]
mod tests {
    use statemachine::tables::RunKey;
    use statemachine::{MemoryKv, TaskType, Txn};

    use super::*;

    const NAMESPACE: &str = "32049b68-7872-4094-8e63-d0dd59896a83";

    fn store(queues: &[(&str, usize)]) -> MemoryKv {
        store_rows(queues, &state::ReadyTask::default())
    }

    fn store_rows(queues: &[(&str, usize)], row: &state::ReadyTask) -> MemoryKv {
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
                key.put(&mut txn, row);
            }
        }
        let writes = txn.into_writes();
        kv.write(writes);
        kv
    }

    #[test]
    fn a_scan_takes_the_first_task_of_every_queue() {
        let mut table = ReadyTable::anew();
        let tasks = table.scan(&store(&[("a", 100), ("bb", 2), ("c", 1)])).expect("readable");
        let found: Vec<_> = tasks.iter().map(|task| (task.queue.name.as_str(), task.task.scheduled_event_id)).collect();
        assert_eq!(found, [("a", 0), ("c", 0), ("bb", 0)]);
        assert!(table.waiting && !table.is_anew);
    }

    #[test]
    fn more_queues_than_one_scan_visits_are_visited_by_the_next() {
        let names: Vec<String> = (0..LANES_MAX + 10).map(|at| format!("queue-{at:04}")).collect();
        let kv = store(&names.iter().map(|name| (name.as_str(), 1)).collect::<Vec<_>>());
        let mut table = ReadyTable::anew();
        assert_eq!(table.scan(&kv).expect("readable").len(), LANES_MAX);
        assert!(table.is_anew);
        assert_eq!(table.scan(&kv).expect("readable").len(), 10);
        assert!(table.waiting && !table.is_anew);
    }

    #[test]
    fn a_sticky_queue_offers_many_tasks_in_the_lane_of_their_rows() {
        let priority = Some(Priority { fairness_key: "tenant".into(), ..Default::default() });
        let row = state::ReadyTask { normal_queue: "normal".into(), priority, ..Default::default() };
        let tasks = ReadyTable::anew().scan(&store_rows(&[("sticky", 100)], &row)).expect("readable");
        assert_eq!(tasks.len(), STICKY_TASKS_MAX);
        assert!(tasks.iter().all(|task| task.sticky && task.fairness_key.is_empty()));
    }

    #[test]
    fn an_empty_table_is_not_scanned_again() {
        let mut table = ReadyTable::anew();
        assert!(table.scan(&MemoryKv::default()).expect("readable").is_empty());
        assert!(!table.waiting);
    }
}
