//! Enforces task queues' concurrency limits: at most so many of a queue's activities run at once.
//!
//! Each data shard counts its own running activities (`statemachine::activity::concurrency`). The queue's home keeps
//! the sum from its latest [`Count`], and the tasks that it has dispatched but that no count has covered yet. Together
//! they are an upper bound on the running tasks, so the home dispatches while that bound is below the limit. At the
//! limit it counts again, and less often the longer no task ends.
//!
//! Nothing here has to survive a leader change. The new home waits until the tasks that the old home has dispatched
//! have started, and then counts.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use statemachine::op::TaskRef;
use statemachine::QueueKey;

use super::core::Core;
use super::service::Matching;
use super::types::{span, Place, Task};

/// Bounds on the interval between counts, ns. Within them, it is a quarter of the time since the latest dispatch.
const INTERVAL_MIN: i64 = span::SECOND / 200;
const INTERVAL_MAX: i64 = span::SECOND / 4;
/// A dispatched task that has not started after this long is taken to be lost, and gives up its place.
const START_TIMEOUT: i64 = 10 * span::SECOND;
/// Maximum number of tasks that a queue dispatches between two counts.
const UNCOUNTED_MAX: usize = 1024;

/// A count of a task queue's running activities. Matching asks for it, and `effects` fills it in.
#[derive(Debug)]
pub struct Count {
    pub queue: QueueKey,
    /// The dispatched tasks to check. Those that are still ready must be removed: the rest are covered by `running`.
    pub dispatched: Vec<TaskRef>,
    /// The sum over all data shards, or `None` if a shard could not be read.
    pub running: Option<u64>,
    begun: i64,
}

/// The task queues that have a concurrency limit. All versions of a task queue share its limit.
#[derive(Debug, Default)]
pub(super) struct Concurrency {
    queues: HashMap<QueueKey, Limited>,
    /// The task queues whose count is due.
    due: BTreeSet<QueueKey>,
}

#[derive(Debug, Default)]
struct Limited {
    limit: u64,
    /// The result of the latest count, or `None` before this home's first count.
    running: Option<u64>,
    /// The dispatched tasks that no count has covered, each with the time of its dispatch.
    uncounted: BTreeMap<Place, (i64, TaskRef)>,
    /// The queues, one for each version, that wait for the next count.
    waiting: Vec<QueueKey>,
    last_dispatch: i64,
    next_count: i64,
    /// A count that began before this time may have missed tasks that an earlier home has dispatched.
    valid_from: i64,
}

impl Concurrency {
    pub(super) fn configure(&mut self, key: &QueueKey, limit: Option<u64>, homes_settled_at: i64) {
        let new = || Limited { valid_from: homes_settled_at, ..Limited::default() };
        match limit {
            Some(limit) => self.queues.entry(key.clone()).or_insert_with(new).limit = limit,
            None => drop(self.queues.remove(key)),
        }
    }

    pub(super) fn homes_moved(&mut self, settled_at: i64, has_moved: &dyn Fn(&QueueKey) -> bool) {
        for (_, limited) in self.queues.iter_mut().filter(|(key, _)| has_moved(key)) {
            (limited.running, limited.valid_from) = (None, settled_at);
        }
    }

    fn limited(&mut self, key: &QueueKey) -> Option<&mut Limited> {
        if self.queues.is_empty() {
            return None;
        }
        self.queues.get_mut(key.without_version().as_ref().unwrap_or(key))
    }

    /// Returns whether the task at `place` may be dispatched. If not, its queue waits for the next count.
    pub(super) fn allows(&mut self, now: i64, key: &QueueKey, place: &Place) -> bool {
        let Some(limited) = self.limited(key) else { return true };
        // A task that has come back unstarted still has its place, because it can start only once.
        let others = limited.uncounted.len() - usize::from(limited.uncounted.contains_key(place));
        if others < UNCOUNTED_MAX && limited.running.is_some_and(|running| running + (others as u64) < limited.limit) {
            return true;
        }
        if !limited.waiting.contains(key) {
            limited.waiting.push(key.clone());
        }
        if limited.next_count.max(limited.valid_from) <= now && limited.limit > 0 {
            self.due.insert(key.without_version().unwrap_or_else(|| key.clone()));
        }
        false
    }

    /// Gives a dispatched task its place, and marks it so that its shard counts it.
    pub(super) fn dispatched(&mut self, now: i64, task: &mut Task) {
        let Some(limited) = self.limited(&task.queue) else { return };
        task.task.counted = true;
        limited.uncounted.insert(task.place(), (now, task.task.clone()));
        limited.last_dispatch = now;
        limited.next_count = limited.next_count.min(now + INTERVAL_MIN);
    }

    /// Returns when a queue that waits for a count may ask for it, if that is in the future.
    pub(super) fn next_count(&mut self, now: i64, key: &QueueKey) -> Option<i64> {
        let limited = self.limited(key).filter(|limited| limited.waiting.contains(key))?;
        Some(limited.next_count.max(limited.valid_from)).filter(|time| now < *time)
    }

    /// Has the queues counted that remember dispatched tasks, so that an idle queue forgets them.
    pub(super) fn tick(&mut self, now: i64) {
        let remembering =
            self.queues.iter().filter(|(_, limited)| limited.valid_from <= now && !limited.uncounted.is_empty());
        self.due.extend(remembering.map(|(key, _)| key.clone()));
    }

    pub(super) fn is_count_due(&self) -> bool {
        !self.due.is_empty()
    }

    pub(super) fn begin_counts(&mut self, now: i64) -> Vec<Count> {
        let begin = |queue: QueueKey| {
            let limited = self.queues.get_mut(&queue)?;
            limited.next_count = now + INTERVAL_MAX;
            let dispatched = limited.uncounted.values().map(|(_, task)| task.clone()).collect();
            Some(Count { queue, dispatched, running: None, begun: now })
        };
        std::mem::take(&mut self.due).into_iter().filter_map(begin).collect()
    }

    /// Takes in the result of a count. Returns the queues that have waited for it.
    fn end_count(&mut self, now: i64, count: Count) -> Vec<QueueKey> {
        let Some(limited) = self.queues.get_mut(&count.queue) else { return Vec::new() };
        if count.running.is_some() && limited.valid_from <= count.begun {
            let id = |task: &TaskRef| (task.run_id.clone(), task.scheduled_event_id, task.stamp);
            let covered: BTreeSet<_> = count.dispatched.iter().map(id).collect();
            limited.uncounted.retain(|_, (time, task)| {
                count.begun < *time || (count.begun < *time + START_TIMEOUT && !covered.contains(&id(task)))
            });
            limited.running = count.running;
            limited.next_count = now + ((now - limited.last_dispatch) / 4).clamp(INTERVAL_MIN, INTERVAL_MAX);
        }
        std::mem::take(&mut limited.waiting)
    }
}

impl Core {
    pub(super) fn end_count(&mut self, now: i64, count: Count) {
        let waiting = self.concurrency.end_count(now, count);
        self.revisit_in_turn(now, waiting);
    }
}

impl Matching {
    /// Waits until counts are due. The caller fills them in, and passes them to [`Matching::end_counts`] before it asks
    /// for more.
    pub async fn begin_counts(&self) -> Vec<Count> {
        loop {
            let counts = self.with_inner(|inner, now| inner.core.concurrency.begin_counts(now));
            if !counts.is_empty() {
                return counts;
            }
            self.shared.count_due.notified().await;
        }
    }

    pub fn end_counts(&self, counts: Vec<Count>) {
        self.with_inner(|inner, now| counts.into_iter().for_each(|count| inner.core.end_count(now, count)));
    }
}
