//! Rate limits for a queue and its fairness keys. A queue's configured limit overrides the limit that its workers
//! request.

use std::collections::{BTreeMap, HashMap};

use everstep_base::rate_limit::{Limit, TokenBucket};
use proto::temporal::api::taskqueue::v1::{RateLimitConfig, TaskQueueConfig};

use super::types::{LaneKey, Task};

/// The rate that stands for no limit. Workers of the Go SDK send it by default.
pub const RATE_UNLIMITED: f64 = 100_000.0;
/// Maximum number of fairness keys with a token bucket per queue. At the limit all buckets are reset.
const KEYS_MAX: usize = 10_000;

/// Configuration of a queue, set by UpdateTaskQueueConfig.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Settings {
    rate: Option<f64>,
    /// Rate limit for a fairness key with weight 1. Each key's limit is this rate times its weight.
    key_rate: Option<f64>,
    weights: BTreeMap<String, f32>,
    /// Maximum number of running tasks, which `concurrency` enforces.
    pub(super) concurrency: Option<u64>,
}

impl From<TaskQueueConfig> for Settings {
    fn from(config: TaskQueueConfig) -> Self {
        let rate = |limit: Option<RateLimitConfig>| limit?.rate_limit.map(|rate| f64::from(rate.requests_per_second));
        let concurrency = config.queue_concurrency_limit.and_then(|config| config.concurrency_limit);
        Self {
            rate: rate(config.queue_rate_limit),
            key_rate: rate(config.fairness_keys_rate_limit_default),
            weights: config.fairness_weight_overrides,
            concurrency: concurrency.map(|limit| limit.concurrent_tasks.max(0) as u64),
        }
    }
}

impl Settings {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn has_limit(&self) -> bool {
        self.rate.is_some() || self.key_rate.is_some() || self.concurrency.is_some()
    }
}

#[derive(Debug, Default)]
pub(super) struct RateLimits {
    settings: Settings,
    /// `max_tasks_per_second` of the latest poll.
    requested: Option<f64>,
    queue: Option<TokenBucket<i64>>,
    keys: HashMap<String, TokenBucket<i64>>,
    /// Number of other versions' queues that get an equal share of the limits.
    other_versions: u32,
    /// Set if a task was dispatched since the shares were last set.
    was_used: bool,
}

impl RateLimits {
    pub(super) fn configure(&mut self, now: i64, settings: Settings) {
        self.settings = settings;
        self.keys.clear();
        self.update_bucket(now);
    }

    pub(super) fn has_other_weights(&self, settings: &Settings) -> bool {
        self.settings.weights != settings.weights
    }

    pub(super) fn request(&mut self, now: i64, per_second: Option<f64>) {
        self.requested = per_second;
        self.update_bucket(now);
    }

    /// Returns the rate limit requested by workers. It applies while none is configured.
    pub(super) fn requested(&self) -> Option<f64> {
        self.requested
    }

    pub(super) fn was_used(&self) -> bool {
        self.was_used
    }

    pub(super) fn share_with(&mut self, now: i64, other_versions: u32) {
        self.was_used = false;
        if std::mem::replace(&mut self.other_versions, other_versions) != other_versions {
            self.update_bucket(now);
        }
    }

    fn share(&self) -> f64 {
        1.0 / f64::from(self.other_versions + 1)
    }

    fn update_bucket(&mut self, now: i64) {
        let requested = self.requested.filter(|rate| *rate < RATE_UNLIMITED);
        match (self.settings.rate.or(requested).map(|rate| rate * self.share()), &mut self.queue) {
            (Some(rate), Some(bucket)) => bucket.set_limit_from(now, Limit::per_second(rate)),
            (Some(rate), none) => *none = Some(TokenBucket::full(now, Limit::per_second(rate))),
            (None, queue) => *queue = None,
        }
    }

    /// Returns whether the queue or its fairness keys have a rate or concurrency limit. A limit applies across all
    /// nodes, so only the home dispatches a limited queue's tasks.
    pub(super) fn is_limited(&self) -> bool {
        self.queue.is_some() || self.settings.has_limit()
    }

    /// Returns whether a rate of zero holds back all tasks.
    pub(super) fn is_paused(&self) -> bool {
        self.settings.rate.or(self.requested) == Some(0.0) || self.settings.key_rate == Some(0.0)
    }

    /// Returns whether the queue-wide rate limit allows a task now.
    pub(super) fn allows(&mut self, now: i64) -> bool {
        self.queue.as_mut().is_none_or(|bucket| bucket.has_token(now))
    }

    /// Returns whether the lane's per-key rate limit allows a task now. Queries are never delayed.
    pub(super) fn allows_lane(&mut self, now: i64, lane: &LaneKey, weight: f32) -> bool {
        *lane == LaneKey::QUERIES
            || self.key(now, &lane.fairness_key, weight).is_none_or(|bucket| bucket.has_token(now))
    }

    /// Charges a task to the rate limits. `count` is 1 for a dispatch, and -1 to refund a task that turned out not to
    /// exist.
    pub(super) fn count(&mut self, now: i64, task: &Task, count: f64) {
        self.was_used = true;
        self.queue.iter_mut().for_each(|bucket| bucket.take(count));
        if task.query.is_none() {
            self.key(now, &task.fairness_key, task.fairness_weight).into_iter().for_each(|bucket| bucket.take(count));
        }
    }

    fn key(&mut self, now: i64, key: &str, weight: f32) -> Option<&mut TokenBucket<i64>> {
        let rate = self.settings.key_rate? * f64::from(weight) * self.share();
        if self.keys.len() >= KEYS_MAX && !self.keys.contains_key(key) {
            self.keys.clear();
        }
        let bucket = self.keys.entry(key.to_owned()).or_insert_with(|| TokenBucket::full(now, Limit::per_second(rate)));
        bucket.set_limit_from(now, Limit::per_second(rate));
        Some(bucket)
    }

    /// Returns the time at which the limits allow a task of one of these fairness keys.
    pub(super) fn next<'k>(&self, now: i64, waiting: impl Iterator<Item = &'k String>) -> Option<i64> {
        let queue = match &self.queue {
            Some(bucket) => Some(bucket.next_token(now)?),
            None => None,
        };
        let keys = match self.settings.key_rate {
            Some(_) if self.keys.is_empty() => Some(now),
            Some(_) => {
                Some(waiting.filter_map(|key| self.keys.get(key).map_or(Some(now), |one| one.next_token(now))).min()?)
            }
            None => None,
        };
        queue.max(keys)
    }

    /// Returns the configured weight of the task's fairness key, or else the weight that came with the task.
    pub(super) fn weight(&self, task: &Task) -> f32 {
        self.settings.weights.get(&task.fairness_key).copied().unwrap_or(task.fairness_weight)
    }
}
