//! Enforces concurrency limits at a queue's home (docs/internals/adr/0019-concurrency-limits.md).
//!
//! The data shards record who holds a place (`statemachine::concurrency`). The home counts the holders of a key shortly
//! before its lane's turn (`counts`), and adds what it dispatches (`places`). A lane whose key is full is *held*: it leaves
//! the order of turns until a count finds room. Nothing here has to survive a leader change.

mod counts;
mod places;

use std::collections::{BTreeSet, HashMap};

pub use counts::{Count, Counted, NotCounted};
pub(super) use places::QueueLimits;
use places::{Places, Verdict};
use statemachine::QueueKey;

use super::core::Core;
use super::messages::Reason;
use super::offers::Outgoing;
use super::service::Matching;
use super::types::Task;

/// Maximum number of task queues that are counted at once.
const QUEUES_MAX: usize = 32;

/// The task queues that have a concurrency limit. All versions of a task queue share its limits.
#[derive(Debug, Default)]
pub(super) struct Concurrency {
    queues: HashMap<QueueKey, Places>,
    /// The task queues that may need a count, and the earliest time at which one does.
    active: BTreeSet<QueueKey>,
    next_count: Option<i64>,
    /// Set when that time has moved forward, until the shell has noticed.
    pub(super) is_count_sooner: bool,
}

impl Concurrency {
    /// Changes the places of a queue of any version, if it is limited, and schedules their next count.
    fn with<R>(&mut self, key: &QueueKey, change: impl FnOnce(&mut Places) -> R) -> Option<R> {
        if self.queues.is_empty() {
            return None;
        }
        let places = self.queues.get_mut(key.without_version().as_ref().unwrap_or(key))?;
        let result = change(places);
        if let Some(time) = places.next_count() {
            if !self.active.contains(&places.queue) {
                self.active.insert(places.queue.clone());
            }
            if self.next_count.is_none_or(|next| time < next) {
                (self.next_count, self.is_count_sooner) = (Some(time), true);
            }
        }
        Some(result)
    }

    /// Returns the task queues to count now: those that have gone longest without a count.
    fn take_due(&mut self, now: i64) -> Vec<QueueKey> {
        let next_count = |key: &QueueKey| self.queues.get(key)?.next_count();
        self.active.retain(|key| next_count(key).is_some());
        self.next_count = self.active.iter().filter_map(next_count).min();
        let mut due = Vec::from_iter(self.active.iter().filter(|key| next_count(key) <= Some(now)));
        due.sort_by_key(|key| self.queues.get(key).map(|it| it.schedule.counted_at.max(it.schedule.not_before)));
        due.into_iter().take(QUEUES_MAX).cloned().collect()
    }

    pub(super) fn take_returned(&mut self, now: i64, key: &QueueKey, priority: i32) -> Option<Task> {
        self.with(key, |places| places.take_returned(now, key, priority))?
    }

    /// Gives a task its place. Returns whether that fills its key.
    pub(super) fn dispatch(&mut self, now: i64, key: &QueueKey, task: &mut Task) -> bool {
        let room = self.with(key, |places| {
            places.dispatch(now, task);
            places.room_of_key(&task.fairness_key)
        });
        room.flatten() == Some(0)
    }

    /// Returns how many tasks of a lane are worth loading.
    pub(super) fn room(&self, key: &QueueKey, lane: &str) -> usize {
        let places = self.queues.get(key.without_version().as_ref().unwrap_or(key));
        places.map_or(usize::MAX, |places| places.room_of_key(lane).unwrap_or(0) as usize)
    }

    /// Notes that a place may be free.
    pub(super) fn freed(&mut self, key: &QueueKey, lane: &str) {
        self.with(key, |places| places.freed(lane));
    }
}

impl Core {
    /// Applies a task queue's limits. Returns `true` if its last limit has gone, so that its lanes must be read anew.
    pub(super) fn set_limits(&mut self, now: i64, key: &QueueKey, limits: QueueLimits) -> bool {
        if limits.by_type.is_empty() {
            return self.concurrency.queues.remove(key).is_some();
        }
        let new = || Places::new(key.clone(), limits.clone(), self.homes_settled_at);
        let places = self.concurrency.queues.entry(key.clone()).or_insert_with(new);
        if std::mem::replace(&mut places.limits, limits).version != places.limits.version {
            self.end_epoch(now, key);
        }
        false
    }

    fn end_epoch(&mut self, now: i64, key: &QueueKey) {
        let mut changed = BTreeSet::new();
        for task in self.concurrency.with(key, |places| places.end_epoch(now)).unwrap_or_default() {
            let Some(queue) = self.queues.get_mut(&task.queue).filter(|queue| queue.is_home()) else { continue };
            changed.insert(task.queue.clone());
            queue.recent_tasks.remove(&task.key());
            queue.backlog.insert(task, false);
        }
        changed.iter().for_each(|key| self.revisit(now, key));
    }

    /// Handles the change of a shard's leader, which may also have lost the news of freed places.
    pub(super) fn recount_after_election(&mut self, now: i64, has_moved: &dyn Fn(&QueueKey) -> bool) {
        for key in BTreeSet::from_iter(self.concurrency.queues.keys().cloned()) {
            if has_moved(&key) {
                self.end_epoch(now, &key);
            } else {
                self.concurrency.with(&key, Places::doubt_held_lanes);
            }
        }
    }

    /// Forgets unused keys, and all about the task queues whose home is elsewhere.
    pub(super) fn prune_places(&mut self, now: i64, is_home: &dyn Fn(&QueueKey) -> bool) {
        for (key, places) in
            self.concurrency.queues.iter_mut().filter(|(_, it)| !it.keys.is_empty() || it.next_count().is_some())
        {
            if !is_home(key) {
                *places = Places::new(key.clone(), std::mem::take(&mut places.limits), self.homes_settled_at);
            }
            for (key, lane) in places.prune(now) {
                self.queues.get_mut(&key).into_iter().for_each(|queue| queue.backlog.evict(&lane));
            }
        }
    }

    /// Sets lanes aside until the limits allow the one whose turn it is.
    pub(super) fn pass_over_full_lanes(&mut self, now: i64, key: &QueueKey) {
        let may_hold = self.has_room_for_held_lanes();
        self.concurrency.with(key, |places| {
            let Some(queue) = self.queues.get_mut(key).filter(|queue| queue.is_polled(now)) else { return };
            queue.backlog.unblock();
            while let Some(lane) = queue.current_lane(now) {
                match places.verdict(key, &lane.fairness_key) {
                    Verdict::Dispatch => return,
                    Verdict::Wait => queue.backlog.block(&lane),
                    Verdict::Hold => {
                        queue.backlog.set_held(&lane, true);
                        if may_hold { places.hold(now, key, &lane) } else { queue.backlog.evict(&lane) }
                    }
                }
            }
        });
    }

    /// Notes an offer at the home. Returns whether the task has a place already, and so must stay out of the backlog.
    pub(super) fn has_place(&mut self, now: i64, task: &Task, reason: Reason, is_found: bool) -> bool {
        let has_place = self.concurrency.with(&task.queue, |places| {
            // The leaders' scans come round to every lane, and so make up for lost news of freed places.
            if is_found && self.queues.get(&task.queue).is_some_and(|queue| queue.backlog.is_held(&task.lane())) {
                places.hold(now, &task.queue, &task.lane());
                places.schedule.doubtful.push(&task.fairness_key);
            }
            let has_place = places.dispatched.contains_key(&task.key());
            if has_place && reason == Reason::Returned {
                places.returned.insert(task.key());
            }
            has_place
        });
        has_place == Some(true)
    }
}

impl Matching {
    /// Tells a queue's home that a place was freed. Never waits, and may be lost.
    pub fn place_freed(&self, queue: QueueKey, lane: String) {
        match self.home_elsewhere(&queue) {
            Some(home) => self.send_to(home, Outgoing::Freed(queue, lane)),
            None => self.with_inner(|inner, _| inner.core.concurrency.freed(&queue, &lane)),
        }
    }
}
