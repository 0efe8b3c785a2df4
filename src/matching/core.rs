//! The matching core: one node's task queues, parked pollers and reservations. It does no I/O and reads no clock. Each
//! method takes the current time, changes the state, and leaves an [`Output`] for whatever the async shell has to do.
//!
//! This file handles polls and timers. `arrivals` handles tasks, and `reservations` handles polls that are set aside
//! for proposals. All three rely on [`Core::revisit`] to pair waiting tasks with parked pollers after a change.
//!
//! There are two clocks, both in nanoseconds. `now` is this node's monotonic time, used for local timeouts and rate
//! limits. *Shard time* is the wall-clock time in tasks' ready times and queries' deadlines, and equals `now + skew`.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use statemachine::{QueueKey, TaskType, op};

use super::concurrency::Concurrency;
use super::messages::{Delivery, Output, Poll, PollSource, Polled, PollerId, QueueHome};
use super::namespace_usage::NamespaceUsage;
use super::pages::Pages;
use super::queue::{Listing, Queue};
use super::rate_limits::{Buckets, Settings};
use super::reservations::{Holder, Reserved};
use super::stranded::HeldElsewhere;
use super::types::{Exhausted, LaneKey, Limits, Place, Task, span};

/// Number of tasks, and of lanes, that each queue may keep in memory even when the node's buffer is full, so that large
/// backlogs in other queues cannot stall it.
pub(super) const SHARE_MIN: usize = 16;

/// A long poll that waits on this node for a task.
#[derive(Debug)]
pub(super) struct ParkedPoller {
    pub(super) queue: QueueKey,
    pub(super) source: PollSource,
    pub(super) poller: op::Poller,
    /// Set while a proposal has reserved this poller. A reserved poller gets no task from the backlog.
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
    /// The counters of the latest reservations that were given up.
    pub(super) abandoned: BTreeSet<u64>,
    /// Random number that identifies this server process and forms the upper half of its reservation ids. Every replica
    /// sees a task start, and uses the epoch to tell whether the reservation is its own.
    pub(super) epoch: u32,
    /// Task queue configurations, including those of queues that are not in this node's memory.
    pub(super) settings: HashMap<QueueKey, Settings>,
    /// The token buckets of each task queue that has a queue in memory.
    buckets: HashMap<QueueKey, Arc<Mutex<Buckets>>>,
    pub(super) concurrency: Concurrency,
    pub(super) pages: Pages,
    /// For each worker that was shut down (by namespace id and instance key), the time until which its polls return
    /// empty.
    pub(super) stopped_workers: HashMap<(String, String), i64>,
    /// Timers: each entry is the time at which a queue must be revisited, for a rate limit or an overdue held task.
    pub(super) due: BTreeSet<(i64, QueueKey)>,
    /// Total number of tasks and lanes that all backlogs keep in memory.
    buffered: usize,
    pub(super) held_elsewhere: HeldElsewhere,
    queues_by_namespace: NamespaceUsage,
    pollers_by_namespace: NamespaceUsage,
    pub(super) next_id: u64,
    next_eviction: i64,
    /// Time by which pollers should have registered at their queues' new homes after a leader change. Until then, a
    /// sticky queue without pollers does not prove that its worker is gone.
    pub(super) homes_settled_at: i64,
    /// Shard time (used by ready times and query deadlines) minus the monotonic `now`.
    pub(super) skew: i64,
    /// Set once this node is shutting down. Polls from directly connected workers then return empty.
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
            abandoned: BTreeSet::new(),
            epoch: 1,
            settings: HashMap::new(),
            buckets: HashMap::new(),
            concurrency: Concurrency::default(),
            pages: Pages::default(),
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

    /// Starts the grace period in which pollers register at their queues' new homes after a leader change.
    pub(super) fn homes_moved(&mut self, now: i64, has_moved: &dyn Fn(&QueueKey) -> bool) {
        self.homes_settled_at = now + span::HOME_SETTLE_TIME;
        self.recount_after_election(now, has_moved);
    }

    /// Applies a task queue's configuration to its queues of all versions. If the fairness weights have changed, the backlog is rebuilt with the new
    /// weights.
    pub(super) fn configure(&mut self, now: i64, key: QueueKey, settings: Settings) {
        let of_versions = self.queues.keys().filter(|other| other.without_version().as_ref() == Some(&key));
        let keys: Vec<QueueKey> = of_versions.cloned().chain([key.clone()]).collect();
        let has_lost_limits = self.set_limits(now, &key, settings.concurrency.clone());
        for key in &keys {
            let Some(queue) = self.queues.get_mut(key) else { continue };
            if has_lost_limits || queue.rate_limits.has_other_weights(&settings) {
                queue.forget_lanes();
            }
            queue.rate_limits.configure(now, settings.clone());
        }
        if settings.is_default() {
            self.settings.remove(&key);
        } else if self.settings.len() < self.limits.queues || self.settings.contains_key(&key) {
            self.settings.insert(key, settings);
        }
        keys.iter().for_each(|key| self.revisit(now, key));
    }

    // ---- pollers ----

    /// Handles a new poll: returns a task at once if one is available, and otherwise parks the poller.
    ///
    /// The poll may come from a worker connected to this node, or from a peer that registers its own parked poller here
    /// because this node is the queue's home. The cases are tried in this order:
    ///
    /// * The poll returns empty if its worker was just shut down, or if it is local and this node is draining.
    /// * A poll with `more_urgent_than` checks a normal queue on behalf of a sticky poll. It takes the next task only
    ///   if that task is urgent enough, and never parks.
    /// * A local poll takes a task that a proposal has already started for its worker (see `expected_polls`). Such a
    ///   task goes before the backlog: if it stays unclaimed, it has to be returned.
    /// * The poll takes the backlog's next task, if that task is in memory and the rate limits allow it. Only the home
    ///   has a backlog.
    /// * Otherwise the poller is parked, and its result comes later as an [`Output::Serve`]. If the home is another
    ///   node, the shell also registers the poller there (see `forward`).
    ///
    /// Fails if the poll needs a new queue or has to park, and the limit for that is reached. The limits on pollers are
    /// checked last, so a poll that can be served at once never fails because too many others are parked.
    pub(super) fn poll(&mut self, now: i64, poll: Poll) -> Result<Polled, Exhausted> {
        self.wake(now);
        let goes = self.draining && poll.source == PollSource::Local;
        if goes || self.is_shut_down(now, &poll.queue.namespace_id, &poll.poller) {
            return Ok(Polled::Empty);
        }
        // At the limit on queues, those that nobody polls make way. Their tasks are safe in the ready tables.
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
            None => queue
                .prefetch
                .take(0)
                .map(Box::new)
                .or_else(|| self.take_next(now, &poll.queue, i32::MAX))
                .map(Polled::Task),
        };
        let queue = self.queues.get_mut(&poll.queue).expect("made above");
        if let Some(served) = served {
            if is_local {
                // A poll that is served without waiting shows a busy worker, whose next polls may be reserved.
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
        // Once the poller is parked, `revisit` has the backlog listed or pulled if it is not in memory yet.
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

    /// Takes the queue's next task, if that task is more urgent (has a lower priority number) than `priority`.
    pub(super) fn take_next(&mut self, now: i64, key: &QueueKey, priority: i32) -> Option<Box<Task>> {
        let task = self.dispatch(now, key, priority);
        self.revisit(now, key);
        task.map(Box::new)
    }

    /// Like [`Core::take_next`], within [`Core::revisit`].
    fn dispatch(&mut self, now: i64, key: &QueueKey, priority: i32) -> Option<Task> {
        self.concurrency.take_returned(now, key, priority).or_else(|| {
            self.pass_over_full_lanes(now, key);
            let next = self.queues.get_mut(key)?.next(now).filter(|(lane, _)| lane.priority < priority)?;
            self.take(now, key, &next)
        })
    }

    /// Takes a task out of a backlog. If the node is at its limit on lanes, the task's lane is evicted once it has no
    /// loaded tasks, so that lanes that did not fit in memory get a turn too.
    pub(super) fn take(&mut self, now: i64, key: &QueueKey, next: &(LaneKey, Place)) -> Option<Task> {
        let is_crowded = !self.has_room_for_lanes();
        let queue = self.queues.get_mut(key)?;
        let mut task = queue.take(now, now + self.skew, next);
        if task.as_mut().is_some_and(|task| self.concurrency.dispatch(now, key, task)) {
            queue.backlog.unload_lane(&next.0);
        }
        if is_crowded && queue.backlog.lanes().len() >= SHARE_MIN {
            queue.backlog.evict(&next.0);
        }
        task
    }

    /// Decides whether a sticky poll should first check the normal queue for a more urgent task, and returns the
    /// priority to beat: that of the sticky queue's latest task. Without this check, a steady flow of sticky tasks
    /// would keep the worker from urgent ones. A check follows only a served sticky task, and at most once a second
    /// unless it succeeds.
    pub(super) fn begin_look(&mut self, now: i64, sticky: &QueueKey) -> Option<i32> {
        let queue = self.queues.get_mut(sticky).filter(|queue| queue.next_look <= now)?;
        let priority = queue.last_priority.take().filter(|priority| *priority > 1)?;
        queue.next_look = now + span::SECOND;
        Some(priority)
    }

    /// Records that a sticky poll found a more urgent task in the normal queue, and allows the next check without
    /// delay. While urgent tasks wait, the sticky queue's polls thus alternate between urgent and sticky tasks.
    pub(super) fn look_again(&mut self, now: i64, sticky: &QueueKey) {
        self.queues.get_mut(sticky).into_iter().for_each(|queue| queue.next_look = now);
    }

    /// Records the priority of a sticky queue's latest task, for [`Core::begin_look`].
    pub(super) fn sticky_served(&mut self, sticky: &QueueKey, priority: i32) {
        self.queues.get_mut(sticky).into_iter().for_each(|queue| queue.last_priority = Some(priority));
    }

    /// Returns how many tasks one backlog may keep in memory: only a few once the node's buffer is full.
    pub(super) fn tasks_max(&self) -> usize {
        let tasks = self.limits.buffered_per_queue;
        if self.buffered < self.limits.buffered { tasks } else { tasks.min(SHARE_MIN) }
    }

    /// Returns whether backlogs may add lanes. Lanes may fill twice the buffer that tasks may: a task that is left in
    /// its table keeps its turn, but a lane that is not in memory has none.
    pub(super) fn has_room_for_lanes(&self) -> bool {
        self.buffered < 2 * self.limits.buffered
    }

    /// Held lanes leave room for those that can dispatch.
    pub(super) fn has_room_for_held_lanes(&self) -> bool {
        2 * self.buffered < 3 * self.limits.buffered
    }

    /// Returns whether the poller's worker announced its shutdown within the last `span::SHUT_DOWN`.
    pub(super) fn is_shut_down(&self, now: i64, namespace_id: &str, poller: &op::Poller) -> bool {
        let worker = (namespace_id.to_owned(), poller.worker_instance_key.clone());
        self.stopped_workers.get(&worker).is_some_and(|&until| until > now)
    }

    /// Checks that one more queue fits within the node's and the namespace's limits.
    pub(super) fn room_for_queue(&self, key: &QueueKey) -> Result<(), Exhausted> {
        if self.queues.len() >= self.limits.queues {
            Err(Exhausted::Queues)
        } else if self.queues_by_namespace.of(&key.namespace_id) >= self.limits.queues_per_namespace {
            Err(Exhausted::NamespaceQueues)
        } else {
            Ok(())
        }
    }

    /// Drops the queues that nobody polls, to free capacity for a polled queue. This scans all queues, so it runs at
    /// most once a second.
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

    /// Drops a deleted version's queue at the next tick, unless it is in use.
    pub(super) fn retire(&mut self, key: &QueueKey) {
        self.queues.get_mut(key).into_iter().for_each(Queue::retire);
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

    /// Handles a worker's shutdown. Its parked polls end, its later polls return empty for `span::SHUT_DOWN`, and tasks
    /// held for it are returned. Its sticky queue counts as unpolled at once, so that sticky tasks move to the normal
    /// queue. A reserved poll ends only when its proposal has an outcome.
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

    /// Treats these sticky queues as unpolled until their workers poll again, because the node to which the workers
    /// were connected is draining.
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

    /// Does the housekeeping, once a second and after leader changes. Drops expired entries and unused queues. If a
    /// queue's home has moved away, drops its backlog and ends the polls that peers registered here, so that they
    /// follow the home.
    pub(super) fn tick(&mut self, now: i64, is_home: &dyn Fn(&QueueKey) -> bool) {
        self.stopped_workers.retain(|_, until| *until > now);
        let mut moved = Vec::new();
        let mut waiting = Vec::new();
        for (key, queue) in &mut self.queues {
            queue.expire_queries(now + self.skew);
            let throttled = queue.take_throttled_requests(now, now + self.skew + span::SECOND);
            self.outputs.extend(throttled.into_iter().filter_map(|task| task.query).map(Output::TooLate));
            queue.recent_tasks.prune(now);
            queue.poller_history.prune(now);
            queue.set_home(if is_home(key) { QueueHome::Here } else { QueueHome::Elsewhere });
            if !queue.is_home() {
                moved.extend(queue.remotes());
            } else if queue.is_polled(now) && !queue.is_at_rest() {
                waiting.push(key.clone());
            }
            queue.unload_if_unused(now);
            recount(&mut self.buffered, queue);
        }
        moved.sort_unstable();
        for poller in moved {
            self.end(now, poller, Delivery::Moved);
        }
        self.buckets.retain(|_, buckets| Arc::strong_count(buckets) > 1);
        self.prune_places(now, is_home);
        self.pages.prune(now);
        self.revisit_in_turn(now, waiting);
        match self.buffered < self.limits.buffered {
            true => self.drop_queues(|queue| queue.idle(now)),
            false => self.drop_queues(|queue| queue.is_abandoned(now)),
        }
    }

    /// Returns when [`Core::wake`] must next be called, if any queue has a timer.
    pub(super) fn next_wake(&self) -> Option<i64> {
        self.due.first().map(|(time, _)| *time)
    }

    /// Revisits the queues that are due, for example because their rate limit allows the next task. A poll or a task
    /// that arrives just before the timer does this first, so that it cannot take the token of another version.
    pub(super) fn wake(&mut self, now: i64) {
        // Because of rounding, a token can be there just before its time.
        let mut due = Vec::new();
        while self.next_wake().is_some_and(|time| time <= now + 1000) {
            let (_, key) = self.due.pop_first().expect("it was just there");
            if let Some(queue) = self.queues.get_mut(&key) {
                queue.due = None;
                due.push(key);
            }
        }
        self.revisit_in_turn(now, due);
    }

    /// Revisits queues in the order in which the versions of a task queue get what its limits allow.
    pub(super) fn revisit_in_turn(&mut self, now: i64, keys: Vec<QueueKey>) {
        let turns = BTreeSet::from_iter(keys.into_iter().map(|key| (self.queues.get(&key).map(Queue::turn), key)));
        turns.iter().for_each(|(_, key)| self.revisit(now, key));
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
            let task_queue = key.without_version().unwrap_or_else(|| key.clone());
            let settings = self.settings.get(&task_queue);
            queue.rate_limits.buckets = self.buckets.entry(task_queue).or_default().clone();
            if let Some(settings) = settings {
                queue.rate_limits.configure(now, settings.clone());
            }
            queue
        })
    }

    /// Brings a queue up to date after a change:
    ///
    /// * dispatches waiting tasks to parked pollers, as far as the limits allow;
    /// * returns started tasks whose expected poll is overdue;
    /// * at the home of a polled queue, asks the shard leaders for the queue's lanes or, once the lanes are known, for
    ///   the tasks that will soon be dispatched;
    /// * sets the queue's timer for the next rate limit token or overdue task.
    pub(super) fn revisit(&mut self, now: i64, key: &QueueKey) {
        while let Some(poller) = self.queues.get(key).and_then(Queue::first) {
            let prefetched = self.queues.get_mut(key).and_then(|queue| queue.prefetch.take(0));
            let Some(task) = prefetched.or_else(|| self.dispatch(now, key, i32::MAX)) else {
                break;
            };
            self.serve(now, poller, Delivery::Task(Box::new(task)));
        }
        self.pass_over_full_lanes(now, key);
        let turns = self.tasks_max();
        let Some(queue) = self.queues.get_mut(key) else { return };
        let overdue = queue.expected_polls.take_overdue(now);
        self.outputs.extend(overdue.into_iter().map(|started| Output::ReturnTask(Box::new(started))));
        if let Some(unclaimed) = queue.prefetch.take_overdue(now) {
            queue.home_has_backlog = true;
            queue.expected_polls.forget_forecasts();
            self.outputs.push(Output::Unclaimed(unclaimed));
        }
        if queue.is_home() && queue.is_polled(now) && !queue.rate_limits.is_paused() {
            if queue.listing == Listing::Due {
                queue.listing = Listing::UnderWay;
                self.outputs.push(Output::List(key.clone()));
            } else if queue.listing == Listing::Done {
                let pages = queue.begin_pull(now, turns, &|lane| self.concurrency.room(key, &lane.fairness_key));
                self.outputs.extend((!pages.is_empty()).then(|| Output::Pull { queue: key.clone(), pages }));
            }
        }
        recount(&mut self.buffered, queue);
        let throttled = queue.first().and_then(|_| queue.throttled_until(now));
        let later =
            [queue.expected_polls.next_overdue(), queue.prefetch.next_overdue(), throttled].into_iter().flatten().min();
        if let Some(time) = later.filter(|&time| queue.due.is_none_or(|due| time < due)) {
            if let Some(due) = queue.due.replace(time) {
                self.due.remove(&(due, key.clone()));
            }
            self.due.insert((time, key.clone()));
        }
    }

    /// Removes a parked poller and tells the shell to end its poll with `delivery`.
    pub(super) fn serve(&mut self, now: i64, poller: PollerId, delivery: Delivery) {
        let served = self.remove_poller(now, poller).filter(|parked| parked.source == PollSource::Local);
        if let (Some(parked), Delivery::Task(task)) = (served, &delivery)
            && let Some(queue) = self.queues.get_mut(&parked.queue)
        {
            // The poll's wait counts only until the task became ready, not until it was delivered.
            let waited = task.ready_time - self.skew - parked.since;
            queue.expected_polls.count_served(now, &parked.poller, waited);
        }
        self.outputs.push(Output::Serve { poller, delivery });
    }

    pub(super) fn number(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }
}

/// Updates the node's count of buffered tasks and lanes with the current size of this queue's backlog.
fn recount(total: &mut usize, queue: &mut Queue) {
    let size = queue.backlog.loaded() + queue.backlog.lanes().len();
    *total = *total + size - std::mem::replace(&mut queue.counted, size);
}
