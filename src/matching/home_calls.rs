//! Calls by which polls wait at the home of their queue. Under load most polls get a task of their own node first. Their calls then stay
//! open for the worker's next polls, which saves a cancellation and a new call for each task.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};

use statemachine::QueueKey;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::expected_polls::same_worker;
use super::messages::Poll;

/// Maximum number of spare calls of a queue. Further ones are cancelled.
const SPARE_MAX: usize = 32;

/// An open call. Dropping it cancels it.
pub(super) struct HomeCall {
    pub(super) home: u64,
    pub(super) end: JoinHandle<CallEnd>,
    pub(super) _cancel: oneshot::Sender<()>,
}

/// Result of a call.
pub(super) enum CallEnd {
    NoTask,
    /// A task. If the poll still waits, the task went to another poll or back to the home.
    TaskReceived,
}

/// Open calls whose polls have ended, each with its last poll.
#[derive(Default)]
pub(super) struct SpareCalls(Mutex<HashMap<QueueKey, Vec<(Poll, HomeCall)>>>);

impl SpareCalls {
    pub(super) fn keep(&self, poll: Poll, call: HomeCall) {
        let mut queues = self.lock();
        let spare = queues.entry(poll.queue.clone()).or_default();
        spare.retain(|(_, call)| !call.end.is_finished());
        if spare.len() < SPARE_MAX {
            spare.push((poll, call));
        }
    }

    /// Returns a call that tells the home the same as a new call for this poll would.
    pub(super) fn take(&self, poll: &Poll, home: u64) -> Option<HomeCall> {
        let mut queues = self.lock();
        let spare = queues.get_mut(&poll.queue)?;
        let at = spare.iter().rposition(|(last, call)| {
            call.home == home
                && !call.end.is_finished()
                && last.rate == poll.rate
                && same_worker(&last.poller, &poll.poller)
        })?;
        Some(spare.remove(at).1)
    }

    pub(super) fn cancel(&self, queue: &QueueKey) {
        self.lock().remove(queue);
    }

    pub(super) fn cancel_all(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<QueueKey, Vec<(Poll, HomeCall)>>> {
        self.0.lock().expect("nothing panics while it is held")
    }
}
