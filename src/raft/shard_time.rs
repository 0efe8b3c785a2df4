//! Estimates a shard's current time, which is a lower limit for the time of new entries. A shard's time never goes back, and it must
//! advance even under a leader whose clock is behind, such as a machine that has just started and not yet synchronised its clock.
//! Otherwise the shard's timers would stand still until that clock had caught up.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Between entries, the estimated shard time runs one eighth slower than real time, so that a lagging leader clock
/// eventually catches up.
const SLOWER_BY: u32 = 8;

/// A shard's estimated time. It follows the applied entries, and advances by itself between them.
pub struct ShardTime(Mutex<Known>);

#[derive(Clone, Copy)]
struct Known {
    /// Nanoseconds since the epoch; 0 if nothing was applied yet.
    time: i64,
    at: Instant,
}

impl ShardTime {
    pub fn new(time: i64) -> Self {
        Self(Mutex::new(Known { time, at: Instant::now() }))
    }

    /// Advances the estimate to the time of an entry that was just applied, unless the estimate is already later.
    pub fn applied(&self, time: i64) {
        self.0.lock().learn(time, Instant::now());
    }

    /// Returns the earliest time that a new entry may have, in nanoseconds since the epoch.
    pub fn at_least(&self) -> i64 {
        self.0.lock().read(Instant::now())
    }
}

impl Known {
    fn learn(&mut self, time: i64, at: Instant) {
        if time >= self.read(at) {
            *self = Self { time, at };
        }
    }

    fn read(self, at: Instant) -> i64 {
        if self.time == 0 {
            return 0;
        }
        let passed: Duration = at.saturating_duration_since(self.at);
        let passed = passed - passed / SLOWER_BY;
        self.time.saturating_add(everstep_base::clock::nanos(passed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

    #[test]
    fn time_goes_on_a_little_slower_and_never_back() {
        let begin = Instant::now();
        let after = |seconds| begin + Duration::from_secs(seconds);
        let mut known = Known { time: 1000 * SECOND, at: begin };
        assert_eq!(known.read(after(80)), 1070 * SECOND);
        known.learn(1060 * SECOND, after(80));
        assert_eq!(known.read(after(80)), 1070 * SECOND, "an entry of a leader that is behind");
        known.learn(1075 * SECOND, after(80));
        assert_eq!((known.read(after(80)), known.read(after(88))), (1075 * SECOND, 1082 * SECOND));
        assert_eq!(known.read(begin), 1075 * SECOND);
    }

    #[test]
    fn a_shard_without_entries_knows_no_time() {
        assert_eq!(ShardTime::new(0).at_least(), 0);
    }
}
