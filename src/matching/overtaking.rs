//! Limits how far a task that a proposal starts may overtake those that wait.
//!
//! A proposal can start only tasks of its own shard, and the shards never advance at quite the same pace. Whenever one is too far ahead,
//! its workers get tasks of the others, each at the price of a log entry. So the limit grows with the time that tasks wait anyway.

use statemachine::QueueKey;

use super::backlog::Backlog;
use super::core::Core;
use super::types::{span, Task};

/// A task may be younger than the oldest by half of the time that the oldest has waited, within these bounds, ns.
const YOUNGER_MIN: i64 = span::SECOND / 20;
const YOUNGER_MAX: i64 = span::SECOND / 2;
/// Only so many of the oldest tasks are looked at.
const CANDIDATES_MAX: usize = 256;

/// Returns the tasks that may be dispatched now, the oldest first. Queries never are. `time` is the shards' time.
pub(super) fn candidates(backlog: &Backlog, time: i64) -> impl Iterator<Item = &Task> {
    let oldest = backlog.next_ready_time().unwrap_or(time);
    let youngest = oldest + ((time - oldest) / 2).clamp(YOUNGER_MIN, YOUNGER_MAX);
    let first = backlog.upcoming().take(CANDIDATES_MAX);
    first.take_while(move |task| task.ready_time <= youngest).filter(|task| task.query.is_none())
}

impl Core {
    /// Returns whether an activity may start eagerly, without passing through its queue. A short backlog does not forbid it: under load,
    /// the declined activities would keep that backlog from ever ending.
    pub(super) fn allows_eager(&self, now: i64, key: &QueueKey) -> bool {
        let Some(queue) = self.queues.get(key) else {
            return !self.settings.get(key).is_some_and(|settings| settings.has_rate());
        };
        let is_behind = queue.backlog.next_ready_time().is_some_and(|ready| ready + span::SECOND <= now + self.skew);
        !(queue.rate_limits.is_limited() || is_behind || queue.home_is_behind)
    }
}
