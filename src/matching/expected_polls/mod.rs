//! Lets proposals start workflow tasks for polls that have not arrived yet (docs/internals/adr/0006-expected-polls.md).
//!
//! Reserving a poll saves the `StartTask` log entry, but under load hardly any poll is parked: an SDK has few pollers,
//! and they are busy receiving tasks. A worker that polls dozens of times a second will poll again within milliseconds,
//! though. So a proposal may reserve that *expected poll*, and the started task is *held* in memory until the poll
//! arrives. If the poll does not arrive, the task is returned, and has waited in vain. So the queue backs
//! off from guessing.
//!
//! ```text
//!  expected ── reserve ─► reserved ── hold ─► held ── take_held ─► the worker's poll has the task
//!  (Forecast)               │                  └───── take_overdue ─► the task returns to its queue (Backoff)
//!                           └── release: the proposal started nothing, or the poll came first
//! ```

mod backoff;
mod forecast;

use std::collections::VecDeque;

use statemachine::op;

use self::backoff::Backoff;
use self::forecast::Forecast;
use super::types::{Started, span};

/// A poll shows that its worker is busy only if it waited at most this long for a task, ns. After a longer wait, the
/// worker's next poll may go to another node.
const COUNTED_WAIT_MAX: i64 = 5 * span::SECOND / 1000;
/// Maximum number of workers tracked per queue. If more workers share a queue, none of them is likely to be busy.
const WORKERS_MAX: usize = 8;
/// How long a started task is held for its expected poll, ns. A returned task needs its whole history, so the
/// hold must outlast a worker's brief pause.
const HOLD_TIMEOUT: i64 = 2 * span::SECOND;

#[derive(Debug, Default)]
pub(super) struct ExpectedPolls {
    workers: Vec<Worker>,
    backoff: Backoff,
}

#[derive(Debug, Default)]
struct Worker {
    poller: op::Poller,
    forecast: Forecast,
    /// Number of this worker's future polls that are reserved by proposals in flight.
    reserved: usize,
    /// Tasks started for polls that have not arrived yet, the oldest first.
    held: VecDeque<HeldTask>,
}

#[derive(Debug)]
struct HeldTask {
    until: i64,
    started: Started,
}

impl Worker {
    /// Returns how many more polls can be reserved.
    fn available(&self, now: i64) -> usize {
        self.forecast.expected(now).saturating_sub(self.reserved + self.held.len())
    }

    fn is_idle(&self) -> bool {
        self.reserved == 0 && self.held.is_empty()
    }
}

/// Returns whether two polls come from the same worker. Ignores the request id, which differs for every poll.
pub(super) fn same_worker(a: &op::Poller, b: &op::Poller) -> bool {
    a.worker_instance_key == b.worker_instance_key
        && a.identity == b.identity
        && a.deployment == b.deployment
        && a.version == b.version
        && a.binary_checksum == b.binary_checksum
}

impl ExpectedPolls {
    /// Counts a local poll towards its worker's forecast, when the poll gets a task or is reserved. `waited` is how
    /// long the poll had waited, ns.
    pub(super) fn count_served(&mut self, now: i64, poller: &op::Poller, waited: i64) {
        if waited <= COUNTED_WAIT_MAX
            && let Some(worker) = self.track(now, poller)
        {
            worker.forecast.count_poll(now);
        }
    }

    /// Reserves the next poll of a worker whose last one has just returned empty. Returns false if the queue has too many workers.
    pub(super) fn expect(&mut self, now: i64, poller: &op::Poller) -> bool {
        self.track(now, poller).map(|worker| worker.reserved += 1).is_some()
    }

    /// Returns a poll's worker, which is added if there is room.
    fn track(&mut self, now: i64, poller: &op::Poller) -> Option<&mut Worker> {
        if self.find(poller).is_none() {
            if self.workers.len() >= WORKERS_MAX {
                self.workers.retain(|worker| !worker.is_idle() || worker.available(now) > 0);
            }
            let poller = op::Poller { request_id: String::new(), ..poller.clone() };
            self.workers.extend((self.workers.len() < WORKERS_MAX).then(|| Worker { poller, ..Worker::default() }));
        }
        self.find(poller)
    }

    fn find(&mut self, poller: &op::Poller) -> Option<&mut Worker> {
        self.workers.iter_mut().find(|worker| same_worker(&worker.poller, poller))
    }

    /// Resets the forecast of a worker that cancelled a poll: its connection may be broken, so responses to it may be
    /// lost.
    pub(super) fn poll_cancelled(&mut self, poller: &op::Poller) {
        if let Some(worker) = self.find(poller) {
            worker.forecast = Forecast::default();
        }
    }

    pub(super) fn forget_forecasts(&mut self) {
        self.workers.iter_mut().for_each(|worker| worker.forecast = Forecast::default());
    }

    /// Returns how many more polls can be reserved.
    pub(super) fn available(&self, now: i64) -> usize {
        self.workers.iter().filter(|_| !self.backoff.is_paused(now)).map(|worker| worker.available(now)).sum()
    }

    /// Reserves the next poll of the worker with the most expected polls.
    pub(super) fn reserve(&mut self, now: i64) -> Option<op::Poller> {
        let busiest = self.workers.iter_mut().max_by_key(|worker| worker.available(now))?;
        if self.backoff.is_paused(now) || busiest.available(now) == 0 {
            return None;
        }
        busiest.reserved += 1;
        Some(busiest.poller.clone())
    }

    /// Releases one of this worker's reserved future polls, once the proposal that reserved it has an outcome.
    pub(super) fn release(&mut self, worker: &op::Poller) {
        self.find(worker).expect("a worker with reserved polls is known").reserved -= 1;
    }

    /// Holds a started task until the worker polls.
    pub(super) fn hold(&mut self, now: i64, worker: &op::Poller, started: Started) {
        let worker = self.find(worker).expect("a poll of this worker was reserved until now");
        worker.held.push_back(HeldTask { until: now + HOLD_TIMEOUT, started });
    }

    /// Returns the oldest task that is held for this worker.
    pub(super) fn take_held(&mut self, poller: &op::Poller) -> Option<Started> {
        let held = self.find(poller)?.held.pop_front()?;
        self.backoff.poll_arrived();
        Some(held.started)
    }

    /// Returns the tasks whose polls did not arrive in time.
    pub(super) fn take_overdue(&mut self, now: i64) -> Vec<Started> {
        let mut overdue = Vec::new();
        for worker in &mut self.workers {
            let count = worker.held.partition_point(|held| held.until <= now);
            overdue.extend(worker.held.drain(..count).map(|held| held.started));
        }
        if !overdue.is_empty() {
            self.backoff.poll_missed(now);
        }
        overdue
    }

    /// Stops expecting polls of a worker that shuts down; returns the tasks held for it.
    pub(super) fn stop_worker(&mut self, worker_instance_key: &str) -> Vec<Started> {
        self.stop(|poller| poller.worker_instance_key == worker_instance_key)
    }

    /// Stops expecting any polls and returns all held tasks. Called when this node, or this sticky queue's worker,
    /// shuts down.
    pub(super) fn stop_all(&mut self, now: i64) -> Vec<Started> {
        let held = self.stop(|_| true);
        if !held.is_empty() {
            self.backoff.poll_missed(now);
        }
        held
    }

    fn stop(&mut self, stops: impl Fn(&op::Poller) -> bool) -> Vec<Started> {
        let mut returned = Vec::new();
        for worker in self.workers.iter_mut().filter(|worker| stops(&worker.poller)) {
            worker.forecast = Forecast::default();
            returned.extend(worker.held.drain(..).map(|held| held.started));
        }
        returned
    }

    /// Returns the time at which the oldest held task has to be returned.
    pub(super) fn next_overdue(&self) -> Option<i64> {
        let oldest = self.workers.iter().filter_map(|worker| worker.held.front());
        oldest.map(|held| held.until).min()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.workers.iter().all(Worker::is_idle)
    }
}
