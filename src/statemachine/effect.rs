//! Effects: hints to the shard's leader after a commit. Any effect may be lost, because recovery finds the same work in
//! the tables.

use proto::everstep::quarantine::v1::{Quarantine, Refusal};
use proto::temporal::api::common::v1::Priority;
use proto::temporal::api::enums::v1::{TimeoutType, WorkflowExecutionStatus, WorkflowTaskFailedCause};

use crate::activity::owner::Owner;
use crate::op::{ReservationAnswer, TaskRef};

/// Kind of task in a queue; the numbers are those of Temporal's `TaskQueueType`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum TaskType {
    Workflow = 1,
    Activity = 2,
    /// Nexus tasks exist only in matching, never in a ready table.
    Nexus = 3,
}

impl TaskType {
    pub fn from_number(number: i32) -> Option<Self> {
        match number {
            1 => Some(Self::Workflow),
            2 => Some(Self::Activity),
            3 => Some(Self::Nexus),
            _ => None,
        }
    }
}

/// An occurrence in a schedule that metrics count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScheduleEvent {
    /// An action was started, this many nanoseconds after it was due.
    Started { late: i64 },
    /// An action was skipped because it was overdue by more than the catch-up window.
    MissedCatchupWindow,
    /// An action was dropped because the schedule's buffer of waiting actions is full.
    BufferOverrun,
}

/// An outcome that metrics count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Run(WorkflowExecutionStatus),
    TaskTimedOut(TimeoutType),
    TaskFailed(WorkflowTaskFailedCause),
    /// The worker of a workflow task or an activity is presumed dead.
    WorkerLost,
    ActivityCompleted,
    ActivityFailed,
    ActivityCanceled,
    ActivityTimedOut(TimeoutType),
}

/// The names by which metrics tell outcomes apart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Labels {
    pub namespace: String,
    pub task_queue: String,
    pub workflow_type: String,
    pub activity_type: String,
}

impl Ending {
    pub(crate) fn of_run(self, run: &crate::state::Run) -> Effect {
        let labels = Labels {
            namespace: run.namespace.clone(),
            task_queue: run.task_queue.clone(),
            workflow_type: run.workflow_type.clone(),
            activity_type: String::new(),
        };
        Effect::Ended(labels.into(), self)
    }

    pub(crate) fn of_activity(self, owner: &impl Owner, activity: &crate::state::Activity) -> Effect {
        let owner = owner.metadata();
        let labels = Labels {
            namespace: owner.namespace.into(),
            task_queue: activity.task_queue.clone(),
            workflow_type: owner.workflow_type.into(),
            activity_type: activity.activity_type.clone(),
        };
        Effect::Ended(labels.into(), self)
    }
}

/// Identifies a task queue within a cluster. A sticky queue is a queue with its own name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueKey {
    pub namespace_id: String,
    pub task_type: TaskType,
    pub name: String,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// A task is in the ready table. `sticky` tasks have a normal queue to fall back to.
    TaskReady {
        queue: QueueKey,
        task: Box<TaskRef>,
        sticky: bool,
        priority: Option<Priority>,
    },
    /// A task was started for a parked poller that the proposal carried.
    TaskStarted(Box<ReservationAnswer>),
    /// A deadline was stored; the leader should propose a Tick when it is due.
    DeadlineSet {
        due: i64,
    },
    /// A run got events or was closed: wake the callers that wait for its history.
    RunChanged {
        namespace_id: String,
        workflow_id: String,
        run_id: String,
        next_event_id: i64,
        closed: bool,
    },
    /// A run, a workflow task or an activity attempt ended. Used only for metrics.
    Ended(Box<Labels>, Ending),
    /// A schedule started or dropped an action. Used only for metrics.
    ScheduleCounted {
        namespace: String,
        what: ScheduleEvent,
    },
    /// A place under a concurrency limit was freed, for which tasks may wait in this lane.
    PlaceFreed {
        queue: QueueKey,
        lane: String,
    },
    /// The settings of a task queue changed.
    QueueConfigChanged {
        queue: QueueKey,
    },
    /// The routing of a worker deployment changed: on the system shard, or in a data shard's copy. Also sent when
    /// ready tasks return from quarantine, where they may have missed such a change.
    RoutingChanged,
    /// A deployment's version was deleted. These were its own queues.
    VersionDeleted(Vec<QueueKey>),
    /// A namespace was registered or changed.
    NamespaceChanged {
        id: String,
        name: String,
    },
    /// The node list, the slot map or the cluster record changed.
    ClusterChanged,
    /// The live settings changed on the system shard.
    SettingsChanged,
    /// A message to another shard was put in the outbox.
    OutboxReady {
        id: u64,
    },
    /// A completion callback is ready to be delivered.
    CallbackReady,
    /// A request of a Nexus operation is ready to be sent.
    NexusReady,
    /// A running activity should stop. If this is lost, the activity learns that from its next heartbeat.
    CancelActivity {
        control_queue: String,
        task: Box<TaskRef>,
    },
    /// A batch operation has targets to process.
    BatchReady,
    /// The runs that wait for the archive should not wait any longer.
    ArchiveFlushed,
    /// An entry was refused because no replica could apply it. Used only for logging and metrics, like `Quarantined`.
    EntryRefused(Box<Refusal>),
    Quarantined(Box<Quarantine>),
}
