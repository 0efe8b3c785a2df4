//! Inputs and outputs of the matching core.

use proto::everstep::peer::v1::QueryTask;
use statemachine::{QueueKey, op};

use super::backlog::Page;
use super::types::{Started, Task};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct PollerId(pub(super) u64);

/// Where a poll comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PollSource {
    /// The worker is connected to this node.
    Local,
    /// The worker is connected to another node, which registered the poll here at the queue's home.
    Remote,
}

/// Location of a queue's home, relative to this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum QueueHome {
    Here,
    #[default]
    Elsewhere,
}

#[derive(Debug, Clone)]
pub(super) struct Poll {
    pub(super) queue: QueueKey,
    pub(super) home: QueueHome,
    pub(super) source: PollSource,
    /// Set for a worker's own sticky queue. Always `false` for polls registered by another node.
    pub(super) sticky: bool,
    pub(super) poller: op::Poller,
    pub(super) rate: Option<f64>,
    /// If set, the poll never waits, and takes only a task that is more urgent than this priority.
    pub(super) more_urgent_than: Option<i32>,
}

#[derive(Debug, PartialEq)]
pub(super) enum Polled {
    Task(Box<Task>),
    Parked(PollerId),
    /// A proposal had already started this task for the worker's next poll.
    Started(Box<Started>),
    /// The worker was shut down, or no task is urgent enough.
    Empty,
}

/// Reason for offering a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Ready,
    /// The task is its lane's first in one shard's ready table. The home may not know the tasks behind it.
    Listed,
    /// The task was dispatched to a poller and came back unstarted.
    Returned,
}

/// Result of offering a task.
#[derive(Debug, PartialEq)]
pub(super) enum Offered {
    /// A parked poller got the task.
    Taken,
    /// The task was added to the backlog.
    Kept,
    /// The task is already in the backlog, or was dispatched a moment ago.
    Known,
    /// The home did not keep the task in memory, and will read it from its ready table later.
    Full,
    /// Nobody polls this sticky queue.
    Unpolled(Box<Task>),
    /// No local poller took the task, so it must be sent to the queue's home on another node.
    Away(Box<Task>),
}

/// Result of a parked poll.
#[derive(Debug, PartialEq)]
pub(super) enum Delivery {
    Task(Box<Task>),
    Started(Box<Started>),
    Empty,
    /// This node is not the queue's home any more.
    Moved,
}

/// Work that the matching core leaves to the async shell.
#[derive(Debug, PartialEq)]
pub(super) enum Output {
    Serve {
        poller: PollerId,
        delivery: Delivery,
    },
    /// Fetch these pages from all shard leaders, then call [`Core::pulled`](super::core::Core::pulled).
    Pull {
        queue: QueueKey,
        pages: Vec<Page>,
    },
    /// Fetch the queue's lanes from all shard leaders, then call [`Core::listed`](super::core::Core::listed).
    List(QueueKey),
    /// Return this task to its queue: it was started for an expected poll that did not arrive.
    ReturnTask(Box<Started>),
    /// Offer these tasks to their home again: no poll has come for them.
    Unclaimed(Vec<Task>),
    /// Tell the sender of this Nexus request that no worker will get it in time.
    TooLate(Box<QueryTask>),
}
