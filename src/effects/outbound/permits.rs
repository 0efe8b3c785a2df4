//! Limits a node's concurrent requests, in total and per destination, and keeps a circuit breaker for each destination.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;

/// A breaker opens after more failures in a row than this, as in Temporal.
const FAILURES_MAX: u32 = 5;
/// Time after a failure for which an open breaker lets no request pass. Then it lets one pass at a time.
const OPEN_TIME: Duration = Duration::from_secs(5);
/// Time after which the failures of an unused destination are forgotten.
const MEMORY_TIME: Duration = Duration::from_secs(60);

/// The permits of a node, shared by all shards.
pub struct Permits {
    total_max: usize,
    per_destination: usize,
    /// Set if destinations begin with a namespace's id and a slash.
    per_namespace: Option<usize>,
    state: Mutex<State>,
    released: Notify,
}

#[derive(Default)]
struct State {
    total: usize,
    destinations: HashMap<String, Destination>,
}

impl State {
    fn used_by_namespace_of(&self, destination: &str) -> usize {
        let is_same = |other: &str| other.split('/').next() == destination.split('/').next();
        self.destinations.iter().filter(|(name, _)| is_same(name)).map(|(_, known)| known.in_use).sum()
    }
}

#[derive(Default)]
struct Destination {
    in_use: usize,
    failures: u32,
    last_failure: Option<Instant>,
}

impl Destination {
    fn has_failed_within(&self, time: Duration) -> bool {
        self.last_failure.is_some_and(|at| at.elapsed() < time)
    }
}

/// Result of [`Permits::acquire`].
pub enum PermitResult {
    Permit(Permit),
    DestinationBusy,
    BreakerOpen,
    NodeBusy,
}

/// Permit for one request. Dropping it releases the permit.
pub struct Permit {
    permits: Arc<Permits>,
    destination: String,
}

impl Permits {
    pub fn new(total_max: usize, per_destination: usize) -> Arc<Self> {
        Self::with(total_max, per_destination, None)
    }

    /// Like [`Self::new`], but a namespace gets at most half of the permits, however many endpoints it calls.
    pub fn for_namespaces(total_max: usize, per_destination: usize) -> Arc<Self> {
        Self::with(total_max, per_destination, Some(total_max.div_ceil(2)))
    }

    fn with(total_max: usize, per_destination: usize, per_namespace: Option<usize>) -> Arc<Self> {
        Arc::new(Self { total_max, per_destination, per_namespace, state: Mutex::default(), released: Notify::new() })
    }

    pub fn per_destination(&self) -> usize {
        self.per_destination
    }

    /// Returns a future that completes when a permit is released.
    pub fn released(&self) -> Notified<'_> {
        self.released.notified()
    }

    fn is_namespace_full(&self, state: &State, destination: &str) -> bool {
        self.per_namespace.is_some_and(|max| state.total >= max && state.used_by_namespace_of(destination) >= max)
    }

    pub fn acquire(self: &Arc<Self>, destination: String) -> PermitResult {
        let mut state = self.state.lock();
        if state.total >= self.total_max {
            return PermitResult::NodeBusy;
        }
        if self.is_namespace_full(&state, &destination) {
            return PermitResult::DestinationBusy;
        }
        let known = state.destinations.entry(destination.clone()).or_default();
        if known.failures > FAILURES_MAX && (known.in_use > 0 || known.has_failed_within(OPEN_TIME)) {
            return PermitResult::BreakerOpen;
        }
        if known.in_use >= self.per_destination {
            return PermitResult::DestinationBusy;
        }
        known.in_use += 1;
        state.total += 1;
        PermitResult::Permit(Permit { permits: self.clone(), destination })
    }
}

impl Permit {
    /// Returns whether other destinations may be waiting for this permit.
    pub fn is_scarce(&self) -> bool {
        let state = self.permits.state.lock();
        state.total >= self.permits.total_max || self.permits.is_namespace_full(&state, &self.destination)
    }

    /// Tells the breaker whether the destination has served the request. Returns `true` if that opens the breaker.
    pub fn report(self, is_up: bool) -> bool {
        let mut state = self.permits.state.lock();
        let known = state.destinations.entry(self.destination.clone()).or_default();
        known.failures = if is_up { 0 } else { known.failures.saturating_add(1) };
        known.last_failure = (!is_up).then(Instant::now);
        known.failures == FAILURES_MAX + 1
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.permits.state.lock();
        state.total -= 1;
        state.destinations.entry(std::mem::take(&mut self.destination)).and_modify(|known| known.in_use -= 1);
        state.destinations.retain(|_, known| known.in_use > 0 || known.has_failed_within(MEMORY_TIME));
        drop(state);
        self.permits.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permit(permits: &Arc<Permits>, destination: &str) -> Permit {
        let PermitResult::Permit(permit) = permits.acquire(destination.into()) else { panic!("no permit") };
        permit
    }

    #[test]
    fn permits_are_limited() {
        let permits = Permits::new(3, 2);
        let (first, _second) = (permit(&permits, "a"), permit(&permits, "a"));
        assert!(matches!(permits.acquire("a".into()), PermitResult::DestinationBusy));
        let _third = permit(&permits, "b");
        assert!(matches!(permits.acquire("c".into()), PermitResult::NodeBusy));
        drop(first);
        permit(&permits, "a");
    }

    #[test]
    fn a_namespace_leaves_half_of_the_permits_to_others() {
        let permits = Permits::for_namespaces(4, 2);
        let first = permit(&permits, "a/x");
        assert!(!first.is_scarce());
        let _second = permit(&permits, "a/y");
        assert!(first.is_scarce());
        assert!(matches!(permits.acquire("a/z".into()), PermitResult::DestinationBusy));
        permit(&permits, "b/z");
    }

    #[tokio::test(start_paused = true)]
    async fn a_breaker_opens_lets_one_request_probe_and_closes() {
        let permits = Permits::new(10, 10);
        let opened: Vec<_> = (0..6).map(|_| permit(&permits, "a").report(false)).collect();
        assert_eq!(opened, [false, false, false, false, false, true]);
        assert!(matches!(permits.acquire("a".into()), PermitResult::BreakerOpen));
        permit(&permits, "b");
        tokio::time::advance(OPEN_TIME).await;
        let probe = permit(&permits, "a");
        assert!(matches!(permits.acquire("a".into()), PermitResult::BreakerOpen));
        probe.report(true);
        let _both = (permit(&permits, "a"), permit(&permits, "a"));
    }
}
