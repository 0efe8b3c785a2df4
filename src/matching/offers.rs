//! Offers ready tasks to pollers of this node or to the queue's home.

use std::collections::HashMap;

use parking_lot::Mutex;
use proto::everstep::peer::v1 as peer;
use proto::everstep::peer::v1::offer_tasks_response::Offered as WireOffered;
use statemachine::QueueKey;
use tokio::sync::mpsc;

use super::calls::{Call, Reply};
use super::messages::{Offered, Reason};
use super::service::Matching;
use super::types::Task;
use super::wire;

const BATCH_MAX: usize = 256;

impl Matching {
    /// Offers tasks that became ready on shards that this node leads. Never waits. An offer may be lost, so the caller
    /// must periodically offer each lane's first task again. Offering a known task is cheap.
    pub fn offer(&self, tasks: Vec<Task>) {
        self.offer_each(tasks, Reason::Ready);
    }

    /// Offers each lane's first task after a leader change, which makes the queues' homes read these lanes again.
    pub fn offer_anew(&self, tasks: Vec<Task>) {
        self.offer_each(tasks, Reason::Listed);
    }

    pub(super) fn offer_each(&self, tasks: Vec<Task>, reason: Reason) {
        let homes: Vec<_> = tasks.iter().map(|task| self.home_of(&task.queue)).collect();
        let mut unpolled = Vec::new();
        let mut away = Vec::new();
        self.with_inner(|inner, now| {
            for (task, home) in tasks.into_iter().zip(homes) {
                match inner.core.offer(now, task, reason, home) {
                    Offered::Away(task) => away.push(*task),
                    Offered::Unpolled(task) => unpolled.push(*task),
                    Offered::Taken | Offered::Kept | Offered::Known | Offered::Full => {}
                }
            }
        });
        unpolled.into_iter().for_each(|task| self.shared.source.unpolled(task));
        for task in away {
            if let Some(home) = self.home_elsewhere(&task.queue) {
                self.send_to(home, Outgoing::Task(Box::new(task), reason));
            }
        }
    }

    /// Queues a message for a peer, or drops it if the peer's send queue is full.
    pub(super) fn send_to(&self, node: u64, outgoing: Outgoing) {
        if self.shared.stopped.is_cancelled() {
            return;
        }
        let (sender, receiver) = self.shared.send_queues.get(node);
        if let Some(receiver) = receiver {
            self.shared.runtime.spawn(self.clone().run_send_queue(node, receiver));
        }
        if sender.try_send(outgoing).is_err() {
            tracing::debug!(node, "a peer's send queue is full; dropping a message");
        }
    }

    async fn run_send_queue(self, node: u64, mut receiver: mpsc::Receiver<Outgoing>) {
        let mut batch = Vec::with_capacity(BATCH_MAX);
        loop {
            tokio::select! {
                () = self.shared.stopped.cancelled() => return,
                _ = receiver.recv_many(&mut batch, BATCH_MAX) => {}
            }
            let mut tasks = Vec::new();
            let mut polls = Vec::new();
            let mut freed = Vec::new();
            for outgoing in batch.drain(..) {
                match outgoing {
                    Outgoing::Task(task, reason) => tasks.push((*task, reason)),
                    Outgoing::Cancel(poll) => polls.push(poll),
                    Outgoing::Freed(queue, lane) => {
                        freed.push(peer::FreedPlace { queue: Some(wire::queue(&queue)), lane })
                    }
                }
            }
            tokio::join!(self.offer_to(node, tasks), self.cancel_at(node, polls), self.free_at(node, freed));
        }
    }

    async fn cancel_at(&self, node: u64, poll_ids: Vec<u64>) {
        if !poll_ids.is_empty() {
            let request = peer::CancelPollsRequest { node: self.shared.topology.this_node(), poll_ids };
            self.call(node, Call::CancelPolls(request)).await;
        }
    }

    async fn free_at(&self, node: u64, freed: Vec<peer::FreedPlace>) {
        if !freed.is_empty() {
            let request = peer::OfferTasksRequest { node: self.shared.topology.this_node(), tasks: Vec::new(), freed };
            self.call(node, Call::OfferTasks(request)).await;
        }
    }

    async fn offer_to(&self, node: u64, tasks: Vec<(Task, Reason)>) {
        if tasks.is_empty() {
            return;
        }
        let offered = self.call_offer(node, &tasks).await;
        for ((task, reason), offered) in tasks.into_iter().zip(offered) {
            if offered == WireOffered::Unpolled {
                self.shared.source.unpolled(task);
            } else if offered == WireOffered::Moved
                && self.shared.topology.home(&task.queue).is_some_and(|home| home != node)
            {
                // If this node does not know the new home yet, the task is offered again from the ready table.
                self.offer_each(vec![task], reason);
            }
        }
    }

    /// Offers tasks to another node. Returns one result per task, or no results if the RPC failed.
    pub(super) async fn call_offer(&self, node: u64, tasks: &[(Task, Reason)]) -> Vec<WireOffered> {
        let request = peer::OfferTasksRequest {
            node: self.shared.topology.this_node(),
            tasks: tasks.iter().map(|(task, reason)| wire::task(task, *reason)).collect(),
            freed: Vec::new(),
        };
        match self.call(node, Call::OfferTasks(request)).await {
            Some(Reply::OfferTasks(response)) => response.offered().collect(),
            _ => Vec::new(),
        }
    }
}

pub(super) enum Outgoing {
    Task(Box<Task>, Reason),
    /// Cancels a poll that is registered at the peer.
    Cancel(u64),
    /// A place was freed for this lane.
    Freed(QueueKey, String),
}

/// Bounded queues of outgoing messages, one per peer, created when first needed.
pub(super) struct SendQueues {
    capacity: usize,
    senders: Mutex<HashMap<u64, mpsc::Sender<Outgoing>>>,
}

impl SendQueues {
    pub(super) fn new(capacity: usize) -> Self {
        Self { capacity, senders: Mutex::default() }
    }

    /// Returns the sender for a peer's send queue. If the queue is new, also returns its receiver, which the caller
    /// must drain.
    fn get(&self, node: u64) -> (mpsc::Sender<Outgoing>, Option<mpsc::Receiver<Outgoing>>) {
        let mut senders = self.senders.lock();
        if let Some(sender) = senders.get(&node) {
            return (sender.clone(), None);
        }
        let (sender, receiver) = mpsc::channel(self.capacity);
        senders.insert(node, sender.clone());
        (sender, Some(receiver))
    }
}
