//! Limits how far a waiting task may overtake older ones of its lane.
//!
//! A proposal can start only tasks of its own shard, and the shards never advance at quite the same pace. Whenever one is too far ahead,
//! its workers get tasks of the others, each at the price of a log entry. So the limit grows with the time that tasks wait anyway.

use super::backlog::Backlog;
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
