//! Handles ready tasks in the matching core. A task goes to a poller, into the backlog, or stays in its shard's ready
//! table to be read later.

use statemachine::QueueKey;

use super::backlog::Page;
use super::core::{Core, SHARE_MIN};
use super::messages::{Delivery, Offered, QueueHome, Reason};
use super::queue::{Listing, Queue};
use super::types::{LaneKey, Task, span};

/// Minimum interval between the backlog reloads that are triggered by dispatching a task that was already deleted, ns.
const RELOAD_INTERVAL_MIN: i64 = span::SECOND / 10;

impl Core {
    /// Handles an offered task. The queue's home adds it to the backlog, and dispatches it from there. Any other node
    /// may give a fresh task to a local poller, and otherwise returns the task to be sent to the home.
    pub(super) fn offer(&mut self, now: i64, task: Task, reason: Reason, home: QueueHome) -> Offered {
        self.wake(now);
        // Tasks are first offered as soon as they are ready, so an old task must come from a scan of its ready table.
        // More tasks may wait behind it, and only the home can put them in order.
        let is_found = reason == Reason::Listed || (reason == Reason::Ready && task.is_aged(now + self.skew));
        match home {
            QueueHome::Here => self.offer_at_home(now, task, reason, is_found),
            QueueHome::Elsewhere if is_found => Offered::Away(Box::new(task)),
            QueueHome::Elsewhere => self.offer_to_own_pollers(now, task, reason),
        }
    }

    fn offer_to_own_pollers(&mut self, now: i64, task: Task, reason: Reason) -> Offered {
        let queue = self.queues.get_mut(&task.queue).filter(|queue| queue.may_skip_backlog());
        let Some((poller, queue)) = queue.and_then(|queue| Some((queue.first_local()?, queue))) else {
            return Offered::Away(Box::new(task));
        };
        if reason == Reason::Ready && !task.is_sent_anew(now + self.skew) {
            queue.added.count(now, task.priority);
        }
        queue.count_dispatched(now, now + self.skew, &task);
        self.serve(now, poller, Delivery::Task(Box::new(task)));
        Offered::Taken
    }

    /// Adds a task to its queue's backlog, unless it is a repeated offer, and dispatches what can be dispatched. A task
    /// that does not fit within the memory limits can safely be left out, because it stays in its ready table.
    fn offer_at_home(&mut self, now: i64, mut task: Task, reason: Reason, is_found: bool) -> Offered {
        let (key, id) = (task.queue.clone(), task.key());
        if task.sticky && is_unpolled(self.queues.get(&key), now, self.homes_settled_at <= now) {
            if let Some(queue) = self.queues.get_mut(&key) {
                queue.backlog.retain(&task.lane(), |other| other.key() != id);
            }
            return Offered::Unpolled(Box::new(task));
        }
        // A scanned task does not bring its queue into memory: the queue's first poll lists the ready tables anyway.
        if !self.queues.contains_key(&key) && (is_found || self.room_for_queue(&key).is_err()) {
            return Offered::Full;
        }
        let has_place = self.has_place(now, &task, reason, is_found);
        let is_sent_anew = task.is_sent_anew(now + self.skew);
        let (tasks_max, has_room_for_lanes) = (self.tasks_max(), self.has_room_for_lanes());
        let queue = self.queue(now, &key);
        queue.set_home(QueueHome::Here);
        if !is_found || queue.last_poll(now).is_some() {
            queue.last_use = now;
        }
        task.fairness_weight = queue.rate_limits.weight(&task);
        if reason == Reason::Returned {
            queue.recent_tasks.remove(&id);
        }
        let lane = task.lane();
        let is_query = lane == LaneKey::QUERIES;
        let is_known = has_place || queue.recent_tasks.contains(now, &id) || queue.backlog.contains(&task);
        if !is_known && reason == Reason::Ready && !is_found && !is_sent_anew {
            queue.added.count(now, task.priority);
        }
        if !(has_room_for_lanes || is_query || queue.backlog.has_lane(&lane) || queue.backlog.lanes().len() < SHARE_MIN)
        {
            return Offered::Full;
        }
        if reason == Reason::Listed {
            queue.backlog.add_listed(&task);
        } else if is_found && !is_known {
            queue.backlog.expect_more_after(&task);
        }
        if !is_known {
            let has_room = is_query || queue.backlog.loaded() < tasks_max;
            queue.backlog.insert(task, has_room);
        }
        self.revisit(now, &key);
        match is_known {
            true => Offered::Known,
            false if self.queues[&key].recent_tasks.contains(now, &id) => Offered::Taken,
            false => Offered::Kept,
        }
    }

    /// Handles a dispatched task that turned out not to exist, for example because its workflow had closed. Refunds its
    /// rate limit token. Other loaded tasks may be gone too, and each would waste a turn and a log entry, so the
    /// backlog is reloaded from the ready tables.
    pub(super) fn refund(&mut self, now: i64, task: &Task) {
        self.concurrency.freed(&task.queue, &task.fairness_key);
        let Some(queue) = self.queues.get_mut(&task.queue) else { return };
        queue.rate_limits.count(now, task, -1.0);
        if queue.next_reload <= now {
            queue.next_reload = now + RELOAD_INTERVAL_MIN;
            queue.backlog.unload();
        }
        self.revisit(now, &task.queue);
    }

    /// Adds the result of a pull to the backlog. If a shard leader did not respond, its periodic scan offers the
    /// missing tasks later.
    pub(super) fn pulled(&mut self, now: i64, key: &QueueKey, pages: &[Page], tasks: Vec<Task>) {
        self.wake(now);
        let Some(Queue { backlog, rate_limits, recent_tasks, .. }) = self.queues.get_mut(key) else { return };
        backlog.pulled(pages, tasks, |task| {
            task.fairness_weight = rate_limits.weight(task);
            !recent_tasks.contains(now, &task.key())
        });
        self.revisit(now, key);
    }

    /// Marks a queue's listing as complete: the home knows the first task of each lane, and can begin to dispatch in
    /// order.
    pub(super) fn listed(&mut self, now: i64, key: &QueueKey) {
        if let Some(queue) = self.queues.get_mut(key).filter(|queue| queue.listing == Listing::UnderWay) {
            queue.listing = Listing::Done;
            self.revisit(now, key);
        }
    }
}

/// Returns whether a sticky queue has lost its worker. `settled` means that pollers have had time to register at this
/// home since the last leader change; before that, a missing poller proves nothing.
fn is_unpolled(queue: Option<&Queue>, now: i64, settled: bool) -> bool {
    match queue.and_then(|queue| queue.last_poll(now)) {
        Some(last) => settled && last + span::STICKY_WINDOW <= now,
        None => settled || queue.is_some_and(|queue| queue.worker_gone),
    }
}
