//! Reserves pollers for proposals, so that a single log entry creates a task and starts it.
//!
//! Before an op is proposed, its `TaskHints` say in which queues it may create tasks. This module resolves the hints to
//! queue names, reading the local replica where needed, and asks matching for a poll of each queue. The result is only
//! a guess: an unused reservation is released, and a task without a reservation is dispatched in the usual way.
//! `matching::reservations` describes the life of a reservation.

use std::collections::BTreeSet;
use std::sync::Arc;

use everstep_cluster::{Directory, Reservations, SYSTEM_SHARD, Target};
use everstep_matching::{Matching, Reservation, Started, Task};
use proto::everstep::peer::v1::{RunRef, TaskHints};
use statemachine::deployment::route::{self, Routes};
use statemachine::deployment::version::task_queue_of;
use statemachine::tables::{self, DeadlineKey, DeadlineKind, RunKey};
use statemachine::{Fault, Format, Kv, QueueKey, Rule, TaskType, op, state};

/// Maximum number of due deadlines that are examined to reserve pollers for one Tick.
const DUE_MAX: usize = 16;
/// Maximum number of backlog tasks that one proposal starts for a node. The second task makes up for proposals
/// that found no task to start.
const WAITING_TASKS_MAX: usize = 2;

pub struct PollerReservations {
    directory: Arc<Directory>,
    matching: Matching,
}

impl PollerReservations {
    pub fn new(directory: Arc<Directory>, matching: Matching) -> Arc<Self> {
        Arc::new(Self { directory, matching })
    }

    /// Returns a queue for each task that an op may create.
    fn queues_of_new_tasks(&self, shard: u32, hints: &TaskHints) -> Vec<QueueKey> {
        let activities = hints.activity_queues.iter().map(|name| key(&hints.namespace_id, TaskType::Activity, name));
        let mut queues = Vec::from_iter(activities);
        if !hints.workflow_queue.is_empty() {
            queues.push(key(&hints.namespace_id, TaskType::Workflow, &hints.workflow_queue));
        }
        if let Some(run) = &hints.run {
            let name = self.queue_of(shard, run).filter(|name| *name != hints.workflow_queue);
            queues.extend(name.map(|name| key(&run.namespace_id, TaskType::Workflow, &name)));
        }
        if hints.due {
            queues.extend(self.due(shard));
        }
        queues
    }

    fn reserve_one(&self, key: &QueueKey) -> Option<op::Reservation> {
        self.matching
            .reserve(key)
            .or_else(|| self.matching.reserve(&self.current_versions_queue(key)?))
            .map(to_proposal)
    }

    /// Returns the queue of the task queue's current version, which gets most of its new tasks.
    fn current_versions_queue(&self, key: &QueueKey) -> Option<QueueKey> {
        let rows = self.directory.local(SYSTEM_SHARD)?;
        let routing = route::Stored(&rows).routing(&key.namespace_id, key.task_type, &key.name).ok()?;
        Some(key.for_version(Some(routing.current()?.current_deployment_version.as_ref()?)))
    }

    /// Reserves a busy worker's next poll, together with the queue's oldest backlog task that belongs to this shard.
    fn reserve_for_waiting(&self, shard: u32, queue: &QueueKey) -> Option<op::Reservation> {
        let is_here = |task: &Task| self.directory.shard_of(Target::of_task(&task.task)) == shard;
        self.matching.reserve_for_waiting(queue, &is_here).map(to_proposal)
    }

    fn due(&self, shard: u32) -> Vec<QueueKey> {
        let Some(rows) = self.directory.local(shard) else { return Vec::new() };
        due_queues(&rows, self.directory.time(shard)).unwrap_or_else(|fault| {
            tracing::error!(shard, %fault, "cannot read the deadlines");
            Vec::new()
        })
    }

    /// Returns the queue of the workflow task that the run would get now.
    fn queue_of(&self, shard: u32, run: &RunRef) -> Option<String> {
        let rows = self.directory.local(shard)?;
        next_queue(&rows, run).unwrap_or_else(|fault| {
            tracing::error!(shard, %fault, "cannot read a run");
            None
        })
    }
}

fn key(namespace_id: &str, task_type: TaskType, name: &str) -> QueueKey {
    QueueKey { namespace_id: namespace_id.into(), task_type, name: name.into() }
}

fn to_proposal(reserved: Reservation) -> op::Reservation {
    op::Reservation {
        id: reserved.id,
        queue: reserved.queue.name,
        task_type: reserved.queue.task_type as i32,
        poller: Some(reserved.poller),
        namespace_id: reserved.queue.namespace_id,
        task: reserved.task.map(Box::new),
    }
}

/// Returns the queues of the tasks that a Tick would create now.
fn due_queues(rows: &dyn Kv, now: i64) -> Result<Vec<QueueKey>, Fault> {
    let mut queues = Vec::new();
    let mut runs = BTreeSet::new();
    for (due, _) in DeadlineKey::due(rows, now, DUE_MAX)? {
        let is_retry = due.kind == DeadlineKind::ActivityRetry;
        let wakes_run = matches!(due.kind, DeadlineKind::Timer | DeadlineKind::FirstTask) && runs.insert(due.run);
        if !is_retry && !wakes_run {
            continue;
        }
        let Some(run) = tables::run(rows, due.run)? else { continue };
        let namespace_id = run.namespace_id.clone();
        queues.extend(match is_retry {
            true => tables::activity(rows, due.run, due.entity)?
                .map(|activity| key(&namespace_id, TaskType::Activity, &activity.task_queue)),
            false => queue_of_row(run).map(|name| key(&namespace_id, TaskType::Workflow, &name)),
        });
    }
    Ok(queues)
}

/// Returns the queue of the run's next workflow task, or `None` if the run would get no task now.
fn next_queue(rows: &dyn Kv, run: &RunRef) -> Result<Option<String>, Fault> {
    let current;
    let run_id = if run.run_id.is_empty() {
        let Some(row) = tables::current(rows, &run.namespace_id, &run.workflow_id)? else { return Ok(None) };
        current = row.run_id;
        &current
    } else {
        &run.run_id
    };
    let Some(key) = RunKey::new(&run.namespace_id, &run.workflow_id, run_id) else { return Ok(None) };
    Ok(tables::run(rows, key)?.and_then(queue_of_row))
}

fn queue_of_row(row: Box<state::Run>) -> Option<String> {
    let gets_one = row.task.is_none() && row.close_time == 0 && row.pause.is_none();
    gets_one.then(|| row.sticky.map_or(row.task_queue, |sticky| sticky.queue))
}

impl Reservations for PollerReservations {
    fn reserve(
        &self,
        shard: u32,
        hints: &TaskHints,
        format: Format,
        taken: &[op::Reservation],
    ) -> Vec<op::Reservation> {
        let mut queues = self.queues_of_new_tasks(shard, hints);
        // A poll from before the seal gets no task, and the start of one would look like a worker's to the export.
        queues.retain(|queue| !self.directory.has_sealed(&queue.namespace_id));
        for poll in taken.iter().filter(|poll| poll.task.is_none()) {
            let is_covered =
                |queue: &QueueKey| queue.task_type as i32 == poll.task_type && queue.name == task_queue_of(&poll.queue);
            queues.iter().position(is_covered).map(|at| queues.swap_remove(at));
        }
        let mut reserved = Vec::from_iter(queues.iter().filter_map(|queue| self.reserve_one(queue)));
        if format.has(Rule::WaitingTasksStartWithOps) {
            queues
                .extend(hints.answered.as_ref().map(|queue| key(&queue.namespace_id, TaskType::Workflow, &queue.name)));
            let queues = queues.iter().filter(|queue| queue.task_type == TaskType::Workflow);
            let waiting = queues.flat_map(|queue| std::iter::from_fn(|| self.reserve_for_waiting(shard, queue)));
            reserved.extend(waiting.take(WAITING_TASKS_MAX));
        }
        reserved
    }

    fn fulfil(&self, shard: u32, answer: op::ReservationAnswer) {
        self.matching.fulfil(Started::new(shard, answer, Default::default()));
    }

    fn release(&self, ids: &[u64], is_committed: bool) {
        for &id in ids {
            match is_committed {
                true => self.matching.release(id),
                false => self.matching.give_up(id),
            }
        }
    }

    fn end_polls(&self, ids: &[u64]) {
        self.matching.end_reserved_polls(ids);
    }

    fn return_unfulfilled(&self, shard: u32, answer: op::ReservationAnswer) {
        self.matching.return_unfulfilled(Started::new(shard, answer, Default::default()));
    }

    fn outcome_unknown(&self, ids: Vec<u64>) {
        self.matching.outcome_unknown(ids);
    }
}

#[cfg(test)]
mod tests {
    use statemachine::{MemoryKv, Txn};

    use super::*;

    const ID: &str = "32049b68-7872-4094-8e63-d0dd59896a83";

    #[test]
    fn a_task_is_expected_on_the_queue_the_run_would_use() {
        let store = |row: &state::Run| {
            let mut kv = MemoryKv::default();
            let base = kv.clone();
            let mut txn = Txn::new(&base);
            tables::put_run(&mut txn, RunKey::new(ID, "w", ID).expect("ids"), row);
            let writes = txn.into_writes();
            kv.write(writes);
            kv
        };
        let run = RunRef { namespace_id: ID.into(), workflow_id: "w".into(), run_id: ID.into() };
        let queue = |rows: &MemoryKv| next_queue(rows, &run).expect("readable");
        let mut row = state::Run { task_queue: "normal".into(), ..Default::default() };
        assert_eq!(queue(&store(&row)), Some("normal".into()));
        row.sticky = Some(state::Sticky { queue: "sticky".into(), ..Default::default() });
        assert_eq!(queue(&store(&row)), Some("sticky".into()));
        row.task = Some(state::WorkflowTask::default());
        assert_eq!(queue(&store(&row)), None);
        assert_eq!(queue(&MemoryKv::default()), None);
    }
}
