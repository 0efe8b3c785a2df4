//! Guards for tasks on their way to a worker: a task returns to its queue when the worker's poll ends too early.

use std::ops::Deref;

use statemachine::op::TaskRef;

use super::messages::Reason;
use super::{Matching, Task};

/// A task that was dispatched to a poller and not started yet. Dropping it offers the task to the next poller, unless
/// [`UnstartedTask::done`] was called.
pub struct UnstartedTask {
    task: Option<Box<Task>>,
    matching: Matching,
}

impl UnstartedTask {
    pub(super) fn new(matching: Matching, task: Box<Task>) -> Self {
        Self { task: Some(task), matching }
    }

    /// Disarms the guard and returns the task. Call this once `StartTask` has an answer, or a query is on its way to
    /// the worker.
    pub fn done(mut self) -> Task {
        *self.task.take().expect("a task is taken once")
    }

    /// Drops a task that cannot start, for example because its workflow has closed. It does not count against the
    /// queue's rate limit.
    pub fn refused(self) {
        let matching = self.matching.clone();
        let task = self.done();
        matching.refund(task);
    }
}

impl Deref for UnstartedTask {
    type Target = Task;

    fn deref(&self) -> &Task {
        self.task.as_ref().expect("a task is taken once")
    }
}

impl Drop for UnstartedTask {
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            self.matching.offer_each(vec![*task], Reason::Returned);
        }
    }
}

impl std::fmt::Debug for UnstartedTask {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_tuple("UnstartedTask").field(&self.task).finish()
    }
}

/// A started task whose poll response has not been sent yet. Unless [`UndeliveredTask::delivered`] was called, dropping
/// the guard returns the task to its queue at once, instead of leaving the task to time out.
pub struct UndeliveredTask {
    shard: u32,
    task: Option<TaskRef>,
    matching: Matching,
}

impl UndeliveredTask {
    pub fn new(matching: Matching, shard: u32, task: Option<TaskRef>) -> Self {
        Self { shard, task, matching }
    }

    /// Marks the task as delivered: the poll response is being sent.
    pub fn delivered(mut self) {
        self.task = None;
    }
}

impl Drop for UndeliveredTask {
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            self.matching.give_back(self.shard, task);
        }
    }
}
