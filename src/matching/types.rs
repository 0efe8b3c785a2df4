//! Public types of matching: tasks, polls, reservations and limits.

use std::collections::BTreeMap;

use proto::everstep::peer::v1::QueryTask;
use proto::temporal::api::query::v1::WorkflowQuery;
use statemachine::tables::RunKey;
use statemachine::time::nanos_of_timestamp;
use statemachine::{QueueKey, op};
use tokio::time::Instant;

/// Temporal's default `priority_key`. Priority 1 is served first, 5 last.
pub const DEFAULT_PRIORITY: i32 = 3;

/// A task that waits for a poller.
#[derive(Debug, Clone, PartialEq)]
pub struct Task {
    pub queue: QueueKey,
    pub task: op::TaskRef,
    pub priority: i32,
    /// Names the task's lane. For a run that waits for a place, it includes the workflow type.
    pub fairness_key: String,
    pub fairness_weight: f32,
    pub ready_time: i64,
    /// The task waits in a worker's sticky queue and may fall back to the normal queue.
    pub sticky: bool,
    /// Advises the worker to add a poller.
    pub more_pollers: bool,
    /// Number of tasks that were known to wait when this one was dispatched.
    pub backlog: u32,
    /// Set if the task is a query, which has no row in a table.
    pub query: Option<Box<QueryTask>>,
}

impl Task {
    /// Creates a task from `Effect::TaskReady`, with the default fairness key and weight.
    pub fn ready(queue: QueueKey, task: op::TaskRef, sticky: bool) -> Self {
        let priority = if task.priority > 0 { task.priority } else { DEFAULT_PRIORITY };
        let ready_time = task.ready_time;
        Self {
            queue,
            task,
            priority,
            fairness_key: String::new(),
            fairness_weight: 1.0,
            ready_time,
            sticky,
            more_pollers: false,
            backlog: 0,
            query: None,
        }
    }

    /// Sets the fairness key and its weight. Keys of one priority are served in proportion to their weights.
    pub fn with_fairness(mut self, key: String, weight: f32) -> Self {
        self.fairness_key = key;
        self.fairness_weight = weight;
        self
    }

    pub(super) fn query(queue: QueueKey, query: QueryTask, now: i64) -> Self {
        let task = Self::ready(queue, op::TaskRef::default(), query.sticky);
        let first_sent = query.nexus.as_ref().and_then(|request| request.scheduled_time.as_ref());
        let ready_time = first_sent.map_or(now, nanos_of_timestamp);
        Self { priority: 0, ready_time, query: Some(Box::new(query)), ..task }
    }

    /// Returns whether this is a Nexus request that has waited too long for a worker to start it.
    pub fn is_too_late(&self, now: i64) -> bool {
        self.query.as_ref().is_some_and(|query| (1..=now).contains(&query.start_by))
    }

    /// Returns whether a query or Nexus request that arrives now has been in a queue before.
    pub(super) fn is_sent_anew(&self, now: i64) -> bool {
        self.query.is_some() && self.ready_time + span::SECOND <= now
    }

    /// Returns whether the task has been ready for a second or more. An offer of such a task must come from a scan of
    /// the ready table, which may hold more tasks behind it.
    pub(super) fn is_aged(&self, now: i64) -> bool {
        self.query.is_none() && self.ready_time + span::SECOND <= now
    }

    pub fn lane(&self) -> LaneKey {
        LaneKey { priority: self.priority, fairness_key: self.fairness_key.clone() }
    }

    pub fn place(&self) -> Place {
        let op::TaskRef { namespace_id, workflow_id, run_id, scheduled_event_id, .. } = &self.task;
        let (run_id, event_id) = match &self.query {
            Some(query) => (query.asking_node.to_string(), query.id as i64),
            None => (run_id.clone(), *scheduled_event_id),
        };
        let slot = RunKey::new(namespace_id, workflow_id, &run_id).map_or(0, |key| key.slot);
        Place { ready_time: self.ready_time, slot, run_id, event_id }
    }

    pub fn key(&self) -> TaskKey {
        let op::TaskRef { scheduled_event_id, stamp, attempt, enqueues, .. } = self.task;
        match &self.query {
            Some(query) => TaskKey::Query { source: query.asking_node, id: query.id },
            None => TaskKey::Stored { run_id: self.task.run_id.clone(), scheduled_event_id, stamp, attempt, enqueues },
        }
    }
}

/// Identifies a lane: a queue's tasks with one priority and fairness key. Within a lane, the oldest task goes first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LaneKey {
    pub priority: i32,
    pub fairness_key: String,
}

impl LaneKey {
    pub(super) const QUERIES: Self = Self { priority: 0, fairness_key: String::new() };
}

/// A task's position in its lane. Positions sort like the keys of the ready tables.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub ready_time: i64,
    pub slot: u16,
    pub run_id: String,
    pub event_id: i64,
}

impl Place {
    pub(super) fn next(self) -> Self {
        Self { event_id: self.event_id.saturating_add(1), ..self }
    }
}

/// Identity of a task within its queue. Run ids are unique, so the workflow id is not needed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TaskKey {
    Stored { run_id: String, scheduled_event_id: i64, stamp: u64, attempt: i32, enqueues: u32 },
    Query { source: u64, id: u64 },
}

/// One long poll of a worker.
#[derive(Debug, Clone)]
pub struct PollRequest {
    /// The polled queue. For a sticky poll this is the sticky queue, not the normal queue.
    pub queue: QueueKey,
    /// Set for a worker's own sticky queue.
    pub sticky: bool,
    /// For a sticky poll, the name of the worker's normal queue. Empty if the worker does not send it.
    pub normal_queue: String,
    pub poller: op::Poller,
    /// Activity queues only: `task_queue_metadata.max_tasks_per_second`.
    pub max_tasks_per_second: Option<f64>,
    pub deadline: Instant,
}

/// A poller set aside for a proposal that may create a task for it.
#[derive(Debug, Clone, PartialEq)]
pub struct Reservation {
    pub id: u64,
    pub queue: QueueKey,
    pub poller: op::Poller,
    /// If set, the proposal starts this backlog task for the poller, rather than a task that its op creates.
    pub task: Option<op::TaskRef>,
}

/// A task that a proposal started for a reserved poller of this node.
#[derive(Debug, Clone, PartialEq)]
pub struct Started {
    pub shard: u32,
    pub answer: op::ReservationAnswer,
    /// Queries delivered to the worker with a workflow task.
    pub queries: BTreeMap<String, WorkflowQuery>,
    /// Advises the worker to add a poller. Like `backlog`, it is set only for a task that came from the backlog.
    pub more_pollers: bool,
    pub backlog: u32,
}

impl Started {
    pub fn new(shard: u32, answer: op::ReservationAnswer, queries: BTreeMap<String, WorkflowQuery>) -> Self {
        Self { shard, answer, queries, more_pollers: false, backlog: 0 }
    }

    /// Returns the reference to the started workflow or activity task, as it appears in the task token.
    pub fn task(&self) -> Option<&op::TaskRef> {
        let workflow = self.answer.workflow_task.as_ref().and_then(|started| started.task.as_ref());
        workflow.or_else(|| self.answer.activity_task.as_ref().and_then(|started| started.task.as_ref()))
    }
}

/// A limit of matching was reached. The caller gets RESOURCE_EXHAUSTED and may retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Exhausted {
    #[error("too many pollers wait on this node")]
    Pollers,
    #[error("too many pollers of this namespace wait on this node")]
    NamespacePollers,
    #[error("too many pollers wait for this task queue")]
    QueuePollers,
    #[error("too many task queues are in use on this node")]
    Queues,
    #[error("too many task queues of this namespace are in use on this node")]
    NamespaceQueues,
    #[error("too many queries wait on this node")]
    Queries,
}

/// Limits on the memory that matching uses on one node.
#[derive(Debug, Clone, PartialEq)]
pub struct Limits {
    pub queues: usize,
    pub queues_per_namespace: usize,
    pub pollers: usize,
    pub pollers_per_namespace: usize,
    pub pollers_per_queue: usize,
    /// Number of tasks and lanes that all backlogs together may keep in memory. Above this number, each queue loads
    /// only a few tasks; above twice this number, each queue also keeps only a few lanes.
    pub buffered: usize,
    pub buffered_per_queue: usize,
    /// Capacity of each peer's send queue.
    pub offers_per_peer: usize,
    pub queries: usize,
}

impl Limits {
    /// Returns the default limits with the given per-namespace quotas.
    pub fn with_namespace_limits(queues_per_namespace: usize, pollers_per_namespace: usize) -> Self {
        Self { queues_per_namespace, pollers_per_namespace, ..Self::default() }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            queues: 100_000,
            queues_per_namespace: 25_000,
            pollers: 50_000,
            pollers_per_namespace: 20_000,
            pollers_per_queue: 10_000,
            buffered: 200_000,
            buffered_per_queue: 1024,
            offers_per_peer: 8192,
            queries: 4096,
        }
    }
}

/// Durations used by the matching core, in nanoseconds.
pub mod span {
    pub const SECOND: i64 = 1_000_000_000;
    /// Time for which repeated offers of a dispatched task are ignored. A `StartTask` normally commits sooner.
    pub const DISPATCH_MEMORY: i64 = 2 * SECOND;
    /// A sticky queue without a poller for this long is considered abandoned (Temporal: stickyPollerUnavailableWindow).
    pub const STICKY_WINDOW: i64 = 10 * SECOND;
    /// A query fails if the queue had no poller for this long (Temporal: matching.queryPollerUnavailableWindow).
    pub const QUERY_WINDOW: i64 = 20 * SECOND;
    /// Time that pollers need to register at a new home after homes may have moved.
    pub const HOME_SETTLE_TIME: i64 = 3 * SECOND;
    /// Polls of a worker that was shut down return empty for this long, as measured on a Temporal server.
    pub const SHUT_DOWN: i64 = 30 * SECOND;
    /// Time for which DescribeTaskQueue lists a poller (Temporal: matching.PollerHistoryTTL).
    pub const POLLER_HISTORY: i64 = 300 * SECOND;
    /// An unused queue is dropped from memory after this long.
    pub const IDLE_QUEUE: i64 = 330 * SECOND;
}
