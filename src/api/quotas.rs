//! Per-node quotas: requests per second, in total and per namespace, and concurrent long polls. A quota of 0 means no
//! limit. Quotas that an operator has set on a namespace override the configuration file. Clients retry refused
//! requests a little later.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use everstep_base::config::LiveConfig;
use everstep_base::rate_limit::{Limit, TokenBucket};
use parking_lot::Mutex;
use proto::temporal::api::enums::v1::{ResourceExhaustedCause as Cause, ResourceExhaustedScope as Scope};
use statemachine::{Reject, state};
use tokio::time::Instant;

use super::errors::exhausted;

/// Maximum number of per-namespace quota counters in each map. At the limit, all rate limiters are reset, and idle long
/// poll counters are dropped.
const NAMESPACES_MAX: usize = 10_000;

/// Kinds of long polls, counted separately (Temporal: frontend/configs/quotas.go, ExecutionAPICountLimitOverride).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LongPoll {
    WorkflowTasks,
    ActivityTasks,
    NexusTasks,
    NexusReply,
    History,
    Query,
    Update,
    UpdatePoll,
    Activity,
    MultiOperation,
}

impl LongPoll {
    fn is_by_worker(self) -> bool {
        matches!(self, Self::WorkflowTasks | Self::ActivityTasks)
    }
}

/// What a rate limit counts: all requests to this node, a namespace's requests, or its lists and counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Rate {
    Node,
    Any,
    Visibility,
}

pub struct Quotas {
    live: Arc<LiveConfig>,
    namespaces: Mutex<HashMap<(String, Rate), TokenBucket<Instant>>>,
    polls: Mutex<HashMap<(String, LongPoll), Arc<AtomicU32>>>,
}

impl Quotas {
    pub fn new(live: Arc<LiveConfig>) -> Self {
        Self { live, namespaces: Mutex::default(), polls: Mutex::default() }
    }

    /// Counts a request against the rate limits of its namespace and of this node, and refuses it if either is
    /// exceeded.
    pub fn admit(&self, namespace: &state::Namespace, now: Instant) -> Result<(), Reject> {
        let own = namespace.limits.map(|limits| limits.requests_per_second).filter(|rate| *rate > 0);
        let settings = &self.live.by_id(&namespace.id).frontend;
        let rate = own.unwrap_or(settings.namespace_requests_per_second);
        if !self.take(&namespace.id, Rate::Any, rate, rate.saturating_mul(settings.namespace_burst_ratio.max(1)), now) {
            return Err(exhausted(Cause::RpsLimit, Scope::Namespace, "namespace rate limit exceeded"));
        }
        if !self.take("", Rate::Node, settings.requests_per_second, settings.requests_per_second, now) {
            return Err(exhausted(Cause::RpsLimit, Scope::System, "service rate limit exceeded"));
        }
        Ok(())
    }

    /// Counts a list or count request of a namespace, or refuses it.
    pub fn admit_visibility(&self, namespace_id: &str, now: Instant) -> Result<(), Reject> {
        let rate = self.live.by_id(namespace_id).frontend.namespace_visibility_requests_per_second;
        if !self.take(namespace_id, Rate::Visibility, rate, rate, now) {
            return Err(exhausted(Cause::RpsLimit, Scope::Namespace, "namespace rate limit exceeded"));
        }
        Ok(())
    }

    /// Counts a long poll of a namespace until the returned value is dropped, or refuses it.
    pub fn enter(&self, namespace: &state::Namespace, kind: LongPoll) -> Result<WaitingPoll, Reject> {
        let count = self.count(&namespace.id, kind);
        let own = namespace.limits.map(|limits| limits.pollers).filter(|pollers| *pollers > 0 && kind.is_by_worker());
        let max = own.unwrap_or_else(|| self.live.by_id(&namespace.id).frontend.namespace_long_polls);
        let entered = WaitingPoll(count);
        let waiting = entered.0.fetch_add(1, Ordering::Relaxed) + 1;
        if max > 0 && waiting > max {
            let text = "namespace concurrent poller limit exceeded";
            return Err(exhausted(Cause::ConcurrentLimit, Scope::Namespace, text));
        }
        Ok(entered)
    }

    fn count(&self, namespace_id: &str, kind: LongPoll) -> Arc<AtomicU32> {
        let mut polls = self.polls.lock();
        if polls.len() >= NAMESPACES_MAX {
            polls.retain(|_, count| Arc::strong_count(count) > 1);
        }
        polls.entry((namespace_id.to_owned(), kind)).or_default().clone()
    }

    fn take(&self, namespace_id: &str, kind: Rate, rate: u32, burst: u32, now: Instant) -> bool {
        if rate == 0 {
            return true;
        }
        let mut buckets = self.namespaces.lock();
        if buckets.len() >= NAMESPACES_MAX {
            buckets.clear();
        }
        let limit = Limit { per_second: rate.into(), burst: burst.into() };
        let bucket = buckets.entry((namespace_id.to_owned(), kind)).or_insert_with(|| TokenBucket::full(now, limit));
        bucket.set_limit(limit);
        bucket.try_take(now)
    }
}

/// A guard that counts a long poll against its namespace's quota until it is dropped.
pub struct WaitingPoll(Arc<AtomicU32>);

impl Drop for WaitingPoll {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use everstep_base::config::{Config, Frontend};
    use statemachine::reject::code;

    use super::*;

    fn quotas(change: impl FnOnce(&mut Frontend)) -> Quotas {
        let mut limits = Frontend::default();
        change(&mut limits);
        Quotas::new(LiveConfig::new(Config { frontend: limits, ..Default::default() }))
    }

    fn namespace(id: &str) -> state::Namespace {
        state::Namespace { id: id.into(), ..Default::default() }
    }

    #[test]
    fn by_default_requests_are_not_counted() {
        let (quotas, now) = (quotas(|_| ()), Instant::now());
        assert!(
            (0..100_000)
                .all(|_| quotas.admit(&namespace("a"), now).is_ok() && quotas.admit_visibility("a", now).is_ok())
        );
    }

    #[test]
    fn a_namespace_has_a_burst_and_then_its_rate() {
        let quotas = quotas(|limits| limits.namespace_requests_per_second = 10);
        let now = Instant::now();
        assert_eq!((0..100).filter(|_| quotas.admit(&namespace("a"), now).is_ok()).count(), 20);
        let refused = quotas.admit(&namespace("a"), now).expect_err("over the rate");
        assert_eq!((refused.code(), refused.message()), (code::RESOURCE_EXHAUSTED, "namespace rate limit exceeded"));
        assert!(quotas.admit(&namespace("b"), now).is_ok());
        let later = now + Duration::from_millis(500);
        assert_eq!((0..100).filter(|_| quotas.admit(&namespace("a"), later).is_ok()).count(), 5);
    }

    #[test]
    fn the_node_as_a_whole_has_a_rate() {
        let quotas = quotas(|limits| limits.requests_per_second = 3);
        let now = Instant::now();
        let taken = ["a", "b", "c", "d"].map(|id| quotas.admit(&namespace(id), now).is_ok());
        assert_eq!(taken, [true, true, true, false]);
    }

    #[test]
    fn long_polls_are_counted_while_they_wait() {
        let quotas = quotas(|limits| limits.namespace_long_polls = 2);
        let one = quotas.enter(&namespace("a"), LongPoll::History).expect("room");
        let _two = quotas.enter(&namespace("a"), LongPoll::History).expect("room");
        assert!(quotas.enter(&namespace("a"), LongPoll::History).is_err());
        assert!(
            quotas.enter(&namespace("a"), LongPoll::Query).is_ok()
                && quotas.enter(&namespace("b"), LongPoll::History).is_ok()
        );
        drop(one);
        assert!(quotas.enter(&namespace("a"), LongPoll::History).is_ok());
    }
    #[test]
    fn an_operator_changes_the_limits_of_a_namespace() {
        let quotas = quotas(|limits| (limits.namespace_requests_per_second, limits.namespace_long_polls) = (10, 10));
        let now = Instant::now();
        let limits = state::NamespaceLimits { requests_per_second: 2, pollers: 1, ..Default::default() };
        let limited = state::Namespace { limits: Some(limits), ..namespace("a") };
        assert_eq!((0..100).filter(|_| quotas.admit(&limited, now).is_ok()).count(), 4);
        let later = now + Duration::from_secs(10);
        assert_eq!((0..100).filter(|_| quotas.admit(&namespace("a"), later).is_ok()).count(), 20, "lifted again");
        let _first = quotas.enter(&limited, LongPoll::WorkflowTasks).expect("room");
        assert!(quotas.enter(&limited, LongPoll::WorkflowTasks).is_err());
        assert!(quotas.enter(&limited, LongPoll::ActivityTasks).is_ok());
    }
}
