//! The async shell around the matching core. It keeps polls waiting, runs the matching core's timers and executes its
//! outputs, but makes no matching decisions itself.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use everstep_base::{boxed, periodic};
use futures::future::join_all;
use parking_lot::Mutex;
use proto::everstep::peer::v1 as peer;
use statemachine::QueueKey;
use statemachine::op::TaskRef;
use statemachine::state::QueueConfig;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::calls::Call;
use super::core::Core;
use super::forward::StandingPoll;
use super::messages::{Delivery, Output, Poll, PollSource, Polled, PollerId, QueueHome, Reason};
use super::offers::SendQueues;
use super::query::Queries;
use super::task_guards::UnstartedTask;
use super::topology::{TaskSource, Topology};
use super::types::{Exhausted, Limits, PollRequest, Reservation, Started, Task, span};
use super::wire;
use super::workers::Workers;

/// Extra time that a reservation waits for its proposal's entry to be applied: beyond the poll's deadline, or after
/// the proposal's outcome has become unknown.
const RESERVED_GRACE: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_secs(1);
/// Maximum number of queues in a `ForgetPolls` request.
const QUEUES_PER_CALL: usize = 1024;

/// How often the leader of each data shard has changed, and with it the home of the shard's queues.
pub type HomeMoves = BTreeMap<u32, u64>;

/// Handle to this node's matching. Clones share the same state.
#[derive(Clone)]
pub struct Matching {
    pub(super) shared: Arc<Shared>,
}

pub(super) struct Shared {
    pub(super) topology: Arc<dyn Topology>,
    pub(super) source: Arc<dyn TaskSource>,
    inner: Mutex<Inner>,
    pub(super) send_queues: SendQueues,
    pub(super) queries: Queries,
    pub(super) workers: Workers,
    pub(super) liveness: super::Liveness,
    clock: Clock,
    /// Runtime on which to spawn futures. Matching is also called from Raft apply threads, which are outside any
    /// runtime.
    pub(super) runtime: Handle,
    changed: Notify,
    /// Signals that a queue with a concurrency limit needs its running tasks counted.
    pub(super) count_due: Notify,
    home_moves: watch::Sender<HomeMoves>,
    pub(super) is_open: AtomicBool,
    draining: CancellationToken,
    pub(super) stopped: CancellationToken,
}

/// State behind matching's lock. The lock is held for one step of the matching core, and never across an await.
pub(super) struct Inner {
    pub(super) core: Core,
    pub(super) waiting: HashMap<PollerId, oneshot::Sender<Delivery>>,
    /// Polls registered by other nodes, by (node, poll id of that node).
    pub(super) registered: HashMap<(u64, u64), PollerId>,
    pub(super) standing_polls: HashMap<QueueKey, Arc<StandingPoll>>,
    /// Set when homes have moved since the last tick.
    moved: bool,
    /// The matching core's wake-up time that `run_ticks` is currently sleeping towards.
    sleeps_until: Option<i64>,
}

/// Result of a poll.
#[derive(Debug)]
pub enum PollResult {
    Task(UnstartedTask),
    /// A task that a proposal already started for this poller. It needs no `StartTask`.
    Started(Box<Started>),
    Empty,
}

impl Matching {
    /// Starts with empty queues. Background tasks run until [`Matching::stop`].
    pub fn start(topology: Arc<dyn Topology>, source: Arc<dyn TaskSource>, limits: Limits) -> Self {
        let clock = Clock { base: topology.time(), started: Instant::now() };
        let inner = Inner {
            core: Core::new(clock.now(), limits.clone()).with_epoch(rand::random()),
            waiting: HashMap::new(),
            registered: HashMap::new(),
            standing_polls: HashMap::new(),
            moved: false,
            sleeps_until: None,
        };
        let stopped = CancellationToken::new();
        let shared = Arc::new(Shared {
            topology,
            source,
            inner: Mutex::new(inner),
            send_queues: SendQueues::new(limits.offers_per_peer),
            queries: Queries::new(limits.queries, clock.now() as u64),
            workers: Workers::default(),
            liveness: Default::default(),
            clock,
            runtime: Handle::current(),
            changed: Notify::new(),
            count_due: Notify::new(),
            home_moves: watch::Sender::default(),
            is_open: AtomicBool::new(false),
            draining: stopped.child_token(),
            stopped,
        });
        let matching = Self { shared };
        tokio::spawn(matching.clone().run_ticks());
        matching
    }

    /// Begins to serve the polls of other nodes. A node may be a queue's home before it knows whether that is paused.
    pub fn open(&self) {
        self.shared.is_open.store(true, Ordering::Release);
    }

    /// Prepares this node's shutdown. Polls from directly connected workers return empty from here on, and the other
    /// nodes learn which sticky queues lost their worker. Everything else continues, because this node may still lead
    /// shards and be the home of queues.
    #[boxed]
    pub async fn drain(&self) {
        self.shared.draining.cancel();
        let sticky = self.with_inner(|inner, now| inner.core.drain(now));
        let calls = sticky.chunks(QUEUES_PER_CALL).map(|queues| {
            let queues = queues.iter().map(wire::queue).collect();
            self.call_others(Call::ForgetPolls(peer::ForgetPollsRequest { queues }))
        });
        join_all(calls).await;
    }

    /// Stops all background tasks and ends all polls.
    pub fn stop(&self) {
        self.shared.stopped.cancel();
    }

    /// Applies the configuration of queues.
    pub fn configure(&self, settings: Vec<(QueueKey, QueueConfig)>) {
        self.with_inner(|inner, now| {
            for (queue, config) in settings {
                inner.core.configure(now, queue, config.into());
            }
        });
    }

    /// Reports that the version to which these queues belong was deleted.
    pub fn retire(&self, queues: &[QueueKey]) {
        self.with_inner(|inner, _| queues.iter().for_each(|queue| inner.core.retire(queue)));
    }

    /// Reports that a shard's leader has changed or is unknown, so the home of its queues may have moved. Polls follow at once.
    pub fn homes_moved(&self, shard: u32) {
        self.with_inner(|inner, now| {
            inner.core.homes_moved(now, &|queue| self.shard_of(queue) == Some(shard));
            inner.moved = true;
        });
        self.shared.home_moves.send_modify(|moves| *moves.entry(shard).or_default() += 1);
        self.shared.changed.notify_one();
    }

    /// Subscribes to moves of queue homes. A move may lose offers, so a shard leader must call [`Matching::offer_anew`]
    /// after each move.
    pub fn home_moves(&self) -> watch::Receiver<HomeMoves> {
        self.shared.home_moves.subscribe()
    }

    /// Returns the shard whose leader is the queue's home.
    pub fn shard_of(&self, queue: &QueueKey) -> Option<u32> {
        self.shared.topology.shard_of(queue)
    }

    // ---- pollers ----

    /// Waits for a task until the deadline. Dropping the future loses no task.
    #[boxed]
    pub async fn poll(&self, request: PollRequest) -> Result<PollResult, Exhausted> {
        let poll = Poll {
            home: self.home_of(&request.queue),
            queue: request.queue,
            source: PollSource::Local,
            sticky: request.sticky,
            poller: request.poller,
            rate: request.max_tasks_per_second,
            more_urgent_than: None,
        };
        if request.normal_queue.is_empty() {
            return self.wait_for_task(&poll, request.deadline).await;
        }
        if let Some(task) = self.take_urgent(&poll, &request.normal_queue).await {
            return Ok(PollResult::Task(self.unstarted(task)));
        }
        let result = self.wait_for_task(&poll, request.deadline).await?;
        let priority = match &result {
            PollResult::Task(task) => Some(task.priority),
            PollResult::Started(started) => started.task().map(|task| task.priority),
            PollResult::Empty => None,
        };
        if let Some(priority) = priority.filter(|priority| *priority > 0) {
            self.with_inner(|inner, _| inner.core.sticky_served(&poll.queue, priority));
        }
        Ok(result)
    }

    async fn wait_for_task(&self, poll: &Poll, deadline: Instant) -> Result<PollResult, Exhausted> {
        let registered = self.register(poll.clone(), None)?;
        let standing = self.standing_poll(poll);
        let delivery = match registered {
            Registered::Served(delivery) => delivery,
            Registered::Parked(mut ticket) => {
                let id = ticket.id;
                tokio::select! {
                    biased;
                    delivery = ticket.wait(deadline) => delivery,
                    () = self.register_at_home(id, poll, standing, deadline) => Delivery::Empty,
                }
            }
        };
        Ok(match delivery {
            Delivery::Task(task) => PollResult::Task(self.unstarted(task)),
            Delivery::Started(answer) => PollResult::Started(answer),
            Delivery::Empty | Delivery::Moved => PollResult::Empty,
        })
    }

    pub(super) fn register(&self, poll: Poll, peer: Option<(u64, u64)>) -> Result<Registered, Exhausted> {
        self.with_inner(|inner, now| {
            Ok(match inner.core.poll(now, poll)? {
                Polled::Task(task) => Registered::Served(Delivery::Task(task)),
                Polled::Started(started) => Registered::Served(Delivery::Started(started)),
                Polled::Empty => Registered::Served(Delivery::Empty),
                Polled::Parked(id) => {
                    let (sender, receiver) = oneshot::channel();
                    inner.waiting.insert(id, sender);
                    if let Some(peer) = peer {
                        inner.registered.insert(peer, id);
                    }
                    Registered::Parked(Ticket { matching: self.clone(), id, receiver, peer })
                }
            })
        })
    }

    fn unstarted(&self, task: Box<Task>) -> UnstartedTask {
        UnstartedTask::new(self.clone(), task)
    }

    /// Ends the worker's polls on all nodes, at once and for the next 30 s, and treats its sticky queue as unpolled.
    #[boxed]
    pub async fn shutdown_worker(&self, namespace_id: &str, sticky_queue: &str, worker_instance_key: &str) {
        self.end_worker_polls(namespace_id, sticky_queue, worker_instance_key);
        let request = peer::EndWorkerPollsRequest {
            namespace_id: namespace_id.to_owned(),
            sticky_queue: sticky_queue.to_owned(),
            worker_instance_key: worker_instance_key.to_owned(),
        };
        // Best effort: on an unreachable node, the worker's polls end at their deadline.
        self.call_others(Call::EndWorkerPolls(request)).await;
    }

    pub(super) fn end_worker_polls(&self, namespace_id: &str, sticky_queue: &str, worker_instance_key: &str) {
        self.with_inner(|inner, now| inner.core.shut_down(now, namespace_id, sticky_queue, worker_instance_key));
    }

    /// Returns whether an activity of this queue may start eagerly.
    pub fn allows_eager(&self, queue: &QueueKey) -> bool {
        self.with_inner(|inner, now| inner.core.allows_eager(now, queue))
    }

    // ---- reservations ----

    /// Reserves a poller of this node, parked or expected, for a proposal that may create a task for it.
    pub fn reserve(&self, queue: &QueueKey) -> Option<Reservation> {
        let home = self.home_of(queue);
        self.with_inner(|inner, now| inner.core.reserve(now, queue, home)).inspect(count)
    }

    /// Reserves an expected poll of this node for a proposal that starts a waiting task along with its op.
    pub fn reserve_for_waiting(&self, queue: &QueueKey, may_start: &dyn Fn(&Task) -> bool) -> Option<Reservation> {
        self.with_inner(|inner, now| inner.core.reserve_for_waiting(now, queue, may_start)).inspect(count)
    }

    /// Releases a reservation whose proposal was applied and started no task; the poller waits again.
    pub fn release(&self, reservation: u64) {
        self.with_inner(|inner, now| inner.core.release(now, reservation));
    }

    /// Releases a reservation whose proposal was not committed.
    pub fn give_up(&self, reservation: u64) {
        if let Some(task) = self.with_inner(|inner, now| inner.core.give_up(now, reservation)) {
            self.offer_each(vec![task], Reason::Returned);
        }
    }

    /// Handles a task that an applied entry started for a reservation, whichever node proposed the entry. If the
    /// reservation is this node's, its poll gets the task. If that poll's client has left, another local poller gets
    /// the task, or the task returns to its queue.
    pub fn fulfil(&self, started: Started) {
        if let Err(started) = self.with_inner(|inner, now| inner.core.fulfil(now, started)) {
            self.give_back_started(*started);
        }
    }

    /// Handles reservations whose proposal has an unknown outcome. The polls return empty, so that their workers
    /// are free for other tasks. If this node soon applies the proposal, another poll gets the task.
    pub fn outcome_unknown(&self, reservations: Vec<u64>) {
        self.end_reserved_polls(&reservations);
        let matching = self.clone();
        self.shared.runtime.spawn(async move {
            tokio::time::sleep(RESERVED_GRACE).await;
            let waiting = matching
                .with_inner(|inner, now| reservations.iter().filter_map(|id| inner.core.abandon(now, *id)).collect());
            matching.offer_each(waiting, Reason::Returned);
        });
    }

    /// Makes the polls of these reservations return empty. Other polls get their tasks.
    pub fn end_reserved_polls(&self, reservations: &[u64]) {
        self.with_inner(|inner, now| reservations.iter().for_each(|id| inner.core.end_reserved_poll(now, *id)));
    }

    /// Returns a started task to its queue, unless [`Self::fulfil`] has had it.
    pub fn return_unfulfilled(&self, started: Started) {
        let returned = self.with_inner(|inner, now| {
            inner.core.give_up(now, started.answer.id);
            inner.core.fulfil(now, started)
        });
        if let Err(started) = returned {
            self.give_back_started(*started);
        }
    }

    /// Tells the queue's home that a dispatched task turned out not to exist, so that the home refunds its rate limit
    /// token.
    pub(super) fn refund(&self, task: Task) {
        let Some(home) = self.home_elsewhere(&task.queue) else {
            return self.with_inner(|inner, now| inner.core.refund(now, &task));
        };
        let request = peer::RefundTaskRequest { task: Some(wire::task(&task, Reason::Ready)) };
        let matching = self.clone();
        // The RPC is not retried: a lost refund only delays the next task.
        self.shared.runtime.spawn(async move { matching.call(home, Call::RefundTask(Box::new(request))).await });
    }

    fn give_back_started(&self, started: Started) {
        if let Some(task) = started.task() {
            self.give_back(started.shard, task.clone());
        }
    }

    /// Puts a started task back into its queue after its poller left.
    pub(super) fn give_back(&self, shard: u32, task: TaskRef) {
        metrics::counter!("everstep_matching_started_for_nobody").increment(1);
        self.shared.source.return_task(shard, task);
    }

    // ---- internals ----

    /// Returns the monotonic time of this node.
    pub(super) fn now(&self) -> i64 {
        self.shared.clock.now()
    }

    /// Returns shard time: the wall-clock time that ready times use, which is comparable across nodes.
    pub(super) fn time(&self) -> i64 {
        self.shared.topology.time()
    }

    pub(super) fn home_of(&self, queue: &QueueKey) -> QueueHome {
        if self.shared.topology.home(queue) == Some(self.shared.topology.this_node()) {
            QueueHome::Here
        } else {
            QueueHome::Elsewhere
        }
    }

    /// Returns the queue's home if it is known and another node.
    pub(super) fn home_elsewhere(&self, queue: &QueueKey) -> Option<u64> {
        self.shared.topology.home(queue).filter(|&home| home != self.shared.topology.this_node())
    }

    /// Runs one step of the matching core under the lock, and executes the step's outputs. Polls get their results
    /// under the lock; pulls, listings and task returns begin after it is released.
    pub(super) fn with_inner<R>(&self, step: impl FnOnce(&mut Inner, i64) -> R) -> R {
        let mut inner = self.shared.inner.lock();
        let now = self.now();
        inner.core.skew = self.time() - now;
        let result = step(&mut inner, now);
        let outputs = inner.flush();
        if inner.wakes_earlier() {
            self.shared.changed.notify_one();
        }
        if std::mem::take(&mut inner.core.concurrency.is_count_sooner) {
            self.shared.count_due.notify_one();
        }
        drop(inner);
        for output in outputs {
            match output {
                Output::Pull { queue, pages } => drop(self.shared.runtime.spawn(self.clone().pull(queue, pages))),
                Output::List(queue) => drop(self.shared.runtime.spawn(self.clone().list(queue))),
                Output::ReturnTask(started) => self.give_back_started(*started),
                Output::Unclaimed(tasks) => self.offer_each(tasks, Reason::Returned),
                Output::TooLate(request) => self.answer_too_late(&request),
                Output::Serve { .. } => unreachable!("polls were answered under the lock"),
            }
        }
        result
    }

    /// Runs the matching core's timers: a tick every second, and wake-ups, for example when a rate limit allows the
    /// next task.
    async fn run_ticks(self) {
        let mut next_tick = periodic::next(TICK);
        loop {
            let (wake, moved) = self.with_inner(|inner, _| {
                inner.sleeps_until = inner.core.next_wake();
                (inner.sleeps_until, std::mem::take(&mut inner.moved))
            });
            if moved {
                next_tick = Instant::now();
            }
            let wait = wake.map_or(TICK, |wake| {
                Duration::from_nanos(wake.saturating_sub(self.now()).clamp(0, span::SECOND) as u64)
            });
            tokio::select! {
                () = self.shared.stopped.cancelled() => return,
                () = self.shared.changed.notified() => {}
                () = tokio::time::sleep_until(next_tick.min(Instant::now() + wait)) => {}
            }
            if Instant::now() >= next_tick {
                next_tick = periodic::next(TICK);
                let (this, topology) = (self.shared.topology.this_node(), &self.shared.topology);
                let leads = |shard| topology.leader_of(shard) == Some(this);
                let inherited = self.with_inner(|inner, now| {
                    inner.core.tick(now, &|queue| topology.home(queue) == Some(this));
                    inner.core.held_elsewhere.take_inherited(topology.time(), leads)
                });
                if !inherited.is_empty() {
                    tokio::spawn(self.clone().return_stranded(inherited));
                }
            }
            self.with_inner(|inner, now| inner.core.wake(now));
        }
    }
}

impl Inner {
    /// Sends each served poller its result, and returns the matching core's other outputs.
    fn flush(&mut self) -> Vec<Output> {
        let mut others = Vec::new();
        for output in self.core.take_outputs() {
            match output {
                Output::Serve { poller, delivery } => {
                    let sender = self.waiting.remove(&poller).expect("every parked poller has a sender");
                    // The send cannot fail: a `Ticket` removes its sender from `waiting`, under this lock, before it
                    // drops its receiver.
                    sender.send(delivery).expect("a waiting ticket has its receiver");
                }
                other => others.push(other),
            }
        }
        others
    }

    fn wakes_earlier(&self) -> bool {
        match (self.core.next_wake(), self.sleeps_until) {
            (Some(next), Some(sleeps_until)) => next < sleeps_until,
            (Some(_), None) => true,
            (None, _) => false,
        }
    }
}

fn count(reservation: &Reservation) {
    let kind = match (reservation.is_for_expected_poll(), &reservation.task) {
        (false, _) => "parked_poll",
        (true, None) => "expected_poll",
        (true, Some(_)) => "waiting_task",
    };
    metrics::counter!("everstep_matching_reservations_total", "kind" => kind).increment(1);
}

pub(super) enum Registered {
    Served(Delivery),
    Parked(Ticket),
}

/// Handle to a parked poller. Dropping the ticket unparks the poller. If a task had already been sent to the poller,
/// the task goes back to its queue, so a cancelled poll loses nothing.
pub(super) struct Ticket {
    matching: Matching,
    pub(super) id: PollerId,
    receiver: oneshot::Receiver<Delivery>,
    peer: Option<(u64, u64)>,
}

impl Ticket {
    pub(super) async fn wait(&mut self, deadline: Instant) -> Delivery {
        let mut until = deadline;
        let shared = self.matching.shared.clone();
        let ended = if self.peer.is_none() { &shared.draining } else { &shared.stopped };
        loop {
            tokio::select! {
                biased;
                delivery = &mut self.receiver => return delivery.expect("the core ends no poll without an answer"),
                () = ended.cancelled() => return Delivery::Empty,
                () = tokio::time::sleep_until(until) => {
                    let reserved = self.matching.with_inner(|inner, _| inner.core.is_reserved(self.id));
                    if !reserved || until > deadline {
                        return Delivery::Empty;
                    }
                    until = deadline + RESERVED_GRACE;
                }
            }
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let id = self.id;
        let waited = self.matching.with_inner(|inner, now| {
            if let Some(peer) = self.peer
                && inner.registered.get(&peer) == Some(&id)
            {
                inner.registered.remove(&peer);
            }
            inner.core.leave(now, id);
            inner.waiting.remove(&id).is_some()
        });
        if waited {
            return;
        }
        match self.receiver.try_recv() {
            Ok(Delivery::Task(task)) => self.matching.offer_each(vec![*task], Reason::Returned),
            Ok(Delivery::Started(started)) => self.matching.give_back_started(*started),
            Ok(Delivery::Empty | Delivery::Moved) | Err(_) => {}
        }
    }
}

/// A monotonic clock, in nanoseconds since the epoch.
struct Clock {
    base: i64,
    started: Instant,
}

impl Clock {
    fn now(&self) -> i64 {
        self.base + self.started.elapsed().as_nanos() as i64
    }
}
