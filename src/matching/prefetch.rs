//! Takes a queue's tasks from its home on another node.
//!
//! While a queue is busy here, one standing poll (`forward`) asks for as many tasks as this node has polls, parked or
//! expected. As long as the home leaves it unanswered, no task waits there, and proposals may reserve this node's polls. A
//! task that comes before its poll waits here briefly, and a proposal may start it meanwhile.

use std::collections::VecDeque;

use statemachine::{QueueKey, TaskType};

use super::LaneKey;
use super::core::Core;
use super::messages::{Delivery, PollerId};
use super::types::{Task, span};

/// A queue is busy while its polls arrive at most this far apart, ns.
const BUSY_INTERVAL: i64 = span::SECOND / 4;
/// How long a task waits for a poll before it goes back to the home, ns. An activity worker may have no free slot.
const WORKFLOW_TASK_WAIT: i64 = span::SECOND / 10;
const ACTIVITY_WAIT: i64 = span::SECOND / 100;
const CONTENTION_TIME: i64 = 2 * span::SECOND;
/// Maximum number of tasks in a home's response.
const TASKS_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Prefetch {
    /// The tasks in the home's order, each with the end of its wait.
    tasks: VecDeque<(i64, Task)>,
    pub(super) has_standing_poll: bool,
    busy_until: i64,
    /// The lane of the latest task from the home's backlog.
    lane: Option<LaneKey>,
    /// Until this time, lanes compete at the home. A task that waited here would lose its lane's turn.
    contended_until: i64,
}

/// What a standing poll asks for.
pub(super) struct Demand {
    pub(super) tasks: u32,
    pub(super) expects_backlog: bool,
}

impl Prefetch {
    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Returns the position of the first task that a proposal may start. It overtakes only tasks of its own lane.
    pub(super) fn position(&self, may_start: &dyn Fn(&Task) -> bool) -> Option<usize> {
        let lane = self.tasks.front().filter(|(_, first)| first.query.is_none())?.1.lane();
        self.tasks.iter().map(|(_, task)| task).take_while(|task| task.lane() == lane).position(may_start)
    }

    pub(super) fn take(&mut self, position: usize) -> Option<Task> {
        self.tasks.remove(position).map(|(_, task)| task)
    }

    pub(super) fn next_overdue(&self) -> Option<i64> {
        self.tasks.front().map(|(until, _)| *until)
    }

    /// Removes all tasks if the first has waited for too long.
    pub(super) fn take_overdue(&mut self, now: i64) -> Option<Vec<Task>> {
        (self.next_overdue()? <= now).then(|| self.tasks.drain(..).map(|(_, task)| task).collect())
    }
}

impl Core {
    /// Notes a poll of a queue whose home is elsewhere. Returns an id for a standing poll, if the queue needs one now.
    pub(super) fn begin_standing_poll(&mut self, now: i64, key: &QueueKey) -> Option<PollerId> {
        let is_busy = self.demand(now, key).is_some();
        let prefetch = &mut self.queues.get_mut(key)?.prefetch;
        prefetch.busy_until = now + BUSY_INTERVAL;
        (is_busy && !std::mem::replace(&mut prefetch.has_standing_poll, true)).then(|| PollerId(self.number()))
    }

    pub(super) fn end_standing_poll(&mut self, key: &QueueKey) {
        self.queues.get_mut(key).into_iter().for_each(|queue| queue.prefetch.has_standing_poll = false);
    }

    /// Returns `None` if each poll must wait at the home by itself. A limit must not be spent on a poll that may not come.
    pub(super) fn demand(&self, now: i64, key: &QueueKey) -> Option<Demand> {
        let queue = self
            .queues
            .get(key)
            .filter(|queue| (queue.prefetch.contended_until..queue.prefetch.busy_until).contains(&now))?;
        if self.draining || queue.worker_gone || queue.rate_limits.is_limited() || key.task_type == TaskType::Nexus {
            return None;
        }
        let expected = if key.task_type == TaskType::Workflow { queue.expected_polls.available(now) } else { 0 };
        // New tasks must not take all polls while the home is not asked.
        let is_bypassed = queue.may_skip_backlog() && (queue.reserved > 0 || !queue.expected_polls.is_idle());
        let tasks = if queue.prefetch.is_empty() {
            (queue.parked() + expected).clamp(is_bypassed.into(), TASKS_MAX)
        } else {
            0
        };
        Some(Demand { tasks: tasks as u32, expects_backlog: queue.home_has_backlog })
    }

    /// At the home, takes the next tasks of the lane that a standing poll was served from. A query may be large, and goes alone.
    pub(super) fn take_further(&mut self, now: i64, first: &Task, max: u32) -> Vec<Task> {
        let (key, lane) = (&first.queue, first.lane());
        let next = || {
            self.queues
                .get(key)?
                .backlog
                .upcoming()
                .next()
                .filter(|task| task.query.is_none() && task.lane() == lane)?;
            self.take_next(now, key, i32::MAX).map(|task| *task)
        };
        std::iter::from_fn(next).take((max as usize).min(TASKS_MAX - 1)).collect()
    }

    /// Delivers a task that the queue's home sent for a poller parked here. If that poller is gone or reserved, another
    /// local poller gets the task. Returns the task if no poller is free, and the queue is not busy.
    pub(super) fn deliver(&mut self, now: i64, poller: PollerId, task: Task) -> Result<(), Box<Task>> {
        let waits = self.pollers.get(&poller).is_some_and(|parked| parked.reservation.is_none());
        let Some(queue) = self.queues.get_mut(&task.queue) else { return Err(Box::new(task)) };
        queue.home_has_backlog = task.backlog > 0;
        queue.home_is_behind = task.backlog > 0 && task.is_aged(now + self.skew);
        if task.backlog > 0
            && task.query.is_none()
            && queue.prefetch.lane.replace(task.lane()).is_some_and(|lane| lane != task.lane())
        {
            queue.prefetch.contended_until = now + CONTENTION_TIME;
        }
        let may_wait = queue.prefetch.has_standing_poll && now >= queue.prefetch.contended_until;
        if let Some(poller) = waits.then_some(poller).or_else(|| queue.first_local()) {
            self.serve(now, poller, Delivery::Task(Box::new(task)));
        } else if may_wait && queue.prefetch.tasks.len() < TASKS_MAX {
            let key = task.queue.clone();
            let wait = if key.task_type == TaskType::Workflow { WORKFLOW_TASK_WAIT } else { ACTIVITY_WAIT };
            queue.prefetch.tasks.push_back((now + wait, task));
            self.revisit(now, &key);
        } else {
            queue.home_has_backlog = true;
            return Err(Box::new(task));
        }
        Ok(())
    }

    pub(super) fn backlog_is_gone(&mut self, key: &QueueKey) {
        if let Some(queue) = self.queues.get_mut(key) {
            (queue.home_has_backlog, queue.home_is_behind) = (false, false);
        }
    }
}
