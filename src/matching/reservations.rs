//! Reservations: polls that are set aside for a proposal, so that a single log entry both creates a task and starts it.
//!
//! Without a reservation, a task needs a second entry: the first makes the task ready, matching pairs it with a poll,
//! and `StartTask` assigns it. Every replica appends and applies each entry, so the second entry is a large part of a
//! task's cost. Instead, a node reserves one of its polls before it proposes or forwards an op that may create a
//! task, and names the poller in the proposal. If the op does create a task in that queue, the state machine starts the
//! task for that poller. The poll is either parked here or expected to arrive shortly (see `expected_polls`).
//!
//! Until the proposal has an outcome, a reserved poll gets no other task, because a poll can carry only one. The
//! reservation then ends in one of four ways:
//!
//! * [`Core::fulfil`]: the entry started a task, which goes to the poll.
//! * [`Core::release`]: the entry started no task, and the poller is parked again.
//! * [`Core::give_up`]: the proposal was not committed. The poller is parked again, and a backlog task that the
//!   proposal was to start is offered again.
//! * [`Core::abandon`]: the outcome is unknown, for example after a leader change. The poll returns empty.
//!
//! The client may leave or the reservation may be abandoned before the entry is applied. The task is then started in
//! the log, but no worker has it. If no other poll can take it, the shell proposes `ReturnTask`, so that the task does
//! not have to wait for its timeout.

use statemachine::{QueueKey, TaskType, op};

use super::core::Core;
use super::expected_polls::same_worker;
use super::messages::{Delivery, Output, PollerId, QueueHome};
use super::overtaking;
use super::queue::{Listing, Queue};
use super::types::{Reservation, Started, Task};

/// The bit that marks a reservation id as belonging to an expected poll. The 32 bits above it are the process's epoch,
/// and the bits below it are a counter.
const EXPECTED: u64 = 1 << 31;

/// A reservation whose proposal has no outcome yet.
#[derive(Debug)]
pub(super) struct Reserved {
    queue: QueueKey,
    pub(super) holder: Holder,
    /// A task of the backlog that the proposal starts for the poller.
    waiting: Option<Box<Task>>,
}

/// The poll that a reservation has set aside.
#[derive(Debug)]
pub(super) enum Holder {
    Parked(PollerId),
    /// The poller was parked when it was reserved, but its client has left since.
    Gone,
    /// The next poll of this worker, which has not arrived yet.
    Expected(Box<op::Poller>),
}

/// Recipient of a task that was started for a reservation.
enum Recipient<'r> {
    Poller(PollerId),
    NextPoll(&'r op::Poller),
}

impl Reservation {
    pub(super) fn is_for_expected_poll(&self) -> bool {
        self.id & EXPECTED != 0
    }
}

impl Core {
    /// Reserves this node's longest-parked poller, or else an expected poll, for a proposal that may create a task.
    ///
    /// A task that starts in the entry that creates it bypasses the backlog, and with it priorities, fairness and rate
    /// limits. So nothing is reserved while other tasks wait or the queue has a rate limit.
    pub(super) fn reserve(&mut self, now: i64, key: &QueueKey, home: QueueHome) -> Option<Reservation> {
        let id = self.new_reservation_id();
        let queue = self.queues.get_mut(key)?;
        queue.set_home(home);
        if !queue.may_skip_backlog() {
            return None;
        }
        let Some(poller) = queue.first_local() else {
            let worker = (!self.draining && expects_polls(key, queue)).then(|| queue.expected_polls.reserve(now))??;
            return Some(self.reserve_expected(key, worker, None));
        };
        queue.unpark(now, poller);
        queue.reserved += 1;
        let parked = self.pollers.get_mut(&poller).expect("parked pollers are known");
        parked.reservation = Some(id);
        queue.expected_polls.count_served(now, &parked.poller, now - parked.since);
        self.reservations.insert(id, Reserved { queue: key.clone(), holder: Holder::Parked(poller), waiting: None });
        Some(Reservation { id, queue: key.clone(), poller: parked.poller.clone(), task: None })
    }

    /// Reserves an expected poll together with a backlog task, for a proposal that starts the task along with its own
    /// op.
    ///
    /// This saves the `StartTask` entry even when a backlog rules out [`Core::reserve`]. A proposal can start only
    /// tasks of its own shard, which `may_start` selects, and `overtaking` limits how many older tasks the chosen task
    /// may pass. The task leaves the backlog at once, so that no other poll gets it meanwhile.
    pub(super) fn reserve_for_waiting(
        &mut self,
        now: i64,
        key: &QueueKey,
        may_start: &dyn Fn(&Task) -> bool,
    ) -> Option<Reservation> {
        let queue = self.queues.get_mut(key).filter(|queue| !self.draining && expects_polls(key, queue))?;
        if let Some(position) = queue.prefetch.position(may_start) {
            let worker = queue.expected_polls.reserve(now)?;
            let task = queue.prefetch.take(position).map(Box::new);
            return Some(self.reserve_expected(key, worker, task));
        }
        let next = overtaking::candidates(&queue.backlog, now + self.skew).find(|task| may_start(task))?;
        let next = (next.lane(), next.place());
        let worker = queue.expected_polls.reserve(now)?;
        let task = self.take(now, key, &next).expect("it was just found");
        self.revisit(now, key);
        Some(self.reserve_expected(key, worker, Some(Box::new(task))))
    }

    fn reserve_expected(&mut self, key: &QueueKey, worker: op::Poller, waiting: Option<Box<Task>>) -> Reservation {
        let id = self.new_reservation_id() | EXPECTED;
        // The poll has not arrived, so it has no request id yet. Each task start needs a unique one, which
        // histories show as a UUID like all others.
        let request_id = uuid::Uuid::from_u64_pair(0, id).to_string();
        let poller = op::Poller { request_id, is_expected: true, ..worker.clone() };
        let task = waiting.as_ref().map(|waiting| waiting.task.clone());
        self.reservations.insert(id, Reserved { queue: key.clone(), holder: Holder::Expected(worker.into()), waiting });
        Reservation { id, queue: key.clone(), poller, task }
    }

    fn new_reservation_id(&mut self) -> u64 {
        self.next_id += 1;
        (u64::from(self.epoch) << 32) | (self.next_id % EXPECTED)
    }

    /// Releases a reservation whose proposal was not committed. Returns the backlog task that the proposal was to
    /// start, if any, which the caller must offer again. If a task starts after all, it is returned.
    pub(super) fn give_up(&mut self, now: i64, reservation: u64) -> Option<Task> {
        let waiting = self.reservations.get_mut(&reservation)?.waiting.take();
        self.release(now, reservation);
        // Another leader may still commit an entry that this one has dropped.
        if self.abandoned.len() >= self.limits.pollers {
            self.abandoned.pop_first();
        }
        self.abandoned.insert(reservation % EXPECTED);
        waiting.map(|task| *task)
    }

    /// Releases a reservation whose proposal started no task. The poller is parked again in its old place, unless its
    /// worker was shut down meanwhile or a started task is held for the worker.
    pub(super) fn release(&mut self, now: i64, reservation: u64) {
        let Some((key, id)) = self.unreserve(now, reservation) else { return };
        let queue = self.queues.get_mut(&key).expect("the queue of a reserved poller is known");
        let parked = &self.pollers[&id];
        queue.park(parked.source, id);
        if parked.stopped {
            self.end(now, id, Delivery::Empty);
        } else if let Some(started) = queue.expected_polls.take_held(&parked.poller) {
            self.serve(now, id, Delivery::Started(Box::new(started)));
        } else {
            self.revisit(now, &key);
        }
    }

    /// Removes a reservation that started no task. Returns its poller and the poller's queue, if the poller waits here.
    fn unreserve(&mut self, now: i64, reservation: u64) -> Option<(QueueKey, PollerId)> {
        let reserved = self.remove_reservation(reservation)?;
        if let Holder::Parked(id) = reserved.holder {
            return Some((reserved.queue, id));
        }
        self.revisit(now, &reserved.queue);
        None
    }

    /// Removes a reservation, and clears it from its queue and its poller. Returns `None` if the reservation or its
    /// queue is unknown.
    fn remove_reservation(&mut self, reservation: u64) -> Option<Reserved> {
        let reserved = self.reservations.remove(&reservation)?;
        let queue = self.queues.get_mut(&reserved.queue)?;
        match &reserved.holder {
            Holder::Gone => {}
            Holder::Expected(worker) => queue.expected_polls.release(worker),
            Holder::Parked(id) => {
                self.pollers.get_mut(id).expect("reserved pollers are known").reservation = None;
                queue.reserved -= 1;
            }
        }
        Some(reserved)
    }

    /// Delivers the task that an applied entry started for a reservation.
    ///
    /// Every replica applies the entry and calls this method, but only the process whose epoch is in the reservation id
    /// has the poll. Other processes just remember tasks for expected polls, in case the holder dies (see `stranded`).
    ///
    /// Returns the task as an error if no poll here can take it. The caller must then return the task to its queue.
    pub(super) fn fulfil(&mut self, now: i64, mut started: Started) -> Result<(), Box<Started>> {
        let epoch = (started.answer.id >> 32) as u32;
        if epoch != self.epoch {
            if started.answer.id & EXPECTED != 0 {
                self.held_elsewhere.note(epoch, started);
            }
            return Ok(());
        }
        if !self.reservations.contains_key(&started.answer.id)
            && !self.abandoned.remove(&(started.answer.id % EXPECTED))
        {
            // The answer to a forwarded proposal brings the same task as this replica.
            return Ok(());
        }
        let Some(reserved) = self.remove_reservation(started.answer.id) else { return Err(Box::new(started)) };
        let Some(recipient) = self.recipient(now, &reserved) else { return Err(Box::new(started)) };
        let queue = self.queues.get_mut(&reserved.queue).expect("the reservation was just removed from it");
        match &reserved.waiting {
            Some(task) => (started.more_pollers, started.backlog) = (task.more_pollers, task.backlog),
            None => queue.started(now, &started),
        }
        match recipient {
            Recipient::Poller(poller) => {
                if let Holder::Expected(worker) = &reserved.holder {
                    queue.expected_polls.count_served(now, worker, 0);
                }
                self.serve(now, poller, Delivery::Started(Box::new(started)));
            }
            Recipient::NextPoll(worker) => {
                queue.expected_polls.hold(now, worker, started);
                self.revisit(now, &reserved.queue);
            }
        }
        Ok(())
    }

    /// Chooses the poll that gets a started task. If the reserved poller's client has left, any local poller of the
    /// queue will do. A task for an expected poll goes only to the worker named in the proposal: to its parked poll if
    /// it has one, and otherwise to its next poll, unless the worker or this node is shutting down.
    fn recipient<'r>(&self, now: i64, reserved: &'r Reserved) -> Option<Recipient<'r>> {
        let queue = &self.queues[&reserved.queue];
        match &reserved.holder {
            Holder::Parked(poller) => Some(Recipient::Poller(*poller)),
            Holder::Gone => queue.first_local().map(Recipient::Poller),
            Holder::Expected(worker) => {
                let arrived = queue.locals().find(|id| same_worker(worker, &self.pollers[id].poller));
                let stops =
                    self.draining || queue.worker_gone || self.is_shut_down(now, &reserved.queue.namespace_id, worker);
                arrived.map(Recipient::Poller).or((!stops).then_some(Recipient::NextPoll(worker)))
            }
        }
    }

    /// Makes a reservation's poll return empty, so that its worker polls again. A workflow task then waits for that poll, because
    /// returning it would add a timeout to the history.
    pub(super) fn end_reserved_poll(&mut self, now: i64, reservation: u64) {
        let Some(&Reserved { holder: Holder::Parked(id), .. }) = self.reservations.get(&reservation) else { return };
        let worker = self.pollers[&id].poller.clone();
        self.serve(now, id, Delivery::Empty);
        if let Some(reserved) = self.reservations.get_mut(&reservation)
            && reserved.queue.task_type == TaskType::Workflow
            && self.queues.get_mut(&reserved.queue).is_some_and(|queue| queue.expected_polls.expect(now, &worker))
        {
            reserved.holder = Holder::Expected(worker.into());
        }
    }

    /// Like [`Self::give_up`], for a proposal whose outcome is unknown.
    pub(super) fn abandon(&mut self, now: i64, reservation: u64) -> Option<Task> {
        self.end_reserved_poll(now, reservation);
        self.give_up(now, reservation)
    }

    /// Begins this node's shutdown: stops expecting polls and returns all held tasks. Returns the sticky queues of the
    /// workers connected here, whose homes must be told that these queues are unpolled.
    pub(super) fn drain(&mut self, now: i64) -> Vec<QueueKey> {
        self.draining = true;
        let mut sticky = Vec::new();
        for (key, queue) in &mut self.queues {
            if queue.sticky && !queue.worker_gone {
                queue.forget_polls();
                sticky.push(key.clone());
            }
            let returned = queue.expected_polls.stop_all(now);
            self.outputs.extend(returned.into_iter().map(|started| Output::ReturnTask(Box::new(started))));
        }
        sticky
    }
}

/// Returns whether this queue's tasks may be started for polls that have not arrived yet.
///
/// Only a home that has listed its backlog, or a node with a standing poll there, knows whether other tasks need those
/// polls. Only workflow tasks qualify: if
/// this node dies while holding a task, the next leader cannot tell whether a worker received it. Retrying a workflow
/// task is harmless, but an activity might run twice, and would have to wait for its timeout instead.
fn expects_polls(key: &QueueKey, queue: &Queue) -> bool {
    let knows_backlog = if queue.is_home() { queue.listing == Listing::Done } else { queue.prefetch.has_standing_poll };
    key.task_type == TaskType::Workflow && knows_backlog && !queue.rate_limits.is_limited()
}
