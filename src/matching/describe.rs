//! Pollers, backlog and rates of a queue for DescribeTaskQueue, merged over all nodes.

use std::collections::BTreeMap;

use everstep_base::boxed;
use futures::future::join_all;
use proto::everstep::peer::v1 as peer;
pub use proto::everstep::peer::v1::describe_queue_response::{Level as QueueLevel, Poller as PollerInfo};
use statemachine::{QueueKey, TaskType};
use tokio::time::timeout;

use super::calls::{CALL_TIMEOUT, Call, Reply};
use super::core::Core;
use super::service::Matching;
use super::types::DEFAULT_PRIORITY;
use super::wire;

/// Maximum number of queues that one request describes concurrently.
const DESCRIBED_AT_ONCE: usize = 16;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct QueueInfo {
    /// Workers that polled within the last five minutes, by identity.
    pub pollers: Vec<PollerInfo>,
    pub last_poll: Option<i64>,
    /// `max_tasks_per_second` of the latest poll.
    pub asked_rate: Option<f64>,
    pub levels: Levels,
    /// How often each shard's tasks are in `levels`.
    counted: BTreeMap<u32, usize>,
}

impl QueueInfo {
    /// Returns a shard that spoils the backlog, which must count each of `shards` once for each queue, and no other shard. A former
    /// leader counts its shard until it learns of its successor, and a parent's leader until it learns of the split.
    pub fn miscounted(&self, shards: &[u32], queues: usize) -> Option<u32> {
        let expected = |shard| if shards.contains(shard) { queues } else { 0 };
        let mut all = shards.iter().chain(self.counted.keys());
        all.find(|shard| self.counted.get(shard).copied().unwrap_or_default() != expected(*shard)).copied()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastPoll {
    pub time: Option<i64>,
    /// A live node has not answered, and may have had a later poll.
    pub is_partial: bool,
}

/// Backlog and rates by priority.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Levels(pub BTreeMap<i32, QueueLevel>);

impl Levels {
    pub fn add(&mut self, other: QueueLevel) {
        let level = self.0.entry(other.priority).or_default();
        *level = sum(other, level);
    }

    /// Returns the sum over all priorities.
    pub fn total(&self) -> QueueLevel {
        self.0.values().fold(QueueLevel::default(), sum)
    }
}

fn sum(one: QueueLevel, other: &QueueLevel) -> QueueLevel {
    QueueLevel {
        priority: one.priority,
        tasks: one.tasks + other.tasks,
        oldest: [one.oldest, other.oldest].into_iter().filter(|&time| time > 0).min().unwrap_or_default(),
        add_rate: one.add_rate + other.add_rate,
        dispatch_rate: one.dispatch_rate + other.dispatch_rate,
    }
}

impl Core {
    /// Describes a queue as this node sees it: adds pollers and rates to `levels`, the task counts from the shards that
    /// this node leads. Reported times are in shard time, so that they compare across nodes.
    pub(super) fn describe(&self, now: i64, key: &QueueKey, mut levels: Levels) -> peer::DescribeQueueResponse {
        let mut view = peer::DescribeQueueResponse { epoch: self.epoch, ..Default::default() };
        if let Some(queue) = self.queues.get(key) {
            for (priority, add_rate) in queue.added.rates(now) {
                levels.add(QueueLevel { priority, add_rate, ..Default::default() });
            }
            for (priority, dispatch_rate) in queue.dispatched.rates(now) {
                levels.add(QueueLevel { priority, dispatch_rate, ..Default::default() });
            }
            if key.task_type == TaskType::Nexus {
                // Nexus tasks wait like queries, and in no ready table.
                let (tasks, oldest) =
                    (queue.backlog.loaded() as i64, queue.backlog.next_ready_time().unwrap_or_default());
                let rates = std::mem::take(&mut levels).total();
                levels.add(QueueLevel { priority: DEFAULT_PRIORITY, tasks, oldest, ..rates });
            }
            view.pollers = queue.poller_history.describe(now, self.skew);
            view.last_poll = queue.last_poll(now).map_or(0, |last_poll| last_poll + self.skew);
            view.asked_rate = queue.rate_limits.requested().filter(|_| queue.is_home());
        }
        peer::DescribeQueueResponse { levels: levels.0.into_values().collect(), ..view }
    }
}

impl Matching {
    /// Describes several queues as one, such as a task queue's queues of all versions, from all nodes that respond.
    #[boxed]
    pub async fn describe_together(&self, queues: &[QueueKey]) -> QueueInfo {
        merge(self.views_of_all(queues, false).await.into_iter().flatten())
    }

    /// Returns when a worker has last polled one of these queues, unless it has shut down since.
    #[boxed]
    pub async fn last_poll(&self, queues: &[QueueKey]) -> LastPoll {
        let views = self.views_of_all(queues, true).await;
        let time = views.iter().flatten().flat_map(|view| &view.pollers).map(|poller| poller.last_access).max();
        LastPoll { time, is_partial: views.contains(&None) }
    }

    /// Returns each live node's view of each queue, or `None` if it has not answered.
    async fn views_of_all(&self, queues: &[QueueKey], polls_only: bool) -> Vec<Option<peer::DescribeQueueResponse>> {
        let mut views = Vec::new();
        for some in queues.chunks(DESCRIBED_AT_ONCE) {
            views.extend(join_all(some.iter().map(|queue| self.views(queue, polls_only))).await.into_iter().flatten());
        }
        views
    }

    async fn views(&self, queue: &QueueKey, polls_only: bool) -> Vec<Option<peer::DescribeQueueResponse>> {
        let request = peer::DescribeQueueRequest { queue: Some(wire::queue(queue)), polls_only };
        let (here, others) =
            tokio::join!(self.describe_here(queue, polls_only), self.call_each_other(Call::DescribeQueue(request)));
        let view = |reply| if let Some(Reply::DescribeQueue(response)) = reply { Some(*response) } else { None };
        [Some(here)].into_iter().chain(others.into_iter().map(view)).collect()
    }

    pub(super) async fn describe_here(&self, queue: &QueueKey, polls_only: bool) -> peer::DescribeQueueResponse {
        let (levels, shards) = match polls_only {
            true => Default::default(),
            false => timeout(CALL_TIMEOUT, self.shared.source.backlog(queue)).await.unwrap_or_default(),
        };
        peer::DescribeQueueResponse { shards, ..self.with_inner(|inner, now| inner.core.describe(now, queue, levels)) }
    }
}

fn merge(views: impl Iterator<Item = peer::DescribeQueueResponse>) -> QueueInfo {
    let mut info = QueueInfo::default();
    for view in views {
        info.asked_rate = info.asked_rate.or(view.asked_rate);
        info.last_poll = info.last_poll.max(Some(view.last_poll).filter(|&time| time > 0));
        // Queries have priority 0 and are not counted as tasks.
        view.levels.into_iter().filter(|level| level.priority > 0).for_each(|level| info.levels.add(level));
        view.shards.into_iter().for_each(|shard| *info.counted.entry(shard).or_default() += 1);
        info.pollers.extend(view.pollers);
    }
    info.pollers.sort_by(|one, other| one.identity.cmp(&other.identity).then(other.last_access.cmp(&one.last_access)));
    info.pollers.dedup_by(|older, latest| older.identity == latest.identity);
    info
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_counts_each_shard_once() {
        let miscounted = |by_node: &[&[u32]], queues| {
            let view = |shards: &&[u32]| peer::DescribeQueueResponse { shards: shards.to_vec(), ..Default::default() };
            merge(by_node.iter().map(view)).miscounted(&[2, 3], queues)
        };
        assert_eq!(miscounted(&[&[2], &[3], &[]], 1), None);
        assert_eq!(miscounted(&[&[2, 3], &[2, 3]], 2), None);
        assert_eq!(miscounted(&[&[2], &[]], 1), Some(3), "it has no leader");
        assert_eq!(miscounted(&[&[2, 3], &[3]], 1), Some(3), "two nodes take themselves for its leader");
        assert_eq!(miscounted(&[&[1], &[2, 3]], 1), Some(1), "it is the parent of the others");
    }
}
