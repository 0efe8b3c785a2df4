//! Offers ready tasks to pollers of this node or to the queue's home, and pulls the tasks that a home had no room for.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use proto::everstep::peer::v1 as peer;
use proto::everstep::peer::v1::offer_tasks_response::Offered as WireOffered;
use statemachine::QueueKey;
use tokio::sync::mpsc;
use tokio::time::{timeout, Instant};

use super::messages::{Offered, Reason};
use super::service::{Matching, CALL_TIMEOUT};
use super::topology::{Call, Reply};
use super::types::Task;
use super::wire;

const BATCH_MAX: usize = 256;
/// Time after which a home that was full is offered tasks again.
const FULL_RETRY_DELAY: Duration = Duration::from_secs(1);

impl Matching {
    /// Offers tasks that became ready on shards led by this node. Never waits. Tasks without room are dropped and must
    /// be offered again from the ready table; offering a known task again is cheap.
    pub fn offer(&self, tasks: Vec<Task>) {
        self.offer_each(tasks, Reason::Ready);
    }

    /// Returns `false` while the home has no room for more tasks of this queue. The home pulls them later.
    pub fn has_room_for(&self, queue: &QueueKey) -> bool {
        self.shared.full_queues.limit(queue).is_none() && !self.with_inner(|inner, _| inner.core.is_full(queue))
    }

    pub(super) fn offer_each(&self, tasks: Vec<Task>, reason: Reason) {
        let this = self.shared.topology.this_node();
        let homes: Vec<_> = tasks.iter().map(|task| self.home_of(&task.queue)).collect();
        let mut unpolled = Vec::new();
        let mut away = Vec::new();
        self.with_inner(|inner, now| {
            for (task, home) in tasks.into_iter().zip(homes) {
                match inner.core.offer(now, this, task, reason, home) {
                    Offered::Away(task) => away.push(*task),
                    Offered::Unpolled(task) => unpolled.push(*task),
                    Offered::Taken | Offered::Kept | Offered::Known | Offered::Full => {}
                }
            }
        });
        self.report_unpolled(unpolled);
        for task in away {
            // A task with a fairness key may replace one of a key that has more tasks.
            let refused = self.shared.full_queues.limit(&task.queue).is_some_and(|priority| task.priority >= priority);
            if refused && task.fairness_key.is_empty() && reason == Reason::Ready {
                continue;
            }
            if let Some(home) = self.shared.topology.home(&task.queue).filter(|&home| home != this) {
                self.send_to(home, Outgoing::Task(Box::new(task), reason));
            }
        }
    }

    fn report_unpolled(&self, tasks: Vec<Task>) {
        tasks.into_iter().for_each(|task| self.shared.source.unpolled(task));
    }

    /// Queues a message for a peer. Drops it when the queue is full.
    pub(super) fn send_to(&self, node: u64, outgoing: Outgoing) {
        if self.shared.stopped.is_cancelled() {
            return;
        }
        let (sender, receiver) = self.shared.outboxes.get(node);
        if let Some(receiver) = receiver {
            tokio::spawn(self.clone().run_outbox(node, receiver));
        }
        if sender.try_send(outgoing).is_err() {
            tracing::debug!(node, "outbox of a peer is full; dropping a message");
        }
    }

    async fn run_outbox(self, node: u64, mut receiver: mpsc::Receiver<Outgoing>) {
        let mut batch = Vec::with_capacity(BATCH_MAX);
        loop {
            tokio::select! {
                () = self.shared.stopped.cancelled() => return,
                _ = receiver.recv_many(&mut batch, BATCH_MAX) => {}
            }
            let mut tasks = Vec::new();
            let mut polls = Vec::new();
            for outgoing in batch.drain(..) {
                match outgoing {
                    Outgoing::Task(task, reason) => tasks.push((*task, reason)),
                    Outgoing::Cancel(poll) => polls.push(poll),
                }
            }
            tokio::join!(self.offer_to(node, tasks), self.cancel_at(node, polls));
        }
    }

    async fn cancel_at(&self, node: u64, poll_ids: Vec<u64>) {
        if poll_ids.is_empty() {
            return;
        }
        let request = peer::CancelPollsRequest { node: self.shared.topology.this_node(), poll_ids };
        let call = self.shared.topology.call(node, Call::CancelPolls(request));
        if let Ok(Err(status)) = timeout(CALL_TIMEOUT, call).await {
            tracing::debug!(node, %status, "cannot cancel polls at a peer");
        }
    }

    async fn offer_to(&self, node: u64, tasks: Vec<(Task, Reason)>) {
        if tasks.is_empty() {
            return;
        }
        let offered = self.call_offer(node, &tasks).await;
        let mut unpolled = Vec::new();
        let mut moved = Vec::new();
        for ((task, reason), offered) in tasks.into_iter().zip(offered.unwrap_or_default()) {
            match offered {
                WireOffered::Full => self.shared.full_queues.mark(&task),
                WireOffered::Unpolled => unpolled.push(task),
                WireOffered::Moved => moved.push((task, reason)),
                WireOffered::Taken | WireOffered::Kept | WireOffered::Known | WireOffered::Unspecified => {}
            }
        }
        self.report_unpolled(unpolled);
        // Tasks whose new home this node does not know yet are dropped; they are offered again from the ready table.
        moved.retain(|(task, _)| self.shared.topology.home(&task.queue).is_some_and(|home| home != node));
        for (task, reason) in moved {
            self.offer_each(vec![task], reason);
        }
    }

    /// Offers tasks to another node. Returns one answer per task, or `None` if the call failed.
    pub(super) async fn call_offer(&self, node: u64, tasks: &[(Task, Reason)]) -> Option<Vec<WireOffered>> {
        let request = peer::OfferTasksRequest {
            node: self.shared.topology.this_node(),
            tasks: tasks.iter().map(|(task, reason)| wire::task(task, *reason)).collect(),
        };
        match timeout(CALL_TIMEOUT, self.shared.topology.call(node, Call::OfferTasks(request))).await {
            Ok(Ok(Reply::OfferTasks(response))) => Some(response.offered().collect()),
            Ok(Ok(_)) => None,
            Ok(Err(status)) => {
                tracing::debug!(node, %status, "cannot offer tasks to a peer");
                None
            }
            Err(_) => {
                tracing::debug!(node, "offering tasks to a peer timed out");
                None
            }
        }
    }

    /// Fetches tasks for which there was no room before, from the node that leads their shards.
    pub(super) async fn pull(self, queue: QueueKey, node: u64, max: usize) {
        let tasks = if node == self.shared.topology.this_node() {
            timeout(CALL_TIMEOUT, self.shared.source.ready_tasks(&queue, max)).await.ok()
        } else {
            self.call_pull(&queue, node, max).await
        };
        self.with_inner(|inner, now| inner.core.pulled(now, node, &queue, tasks, max));
    }

    /// Fetches waiting tasks from the home for this node's next polls. Tasks of an answer that is lost are offered again from the ready
    /// table.
    pub(super) async fn prefetch(self, queue: QueueKey, home: u64, max: usize) {
        let topology = &self.shared.topology;
        let request = peer::PrefetchTasksRequest {
            node: topology.this_node(),
            queue: Some(wire::queue(&queue)),
            max: max as u32,
        };
        let tasks = match timeout(CALL_TIMEOUT, topology.call(home, Call::PrefetchTasks(request))).await {
            Ok(Ok(Reply::PrefetchTasks(response))) => response.tasks,
            _ => Vec::new(),
        };
        let tasks = tasks.into_iter().filter_map(|task| Some(wire::task_from(task).ok()?.0)).collect();
        self.with_inner(|inner, now| inner.core.keep_prefetched(now, &queue, tasks));
    }

    async fn call_pull(&self, queue: &QueueKey, node: u64, max: usize) -> Option<Vec<Task>> {
        let request = peer::PullTasksRequest { queue: Some(wire::queue(queue)), max: max as u32 };
        match timeout(CALL_TIMEOUT, self.shared.topology.call(node, Call::PullTasks(request))).await {
            Ok(Ok(Reply::PullTasks(response))) => {
                let tasks = response.tasks.into_iter().map(wire::task_from);
                Some(tasks.filter_map(|task| task.ok().map(|(task, _)| task)).collect())
            }
            _ => None,
        }
    }
}

pub(super) enum Outgoing {
    Task(Box<Task>, Reason),
    /// Cancels a poll that is registered at the peer.
    Cancel(u64),
}

/// Bounded queues of outgoing messages, one per peer, created when first needed.
pub(super) struct Outboxes {
    capacity: usize,
    senders: Mutex<HashMap<u64, mpsc::Sender<Outgoing>>>,
}

impl Outboxes {
    pub(super) fn new(capacity: usize) -> Self {
        Self { capacity, senders: Mutex::default() }
    }

    /// Returns the sender of a peer's queue. If the queue is new, also returns the receiver, which needs a task to read
    /// it.
    fn get(&self, node: u64) -> (mpsc::Sender<Outgoing>, Option<mpsc::Receiver<Outgoing>>) {
        let mut senders = self.senders.lock().expect("nothing panics while it is held");
        if let Some(sender) = senders.get(&node) {
            return (sender.clone(), None);
        }
        let (sender, receiver) = mpsc::channel(self.capacity);
        senders.insert(node, sender.clone());
        (sender, Some(receiver))
    }
}

/// Queues whose home lately had no room for a task, with the most urgent priority it refused.
#[derive(Default)]
pub(super) struct FullQueues {
    marks: Mutex<HashMap<QueueKey, (Instant, i32)>>,
}

impl FullQueues {
    fn mark(&self, task: &Task) {
        let mut marks = self.marks.lock().expect("nothing panics while it is held");
        let mark = marks.entry(task.queue.clone()).or_insert((Instant::now(), task.priority));
        *mark = (Instant::now() + FULL_RETRY_DELAY, mark.1.min(task.priority));
    }

    /// Returns the priority from which on the home refuses tasks. Lower numbers are more urgent and still accepted.
    fn limit(&self, queue: &QueueKey) -> Option<i32> {
        let marks = self.marks.lock().expect("nothing panics while it is held");
        marks.get(queue).filter(|(until, _)| *until > Instant::now()).map(|(_, priority)| *priority)
    }

    pub(super) fn clear(&self, queue: &QueueKey) {
        self.marks.lock().expect("nothing panics while it is held").remove(queue);
    }

    pub(super) fn prune(&self) {
        let now = Instant::now();
        self.marks.lock().expect("nothing panics while it is held").retain(|_, (until, _)| *until > now);
    }
}
