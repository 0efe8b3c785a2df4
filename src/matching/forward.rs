//! Registers this node's parked pollers at their queue's home.
//!
//! A poller waits in two places at once: locally, for tasks from shards that this node leads, and through a `PollTask`
//! RPC at the home, for all other tasks. Both places may find a task at the same moment. The task from the home then
//! goes to another local poller, or is offered again.
//!
//! Most polls of a busy queue are served locally, and each would cost an RPC and its cancellation. So they share one
//! *standing poll*, which stays at the home while they come and go (see `prefetch`).

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use proto::everstep::peer::v1 as peer;
use statemachine::{QueueKey, Rule};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::calls::{CALL_TIMEOUT, Call, Reply};
use super::messages::{Delivery, Poll, PollerId, QueueHome, Reason};
use super::offers::Outgoing;
use super::prefetch::Demand;
use super::service::{Matching, Registered};
use super::types::Task;
use super::wire;

/// Delay before the next try when the home is unreachable, or does not know yet that it is the home.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval for checking whether a proposal still needs a reserved poller.
const RESERVED_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// Interval for checking whether a standing poll is still needed.
const BUSY_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const STANDING_POLL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct StandingPoll {
    polled: Notify,
    ended: CancellationToken,
}

impl Matching {
    /// Returns the standing poll that covers a poll that has just arrived. Starts one if the queue has become busy.
    pub(super) fn standing_poll(&self, poll: &Poll) -> Option<Arc<StandingPoll>> {
        let home = self.home_elsewhere(&poll.queue).filter(|_| self.shared.topology.has(Rule::RemotePolls))?;
        self.with_inner(|inner, now| {
            if let Some(id) = inner.core.begin_standing_poll(now, &poll.queue) {
                let standing = Arc::new(StandingPoll::default());
                inner.standing_polls.insert(poll.queue.clone(), standing.clone());
                tokio::spawn(self.clone().stand_at(home, id, poll.clone(), standing));
            }
            inner.standing_polls.get(&poll.queue).inspect(|standing| standing.polled.notify_one()).cloned()
        })
    }

    async fn stand_at(self, home: u64, id: PollerId, poll: Poll, standing: Arc<StandingPoll>) {
        let demand = || {
            let is_home = self.shared.topology.home(&poll.queue) == Some(home);
            self.with_inner(|inner, now| inner.core.demand(now, &poll.queue)).filter(|_| is_home)
        };
        let end = || {
            if !standing.ended.is_cancelled() {
                self.with_inner(|inner, _| {
                    inner.standing_polls.remove(&poll.queue);
                    inner.core.end_standing_poll(&poll.queue);
                });
                standing.ended.cancel();
            }
        };
        let mut moves = self.home_moves();
        while let Some(Demand { tasks, expects_backlog }) = demand().filter(|_| !standing.ended.is_cancelled()) {
            let Some(further_max) = tasks.checked_sub(1) else {
                timeout(RESERVED_CHECK_INTERVAL, standing.polled.notified()).await.ok();
                continue;
            };
            let needless = async {
                while demand().is_some() {
                    timeout(BUSY_CHECK_INTERVAL, moves.changed()).await.ok();
                }
                end();
            };
            let request = self.poll_request(id, &poll, STANDING_POLL_TIMEOUT);
            if !self
                .call_home(
                    home,
                    &poll.queue,
                    peer::PollTaskRequest { further_max, expects_backlog, ..request },
                    needless,
                )
                .await
            {
                break;
            }
        }
        end();
    }

    /// Keeps the poller registered at the home, even when the home moves. Never returns.
    pub(super) async fn register_at_home(
        &self,
        id: PollerId,
        poll: &Poll,
        standing: Option<Arc<StandingPoll>>,
        deadline: Instant,
    ) {
        if let Some(standing) = standing {
            standing.ended.cancelled().await;
        }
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
        // The sender lives as long as `self`.
        let mut moves = self.home_moves();
        while self.shared.topology.home(queue) == known && moves.changed().await.is_ok() {}
    }

    /// Sends one `PollTask` RPC for the poller. Returns when the RPC has ended and the poller is not reserved, so that
    /// it can be registered again.
    async fn wait_at(&self, home: u64, id: PollerId, poll: &Poll, deadline: Instant) {
        let request = self.poll_request(id, poll, deadline.saturating_duration_since(Instant::now()));
        // The spawned task outlives a cancellation, so that it can return a task that the home is already sending.
        let (_cancel, mut cancelled) = oneshot::channel::<()>();
        let (matching, queue) = (self.clone(), poll.queue.clone());
        let call = tokio::spawn(async move {
            let is_wanted = cancelled.try_recv() == Err(oneshot::error::TryRecvError::Empty);
            is_wanted && matching.call_home(home, &queue, request, cancelled).await
        });
        if !call.await.unwrap_or_default() {
            sleep(RETRY_DELAY).await;
        }
        while self.with_inner(|inner, _| inner.core.is_reserved(id)) {
            sleep(RESERVED_CHECK_INTERVAL).await;
        }
    }

    /// Runs a `PollTask` RPC and delivers its tasks. On cancellation, asks the home to end the poll and still waits for
    /// the response, which may carry tasks. Returns whether the home had tasks, or said that its backlog is gone.
    async fn call_home(
        &self,
        home: u64,
        queue: &QueueKey,
        request: peer::PollTaskRequest,
        cancelled: impl Future<Output: Send>,
    ) -> bool {
        let id = PollerId(request.poll_id);
        let mut call = self.shared.topology.call(home, Call::PollTask(Box::new(request)));
        let reply = tokio::select! {
            reply = &mut call => Some(reply),
            _ = cancelled => {
                self.send_to(home, Outgoing::Cancel(id.0));
                timeout(CALL_TIMEOUT, call).await.ok()
            }
        };
        let failed = |status: &_| tracing::debug!(home, %status, "cannot register a poll at the home of its queue");
        let Some(Reply::PollTask(response)) = reply.and_then(|reply| reply.inspect_err(failed).ok()) else {
            return false;
        };
        let peer::PollTaskResponse { task, further, backlog_is_gone, .. } = *response;
        let has_news = task.is_some() || backlog_is_gone;
        let tasks = task.into_iter().chain(further).filter_map(|task| wire::task_from(task).ok());
        let left = self.with_inner(|inner, now| {
            if backlog_is_gone {
                inner.core.backlog_is_gone(queue);
            }
            tasks.filter_map(|(task, _)| Some(*inner.core.deliver(now, id, task).err()?)).collect()
        });
        self.offer_each(left, Reason::Returned);
        has_news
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
            let request = Box::new(self.poll_request(PollerId(0), &poll, Duration::ZERO));
            Box::new(task_of(self.call(home, Call::PollTask(request)).await?)?)
        };
        self.with_inner(|inner, now| inner.core.look_again(now, &sticky.queue));
        Some(task)
    }

    fn poll_request(&self, id: PollerId, poll: &Poll, timeout: Duration) -> peer::PollTaskRequest {
        peer::PollTaskRequest {
            node: self.shared.topology.this_node(),
            poll_id: id.0,
            queue: Some(wire::queue(&poll.queue)),
            poller: Some(poll.poller.clone()),
            max_tasks_per_second: poll.rate,
            timeout: timeout.as_nanos() as i64,
            more_urgent_than: poll.more_urgent_than,
            ..Default::default()
        }
    }
}

fn task_of(reply: Reply) -> Option<Task> {
    let Reply::PollTask(response) = reply else { return None };
    Some(wire::task_from(response.task?).ok()?.0)
}
