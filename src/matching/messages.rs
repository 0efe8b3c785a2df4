//! Inputs and outputs of the core.

use statemachine::{op, QueueKey};

use super::backlog::Page;
use super::types::{Started, Task};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct PollerId(pub(super) u64);

/// Where a poll comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PollSource {
    /// Its worker called this node.
    Local,
    /// Another node registered it here.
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
    /// The poll does not wait, and takes only a task that is more urgent than this priority.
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
    /// The task is the first of its lane in a shard, and the home may not know those behind it.
    Listed,
    /// The task was dispatched to a poller and came back unstarted.
    Returned,
}

/// Result of offering a task.
#[derive(Debug, PartialEq)]
pub(super) enum Offered {
    /// A parked poller got it.
    Taken,
    /// It waits in the backlog.
    Kept,
    /// It waits here already, or was dispatched a moment ago.
    Known,
    /// The home does not remember it. It finds the task in its table later.
    Full,
    /// Nobody polls this sticky queue.
    Unpolled(Box<Task>),
    /// No poller of this node takes it, and the queue's home is another node.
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

#[derive(Debug, PartialEq)]
pub(super) enum Output {
    Serve {
        poller: PollerId,
        delivery: Delivery,
    },
    /// The leaders are to be asked for these pages, and [`Core::pulled`](super::core::Core::pulled) must follow.
    Pull {
        queue: QueueKey,
        pages: Vec<Page>,
    },
    /// The leaders are to be asked for the lanes of the queue, and [`Core::listed`](super::core::Core::listed) must follow.
    List(QueueKey),
    /// The task was started for an expected poll that did not arrive.
    ReturnTask(Box<Started>),
}
