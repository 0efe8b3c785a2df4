//! Recent pollers of a queue, for DescribeTaskQueue.

use std::collections::HashMap;

use statemachine::op;

use super::describe::PollerInfo;
use super::expected_polls::same_worker;
use super::types::span;

/// Maximum number of pollers remembered per queue. At the limit the oldest is dropped.
const POLLERS_MAX: usize = 1000;

#[derive(Debug)]
struct RecentPoller {
    last_access: i64,
    rate: f64,
    poller: op::Poller,
}

#[derive(Debug, Default)]
pub(super) struct PollerHistory {
    by_identity: HashMap<String, RecentPoller>,
}

impl PollerHistory {
    pub(super) fn record(&mut self, now: i64, poller: &op::Poller, rate: Option<f64>) {
        if let Some(seen) = self.by_identity.get_mut(&poller.identity) {
            seen.last_access = now;
            seen.rate = rate.unwrap_or(0.0);
            if !same_worker(&seen.poller, poller) {
                seen.poller = poller.clone();
            }
            return;
        }
        if self.by_identity.len() >= POLLERS_MAX {
            self.drop_oldest();
        }
        let recent = RecentPoller { last_access: now, rate: rate.unwrap_or(0.0), poller: poller.clone() };
        self.by_identity.insert(poller.identity.clone(), recent);
    }

    /// Drops the pollers of a worker that shuts down.
    pub(super) fn forget(&mut self, worker_instance_key: &str) {
        self.by_identity.retain(|_, seen| seen.poller.worker_instance_key != worker_instance_key);
    }

    /// Returns the recent pollers. `skew` converts their last access times from this node's clock to shard time.
    pub(super) fn describe(&self, now: i64, skew: i64) -> Vec<PollerInfo> {
        let describe = |seen: &RecentPoller| {
            let op::Poller { identity, version, deployment, .. } = seen.poller.clone();
            PollerInfo { identity, last_access: seen.last_access + skew, rate: seen.rate, version, deployment }
        };
        self.by_identity.values().filter(|seen| seen.last_access + span::POLLER_HISTORY > now).map(describe).collect()
    }

    pub(super) fn prune(&mut self, now: i64) {
        self.by_identity.retain(|_, seen| seen.last_access + span::POLLER_HISTORY > now);
    }

    fn drop_oldest(&mut self) {
        let oldest = self.by_identity.iter().min_by_key(|(_, seen)| seen.last_access).map(|(key, _)| key.clone());
        if let Some(key) = oldest {
            self.by_identity.remove(&key);
        }
    }
}
