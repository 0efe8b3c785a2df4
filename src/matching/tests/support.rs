//! Helpers for the tests of matching: short constructors of tasks and pollers, and a matching core with a fake clock.

use std::collections::BTreeMap;

use proto::everstep::peer::v1::DescribeQueueResponse;
use proto::temporal::api::taskqueue::v1::TaskQueueConfig;
use statemachine::state::QueueConfig;
use statemachine::{QueueKey, TaskType, op};

use crate::backlog::Page;
use crate::core::Core;
use crate::lane_pages::merge_pages;
use crate::messages::{Delivery, Offered, Output, Poll, PollSource, Polled, PollerId, QueueHome, Reason};
use crate::types::{Limits, Reservation, Task, span};

/// A ready time that never lies in the past.
pub(super) const FRESH: i64 = i64::MAX / 2;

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

pub(super) fn poll(queue: &QueueKey, identity: &str) -> Poll {
    let (queue, poller) = (queue.clone(), poller(identity));
    Poll {
        queue,
        home: QueueHome::Here,
        source: PollSource::Local,
        sticky: false,
        poller,
        rate: None,
        more_urgent_than: None,
    }
}

/// Returns the first task of each lane of a queue.
pub(super) fn first_of_lanes<'t>(tasks: impl Iterator<Item = &'t Task>, queue: &QueueKey) -> Vec<Task> {
    let mut first: BTreeMap<_, &Task> = BTreeMap::new();
    for task in tasks.filter(|task| task.queue == *queue) {
        let known = first.entry(task.lane()).or_insert(task);
        if task.place() < known.place() {
            *known = task;
        }
    }
    first.into_values().cloned().collect()
}

pub(super) fn pages_of<'t>(tasks: impl Iterator<Item = &'t Task>, queue: &QueueKey, pages: &[Page]) -> Vec<Task> {
    let tasks = tasks.filter(|task| task.queue == *queue).cloned().collect();
    merge_pages(pages, tasks).into_iter().flatten().collect()
}

/// The matching core of a queue's home, with a fake clock and a ready table that responds at once.
pub(super) struct Bench {
    pub(super) core: Core,
    pub(super) now: i64,
    pub(super) queue: QueueKey,
    pub(super) table: Vec<Task>,
    /// Number of tasks that were pulled from the table.
    pub(super) pulled: usize,
}

impl Bench {
    pub(super) fn new(limits: Limits) -> Self {
        let mut core = Core::new(0, limits);
        let now = 100 * span::SECOND;
        core.tick(now, &|_| true);
        Self { core, now, queue: queue("q"), table: Vec::new(), pulled: 0 }
    }

    pub(super) fn of_workflow_tasks() -> Self {
        Self { queue: sticky_queue("q"), ..Self::new(Limits::default()) }
    }

    /// Removes dispatched tasks from the ready table, and serves the matching core's pulls and listings.
    fn settle(&mut self) {
        loop {
            let (core, now) = (&mut self.core, self.now);
            let is_taken = |task: &Task| {
                core.queues.get(&task.queue).is_some_and(|queue| queue.recent_tasks.contains(now, &task.key()))
            };
            self.table.retain(|task| !is_taken(task));
            let is_request = |output: &Output| matches!(output, Output::Pull { .. } | Output::List(_));
            match core.outputs.iter().position(is_request).map(|at| core.outputs.remove(at)) {
                Some(Output::Pull { queue, pages }) => {
                    let tasks = pages_of(self.table.iter(), &queue, &pages);
                    self.pulled += tasks.len();
                    core.pulled(now, &queue, &pages, tasks);
                }
                Some(Output::List(queue)) => {
                    for task in first_of_lanes(self.table.iter(), &queue) {
                        core.offer(now, task, Reason::Listed, QueueHome::Here);
                    }
                    core.listed(now, &queue);
                }
                _ => return,
            }
        }
    }

    pub(super) fn configure(&mut self, config: TaskQueueConfig) {
        self.core.configure(self.now, queue("q"), QueueConfig { config: Some(config), ..Default::default() }.into());
    }

    pub(super) fn loaded(&self) -> usize {
        self.core.queues.get(&self.queue).map_or(0, |queue| queue.backlog.loaded())
    }

    pub(super) fn describe(&self, name: &str) -> DescribeQueueResponse {
        self.core.describe(self.now, &queue(name), Default::default())
    }

    pub(super) fn pass(&mut self, milliseconds: i64) {
        self.now += milliseconds * span::SECOND / 1000;
        self.core.wake(self.now);
        self.settle();
    }

    pub(super) fn offer(&mut self, run_id: &str) -> Offered {
        self.offer_task(task(&self.queue, run_id, 3, self.now))
    }

    pub(super) fn offer_task(&mut self, task: Task) -> Offered {
        // Create the queue first: tests use arbitrary ready times, and an old task would not bring its queue into
        // memory.
        if self.core.room_for_queue(&task.queue).is_ok() {
            self.core.queue(self.now, &task.queue);
        }
        self.offer_as(task, Reason::Ready)
    }

    fn offer_as(&mut self, task: Task, reason: Reason) -> Offered {
        let offered = self.core.offer(self.now, task.clone(), reason, QueueHome::Here);
        self.table.retain(|other| !matches!(offered, Offered::Unpolled(_)) || other.key() != task.key());
        if matches!(offered, Offered::Kept | Offered::Full) && task.query.is_none() {
            self.table.push(task);
        }
        self.settle();
        offered
    }

    pub(super) fn give_back(&mut self, run_id: &str) -> Offered {
        self.offer_as(task(&self.queue, run_id, 3, 0), Reason::Returned)
    }

    pub(super) fn reserve(&mut self, queue: &QueueKey) -> Option<Reservation> {
        self.core.reserve(self.now, queue, QueueHome::Here)
    }

    pub(super) fn try_poll(&mut self, identity: &str, source: PollSource, rate: Option<f64>) -> Polled {
        let poll = Poll { source, rate, ..poll(&self.queue, identity) };
        // A poll that can take no task triggers the listing of the backlog, so that the real poll finds it loaded.
        self.core.poll(self.now, Poll { more_urgent_than: Some(0), ..poll.clone() }).expect("within the limits");
        self.settle();
        let polled = self.core.poll(self.now, poll).expect("within the limits");
        self.settle();
        polled
    }

    /// Polls; returns the run of a task that is dispatched at once.
    pub(super) fn poll(&mut self, identity: &str) -> Option<String> {
        match self.try_poll(identity, PollSource::Local, None) {
            Polled::Task(task) => Some(task.task.run_id),
            Polled::Started(_) | Polled::Parked(_) | Polled::Empty => None,
        }
    }

    /// Polls until no task is dispatched at once; returns the number of tasks.
    pub(super) fn dispatched_at_once(&mut self) -> usize {
        let mut count = 0;
        loop {
            match self.try_poll("w", PollSource::Local, None) {
                Polled::Task(_) => count += 1,
                Polled::Parked(id) => {
                    self.core.leave(self.now, id);
                    return count;
                }
                Polled::Started(_) | Polled::Empty => return count,
            }
        }
    }

    pub(super) fn park(&mut self, identity: &str, source: PollSource) -> PollerId {
        match self.try_poll(identity, source, None) {
            Polled::Parked(id) => id,
            other => panic!("{identity} did not wait: {other:?}"),
        }
    }

    /// Returns the runs served since the last call.
    pub(super) fn served(&mut self) -> Vec<(PollerId, String)> {
        self.settle();
        let mut served = Vec::new();
        for output in self.core.take_outputs() {
            match output {
                Output::Serve { poller, delivery } => served.push((poller, name(&delivery))),
                other => panic!("unexpected: {other:?}"),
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
