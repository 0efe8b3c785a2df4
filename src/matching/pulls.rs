//! Reads a queue's backlog into its home, from the ready tables on all shard leaders.

use futures::future::join_all;
use proto::everstep::peer::v1 as peer;
use statemachine::QueueKey;
use tokio::time::timeout;
use tonic::Status;

use super::backlog::Page;
use super::calls::{CALL_TIMEOUT, Call, Reply};
use super::messages::{QueueHome, Reason};
use super::service::Matching;
use super::topology::Lanes;
use super::types::Task;
use super::{lane_pages, wire};

/// Maximum number of tasks in one `PullTasks` response.
const TASKS_MAX: usize = 1024;

impl Matching {
    /// Fetches these pages from all shard leaders, and adds their tasks to the backlog.
    pub(super) async fn pull(self, queue: QueueKey, mut pages: Vec<Page>) {
        let leaders = self.shared.topology.leaders();
        let shares = pages.iter().map(|page| wire::page(&page.share(leaders.len()))).collect();
        let request = peer::PullTasksRequest { pages: shares, ..request(&queue) };
        let answers = join_all(leaders.into_iter().map(|node| self.ask(node, request.clone()))).await;
        let answers = Vec::from_iter(answers.into_iter().map(|lanes| lanes.tasks));
        lane_pages::shorten(&mut pages, &answers);
        let tasks = answers.into_iter().flatten().collect();
        self.with_inner(|inner, now| inner.core.pulled(now, &queue, &pages, tasks));
    }

    /// Fetches the first task of each lane in each shard.
    pub(super) async fn list(self, queue: QueueKey) {
        join_all(self.shared.topology.leaders().into_iter().map(|node| self.list_at(node, &queue))).await;
        self.with_inner(|inner, now| inner.core.listed(now, &queue));
    }

    async fn list_at(&self, node: u64, queue: &QueueKey) {
        let mut from = Some(Vec::new());
        while from.is_some() && self.home_of(queue) == QueueHome::Here {
            let Lanes { tasks, next } =
                self.ask(node, peer::PullTasksRequest { list_from: from.map(Into::into), ..request(queue) }).await;
            let has_room = self.with_inner(|inner, now| {
                for task in tasks {
                    inner.core.offer(now, task, Reason::Listed, QueueHome::Here);
                }
                inner.core.has_room_for_lanes()
            });
            from = next.filter(|_| has_room);
        }
    }

    /// Sends a pull to one shard leader. A failure or timeout counts as an empty result and is not retried, so that an
    /// unresponsive node delays the other leaders' tasks only once.
    async fn ask(&self, node: u64, request: peer::PullTasksRequest) -> Lanes {
        if node == self.shared.topology.this_node() {
            return timeout(CALL_TIMEOUT, self.read_tables(request))
                .await
                .ok()
                .and_then(Result::ok)
                .unwrap_or_default();
        }
        let Some(Reply::PullTasks(response)) = self.call(node, Call::PullTasks(request)).await else {
            return Lanes::default();
        };
        let tasks = response.tasks.into_iter().filter_map(|task| Some(wire::task_from(task).ok()?.0));
        Lanes { tasks: tasks.collect(), next: response.next.map(Into::into) }
    }

    /// Serves a pull from the ready tables of the shards that this node leads.
    pub(super) async fn read_tables(&self, request: peer::PullTasksRequest) -> Result<Lanes, Status> {
        let (queue, source) = (wire::queue_from(request.queue)?, &self.shared.source);
        if let Some(from) = request.list_from {
            return Ok(source.lanes(&queue, from.into(), TASKS_MAX).await);
        }
        let pages: Vec<Page> = request.pages.into_iter().map(wire::page_from).collect();
        let tasks: Vec<Task> = match pages.iter().map(|page| page.max).sum() {
            0 => source.first_tasks(&queue, TASKS_MAX.min(request.max as usize)).await,
            1..=TASKS_MAX => source.pages(&queue, pages).await,
            _ => return Err(Status::invalid_argument(format!("a pull has room for {TASKS_MAX} tasks"))),
        };
        Ok(Lanes { tasks, next: None })
    }
}

/// Returns the fields that every pull request has. Nodes of version 0.2.0 and earlier understand only these, and
/// respond with the queue's first tasks.
fn request(queue: &QueueKey) -> peer::PullTasksRequest {
    peer::PullTasksRequest { queue: Some(wire::queue(queue)), max: TASKS_MAX as u32, ..Default::default() }
}
