//! Counts of running tasks: what a home asks the shards, and what it learns from their answer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use statemachine::QueueKey;
use tokio::time::timeout;

use super::places::Places;
use crate::core::Core;
use crate::service::Matching;
use crate::types::{LaneKey, Task, span};

/// Maximum number of lanes that one count takes for each reason.
const LANES_MAX: usize = 128;
/// Maximum number of a lane's first tasks that come with its count. Further ones are pulled.
const HEAD_MAX: usize = 8;
const RETRY_DELAY: i64 = span::SECOND / 20;
/// A dispatched task that has not started after this long loses its place, which takes another epoch.
const START_TIMEOUT: i64 = 10 * span::SECOND;

/// Matching's request to count a task queue's running tasks.
#[derive(Debug)]
pub struct Count {
    pub queue: QueueKey,
    /// The version of the limits.
    pub version: i64,
    /// `None` if an epoch must be begun first.
    pub epoch: Option<i64>,
    /// Whether a count can be trusted in format 3, which has no epochs.
    pub is_settled: bool,
    pub workflow_types: Vec<String>,
    pub lanes: Vec<String>,
    pub dispatched: Vec<Task>,
    /// The number of first tasks to read from each lane. They come from the same view as the count, so no lost offer
    /// changes a key's order.
    pub heads: BTreeMap<(QueueKey, LaneKey), usize>,
}

/// The sums over all data shards, in the order of the request.
#[derive(Debug, Default)]
pub struct Counted {
    pub epoch: i64,
    /// The latest of the shards' times.
    pub time: i64,
    pub of_types: Vec<u64>,
    pub of_lanes: Vec<u64>,
    /// The positions of the dispatched tasks that can still start. The sums cover the others.
    pub still_ready: BTreeSet<u32>,
    pub heads: Vec<Task>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotCounted {
    Unavailable,
    /// Some shard has another epoch.
    EpochOver,
}

impl Places {
    fn begin_count(&mut self, now: i64, unknown: Vec<(QueueKey, LaneKey)>) -> Count {
        let freed = self.schedule.freed.pop(LANES_MAX).into_iter().flat_map(|lane| self.held_lanes(&lane));
        // One task more than can start shows whether the lane ends there.
        let with_max = |lane: (QueueKey, LaneKey)| {
            let max = HEAD_MAX.min(self.key_limit(&lane.1.fairness_key) as usize + 1);
            (lane, max)
        };
        let heads: BTreeMap<_, _> = freed.chain(unknown).map(with_max).collect();
        let mut lanes = BTreeSet::from_iter(heads.keys().map(|(_, lane)| lane.fairness_key.clone()));
        for lane in &lanes {
            let key = self.keys.entry(lane.clone()).or_default();
            (key.usage.is_stale, key.last_use) = (false, now);
        }
        lanes.extend(self.schedule.doubtful.pop(LANES_MAX));
        for workflow_type in self.limits.by_type.keys() {
            self.types.entry(workflow_type.clone()).or_default().is_stale = false;
        }
        self.schedule.is_counting = true;
        Count {
            queue: self.queue.clone(),
            version: self.limits.version,
            epoch: self.epoch,
            is_settled: self.settled_at <= now,
            workflow_types: self.limits.by_type.keys().cloned().collect(),
            lanes: lanes.into_iter().collect(),
            dispatched: self.dispatched.values().map(|dispatched| dispatched.task.clone()).collect(),
            heads,
        }
    }

    /// Takes in a count. Returns the held lanes whose keys have room.
    fn end_count(&mut self, now: i64, count: &Count, counted: &Counted) -> Vec<(QueueKey, LaneKey)> {
        (self.epoch, self.shard_time, self.schedule.counted_at) = (Some(counted.epoch), counted.time, now);
        for (position, task) in (0..).zip(&count.dispatched) {
            self.settle(now, task, counted.still_ready.contains(&position));
        }
        for (workflow_type, running) in count.workflow_types.iter().zip(&counted.of_types) {
            self.types.entry(workflow_type.clone()).or_default().running = Some(*running);
        }
        let read = BTreeSet::from_iter(count.heads.keys().map(|(_, lane)| &lane.fairness_key));
        let with_tasks = BTreeSet::from_iter(counted.heads.iter().map(|task| &task.fairness_key));
        let mut resumed = Vec::new();
        for (lane, &running) in count.lanes.iter().zip(&counted.of_lanes) {
            let (limit, held) = (self.key_limit(lane), self.held_lanes(lane));
            let Some(key) = self.keys.get_mut(lane) else { continue };
            let has_room = running + key.usage.dispatched < limit.into();
            if read.contains(lane) {
                // Without a count, the key's next task is read from the shards too.
                key.usage.running = with_tasks.contains(lane).then_some(running);
                if has_room {
                    key.held.clear();
                    resumed.extend(held);
                }
            } else if has_room {
                self.schedule.freed.push(lane);
            }
        }
        resumed
    }

    fn settle(&mut self, now: i64, task: &Task, is_still_ready: bool) {
        let key = task.key();
        if is_still_ready {
            if self.dispatched.get(&key).is_some_and(|it| it.latest + span::DISPATCH_MEMORY <= now) {
                self.returned.insert(key);
                self.schedule.waiting.insert(task.queue.clone());
            }
        } else if self.dispatched.remove(&key).is_some() {
            self.returned.remove(&key);
            self.change_usage(&task.fairness_key, |usage| {
                usage.dispatched -= 1;
                usage.running = usage.running.map(|running| running + 1);
            });
        }
    }
}

impl Core {
    pub(crate) fn begin_counts(&mut self, now: i64) -> Vec<Count> {
        let mut counts = Vec::new();
        for key in self.concurrency.take_due(now) {
            let Some(places) = self.concurrency.queues.get_mut(&key) else { continue };
            let mut unknown = Vec::new();
            for (key, queue) in places.schedule.waiting.iter().filter_map(|key| self.queues.get_key_value(key)) {
                // A key that holds places is counted along with the total. Otherwise it would still look full when the total has
                // room again, and lose its turn.
                let lanes = queue.blocked_lanes(now, LANES_MAX).into_iter();
                let may_have_more_room = |key: &str| places.room_of_key(key) < Some(places.key_limit(key).into());
                unknown.extend(
                    lanes.filter(|lane| may_have_more_room(&lane.fairness_key)).map(|lane| (key.clone(), lane)),
                );
            }
            unknown.sort_by_key(|(_, lane)| places.room_of_key(&lane.fairness_key).is_some());
            unknown.truncate(LANES_MAX);
            let count = places.begin_count(now, unknown);
            for (key, lane) in count.heads.keys() {
                self.queues.get_mut(key).into_iter().for_each(|queue| queue.backlog.begin_reread(lane));
            }
            counts.push(count);
        }
        counts
    }

    pub(crate) fn end_count(&mut self, now: i64, count: &Count, result: Result<Counted, NotCounted>) {
        let Some(places) = self.concurrency.queues.get_mut(&count.queue) else { return };
        // The epoch may have ended here meanwhile.
        let result =
            if std::mem::take(&mut places.schedule.is_counting) { result } else { Err(NotCounted::Unavailable) };
        let (mut resumed, mut is_over) = (Vec::new(), matches!(result, Err(NotCounted::EpochOver)));
        if let Ok(counted) = &result {
            resumed = places.end_count(now, count, counted);
            is_over = places.dispatched.values().any(|it| it.first + START_TIMEOUT <= now);
        } else {
            places.schedule.not_before = now + RETRY_DELAY;
            count.lanes.iter().for_each(|lane| places.freed(lane));
        }
        places.schedule.is_urgent = false;
        let mut waiting = std::mem::take(&mut places.schedule.waiting);
        for (key, lane) in resumed {
            self.queues.get_mut(&key).into_iter().for_each(|queue| queue.backlog.set_held(&lane, false));
            waiting.insert(key);
        }
        let mut heads = result.ok().map(|counted| by_lane(counted.heads));
        for (named @ (key, lane), max) in &count.heads {
            let Some(queue) = self.queues.get_mut(key) else { continue };
            let tasks = heads.as_mut().map(|heads| heads.remove(named).unwrap_or_default());
            queue.backlog.end_reread(lane, *max, tasks, |task| {
                task.fairness_weight = queue.rate_limits.weight(task);
                !places.dispatched.contains_key(&task.key())
            });
        }
        self.concurrency.with(&count.queue, |_| ());
        if is_over {
            self.end_epoch(now, &count.queue);
        }
        self.revisit_in_turn(now, waiting.into_iter().collect());
    }
}

fn by_lane(mut tasks: Vec<Task>) -> BTreeMap<(QueueKey, LaneKey), Vec<Task>> {
    let mut lanes = BTreeMap::<_, Vec<_>>::new();
    tasks.sort_by_cached_key(Task::place);
    tasks.into_iter().for_each(|task| lanes.entry((task.queue.clone(), task.lane())).or_default().push(task));
    lanes
}

impl Matching {
    /// Waits until counts are due. The caller passes each to [`Matching::end_count`] before it asks for more.
    pub async fn begin_counts(&self) -> Vec<Count> {
        loop {
            let (counts, wait) = self.with_inner(|inner, now| {
                (inner.core.begin_counts(now), inner.core.concurrency.next_count.map(|time| time - now))
            });
            let sooner = self.shared.count_due.notified();
            match wait {
                _ if !counts.is_empty() => return counts,
                Some(wait) => timeout(Duration::from_nanos(wait.max(0).cast_unsigned()), sooner).await.unwrap_or(()),
                None => sooner.await,
            }
        }
    }

    pub fn end_count(&self, count: &Count, result: Result<Counted, NotCounted>) {
        self.with_inner(|inner, now| inner.core.end_count(now, count, result));
    }
}
