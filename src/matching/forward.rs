//! Registers pollers parked on this node at the home of their queue.

use std::time::Duration;

use proto::everstep::peer::v1 as peer;
use statemachine::QueueKey;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout, Instant};

use super::home_calls::{CallEnd, HomeCall};
use super::messages::{Poll, PollerId, QueueHome, Reason};
use super::offers::Outgoing;
use super::service::Matching;
use super::topology::{Call, Reply};
use super::wire;

/// Interval for checking where the home is. Known moves are noticed at once.
const HOME_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before the next try when the home is unreachable, or does not know yet that it is the home.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time for which a cancelled call may still return a task.
const CANCEL_GRACE: Duration = Duration::from_secs(1);
/// Time for which a poll waits for tasks of this node's own shards before it registers at the home.
const LOCAL_WAIT: Duration = Duration::from_millis(5);

impl Matching {
    /// Keeps the poller registered at the home, even when the home moves. Never returns. When the future is dropped, `call` holds the
    /// open call, if there is one.
    pub(super) async fn register_at_home(
        &self,
        id: PollerId,
        poll: &Poll,
        deadline: Instant,
        call: &mut Option<HomeCall>,
    ) {
        let topology = &self.shared.topology;
        self.wait_locally(id, &poll.queue).await;
        loop {
            let home = topology.home(&poll.queue);
            let moved = self.wait_for_home_move(&poll.queue, home);
            match home.filter(|&home| home != topology.this_node()) {
                Some(home) => tokio::select! {
                    () = self.wait_at(home, id, poll, deadline, call) => {}
                    () = moved => *call = None,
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

    /// Gives proposals of this node a moment to reserve the poll, which is what usually happens to polls of a busy
    /// worker.
    async fn wait_locally(&self, id: PollerId, queue: &QueueKey) {
        if self.home_of(queue) == QueueHome::Here {
            return;
        }
        if !self.with_inner(|inner, now| inner.core.registers_at_once(now, queue)) {
            sleep(LOCAL_WAIT).await;
        }
        self.wait_until_released(id).await;
    }

    /// Registers the poller once, by a spare call or a new one. Returns when the home answers.
    async fn wait_at(&self, home: u64, id: PollerId, poll: &Poll, deadline: Instant, call: &mut Option<HomeCall>) {
        self.with_inner(|inner, now| inner.core.registered_at_home(now, id));
        let spare = self.shared.spare_calls.take(poll, home);
        let is_spare = spare.is_some();
        let open = call.insert(spare.unwrap_or_else(|| self.open_call(home, id, poll, deadline)));
        let end = (&mut open.end).await;
        *call = None;
        match end {
            Ok(CallEnd::TaskReceived) => self.wait_until_released(id).await,
            // A spare call ends at the deadline of its first poll.
            Ok(CallEnd::NoTask) if is_spare => {}
            Ok(CallEnd::NoTask) | Err(_) => sleep(RETRY_DELAY).await,
        }
    }

    fn open_call(&self, home: u64, id: PollerId, poll: &Poll, deadline: Instant) -> HomeCall {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let request = peer::PollTaskRequest {
            node: self.shared.topology.this_node(),
            poll_id: id.0,
            queue: Some(wire::queue(&poll.queue)),
            poller: Some(poll.poller.clone()),
            max_tasks_per_second: poll.rate,
            timeout: remaining.as_nanos() as i64,
        };
        // The spawned task outlives a cancellation, so that it can return a task that the home is already sending.
        let (_cancel, cancelled) = oneshot::channel();
        HomeCall { home, end: tokio::spawn(self.clone().call_home(home, id, request, cancelled)), _cancel }
    }

    /// Waits while a proposal is starting a task for the poller. One from the home would take a log entry of its own.
    async fn wait_until_released(&self, id: PollerId) {
        while self.with_inner(|inner, now| inner.core.awaits_proposal(now, id)) {
            sleep(LOCAL_WAIT).await;
        }
    }

    async fn call_home(
        self,
        home: u64,
        id: PollerId,
        request: peer::PollTaskRequest,
        mut cancelled: oneshot::Receiver<()>,
    ) -> CallEnd {
        if !matches!(cancelled.try_recv(), Err(oneshot::error::TryRecvError::Empty)) {
            return CallEnd::NoTask;
        }
        let mut call = self.shared.topology.call(home, Call::PollTask(Box::new(request)));
        let reply = tokio::select! {
            reply = &mut call => reply,
            _ = &mut cancelled => {
                self.send_to(home, Outgoing::Cancel(id.0));
                match timeout(CANCEL_GRACE, call).await {
                    Ok(reply) => reply,
                    Err(_) => return CallEnd::NoTask,
                }
            }
        };
        let response = match reply {
            Ok(Reply::PollTask(response)) => *response,
            Ok(_) => return CallEnd::NoTask,
            Err(status) => {
                tracing::debug!(home, %status, "cannot register a poll at the home of its queue");
                return CallEnd::NoTask;
            }
        };
        let Some(Ok((task, _))) = response.task.map(wire::task_from) else { return CallEnd::NoTask };
        if let Err(task) = self.with_inner(|inner, now| inner.core.deliver(now, id, task)) {
            // Otherwise the task would come here again for each spare call.
            self.shared.spare_calls.cancel(&task.queue);
            self.offer_each(vec![*task], Reason::Returned);
        }
        CallEnd::TaskReceived
    }
}
