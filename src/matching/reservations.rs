//! Reservations: pollers set aside for a proposal that may start a task for them. The poller is either parked here or
//! expected to arrive (see `expected_polls`).

use statemachine::{op, QueueKey};

use super::core::Core;
use super::expected_polls::same_worker;
use super::messages::{Delivery, Output, PollerId, QueueHome};
use super::overtaking;
use super::types::{Reservation, Started, Task};

/// A reservation whose proposal has no outcome yet.
#[derive(Debug)]
pub(super) struct Reserved {
    queue: QueueKey,
    pub(super) holder: Holder,
    waiting: Option<Waiting>,
}

/// A buffered task that the proposal starts for the poller.
#[derive(Debug)]
struct Waiting {
    task: Box<Task>,
    /// Ready time of the queue's oldest task at that time: this one counts as its first.
    oldest: i64,
}

#[derive(Debug)]
pub(super) enum Holder {
    Parked(PollerId),
    /// The client of the poller left.
    Gone,
    /// The next poll of this worker, which has not arrived yet.
    Expected(op::Poller),
}

/// Recipient of a task that was started for a reservation.
enum Recipient<'r> {
    Poller(PollerId),
    NextPoll(&'r op::Poller),
}

impl Core {
    /// Reserves a parked poller of this node, or else an expected poll, for a proposal that may create a task.
    pub(super) fn reserve(&mut self, now: i64, key: &QueueKey, home: QueueHome) -> Option<Reservation> {
        let id = self.new_reservation_id();
        let queue = self.queues.get_mut(key).filter(|queue| !queue.rate_limits.is_limited())?;
        let (holder, poller) = match queue.first_local().filter(|_| queue.buffer.is_empty()) {
            Some(poller) => {
                queue.unpark(now, poller);
                queue.reserved += 1;
                let parked = self.pollers.get_mut(&poller).expect("parked pollers are known");
                parked.reservation = Some(id);
                queue.expected_polls.count_served(now, &parked.poller, now - parked.since);
                (Holder::Parked(poller), parked.poller.clone())
            }
            None if self.draining => return None,
            None => {
                let worker = queue.reserve_expected(now, home)?;
                let poller = expected_poller(id, &worker);
                (Holder::Expected(worker), poller)
            }
        };
        self.reservations.insert(id, Reserved { queue: key.clone(), holder, waiting: None });
        Some(Reservation { id, queue: key.clone(), poller, task: None })
    }

    /// Reserves an expected poll for a proposal that starts the oldest waiting task that `may_start` accepts.
    pub(super) fn reserve_for_waiting(
        &mut self,
        now: i64,
        key: &QueueKey,
        may_start: &dyn Fn(&Task) -> bool,
    ) -> Option<Reservation> {
        let skew = self.skew;
        let queue = self.queues.get_mut(key)?;
        if self.draining || queue.rate_limits.is_limited() {
            return None;
        }
        let oldest = queue.buffer.oldest()? - skew;
        let next = overtaking::candidates(&queue.buffer, now + skew).find(|task| may_start(task))?.key();
        let worker = queue.expected_polls.reserve(now, 0)?;
        let task = queue.take(now, skew, &next).expect("it was just found");
        self.buffered -= 1;
        let id = self.new_reservation_id();
        let poller = expected_poller(id, &worker);
        let started = Some(task.task.clone());
        let waiting = Some(Waiting { task: Box::new(task), oldest });
        self.reservations.insert(id, Reserved { queue: key.clone(), holder: Holder::Expected(worker), waiting });
        Some(Reservation { id, queue: key.clone(), poller, task: started })
    }

    /// Returns whether a proposal is starting a task that this poller will get.
    pub(super) fn awaits_proposal(&self, now: i64, id: PollerId) -> bool {
        let Some(parked) = self.pollers.get(&id) else { return false };
        parked.reservation.is_some() || !self.queues[&parked.queue].is_free(now, id, &self.pollers)
    }

    fn new_reservation_id(&mut self) -> u64 {
        self.next_id += 1;
        (u64::from(self.epoch) << 32) | (self.next_id & u64::from(u32::MAX))
    }

    /// Releases a reservation of a proposal that was not committed. Returns the waiting task that it should have started.
    pub(super) fn give_up(&mut self, now: i64, reservation: u64) -> Option<Task> {
        let waiting = self.reservations.get_mut(&reservation).and_then(|reserved| reserved.waiting.take());
        self.release(now, reservation);
        waiting.map(|waiting| *waiting.task)
    }

    /// Releases a reservation whose proposal started no task. The poller is parked again in its old place, unless its
    /// worker was shut down meanwhile or a started task is held for the worker.
    pub(super) fn release(&mut self, now: i64, reservation: u64) {
        let Some((key, id)) = self.unreserve(now, reservation) else { return };
        let queue = self.queues.get_mut(&key).expect("the queue of a reserved poller is known");
        let parked = &self.pollers[&id];
        queue.park(parked.origin, id);
        if parked.at_home {
            queue.registered_at_home(now, id);
        }
        if parked.stopped {
            self.end(now, id, Delivery::Empty);
        } else if let Some(started) = queue.held_task(&parked.poller, self.skew) {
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

    /// Removes a reservation from the core, its queue and its poller. Returns `None` if it or its queue is unknown.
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

    /// Delivers the task that a proposal started for a reservation. If the poller left, another poller of the queue
    /// gets the task; if there is none on this node, it is returned. Tasks for reservations of other nodes are ignored.
    pub(super) fn fulfil(&mut self, now: i64, mut started: Started) -> Result<(), Box<Started>> {
        if started.answer.id >> 32 != u64::from(self.epoch) {
            return Ok(());
        }
        let Some(reserved) = self.remove_reservation(started.answer.id) else { return Err(Box::new(started)) };
        let Some(recipient) = self.recipient(now, &reserved) else { return Err(Box::new(started)) };
        let queue = self.queues.get_mut(&reserved.queue).expect("the reservation was just removed from it");
        match &reserved.waiting {
            Some(Waiting { task, .. }) => (started.more_pollers, started.backlog) = (task.more_pollers, task.backlog),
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
                let ready = reserved.waiting.as_ref().map_or(now, |waiting| waiting.oldest);
                queue.expected_polls.hold(now, worker, ready, started);
                self.revisit(now, &reserved.queue);
            }
        }
        Ok(())
    }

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

    /// Ends a reservation whose proposal has an unknown outcome. The poll returns empty, and the worker polls again.
    pub(super) fn abandon(&mut self, now: i64, reservation: u64) {
        if let Some((_, id)) = self.unreserve(now, reservation) {
            self.serve(now, id, Delivery::Empty);
        }
    }

    /// Starts to drain this node: no polls are expected any more. Returns the sticky queues of its workers.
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

/// Returns the poller named in a proposal for an expected poll: each start needs a request id of its own.
fn expected_poller(reservation: u64, worker: &op::Poller) -> op::Poller {
    op::Poller { request_id: format!("{reservation:016x}"), ..worker.clone() }
}
