//! Limits how far a backlog task may jump the queue when a proposal starts it for an expected poll.
//!
//! A proposal can start only tasks of its own shard, and the backlog's oldest task often belongs to another shard. In
//! strict order, such tasks would each need a `StartTask` entry of their own. So a proposal may pick a slightly younger
//! task. The allowance grows with the time that tasks wait anyway.

use statemachine::QueueKey;

use super::backlog::Backlog;
use super::core::Core;
use super::types::{Task, span};

/// Bounds on how much younger than the backlog's oldest task an overtaking task may be, ns. Within these bounds, the
/// allowance is half the time that the oldest task has waited.
const YOUNGER_MIN: i64 = span::SECOND / 20;
const YOUNGER_MAX: i64 = span::SECOND / 2;
/// Number of tasks at the head of the backlog that a proposal may choose from.
const CANDIDATES_MAX: usize = 256;

/// Returns the backlog tasks that a proposal may start, oldest first. Queries are never included. `time` is shard time.
pub(super) fn candidates(backlog: &Backlog, time: i64) -> impl Iterator<Item = &Task> {
    let oldest = backlog.next_ready_time().unwrap_or(time);
    let youngest = oldest + ((time - oldest) / 2).clamp(YOUNGER_MIN, YOUNGER_MAX);
    let first = backlog.upcoming().take(CANDIDATES_MAX);
    first.take_while(move |task| task.ready_time <= youngest).filter(|task| task.query.is_none())
}

impl Core {
    /// Returns whether an activity may start eagerly, bypassing its queue. It may not if the queue has a limit or
    /// its tasks have waited for a second. A shorter backlog is tolerated: under load, the declined activities would
    /// join that backlog and keep it from ever draining.
    pub(super) fn allows_eager(&self, now: i64, key: &QueueKey) -> bool {
        let Some(queue) = self.queues.get(key) else {
            let settings = self.settings.get(key.without_version().as_ref().unwrap_or(key));
            return !settings.is_some_and(|settings| settings.has_limit());
        };
        let is_behind = queue.backlog.next_ready_time().is_some_and(|ready| ready + span::SECOND <= now + self.skew);
        !(queue.rate_limits.is_limited() || is_behind || queue.home_is_behind)
    }
}
