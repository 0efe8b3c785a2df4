//! Rate-limits log lines that clients or other servers could otherwise trigger at any rate.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum number of event kinds that are throttled separately. Further kinds share one limit.
const KINDS_MAX: usize = 32;

/// Permits one log line per interval for each kind of event, so that a frequent kind hides no other.
pub struct Throttle {
    interval: Duration,
    kinds: Mutex<BTreeMap<String, Logged>>,
}

struct Logged {
    at: Instant,
    left_out: u64,
}

impl Throttle {
    pub const fn new(interval: Duration) -> Self {
        Self { interval, kinds: Mutex::new(BTreeMap::new()) }
    }

    /// Returns `None` if the event is not to be logged, and otherwise the number of events left out since the last line.
    pub fn admit(&self, kind: &str) -> Option<u64> {
        let mut kinds = self.kinds.lock();
        if kinds.len() >= KINDS_MAX {
            kinds.retain(|known, logged| known == kind || logged.at.elapsed() < self.interval);
        }
        let kind = if kinds.len() < KINDS_MAX || kinds.contains_key(kind) { kind } else { "" };
        if let Some(logged) = kinds.get_mut(kind).filter(|logged| logged.at.elapsed() < self.interval) {
            logged.left_out += 1;
            return None;
        }
        let before = kinds.insert(kind.into(), Logged { at: Instant::now(), left_out: 0 });
        Some(before.map_or(0, |logged| logged.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_kind_gets_one_line_per_interval() {
        let throttle = Throttle::new(Duration::from_secs(60));
        assert_eq!(["a", "a", "b", "a"].map(|kind| throttle.admit(kind)), [Some(0), None, Some(0), None]);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(throttle.admit("a"), Some(2));
        let lines = (0..1000).filter_map(|kind| throttle.admit(&kind.to_string())).count();
        assert_eq!(lines, KINDS_MAX, "ever new kinds are limited too");
    }
}
