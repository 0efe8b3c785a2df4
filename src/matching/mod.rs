//! Pairs ready tasks with waiting pollers, in memory only. A task lost here is still in the ready table of its shard
//! and is offered again from there. Matching never proposes an op and never reads a table. A paired task is only a
//! candidate: the API handler of the poll proposes `StartTask`, and that op decides.
//!
//! ```text
//!   api: poll ──► this node: Core ◄── effects: offer (tasks of the shards this node leads)
//!                   │   ▲  a task goes to a poller of the same node at once, unless others wait at the home
//!      PollTask     │   │        OfferTasks, PullTasks
//!                   ▼   │
//!               home of the queue: Core: the backlog, ordered by priority, fairness and age
//! ```
//!
//! The home of a queue is the node that leads the shard the queue's name hashes to. Pollers and tasks without a match
//! on their own node meet there. When a home moves, polls and queries follow it at once, and it reads the backlog anew
//! (docs/internals/adr/0013-backlogs.md).
//!
//! Starting a task in the entry of another op saves the `StartTask` (docs/internals/adr/0006-expected-polls.md). Each part answers one question:
//!
//! * `reservations`: which poll gets the task that a proposal starts?
//! * `expected_polls`: how many polls that have not arrived yet may be reserved?
//! * `overtaking`: which waiting tasks may a proposal start?
//! * `stranded`: which tasks did a node hold for such polls when it died?
//!
//! [`core`] and the modules it uses (such as `queue` and `backlog`) are synchronous and take the time as an argument.
//! [`Matching`] is the async shell: it waits, calls peers and keeps deadlines.

mod arrivals;
mod backlog;
mod calls;
mod core;
mod describe;
mod expected_polls;
mod forward;
mod messages;
mod namespace_usage;
mod offers;
mod overtaking;
mod peer;
mod poller_history;
mod pulls;
mod query;
mod queue;
mod rate_limits;
mod rate_meter;
mod recent_tasks;
mod reservations;
mod service;
mod stranded;
mod task_guards;
#[cfg(test)]
mod tests;
mod topology;
mod types;
mod wire;
mod workers;

pub use backlog::{merge_pages, Page};
pub use calls::{send, Call, Reply, MESSAGE_BYTES_MAX};
pub use describe::{Levels, PollerInfo, QueueInfo, QueueLevel};
pub use peer::PeerService;
pub use query::{QueryAnswer, QueryError, QueryRequest};
pub use rate_limits::RATE_UNLIMITED;
pub use service::{Matching, PollResult};
pub use task_guards::{UndeliveredTask, UnstartedTask};
pub use topology::{Lanes, TaskSource, Topology};
pub use types::{Exhausted, LaneKey, Limits, Place, PollRequest, Reservation, Started, Task, TaskKey};
pub use workers::WorkerPage;
