//! Matching's interfaces to the cluster and to the shards' tables. Implemented by `effects`.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use proto::everstep::peer::v1::QueryTask;
use statemachine::op::TaskRef;
use statemachine::{QueueKey, Rule};

use super::backlog::Page;
use super::calls::{Call, Reply};
use super::describe::Levels;
use super::types::Task;

/// Locates queue homes and shard leaders, and sends RPCs to other nodes.
pub trait Topology: Send + Sync + 'static {
    fn this_node(&self) -> u64;

    /// Returns shard time in nanoseconds since the epoch. It may go back when this node's clock is corrected.
    fn time(&self) -> i64;

    /// Returns the data shard that the queue hashes to, or the one that stands in while that has no quorum.
    fn shard_of(&self, queue: &QueueKey) -> Option<u32>;

    /// Returns the node that leads the shard the queue hashes to, or `None` while its leader is unknown.
    fn home(&self, queue: &QueueKey) -> Option<u64> {
        self.leader_of(self.shard_of(queue)?)
    }

    /// Returns the node that leads a shard, or `None` while it is unknown.
    fn leader_of(&self, shard: u32) -> Option<u64>;

    /// Returns false while some node may not know this rule.
    fn has(&self, _: Rule) -> bool {
        true
    }

    /// Returns the nodes that lead data shards.
    fn leaders(&self) -> BTreeSet<u64>;

    /// Returns the nodes believed to be up, including this one.
    fn alive_nodes(&self) -> Vec<u64>;

    /// Sends an RPC to another node, using `matching::send`. Dropping the future cancels the RPC.
    fn call(&self, node: u64, call: Call) -> BoxFuture<'static, Result<Reply, tonic::Status>>;
}

/// Reads the ready tables of the shards that this node leads, and proposes ops that matching needs.
pub trait TaskSource: Send + Sync + 'static {
    /// Lists up to `max` of the queue's lanes, returning each lane's first task in each shard. `from` is empty at
    /// first, and then the previous result's `next`.
    fn lanes(&self, queue: &QueueKey, from: Vec<u8>, max: usize) -> BoxFuture<'static, Lanes>;

    /// Returns the tasks of these pages.
    fn pages(&self, queue: &QueueKey, pages: Vec<Page>) -> BoxFuture<'static, Vec<Task>>;

    /// Returns the first `max` tasks of the queue. Only homes of version 0.2.0 and earlier ask for this.
    fn first_tasks(&self, queue: &QueueKey, max: usize) -> BoxFuture<'static, Vec<Task>>;

    /// Returns whether this attempt of a workflow task has started, and its worker has not responded yet.
    fn is_started(&self, shard: u32, task: &TaskRef) -> bool;

    /// Proposes to move the task from its sticky queue, which nobody polls, to its normal queue.
    fn unpolled(&self, task: Task);

    /// Proposes to reset the run's sticky queue, because its worker did not answer a query in time.
    fn unanswered(&self, query: QueryTask);

    /// Proposes `ReturnTask` for a started task whose poller left, when no other poller waits here.
    fn return_task(&self, shard: u32, task: TaskRef);

    /// Returns the approximate number of ready tasks of the queue, and the shards in which they were counted.
    fn backlog(&self, queue: &QueueKey) -> BoxFuture<'static, (Levels, Vec<u32>)>;
}

/// Tasks read from the ready tables. If a lane listing is incomplete, `next` is the position at which to continue.
#[derive(Debug, Default)]
pub struct Lanes {
    pub tasks: Vec<Task>,
    pub next: Option<Vec<u8>>,
}
