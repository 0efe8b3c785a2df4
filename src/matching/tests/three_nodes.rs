//! Three nodes in one process, without a network.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use proto::everstep::peer::v1 as peer;
use proto::everstep::peer::v1::matching_server::Matching as MatchingRpc;
use statemachine::QueueKey;
use statemachine::op::TaskRef;
use tokio::time::{Instant, sleep};
use tonic::Request;

use super::support::{first_of_lanes, pages_of, poller};
use crate::types::span;
use crate::{
    Call, Lanes, Levels, Limits, Matching, Page, PeerService, PollRequest, PollResult, QueueLevel, Reply, Task,
    TaskSource, Topology,
};

/// Id of a node that never responds.
pub(super) const FROZEN: u64 = 9;

pub(super) struct Net {
    pub(super) nodes: Mutex<BTreeMap<u64, Matching>>,
    home: AtomicU64,
    pub(super) began: Instant,
    /// Error of all clocks, in seconds; positive if they are ahead.
    wrong: AtomicI64,
    /// Returns the delay of a message, or `None` if it is lost.
    pub(super) link: Mutex<Box<dyn FnMut() -> Option<Duration> + Send>>,
}

impl Net {
    async fn carry(&self) -> Result<(), tonic::Status> {
        let delay = self.link.lock()();
        match delay.ok_or_else(|| tonic::Status::unavailable("lost"))? {
            Duration::ZERO => {}
            delay => sleep(delay).await,
        }
        Ok(())
    }
}

struct View {
    net: Arc<Net>,
    node: u64,
}

impl Topology for View {
    fn this_node(&self) -> u64 {
        self.node
    }

    fn time(&self) -> i64 {
        self.net.wrong.load(Ordering::SeqCst) * span::SECOND
            + 1_000_000 * span::SECOND
            + self.net.began.elapsed().as_nanos() as i64
    }

    fn shard_of(&self, _: &QueueKey) -> Option<u32> {
        Some(1)
    }

    /// In these tests, the queues' home leads every shard.
    fn leader_of(&self, _: u32) -> Option<u64> {
        Some(self.net.home.load(Ordering::SeqCst))
    }

    fn leaders(&self) -> BTreeSet<u64> {
        (1..=3).collect()
    }

    fn alive_nodes(&self) -> Vec<u64> {
        self.net.nodes.lock().keys().copied().collect()
    }

    fn call(&self, node: u64, call: Call) -> BoxFuture<'static, Result<Reply, tonic::Status>> {
        if node == FROZEN {
            return std::future::pending().boxed();
        }
        let found = self.net.nodes.lock().get(&node).cloned();
        let net = self.net.clone();
        async move {
            net.carry().await?;
            let matching = found.ok_or_else(|| tonic::Status::unavailable("no such node"))?;
            // As on a network, the RPC ends at the server when the client drops it.
            let reply = answer(PeerService::new(matching), call).await;
            net.carry().await.and(reply)
        }
        .boxed()
    }
}

async fn answer(service: PeerService, call: Call) -> Result<Reply, tonic::Status> {
    Ok(match call {
        Call::PollTask(request) => {
            Reply::PollTask(Box::new(service.poll_task(Request::new(*request)).await?.into_inner()))
        }
        Call::CancelPolls(request) => {
            Reply::CancelPolls(service.cancel_polls(Request::new(request)).await?.into_inner())
        }
        Call::OfferTasks(request) => Reply::OfferTasks(service.offer_tasks(Request::new(request)).await?.into_inner()),
        Call::PullTasks(request) => Reply::PullTasks(service.pull_tasks(Request::new(request)).await?.into_inner()),
        Call::RefundTask(request) => Reply::RefundTask(service.refund_task(Request::new(*request)).await?.into_inner()),
        Call::CompleteQuery(request) => {
            Reply::CompleteQuery(service.complete_query(Request::new(*request)).await?.into_inner())
        }
        Call::GetSigns(request) => Reply::GetSigns(service.get_signs(Request::new(request)).await?.into_inner()),
        Call::TakePage(request) => Reply::TakePage(service.take_page(Request::new(request)).await?.into_inner()),
        Call::FindWorkers(request) => {
            Reply::FindWorkers(service.find_workers(Request::new(request)).await?.into_inner())
        }
        Call::EndWorkerPolls(request) => {
            Reply::EndWorkerPolls(service.end_worker_polls(Request::new(request)).await?.into_inner())
        }
        Call::ForgetPolls(request) => {
            Reply::ForgetPolls(service.forget_polls(Request::new(request)).await?.into_inner())
        }
        Call::DescribeQueue(request) => {
            Reply::DescribeQueue(Box::new(service.describe_queue(Request::new(request)).await?.into_inner()))
        }
    })
}

/// A ready table in memory.
#[derive(Default)]
pub(super) struct Table {
    pub(super) tasks: Mutex<Vec<Task>>,
    pub(super) unpolled: Mutex<Vec<Task>>,
    pub(super) unanswered: Mutex<Vec<String>>,
    pub(super) returned: Mutex<Vec<TaskRef>>,
}

impl TaskSource for Table {
    fn lanes(&self, queue: &QueueKey, _: Vec<u8>, _: usize) -> BoxFuture<'static, Lanes> {
        let tasks = first_of_lanes(self.tasks.lock().iter(), queue);
        async move { Lanes { tasks, next: None } }.boxed()
    }

    fn pages(&self, queue: &QueueKey, pages: Vec<Page>) -> BoxFuture<'static, Vec<Task>> {
        let tasks = pages_of(self.tasks.lock().iter(), queue, &pages);
        async move { tasks }.boxed()
    }

    fn is_started(&self, _: u32, task: &TaskRef) -> bool {
        task.run_id != "answered"
    }

    fn first_tasks(&self, _: &QueueKey, max: usize) -> BoxFuture<'static, Vec<Task>> {
        let tasks = self.tasks.lock().iter().take(max).cloned().collect();
        async move { tasks }.boxed()
    }

    fn unpolled(&self, task: Task) {
        self.unpolled.lock().push(task);
    }

    fn unanswered(&self, query: peer::QueryTask) {
        self.unanswered.lock().push(query.workflow_id);
    }

    fn return_task(&self, _: u32, task: TaskRef) {
        self.returned.lock().push(task);
    }

    fn backlog(&self, _: &QueueKey) -> BoxFuture<'static, (Levels, Vec<u32>)> {
        let tasks = self.tasks.lock().len() as i64;
        let level = QueueLevel { priority: 3, tasks, oldest: 7, ..Default::default() };
        std::future::ready((Levels([(3, level)].into()), Vec::new())).boxed()
    }
}

pub(super) struct Cluster {
    pub(super) net: Arc<Net>,
    pub(super) nodes: Vec<Matching>,
    pub(super) tables: Vec<Arc<Table>>,
}

/// Starts three nodes. The first is the home of every queue.
pub(super) fn cluster(limits: Limits) -> Cluster {
    cluster_started_at(limits, [0; 3])
}

/// Starts three nodes whose clocks are wrong by the given numbers of seconds at the start and corrected afterwards.
pub(super) fn cluster_started_at(limits: Limits, wrong: [i64; 3]) -> Cluster {
    let net = Arc::new(Net {
        nodes: Mutex::default(),
        home: AtomicU64::new(1),
        began: Instant::now(),
        wrong: AtomicI64::new(0),
        link: Mutex::new(Box::new(|| Some(Duration::ZERO))),
    });
    let mut cluster = Cluster { net: net.clone(), nodes: Vec::new(), tables: Vec::new() };
    for node in 1..=3 {
        net.wrong.store(wrong[node as usize - 1], Ordering::SeqCst);
        let table = Arc::new(Table::default());
        let matching = Matching::start(Arc::new(View { net: net.clone(), node }), table.clone(), limits.clone());
        matching.open();
        net.nodes.lock().insert(node, matching.clone());
        cluster.nodes.push(matching);
        cluster.tables.push(table);
    }
    net.wrong.store(0, Ordering::SeqCst);
    cluster
}

impl Cluster {
    pub(super) fn move_home(&self, node: u64) {
        self.net.home.store(node, Ordering::SeqCst);
        self.nodes.iter().for_each(|node| node.homes_moved(1));
    }

    /// Returns shard time.
    pub(super) fn time(&self) -> i64 {
        self.nodes[0].time()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.iter().for_each(Matching::stop);
        self.net.nodes.lock().clear();
    }
}

pub(super) fn request(queue: &QueueKey, identity: &str, seconds: u64) -> PollRequest {
    PollRequest {
        queue: queue.clone(),
        sticky: false,
        normal_queue: String::new(),
        poller: poller(identity),
        max_tasks_per_second: None,
        deadline: Instant::now() + Duration::from_secs(seconds),
    }
}

/// Polls for a task and marks it as started, so that it does not return to the queue.
pub(super) async fn take(matching: &Matching, queue: &QueueKey, identity: &str, seconds: u64) -> Option<String> {
    match matching.poll(request(queue, identity, seconds)).await.expect("within the limits") {
        PollResult::Task(task) => Some(task.done().task.run_id),
        PollResult::Started(_) | PollResult::Empty => None,
    }
}

pub(super) async fn moment() {
    sleep(Duration::from_millis(10)).await;
}
