//! Pairs ready tasks with waiting pollers, in memory only. A task that is lost here is still a row in its shard's ready
//! table, and is offered again from there. Matching neither proposes ops nor reads tables itself; it asks its
//! [`TaskSource`] for both. Pairing a task with a poll decides nothing: the poll's API handler proposes `StartTask`,
//! and only that log entry assigns the task. So pairing a task twice costs a rejected op, but never gives one attempt
//! to two workers.
//!
//! ```text
//!   api: poll ──► this node: Core ◄── effects: offer (tasks of the shards this node leads)
//!                   │   ▲  a task goes to a poller of the same node at once, unless others wait at the home
//!      PollTask     │   │        OfferTasks, PullTasks
//!                   ▼   │
//!               home of the queue: Core: the backlog, ordered by priority, fairness and age
//! ```
//!
//! A queue's *home* is the node that leads the shard to which the queue's name hashes. Pollers and tasks that find no
//! match on their own node meet at the home. A poll that finds no task is *parked*: it waits in memory for a task or
//! its deadline. When a home moves, polls and queries follow at once, and the new home rebuilds the backlog from the
//! ready tables (docs/internals/adr/0013-backlogs.md).
//!
//! A proposal can *reserve* a poll and start a task for it in the proposal's own log entry, which saves the entry for
//! `StartTask` (docs/internals/adr/0006-expected-polls.md). Five modules implement this, each answering one question:
//!
//! * `reservations`: which poll gets the task that a proposal starts?
//! * `expected_polls`: how many of a busy worker's future polls may be reserved?
//! * `overtaking`: which waiting tasks may a proposal start?
//! * `prefetch`: how does a node know, and take, what waits at a home elsewhere?
//! * `stranded`: which tasks did a node hold for future polls when it died?
//!
//! The matching core ([`core`] and the modules it uses, such as `queue` and `backlog`) is synchronous and takes the
//! time as an argument. [`Matching`] is the async shell around it, which waits, sends RPCs to peers and enforces
//! deadlines.

mod arrivals;
mod backlog;
mod calls;
mod concurrency;
mod core;
mod describe;
mod expected_polls;
mod forward;
mod lane_pages;
mod liveness;
mod messages;
mod namespace_usage;
mod offers;
mod overtaking;
mod pages;
mod peer;
mod poller_history;
mod prefetch;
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
mod turns;
mod types;
mod wire;
mod workers;

pub use backlog::Page;
pub use calls::{Call, MESSAGE_BYTES_MAX, Reply, send};
pub use concurrency::{Count, Counted, NotCounted};
pub use describe::{LastPoll, Levels, PollerInfo, QueueInfo, QueueLevel};
pub use liveness::{AllSigns, Life, Liveness};
pub use peer::PeerService;
pub use query::{QUERY_WINDOW, QueryAnswer, QueryError, QueryRequest};
pub use rate_limits::RATE_UNLIMITED;
pub use service::{HomeMoves, Matching, PollResult};
pub use task_guards::{UndeliveredTask, UnstartedTask};
pub use topology::{Lanes, TaskSource, Topology};
pub use types::{Exhausted, LaneKey, Limits, Place, PollRequest, Reservation, Started, Task, TaskKey};
pub use workers::WorkerPage;
