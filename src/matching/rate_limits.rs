//! Rate limits for a queue and its fairness keys. A queue's configured limit overrides the limit that its workers
//! request. All versions of a task queue have the same home, and take from the same token buckets.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use everstep_base::rate_limit::{Limit, TokenBucket};
use parking_lot::Mutex;
use proto::temporal::api::taskqueue::v1::RateLimitConfig;
use statemachine::concurrency::{lane, limits};
use statemachine::state::QueueConfig;

use super::concurrency::QueueLimits;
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
    pub(super) concurrency: QueueLimits,
}

impl From<QueueConfig> for Settings {
    fn from(row: QueueConfig) -> Self {
        let concurrency = QueueLimits { version: row.limits_version, by_type: limits::of_queue(&row) };
        let config = row.config.unwrap_or_default();
        let rate = |limit: Option<RateLimitConfig>| limit?.rate_limit.map(|rate| f64::from(rate.requests_per_second));
        Self {
            rate: rate(config.queue_rate_limit),
            key_rate: rate(config.fairness_keys_rate_limit_default),
            weights: config.fairness_weight_overrides,
            concurrency,
        }
    }
}

impl Settings {
    pub(super) fn is_default(&self) -> bool {
        !self.has_limit() && self.weights.is_empty()
    }

    pub(super) fn has_limit(&self) -> bool {
        self.rate.is_some() || self.key_rate.is_some() || !self.concurrency.by_type.is_empty()
    }
}

#[derive(Debug, Default)]
pub(super) struct Buckets {
    queue: Option<TokenBucket<i64>>,
    keys: HashMap<String, TokenBucket<i64>>,
}

#[derive(Debug, Default)]
pub(super) struct RateLimits {
    settings: Settings,
    /// `max_tasks_per_second` of the latest poll.
    requested: Option<f64>,
    pub(super) buckets: Arc<Mutex<Buckets>>,
}

impl RateLimits {
    pub(super) fn configure(&mut self, now: i64, settings: Settings) {
        if self.settings.key_rate.is_some_and(|rate| Some(rate) != settings.key_rate) {
            self.buckets.lock().keys.clear();
        }
        self.settings = settings;
        self.with_queue(now, |_| ());
    }

    pub(super) fn has_other_weights(&self, settings: &Settings) -> bool {
        self.settings.weights != settings.weights
    }

    pub(super) fn request(&mut self, now: i64, per_second: Option<f64>) {
        self.requested = per_second;
        self.with_queue(now, |_| ());
    }

    /// Returns the rate limit requested by workers. It applies while none is configured.
    pub(super) fn requested(&self) -> Option<f64> {
        self.requested
    }

    fn rate(&self) -> Option<f64> {
        self.settings.rate.or(self.requested.filter(|rate| *rate < RATE_UNLIMITED))
    }

    /// Returns whether the queue or its fairness keys have a rate or concurrency limit. A limit applies across all
    /// nodes, so only the home dispatches a limited queue's tasks.
    pub(super) fn is_limited(&self) -> bool {
        self.rate().is_some() || self.settings.has_limit()
    }

    /// Returns whether a rate of zero holds back all tasks.
    pub(super) fn is_paused(&self) -> bool {
        self.rate() == Some(0.0) || self.settings.key_rate == Some(0.0)
    }

    /// Returns whether the queue-wide rate limit allows a task now.
    pub(super) fn allows(&self, now: i64) -> bool {
        self.with_queue(now, |bucket| bucket.has_token(now)).unwrap_or(self.rate().is_none())
    }

    /// Returns whether the lane's per-key rate limit allows a task now. Queries are never delayed.
    pub(super) fn allows_lane(&self, now: i64, lane: &LaneKey, weight: f32) -> bool {
        *lane == LaneKey::QUERIES
            || self.with_key(now, &lane.fairness_key, weight, |bucket| bucket.has_token(now)).unwrap_or(true)
    }

    /// Charges a task to the rate limits. `count` is 1 for a dispatch, and -1 to refund a task that turned out not to
    /// exist.
    pub(super) fn count(&self, now: i64, task: &Task, count: f64) {
        self.with_queue(now, |bucket| bucket.take(count));
        if task.query.is_none() {
            self.with_key(now, &task.fairness_key, task.fairness_weight, |bucket| bucket.take(count));
        }
    }

    /// A version whose workers request no limit, or a rate of zero, leaves the bucket to the other versions.
    fn with_queue<T>(&self, now: i64, work: impl FnOnce(&mut TokenBucket<i64>) -> T) -> Option<T> {
        let (limit, mut buckets) = (Limit::per_second(self.rate().filter(|rate| *rate > 0.0)?), self.buckets.lock());
        let bucket = buckets.queue.get_or_insert_with(|| TokenBucket::full(now, limit));
        bucket.set_limit_from(now, limit);
        Some(work(bucket))
    }

    fn with_key<T>(
        &self,
        now: i64,
        key: &str,
        weight: f32,
        work: impl FnOnce(&mut TokenBucket<i64>) -> T,
    ) -> Option<T> {
        let limit = Limit::per_second(self.settings.key_rate? * f64::from(weight));
        let (key, keys) = (lane::fairness_key(key), &mut self.buckets.lock().keys);
        if keys.len() >= KEYS_MAX && !keys.contains_key(key) {
            keys.clear();
        }
        let bucket = keys.entry(key.to_owned()).or_insert_with(|| TokenBucket::full(now, limit));
        bucket.set_limit_from(now, limit);
        Some(work(bucket))
    }

    /// Returns the time at which the limits allow a task of one of these fairness keys.
    pub(super) fn next<'k>(&self, now: i64, waiting: impl Iterator<Item = &'k String>) -> Option<i64> {
        let queue = match self.rate() {
            Some(_) => Some(self.with_queue(now, |bucket| bucket.next_token(now))??),
            None => None,
        };
        let keys = &self.buckets.lock().keys;
        let keys = match self.settings.key_rate {
            Some(_) if keys.is_empty() => Some(now),
            Some(_) => Some(
                waiting
                    .filter_map(|key| keys.get(lane::fairness_key(key)).map_or(Some(now), |one| one.next_token(now)))
                    .min()?,
            ),
            None => None,
        };
        queue.max(keys)
    }

    /// Returns the effective weight of a task, for its turns and its rate alike: the configured weight of its fairness key, or
    /// else its own, within Temporal's bounds. In the API, 0 stands for the default weight of 1.
    pub(super) fn weight(&self, task: &Task) -> f32 {
        let configured = self.settings.weights.get(lane::fairness_key(&task.fairness_key)).copied();
        let weight = configured.unwrap_or(task.fairness_weight);
        if weight > 0.0 { weight.clamp(0.001, 1000.0) } else { 1.0 }
    }
}
