//! Helpers for the tests of matching: short constructors of tasks and pollers, and a core with its own clock.

use statemachine::{op, QueueKey, TaskType};

use crate::matching::core::Core;
use crate::matching::messages::{Delivery, Offered, Origin, Output, Poll, Polled, PollerId, QueueHome, Reason};
use crate::matching::types::{span, Limits, Reservation, Task};

pub(super) const HERE: u64 = 1;

pub(super) fn queue(name: &str) -> QueueKey {
    QueueKey { namespace_id: "ns".into(), task_type: TaskType::Activity, name: name.into() }
}

pub(super) fn sticky_queue(name: &str) -> QueueKey {
    QueueKey { namespace_id: "ns".into(), task_type: TaskType::Workflow, name: name.into() }
}

pub(super) fn task(queue: &QueueKey, run_id: &str, priority: i32, ready_time: i64) -> Task {
    let reference = op::TaskRef {
        run_id: run_id.into(),
        scheduled_event_id: 5,
        attempt: 1,
        priority,
        ready_time,
        ..Default::default()
    };
    Task::ready(queue.clone(), reference, false)
}

pub(super) fn poller(identity: &str) -> op::Poller {
    op::Poller { identity: identity.into(), worker_instance_key: format!("{identity}-key"), ..Default::default() }
}

/// A core with its own clock.
pub(super) struct Bench {
    pub(super) core: Core,
    pub(super) now: i64,
    pub(super) queue: QueueKey,
    pub(super) pulls: Vec<(u64, usize)>,
}

impl Bench {
    pub(super) fn new(limits: Limits) -> Self {
        let mut core = Core::new(0, limits);
        let now = 100 * span::SECOND;
        core.tick(now, &|_| true);
        Self { core, now, queue: queue("q"), pulls: Vec::new() }
    }

    pub(super) fn pass(&mut self, milliseconds: i64) {
        self.now += milliseconds * span::SECOND / 1000;
        self.core.wake(self.now);
    }

    pub(super) fn offer(&mut self, run_id: &str) -> Offered {
        self.offer_task(task(&self.queue, run_id, 3, self.now))
    }

    pub(super) fn offer_task(&mut self, task: Task) -> Offered {
        self.core.offer(self.now, HERE, task, Reason::Ready, QueueHome::Here)
    }

    pub(super) fn give_back(&mut self, run_id: &str) -> Offered {
        let task = task(&self.queue, run_id, 3, 0);
        self.core.offer(self.now, HERE, task, Reason::Returned, QueueHome::Here)
    }

    pub(super) fn reserve(&mut self, queue: &QueueKey) -> Option<Reservation> {
        self.core.reserve(self.now, queue, QueueHome::Here)
    }

    pub(super) fn try_poll(&mut self, identity: &str, origin: Origin, rate: Option<f64>) -> Polled {
        let poll = Poll { queue: self.queue.clone(), origin, sticky: false, poller: poller(identity), rate };
        self.core.poll(self.now, poll).expect("within the limits")
    }

    /// Polls; returns the run of a task that is dispatched at once.
    pub(super) fn poll(&mut self, identity: &str) -> Option<String> {
        match self.try_poll(identity, Origin::Local, None) {
            Polled::Task(task) => Some(task.task.run_id),
            Polled::Started(_) | Polled::Parked(_) | Polled::ShutDown => None,
        }
    }

    /// Polls until no task is dispatched at once; returns the number of tasks.
    pub(super) fn dispatched_at_once(&mut self) -> usize {
        let mut count = 0;
        loop {
            match self.try_poll("w", Origin::Local, None) {
                Polled::Task(_) => count += 1,
                Polled::Parked(id) => {
                    self.core.leave(self.now, id);
                    return count;
                }
                Polled::Started(_) | Polled::ShutDown => return count,
            }
        }
    }

    pub(super) fn park(&mut self, identity: &str, origin: Origin) -> PollerId {
        match self.try_poll(identity, origin, None) {
            Polled::Parked(id) => id,
            other => panic!("{identity} did not wait: {other:?}"),
        }
    }

    /// Returns the runs served since the last call; collects pulls in `pulls`.
    pub(super) fn served(&mut self) -> Vec<(PollerId, String)> {
        let mut served = Vec::new();
        for output in self.core.take_outputs() {
            match output {
                Output::Serve { poller, delivery } => served.push((poller, name(&delivery))),
                Output::Pull { node, max, .. } => self.pulls.push((node, max)),
                Output::Offer(task) => panic!("no poll arrived for {task:?}"),
                Output::ReturnTask(started) => panic!("no poll arrived for {started:?}"),
            }
        }
        served
    }
}

fn name(delivery: &Delivery) -> String {
    match delivery {
        Delivery::Task(task) => task.task.run_id.clone(),
        Delivery::Started(started) => format!("started {}", started.answer.id),
        Delivery::Empty => "empty".into(),
        Delivery::Moved => "moved".into(),
    }
}
