//! What the home of one limited task queue knows about its places. The latest count, plus the dispatched tasks that no
//! count has covered, is an upper bound on the running tasks for as long as the epoch lasts.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};

use everstep_base::simulation::{Safeguard, omits};
use statemachine::concurrency::{Limit, lane, limits};
use statemachine::{QueueKey, TaskType};

use crate::types::{LaneKey, Task, TaskKey, span};

/// Interval between the counts of a full queue, in case the news of a freed place is lost.
const COUNT_INTERVAL: i64 = span::SECOND / 4;
/// Maximum number of tasks that a queue dispatches between two counts.
const UNCOUNTED_MAX: usize = 1024;
/// How long a key's count is kept without use.
const COUNT_LIFETIME: i64 = 10 * span::SECOND;
/// A held lane that no leader has offered for this long has no tasks any more.
const HELD_LIFETIME: i64 = 1800 * span::SECOND;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct QueueLimits {
    pub version: i64,
    pub by_type: BTreeMap<String, Limit>,
}

/// What becomes of the lane whose turn it is.
#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    Dispatch,
    /// The lane's key is full, so other lanes go first.
    Hold,
    /// All lanes of the workflow type wait for the next count.
    Wait,
}

#[derive(Debug, Default)]
pub(super) struct Usage {
    /// `None` until it was counted in this epoch.
    pub running: Option<u64>,
    pub dispatched: u64,
    /// Another count may find more room.
    pub is_stale: bool,
}

impl Usage {
    pub fn room(&self, limit: u32) -> Option<u64> {
        Some(u64::from(limit).saturating_sub(self.running? + self.dispatched))
    }
}

#[derive(Debug, Default)]
pub(super) struct Key {
    pub usage: Usage,
    /// The held lanes, each as the name of its version's queue and its priority.
    pub held: Vec<(String, i32)>,
    pub last_use: i64,
}

#[derive(Debug)]
pub(super) struct Dispatched {
    pub task: Task,
    pub first: i64,
    pub latest: i64,
}

/// Names of lanes in the order of their arrival, each at most once.
#[derive(Debug, Default)]
pub(super) struct LaneNames {
    order: VecDeque<String>,
    members: HashSet<String>,
}

impl LaneNames {
    pub fn push(&mut self, lane: &str) {
        if self.members.insert(lane.into()) {
            self.order.push_back(lane.into());
        }
    }

    pub fn pop(&mut self, max: usize) -> Vec<String> {
        self.order.drain(..max.min(self.order.len())).filter(|lane| self.members.remove(lane)).collect()
    }
}

#[derive(Debug)]
pub(super) struct Places {
    pub queue: QueueKey,
    pub limits: QueueLimits,
    /// `None` until a count has begun an epoch. It is 0 in format 3.
    pub epoch: Option<i64>,
    /// No holder that a count has found gone has ended after this time.
    pub shard_time: i64,
    /// Format 3 trusts that by this time, all tasks that were dispatched without this home's knowledge have started.
    pub settled_at: i64,
    pub types: HashMap<String, Usage>,
    /// By the name of the lane.
    pub keys: HashMap<String, Key>,
    pub dispatched: BTreeMap<TaskKey, Dispatched>,
    /// Dispatched tasks that need another poll. They keep their places, because each can start only once.
    pub returned: BTreeSet<TaskKey>,
    pub schedule: Schedule,
}

/// What the next count is needed for.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// The queues, one for each version, in which lanes wait for it.
    pub waiting: BTreeSet<QueueKey>,
    pub is_urgent: bool,
    /// Held lanes whose keys probably have room.
    pub freed: LaneNames,
    /// Held lanes whose keys are probably still full.
    pub doubtful: LaneNames,
    pub is_counting: bool,
    pub counted_at: i64,
    pub not_before: i64,
}

impl Places {
    pub fn new(queue: QueueKey, limits: QueueLimits, settled_at: i64) -> Self {
        let (types, keys, dispatched, returned, schedule) = Default::default();
        Self { queue, limits, epoch: None, shard_time: 0, settled_at, types, keys, dispatched, returned, schedule }
    }

    /// Returns a limited lane's workflow type, the total for that type, and the limit of the lane's key.
    fn limits_of<'l>(&self, lane: &'l str) -> Option<(&'l str, Option<u32>, Option<u32>)> {
        let (workflow_type, key) = lane::parse(self.queue.task_type, lane)?;
        let limit = self.limits.by_type.get(workflow_type)?;
        Some((workflow_type, limit.total, limits::of_key(limit, key)))
    }

    pub fn key_limit(&self, lane: &str) -> u32 {
        self.limits_of(lane).and_then(|(.., of_key)| of_key).unwrap_or(limits::UNLIMITED)
    }

    /// Returns how many more tasks a lane's key allows, if that is known.
    pub fn room_of_key(&self, lane: &str) -> Option<u64> {
        match self.key_limit(lane) {
            limit @ (0 | limits::UNLIMITED) => Some(limit.into()),
            limit => self.keys.get(lane)?.usage.room(limit),
        }
    }

    pub fn verdict(&mut self, queue: &QueueKey, lane: &str) -> Verdict {
        let Some((workflow_type, total, _)) = self.limits_of(lane) else { return Verdict::Dispatch };
        let usage =
            self.types.get(workflow_type).filter(|_| self.epoch.is_some() && self.dispatched.len() < UNCOUNTED_MAX);
        let is_urgent =
            match (usage.and_then(|usage| usage.room(total.unwrap_or(limits::UNLIMITED))), self.room_of_key(lane)) {
                _ if total == Some(0) => return Verdict::Wait,
                (Some(0), _) => usage.is_some_and(|usage| usage.is_stale),
                (None, _) | (_, None) => true,
                (_, Some(0)) => return Verdict::Hold,
                _ => return Verdict::Dispatch,
            };
        self.schedule.is_urgent |= is_urgent;
        self.schedule.waiting.insert(queue.clone());
        Verdict::Wait
    }

    /// Remembers a held lane, so that a count can resume it.
    pub fn hold(&mut self, now: i64, queue: &QueueKey, lane: &LaneKey) {
        let (key, held) =
            (self.keys.entry(lane.fairness_key.clone()).or_default(), (queue.name.clone(), lane.priority));
        key.last_use = now;
        if !key.held.contains(&held) {
            key.held.reserve_exact(1);
            key.held.push(held);
        }
        if key.usage.is_stale {
            self.schedule.freed.push(&lane.fairness_key);
        }
    }

    pub fn held_lanes(&self, lane: &str) -> Vec<(QueueKey, LaneKey)> {
        let named = |(name, priority): &(String, i32)| {
            (
                QueueKey { name: name.clone(), ..self.queue.clone() },
                LaneKey { priority: *priority, fairness_key: lane.into() },
            )
        };
        self.keys.get(lane).iter().flat_map(|key| &key.held).map(named).collect()
    }

    /// Changes the usage of a limited lane's type, and of its key if that has a limit.
    pub fn change_usage(&mut self, lane: &str, change: impl Fn(&mut Usage)) {
        let Some((workflow_type, _, of_key)) = self.limits_of(lane) else { return };
        let of_key = of_key.and_then(|_| self.keys.get_mut(lane)).map(|key| &mut key.usage);
        self.types.get_mut(workflow_type).into_iter().chain(of_key).for_each(change);
    }

    /// Gives a task its place, and marks it so that it passes its shard's fence.
    pub fn dispatch(&mut self, now: i64, task: &mut Task) {
        if self.limits_of(&task.fairness_key).is_none() {
            return;
        }
        (task.task.counted, task.task.epoch) =
            (self.queue.task_type == TaskType::Activity, self.epoch.unwrap_or_default());
        task.task.counted_at = self.shard_time;
        if !self.dispatched.contains_key(&task.key()) && !omits(Safeguard::DispatchedPlaces) {
            self.dispatched.insert(task.key(), Dispatched { task: task.clone(), first: now, latest: now });
            // A count that is under way may see the task running too.
            let is_counting = self.schedule.is_counting;
            self.change_usage(&task.fairness_key, |usage| {
                usage.dispatched += 1;
                usage.is_stale |= is_counting;
            });
        }
    }

    /// Takes a returned task of this version's queue that is more urgent than `priority`.
    pub fn take_returned(&mut self, now: i64, queue: &QueueKey, priority: i32) -> Option<Task> {
        let fits = |key: &&TaskKey| {
            self.dispatched.get(key).is_some_and(|it| it.task.queue == *queue && it.task.priority < priority)
        };
        let key = self.returned.iter().find(fits)?.clone();
        self.returned.remove(&key);
        let dispatched = self.dispatched.get_mut(&key)?;
        dispatched.latest = now;
        Some(dispatched.task.clone())
    }

    pub fn freed(&mut self, lane: &str) {
        self.change_usage(lane, |usage| usage.is_stale = true);
        self.schedule.is_urgent |= !self.schedule.waiting.is_empty();
        if self.keys.get(lane).is_some_and(|key| !key.held.is_empty()) {
            self.schedule.freed.push(lane);
        }
    }

    pub fn doubt_held_lanes(&mut self) {
        self.keys
            .iter()
            .filter(|(_, key)| !key.held.is_empty())
            .for_each(|(lane, _)| self.schedule.doubtful.push(lane));
    }

    /// Forgets all counts, so that the next one begins another epoch. Returns the tasks that lose their places.
    pub fn end_epoch(&mut self, now: i64) -> Vec<Task> {
        (self.epoch, self.schedule.is_counting, self.settled_at) = (None, false, now + span::HOME_SETTLE_TIME);
        self.types.clear();
        self.returned.clear();
        self.keys.values_mut().for_each(|key| key.usage = Usage::default());
        self.doubt_held_lanes();
        std::mem::take(&mut self.dispatched).into_values().map(|dispatched| dispatched.task).collect()
    }

    /// Forgets the keys that are no longer in use, and returns their held lanes.
    pub fn prune(&mut self, now: i64) -> Vec<(QueueKey, LaneKey)> {
        let is_unused = |key: &Key| {
            key.usage.dispatched == 0
                && key.last_use + if key.held.is_empty() { COUNT_LIFETIME } else { HELD_LIFETIME } < now
        };
        let held =
            self.keys.iter().filter(|(_, key)| is_unused(key)).flat_map(|(lane, _)| self.held_lanes(lane)).collect();
        self.keys.retain(|_, key| !is_unused(key));
        held
    }

    pub fn next_count(&self) -> Option<i64> {
        let Schedule { waiting, is_urgent, freed, doubtful, counted_at, not_before, .. } = &self.schedule;
        match *is_urgent || !freed.order.is_empty() || !doubtful.order.is_empty() {
            true => Some(*not_before),
            false => (!waiting.is_empty() || !self.dispatched.is_empty())
                .then(|| (counted_at + COUNT_INTERVAL).max(*not_before)),
        }
    }
}
