//! Counts the running tasks of queues that have a concurrency limit, and begins epochs, for the queues' home.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::boxed;
use everstep_cluster::{Consistency, Router, Target, now};
use everstep_matching::{Count, Counted, Matching, NotCounted};
use everstep_reads::requests::{CountRunning, HeadTask, LaneHead, LimitedQueue, Running, ShardFence};
use futures::future::join_all;
use statemachine::concurrency::op::Kind;
use statemachine::concurrency::{self, BeginEpoch};
use statemachine::op::Op;
use statemachine::{QueueKey, Rule};
use tokio::time::Instant;

use crate::ready_tasks::ready_task;

const TIMEOUT: Duration = Duration::from_secs(2);
/// A slow disk must not keep an epoch from beginning.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until dropped. While a data shard cannot be read, nothing is counted, so the limited queues stop.
#[boxed]
pub async fn count_running_tasks(router: Arc<Router>, matching: Matching) {
    loop {
        let counts = matching.begin_counts().await;
        let epochs = join_all(counts.iter().map(|count| epoch_for(&router, count))).await;
        let with_epoch = counts.iter().zip(&epochs).filter(|(_, epoch)| epoch.is_some());
        let mut found = read(&router, with_epoch.map(|(count, _)| request(count)).collect()).await.into_iter();
        for (count, epoch) in counts.iter().zip(epochs) {
            let found = epoch.and_then(|epoch| Some((epoch, found.next()?))).ok_or(NotCounted::Unavailable);
            matching.end_count(count, found.and_then(|(epoch, running)| counted(&router, count, epoch, running)));
        }
    }
}

/// Returns nothing if a shard cannot be read.
async fn read(router: &Arc<Router>, queues: Vec<LimitedQueue>) -> Vec<Running> {
    if queues.is_empty() {
        return Vec::new();
    }
    let found = router.search(CountRunning { queues }, Consistency::Linearizable, Instant::now() + TIMEOUT).await;
    found.inspect_err(|error| tracing::debug!(%error, "cannot count running tasks yet")).unwrap_or_default().queues
}

/// Returns the epoch in which to count, and proposes one if there is none. The count shows whether all shards have it.
async fn epoch_for(router: &Arc<Router>, count: &Count) -> Option<i64> {
    if count.epoch.is_some() || !router.directory.format().has(Rule::KeyConcurrency) {
        return count.epoch.or(count.is_settled.then_some(0));
    }
    let queue = LimitedQueue { queue: Some(count.queue.clone().into()), ..Default::default() };
    let fences = read(router, vec![queue]).await.pop()?.fences;
    if fences.iter().any(|fence| fence.version != Some(count.version)) {
        return None;
    }
    let epoch = fences.iter().map(|fence| fence.epoch + 1).fold(now(), i64::max);
    let begin = BeginEpoch { version: count.version, epoch, node: router.directory.this_node() };
    let op = Op { kind: Some(concurrency::to_op(&count.queue, Kind::BeginEpoch(begin))) };
    let (shards, deadline) = (router.directory.data_shards(), Instant::now() + PROPOSE_TIMEOUT);
    join_all(shards.into_iter().map(|shard| router.propose(Target::Shard(shard), &op, deadline))).await;
    Some(epoch)
}

fn request(count: &Count) -> LimitedQueue {
    let heads = count.heads.iter().map(|((queue, lane), max)| LaneHead {
        queue: queue.name.clone(),
        priority: lane.priority,
        lane: lane.fairness_key.clone(),
        max: *max as u32,
    });
    LimitedQueue {
        queue: Some(count.queue.clone().into()),
        workflow_types: count.workflow_types.clone(),
        lanes: count.lanes.clone(),
        dispatched: count.dispatched.iter().map(|task| task.task.clone()).collect(),
        heads: heads.collect(),
    }
}

fn counted(router: &Router, count: &Count, epoch: i64, running: Running) -> Result<Counted, NotCounted> {
    let expected = match epoch {
        0 => ShardFence::default(),
        _ => ShardFence { version: Some(count.version), epoch, node: router.directory.this_node() },
    };
    if running.fences.iter().any(|fence| *fence != expected) {
        return Err(NotCounted::EpochOver);
    }
    let task = |HeadTask { task, priority }| {
        let task = task?;
        Some(ready_task(QueueKey { name: task.queue.clone(), ..count.queue.clone() }, task, false, priority.as_ref()))
    };
    Ok(Counted {
        epoch,
        of_types: running.of_types.iter().map(|sum| sum.cast_signed().max(0).cast_unsigned()).collect(),
        of_lanes: running.of_lanes,
        time: running.time,
        still_ready: running.still_ready.into_iter().collect(),
        heads: running.heads.into_iter().filter_map(task).collect(),
    })
}
