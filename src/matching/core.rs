//! The synchronous core of matching on one node: takes tasks and pollers, returns pairs. No I/O, no clock.

use std::collections::{BTreeSet, HashMap};

use statemachine::{op, QueueKey, TaskType};

use super::messages::{Delivery, Output, Poll, PollSource, Polled, PollerId, QueueHome};
use super::namespace_usage::NamespaceUsage;
use super::queue::{Listing, Queue};
use super::rate_limits::Settings;
use super::reservations::{Holder, Reserved};
use super::stranded::HeldElsewhere;
use super::types::{span, Exhausted, LaneKey, Limits, Place, Task};

/// Number of tasks, and of lanes, that a queue may have in memory even if the node has no room.
pub(super) const SHARE_MIN: usize = 16;

#[derive(Debug)]
pub(super) struct ParkedPoller {
    pub(super) queue: QueueKey,
    pub(super) source: PollSource,
    pub(super) poller: op::Poller,
    pub(super) reservation: Option<u64>,
    pub(super) since: i64,
    /// The worker stopped while the poller was reserved: the poller must not be parked again.
    pub(super) stopped: bool,
}

#[derive(Debug)]
pub(super) struct Core {
    pub(super) limits: Limits,
    pub(super) queues: HashMap<QueueKey, Queue>,
    pub(super) pollers: HashMap<PollerId, ParkedPoller>,
    pub(super) reservations: HashMap<u64, Reserved>,
    /// Upper half of the reservation ids. It differs between nodes and between restarts of a node.
    pub(super) epoch: u32,
    /// Configuration of queues, whether or not they are in use here.
    pub(super) settings: HashMap<QueueKey, Settings>,
    /// Workers that were shut down, with the time until which their polls return empty.
    pub(super) stopped_workers: HashMap<(String, String), i64>,
    /// Queues to revisit, by time.
    pub(super) due: BTreeSet<(i64, QueueKey)>,
    /// Tasks and lanes of all backlogs.
    buffered: usize,
    pub(super) held_elsewhere: HeldElsewhere,
    queues_by_namespace: NamespaceUsage,
    pollers_by_namespace: NamespaceUsage,
    pub(super) next_id: u64,
    next_eviction: i64,
    /// Time from which pollers are expected to be registered at their queue's current home.
    pub(super) homes_settled_at: i64,
    /// Difference between the shards' time (ready times, query deadlines) and the monotonic `now`.
    pub(super) skew: i64,
    /// This node is draining: polls of its own clients end empty.
    pub(super) draining: bool,
    pub(super) outputs: Vec<Output>,
}

impl Core {
    pub(super) fn new(now: i64, limits: Limits) -> Self {
        Self {
            limits,
            queues: HashMap::new(),
            pollers: HashMap::new(),
            reservations: HashMap::new(),
            epoch: 1,
            settings: HashMap::new(),
            stopped_workers: HashMap::new(),
            due: BTreeSet::new(),
            buffered: 0,
            held_elsewhere: HeldElsewhere::default(),
            queues_by_namespace: NamespaceUsage::default(),
            pollers_by_namespace: NamespaceUsage::default(),
            next_id: 1,
            next_eviction: now,
            homes_settled_at: now + span::HOME_SETTLE_TIME,
            skew: 0,
            draining: false,
            outputs: Vec::new(),
        }
    }

    pub(super) fn with_epoch(self, epoch: u32) -> Self {
        Self { epoch, ..self }
    }

    pub(super) fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// Gives pollers time to register at new homes, which may have moved.
    pub(super) fn homes_moved(&mut self, now: i64) {
        self.homes_settled_at = now + span::HOME_SETTLE_TIME;
    }

    /// Applies the configuration of a queue.
    pub(super) fn configure(&mut self, now: i64, key: QueueKey, settings: Settings) {
        if let Some(queue) = self.queues.get_mut(&key) {
            if queue.rate_limits.has_other_weights(&settings) {
                queue.forget_lanes();
            }
            queue.rate_limits.configure(now, settings.clone());
        }
        if settings.is_default() {
            self.settings.remove(&key);
        } else if self.settings.len() < self.limits.queues || self.settings.contains_key(&key) {
            self.settings.insert(key.clone(), settings);
        }
        self.revisit(now, &key);
    }

    // ---- pollers ----

    pub(super) fn poll(&mut self, now: i64, poll: Poll) -> Result<Polled, Exhausted> {
        let goes = self.draining && poll.source == PollSource::Local;
        if goes || self.is_shut_down(now, &poll.queue.namespace_id, &poll.poller) {
            return Ok(Polled::Empty);
        }
        if !self.queues.contains_key(&poll.queue) && self.room_for_queue(&poll.queue).is_err() {
            self.evict_abandoned(now);
            self.room_for_queue(&poll.queue)?;
        }
        let time = now + self.skew;
        let queue = self.queue(now, &poll.queue);
        queue.set_home(poll.home);
        queue.polled(now);
        queue.expire_queries(time);
        if let Some(priority) = poll.more_urgent_than {
            return Ok(self.take_next(now, &poll.queue, priority).map_or(Polled::Empty, Polled::Task));
        }
        queue.sticky |= poll.sticky;
        queue.poller_history.record(now, &poll.poller, poll.rate);
        if poll.queue.task_type == TaskType::Activity {
            queue.rate_limits.request(now, poll.rate);
        }
        let is_local = poll.source == PollSource::Local;
        let held = is_local.then(|| queue.expected_polls.take_held(&poll.poller)).flatten();
        let served = match held {
            Some(started) => Some(Polled::Started(Box::new(started))),
            None => self.take_next(now, &poll.queue, i32::MAX).map(Polled::Task),
        };
        let queue = self.queues.get_mut(&poll.queue).expect("made above");
        if let Some(served) = served {
            if is_local {
                queue.expected_polls.count_served(now, &poll.poller, 0);
            }
            return Ok(served);
        }
        if queue.parked() >= self.limits.pollers_per_queue {
            return Err(Exhausted::QueuePollers);
        }
        if self.pollers.len() >= self.limits.pollers {
            return Err(Exhausted::Pollers);
        }
        if self.pollers_by_namespace.of(&poll.queue.namespace_id) >= self.limits.pollers_per_namespace {
            return Err(Exhausted::NamespacePollers);
        }
        let id = PollerId(self.number());
        let queue = self.queues.get_mut(&poll.queue).expect("made above");
        queue.park(poll.source, id);
        let key = poll.queue.clone();
        let parked = ParkedPoller {
            queue: poll.queue,
            source: poll.source,
            poller: poll.poller,
            reservation: None,
            since: now,
            stopped: false,
        };
        self.pollers.insert(id, parked);
        self.pollers_by_namespace.add(&key.namespace_id);
        self.revisit(now, &key);
        Ok(Polled::Parked(id))
    }

    /// Takes the task whose turn it is, if it is more urgent than `priority`.
    fn take_next(&mut self, now: i64, key: &QueueKey, priority: i32) -> Option<Box<Task>> {
        let next = self.queues.get_mut(key)?.next(now).filter(|(lane, _)| lane.priority < priority);
        let task = next.and_then(|next| self.take(now, key, &next));
        self.revisit(now, key);
        task.map(Box::new)
    }

    /// Takes a task out of a backlog. While there is no room for lanes, those that have had their turn make way for others.
    pub(super) fn take(&mut self, now: i64, key: &QueueKey, next: &(LaneKey, Place)) -> Option<Task> {
        let is_crowded = !self.has_room_for_lanes();
        let queue = self.queues.get_mut(key)?;
        let task = queue.take(now, now + self.skew, next);
        if is_crowded && queue.backlog.lanes().len() >= SHARE_MIN {
            queue.backlog.evict(&next.0);
        }
        task
    }

    /// Returns the priority that a poll of this sticky queue should first look for tasks beyond, in the normal queue.
    pub(super) fn begin_look(&mut self, now: i64, sticky: &QueueKey) -> Option<i32> {
        let queue = self.queues.get_mut(sticky).filter(|queue| queue.next_look <= now)?;
        let priority = queue.last_priority.take().filter(|priority| *priority > 1)?;
        queue.next_look = now + span::SECOND;
        Some(priority)
    }

    /// Notes that a look has found a task. While there are such tasks, every second poll of the sticky queue takes one.
    pub(super) fn look_again(&mut self, now: i64, sticky: &QueueKey) {
        self.queues.get_mut(sticky).into_iter().for_each(|queue| queue.next_look = now);
    }

    /// Notes the priority of the latest task of a sticky queue.
    pub(super) fn sticky_served(&mut self, sticky: &QueueKey, priority: i32) {
        self.queues.get_mut(sticky).into_iter().for_each(|queue| queue.last_priority = Some(priority));
    }

    /// Returns the number of tasks that a backlog may load.
    pub(super) fn tasks_max(&self) -> usize {
        let tasks = self.limits.buffered_per_queue;
        if self.buffered < self.limits.buffered {
            tasks
        } else {
            tasks.min(SHARE_MIN)
        }
    }

    pub(super) fn has_room_for_lanes(&self) -> bool {
        self.buffered < 2 * self.limits.buffered
    }

    /// Returns whether the worker was shut down a moment ago.
    pub(super) fn is_shut_down(&self, now: i64, namespace_id: &str, poller: &op::Poller) -> bool {
        let worker = (namespace_id.to_owned(), poller.worker_instance_key.clone());
        self.stopped_workers.get(&worker).is_some_and(|&until| until > now)
    }

    /// Checks the limits on queues, of the node and of the namespace.
    pub(super) fn room_for_queue(&self, key: &QueueKey) -> Result<(), Exhausted> {
        if self.queues.len() >= self.limits.queues {
            Err(Exhausted::Queues)
        } else if self.queues_by_namespace.of(&key.namespace_id) >= self.limits.queues_per_namespace {
            Err(Exhausted::NamespaceQueues)
        } else {
            Ok(())
        }
    }

    /// Makes room for queues that workers poll. This visits all queues, so it happens at most once a second.
    fn evict_abandoned(&mut self, now: i64) {
        if self.next_eviction <= now {
            self.next_eviction = now + span::SECOND;
            self.drop_queues(|queue| queue.is_abandoned(now));
        }
    }

    fn drop_queues(&mut self, can_go: impl Fn(&Queue) -> bool) {
        self.queues.retain(|key, queue| {
            let goes = can_go(queue);
            if goes {
                self.buffered -= queue.counted;
                self.queues_by_namespace.remove(&key.namespace_id);
            }
            !goes
        });
    }

    /// Removes a poller whose client left. Does nothing if the poller was served already.
    pub(super) fn leave(&mut self, now: i64, poller: PollerId) {
        let Some(parked) = self.remove_poller(now, poller) else { return };
        if let (PollSource::Local, Some(queue)) = (parked.source, self.queues.get_mut(&parked.queue)) {
            queue.expected_polls.poll_cancelled(&parked.poller);
        }
    }

    fn remove_poller(&mut self, now: i64, poller: PollerId) -> Option<ParkedPoller> {
        let parked = self.pollers.remove(&poller)?;
        self.pollers_by_namespace.remove(&parked.queue.namespace_id);
        let queue = self.queues.get_mut(&parked.queue).expect("queues with pollers stay");
        queue.unpark(now, poller);
        if let Some(reservation) = parked.reservation {
            queue.reserved -= 1;
            if let Some(reserved) = self.reservations.get_mut(&reservation) {
                reserved.holder = Holder::Gone;
            }
        }
        Some(parked)
    }

    /// Ends a poll with `delivery`, unless the poller was served already or is reserved.
    pub(super) fn end(&mut self, now: i64, poller: PollerId, delivery: Delivery) {
        if self.pollers.get(&poller).is_some_and(|parked| parked.reservation.is_none()) {
            self.serve(now, poller, delivery);
        }
    }

    pub(super) fn is_reserved(&self, poller: PollerId) -> bool {
        self.pollers.get(&poller).is_some_and(|parked| parked.reservation.is_some())
    }

    /// Shuts a worker down: ends its polls, now and for a while, and treats its sticky queue as unpolled.
    pub(super) fn shut_down(&mut self, now: i64, namespace_id: &str, sticky_queue: &str, worker_instance_key: &str) {
        if !worker_instance_key.is_empty() && self.stopped_workers.len() < self.limits.pollers {
            let worker = (namespace_id.to_owned(), worker_instance_key.to_owned());
            self.stopped_workers.insert(worker, now + span::SHUT_DOWN);
        }
        let stopped = |parked: &ParkedPoller| {
            let same = !worker_instance_key.is_empty() && parked.poller.worker_instance_key == worker_instance_key;
            let sticky = !sticky_queue.is_empty() && parked.queue.name == sticky_queue;
            parked.queue.namespace_id == namespace_id && (same || sticky)
        };
        let mut ended = Vec::new();
        for (&id, parked) in self.pollers.iter_mut().filter(|(_, parked)| stopped(parked)) {
            parked.stopped = true;
            ended.push(id);
        }
        ended.sort_unstable();
        for poller in ended {
            self.end(now, poller, Delivery::Empty);
        }
        if !worker_instance_key.is_empty() {
            for (_, queue) in self.queues.iter_mut().filter(|(key, _)| key.namespace_id == namespace_id) {
                queue.poller_history.forget(worker_instance_key);
                let held = queue.expected_polls.stop_worker(worker_instance_key);
                self.outputs.extend(held.into_iter().map(|started| Output::ReturnTask(Box::new(started))));
            }
        }
        let name = sticky_queue.to_owned();
        let key = QueueKey { namespace_id: namespace_id.to_owned(), task_type: TaskType::Workflow, name };
        if let Some(queue) = self.queues.get_mut(&key) {
            queue.forget_backlog();
            queue.forget_polls();
            let held = queue.expected_polls.stop_all(now);
            self.outputs.extend(held.into_iter().map(|started| Output::ReturnTask(Box::new(started))));
        }
    }

    /// Treats these sticky queues as unpolled until their workers poll again: the node they polled is draining.
    pub(super) fn forget_polls(&mut self, now: i64, keys: Vec<QueueKey>) {
        for key in keys {
            if self.queues.contains_key(&key) || self.room_for_queue(&key).is_ok() {
                let queue = self.queue(now, &key);
                queue.last_use = now;
                queue.forget_polls();
            }
        }
    }

    // ---- time ----

    /// Drops expired entries, and the tasks and remote pollers of queues whose home has moved away. Called every
    /// second.
    pub(super) fn tick(&mut self, now: i64, is_home: &dyn Fn(&QueueKey) -> bool) {
        self.stopped_workers.retain(|_, until| *until > now);
        let mut moved = Vec::new();
        let mut waiting = Vec::new();
        for (key, queue) in &mut self.queues {
            queue.expire_queries(now + self.skew);
            queue.recent_tasks.prune(now);
            queue.poller_history.prune(now);
            queue.set_home(if is_home(key) { QueueHome::Here } else { QueueHome::Elsewhere });
            if !queue.is_home() {
                moved.extend(queue.remotes());
            } else if queue.is_polled(now) {
                waiting.push(key.clone());
            }
            queue.unload_if_unused(now);
            recount(&mut self.buffered, queue);
        }
        moved.sort_unstable();
        for poller in moved {
            self.end(now, poller, Delivery::Moved);
        }
        waiting.sort_unstable();
        for key in waiting {
            self.revisit(now, &key);
        }
        match self.buffered < self.limits.buffered {
            true => self.drop_queues(|queue| queue.idle(now)),
            false => self.drop_queues(|queue| queue.is_abandoned(now)),
        }
    }

    /// Returns the time of the next [`Core::wake`] that has something to do.
    pub(super) fn next_wake(&self) -> Option<i64> {
        self.due.first().map(|(time, _)| *time)
    }

    /// Revisits the queues that are due, for example because their rate limit allows the next task.
    pub(super) fn wake(&mut self, now: i64) {
        while self.next_wake().is_some_and(|time| time <= now) {
            let (_, key) = self.due.pop_first().expect("it was just there");
            if let Some(queue) = self.queues.get_mut(&key) {
                queue.due = None;
                self.revisit(now, &key);
            }
        }
    }

    // ---- state ----

    pub(super) fn has_recent_poller(&self, now: i64, key: &QueueKey, window: i64) -> bool {
        let last = self.queues.get(key).and_then(|queue| queue.last_poll(now));
        last.is_some_and(|last| last + window > now)
    }

    // ---- internals ----

    /// Returns the queue; creates it with its configuration when it is first used.
    pub(super) fn queue(&mut self, now: i64, key: &QueueKey) -> &mut Queue {
        self.queues.entry(key.clone()).or_insert_with(|| {
            self.queues_by_namespace.add(&key.namespace_id);
            let mut queue = Queue::new(now);
            if let Some(settings) = self.settings.get(key) {
                queue.rate_limits.configure(now, settings.clone());
            }
            queue
        })
    }

    /// Dispatches waiting tasks to parked pollers as far as the rate allows, then pulls those whose turn is near.
    pub(super) fn revisit(&mut self, now: i64, key: &QueueKey) {
        let dispatchable = |queue: &mut Queue| Some((queue.first()?, queue.next(now)?));
        while let Some((poller, next)) = self.queues.get_mut(key).and_then(dispatchable) {
            let task = self.take(now, key, &next).expect("it was just found");
            self.serve(now, poller, Delivery::Task(Box::new(task)));
        }
        let turns = self.tasks_max();
        let Some(queue) = self.queues.get_mut(key) else { return };
        let overdue = queue.expected_polls.take_overdue(now);
        self.outputs.extend(overdue.into_iter().map(|started| Output::ReturnTask(Box::new(started))));
        if queue.is_home() && queue.is_polled(now) && !queue.rate_limits.is_paused() {
            if queue.listing == Listing::Due {
                queue.listing = Listing::UnderWay;
                self.outputs.push(Output::List(key.clone()));
            } else if queue.listing == Listing::Done {
                let pages = queue.begin_pull(now, turns);
                self.outputs.extend((!pages.is_empty()).then(|| Output::Pull { queue: key.clone(), pages }));
            }
        }
        recount(&mut self.buffered, queue);
        let throttled = queue.first().and_then(|_| queue.throttled_until(now));
        let later = queue.expected_polls.next_overdue().into_iter().chain(throttled).min();
        if let Some(time) = later.filter(|&time| queue.due.is_none_or(|due| time < due)) {
            if let Some(due) = queue.due.replace(time) {
                self.due.remove(&(due, key.clone()));
            }
            self.due.insert((time, key.clone()));
        }
    }

    pub(super) fn serve(&mut self, now: i64, poller: PollerId, delivery: Delivery) {
        let served = self.remove_poller(now, poller).filter(|parked| parked.source == PollSource::Local);
        if let (Some(parked), Delivery::Task(task)) = (served, &delivery) {
            if let Some(queue) = self.queues.get_mut(&parked.queue) {
                let waited = task.ready_time - self.skew - parked.since;
                queue.expected_polls.count_served(now, &parked.poller, waited);
            }
        }
        self.outputs.push(Output::Serve { poller, delivery });
    }

    fn number(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }
}

/// Brings the node's total up to date with the size of a backlog.
fn recount(total: &mut usize, queue: &mut Queue) {
    let size = queue.backlog.loaded() + queue.backlog.lanes().len();
    *total = *total + size - std::mem::replace(&mut queue.counted, size);
}
