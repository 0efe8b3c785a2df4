//! Registers this node's parked pollers at their queue's home.
//!
//! A poller waits in two places at once: locally, for tasks from shards that this node leads, and through a `PollTask`
//! RPC at the home, for all other tasks. Both places may find a task at the same moment. The task from the home then
//! goes to another local poller, or is offered again.

use std::time::Duration;

use proto::everstep::peer::v1 as peer;
use statemachine::QueueKey;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout, Instant};

use super::calls::{Call, Reply, CALL_TIMEOUT};
use super::messages::{Delivery, Poll, PollerId, QueueHome, Reason};
use super::offers::Outgoing;
use super::service::{Matching, Registered};
use super::types::Task;
use super::wire;

/// Interval for checking whether a queue's home has moved, as a fallback to the leader change notifications.
const HOME_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before the next try when the home is unreachable, or does not know yet that it is the home.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval for checking whether a proposal still needs a reserved poller.
const RESERVED_CHECK_INTERVAL: Duration = Duration::from_millis(5);

impl Matching {
    /// Keeps the poller registered at the home, even when the home moves. Never returns.
    pub(super) async fn register_at_home(&self, id: PollerId, poll: &Poll, deadline: Instant) {
        let topology = &self.shared.topology;
        loop {
            let home = topology.home(&poll.queue);
            let moved = self.wait_for_home_move(&poll.queue, home);
            match home.filter(|&home| home != topology.this_node()) {
                Some(home) => tokio::select! {
                    () = self.wait_at(home, id, poll, deadline) => {}
                    () = moved => {}
                },
                None => moved.await,
            }
        }
    }

    /// Waits until the queue's home is no longer `known`.
    pub(super) async fn wait_for_home_move(&self, queue: &QueueKey, known: Option<u64>) {
        let mut moves = self.home_moves();
        while self.shared.topology.home(queue) == known {
            let _moved_or_due = timeout(HOME_CHECK_INTERVAL, moves.changed()).await;
        }
    }

    /// Sends one `PollTask` RPC for the poller. Returns when the RPC has ended and the poller is not reserved, so that
    /// it can be registered again.
    async fn wait_at(&self, home: u64, id: PollerId, poll: &Poll, deadline: Instant) {
        let request = self.poll_request(id, poll, deadline.saturating_duration_since(Instant::now()));
        // The spawned task outlives a cancellation, so that it can return a task that the home is already sending.
        let (_cancel, cancelled) = oneshot::channel();
        if !tokio::spawn(self.clone().call_home(home, id, request, cancelled)).await.unwrap_or_default() {
            sleep(RETRY_DELAY).await;
        }
        while self.with_inner(|inner, _| inner.core.is_reserved(id)) {
            sleep(RESERVED_CHECK_INTERVAL).await;
        }
    }

    /// Runs a `PollTask` RPC and delivers its task. On cancellation, asks the home to end the poll and still waits for
    /// the response, which may carry a task. Returns whether the home sent a task.
    async fn call_home(self, home: u64, id: PollerId, request: Call, mut cancelled: oneshot::Receiver<()>) -> bool {
        if !matches!(cancelled.try_recv(), Err(oneshot::error::TryRecvError::Empty)) {
            return false;
        }
        let mut call = self.shared.topology.call(home, request);
        let reply = tokio::select! {
            reply = &mut call => Some(reply),
            _ = &mut cancelled => {
                self.send_to(home, Outgoing::Cancel(id.0));
                timeout(CALL_TIMEOUT, call).await.ok()
            }
        };
        let failed = |status: &_| tracing::debug!(home, %status, "cannot register a poll at the home of its queue");
        let Some(task) = reply.and_then(|reply| task_of(reply.inspect_err(failed).ok()?)) else { return false };
        if let Err(task) = self.with_inner(|inner, now| inner.core.deliver(now, id, task)) {
            self.offer_each(vec![*task], Reason::Returned);
        }
        true
    }

    /// Lets a sticky poll take the normal queue's next task, if that task is more urgent than the sticky queue's latest
    /// task.
    pub(super) async fn take_urgent(&self, sticky: &Poll, normal_queue: &str) -> Option<Box<Task>> {
        let priority = self.with_inner(|inner, now| inner.core.begin_look(now, &sticky.queue))?;
        let queue = QueueKey { name: normal_queue.into(), ..sticky.queue.clone() };
        let (topology, more_urgent_than) = (&self.shared.topology, Some(priority));
        let home = topology.home(&queue)?;
        let poll = Poll { queue, home: QueueHome::Here, sticky: false, more_urgent_than, ..sticky.clone() };
        let task = if home == topology.this_node() {
            let Ok(Registered::Served(Delivery::Task(task))) = self.register(poll, None) else { return None };
            task
        } else {
            Box::new(task_of(self.call(home, self.poll_request(PollerId(0), &poll, Duration::ZERO)).await?)?)
        };
        self.with_inner(|inner, now| inner.core.look_again(now, &sticky.queue));
        Some(task)
    }

    fn poll_request(&self, id: PollerId, poll: &Poll, timeout: Duration) -> Call {
        Call::PollTask(Box::new(peer::PollTaskRequest {
            node: self.shared.topology.this_node(),
            poll_id: id.0,
            queue: Some(wire::queue(&poll.queue)),
            poller: Some(poll.poller.clone()),
            max_tasks_per_second: poll.rate,
            timeout: timeout.as_nanos() as i64,
            more_urgent_than: poll.more_urgent_than,
        }))
    }
}

fn task_of(reply: Reply) -> Option<Task> {
    let Reply::PollTask(response) = reply else { return None };
    Some(wire::task_from(response.task?).ok()?.0)
}
