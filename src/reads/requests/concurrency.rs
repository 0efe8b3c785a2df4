//! Reads of the tasks that hold or await a place under a concurrency limit.

use everstep_base::blocking;
use statemachine::concurrency::{self, DescribeConcurrencyResponse, Execution, Usage, lane, queue_key};
use statemachine::tables::{self, ReadyKey, RunKey};
use statemachine::{Fault, Kv, QueueKey};

use super::{
    Cost, CountRunning, FindHolders, HeadTask, InTime, LimitedQueue, Read, Running, RunningByQueue, Search, ShardFence,
    required,
};
use crate::Decided;

/// Maximum number of holders, and of waiters, that are listed for a workflow type.
const LISTED_MAX: usize = 20;
/// Maximum number of holders of a type, and of waiting tasks, that are looked at in a shard.
const HOLDERS_MAX: usize = 1000;
const WAITERS_MAX: usize = 10_000;

/// A shard's count and its tasks come from the same view, so a task that is no longer ready is in the count or has ended.
impl Read for CountRunning {
    type Output = RunningByQueue;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let all = || self.queues.iter().map(|queue| count(rows, queue)).collect::<Result<_, _>>();
        // Most counts read a few rows, which costs less than leaving the thread to them.
        let is_short = self.queues.iter().map(|it| 1 + it.lanes.len() + it.dispatched.len()).sum::<usize>() <= 16;
        Ok(RunningByQueue { queues: if is_short { all() } else { blocking::in_place(all) }? })
    }
}

fn count(rows: &dyn Kv, asked: &LimitedQueue) -> Result<Running, Fault> {
    let queue = required(queue_key(asked.queue.as_ref()))?;
    // A limit is not in force before it counts the work that was running.
    let fence = tables::fence(rows, &queue)?.filter(|it| !it.is_adopting);
    let fence = fence.map(|it| ShardFence { version: Some(it.version), epoch: it.epoch, node: it.node });
    let mut found =
        Running { fences: vec![fence.unwrap_or_default()], time: tables::shard_time(rows)?, ..Default::default() };
    for workflow_type in &asked.workflow_types {
        found.of_types.push(concurrency::running(rows, &queue, workflow_type, None)?);
    }
    for (workflow_type, key) in asked.lanes.iter().map(|name| lane::parse(queue.task_type, name).unwrap_or_default()) {
        found.of_lanes.push(concurrency::running(rows, &queue, workflow_type, Some(key))?);
    }
    for (position, task) in (0..).zip(&asked.dispatched) {
        found.still_ready.extend(concurrency::is_ready(rows, task)?.then_some(position));
    }
    for head in &asked.heads {
        let start = start_of_lane(
            QueueKey { name: head.queue.clone(), ..queue.clone() },
            head.priority as u8,
            head.lane.clone(),
        );
        let tasks = start.rest_of_lane(rows, head.max as usize)?.into_iter();
        found.heads.extend(tasks.map(|(key, row)| HeadTask { task: Some(key.to_task(&row)), priority: row.priority }));
    }
    Ok(found)
}

fn start_of_lane(queue: QueueKey, priority: u8, lane: String) -> ReadyKey {
    ReadyKey { queue, priority, lane, ready_time: 0, run: RunKey { slot: 0, run: [0; 16] }, scheduled_event_id: 0 }
}

impl Search for CountRunning {
    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        one.queues.resize_with(self.queues.len(), Running::default);
        for (all, part) in one.queues.iter_mut().zip(other.queues) {
            for (sums, parts) in [(&mut all.of_types, part.of_types), (&mut all.of_lanes, part.of_lanes)] {
                sums.resize(sums.len().max(parts.len()), 0);
                sums.iter_mut().zip(parts).for_each(|(sum, part)| *sum = sum.wrapping_add(part));
            }
            all.still_ready.extend(part.still_ready);
            all.heads.extend(part.heads);
            all.fences.extend(part.fences);
            all.time = all.time.max(part.time);
        }
        one
    }
}

impl Read for FindHolders {
    type Output = DescribeConcurrencyResponse;
    const COST: Cost = Cost::Long;

    fn namespace_id(&self) -> &str {
        self.queue.as_ref().map_or("", |queue| &queue.namespace_id)
    }

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let (queue, key, mut found) =
            (required(queue_key(self.queue.as_ref()))?, self.key.as_deref(), Self::Output::default());
        for workflow_type in &self.workflow_types {
            let usage = found.by_workflow_type.entry(workflow_type.clone()).or_default();
            usage.running = concurrency::running(rows, &queue, workflow_type, key)?;
            usage.holders = tables::holders(rows, &queue, workflow_type, key, HOLDERS_MAX)?;
        }
        let mut left = WAITERS_MAX;
        for start in starts_of_lanes(rows, self, &queue)? {
            let Some((workflow_type, key)) = lane::parse(queue.task_type, &start.lane).filter(|_| left > 0) else {
                left = left.saturating_sub(1);
                continue;
            };
            let tasks = start.rest_of_lane(rows, left)?;
            left -= tasks.len();
            let Some(usage) = found.by_workflow_type.get_mut(workflow_type) else { continue };
            usage.waiting += tasks.len() as u64;
            usage.waiters.extend(tasks.iter().take(LISTED_MAX).map(|(ready, row)| ready.to_task(row)).map(|task| {
                Execution {
                    id: task.workflow_id,
                    run_id: task.run_id,
                    key: key.into(),
                    since: task.ready_time,
                    is_standalone: task.standalone,
                }
            }));
        }
        for usage in found.by_workflow_type.values_mut() {
            usage.is_partial = left == 0;
            keep_oldest(usage);
        }
        Ok(found)
    }
}

fn starts_of_lanes(rows: &dyn Kv, asked: &FindHolders, queue: &QueueKey) -> Result<Vec<ReadyKey>, Fault> {
    let mut starts = Vec::new();
    for queue in asked.of_versions.iter().map(|name| QueueKey { name: name.clone(), ..queue.clone() }) {
        if let Some(key) = &asked.key {
            for lane in asked.workflow_types.iter().map(|workflow_type| lane::name(workflow_type, key)) {
                starts.extend((1..=5).map(|priority| start_of_lane(queue.clone(), priority, lane.clone())));
            }
        } else {
            let (firsts, _) = ReadyKey::first_of_lanes(rows, Some(&queue), &[], WAITERS_MAX - starts.len())?;
            starts.extend(firsts.into_iter().map(|(key, _)| key));
        }
    }
    Ok(starts)
}

fn keep_oldest(usage: &mut Usage) {
    for executions in [&mut usage.holders, &mut usage.waiters] {
        executions.sort_by_key(|execution| execution.since);
        executions.truncate(LISTED_MAX);
    }
}

impl Search for FindHolders {
    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        for (workflow_type, part) in other.by_workflow_type {
            let all = one.by_workflow_type.entry(workflow_type).or_default();
            all.running = all.running.wrapping_add(part.running);
            all.waiting += part.waiting;
            all.is_partial |= part.is_partial;
            all.holders.extend(part.holders);
            all.waiters.extend(part.waiters);
            keep_oldest(all);
        }
        one
    }
}
