//! Slows batch operations down while they delay other work.
//!
//! As in TCP Vegas congestion control, latency is the load signal. The lowest average latency seen is the *baseline*
//! for an idle cluster. While the operations' latency is well above the baseline, the interval between operations
//! grows; otherwise it shrinks back to the configured rate.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Latencies are averaged over periods of at least this duration and at least `PERIOD_OPERATIONS_MIN` operations.
const PERIOD: Duration = Duration::from_millis(100);
const PERIOD_OPERATIONS_MIN: u32 = 5;
/// The cluster counts as busy when the average latency exceeds the baseline times this ratio, plus `LATENCY_MARGIN`.
const LATENCY_RATIO: f64 = 1.5;
const LATENCY_MARGIN: Duration = Duration::from_millis(1);
/// Factors applied to the slowdown after each period: `SLOWER` if the cluster was busy, `FASTER` if not.
const SLOWER: f64 = 1.25;
const FASTER: f64 = 0.95;
/// Initial and maximum slowdown. Starting slowly lets the baseline latency be measured under little load. At the
/// maximum, the default rate drops to Temporal's 50 operations per second.
const SLOWDOWN_START: f64 = 8.0;
const SLOWDOWN_MAX: f64 = 10.0;
/// Factor by which the baseline latency may rise each period, because the cluster may have become slower for reasons
/// other than batch operations.
const LOWEST_GROWTH: f64 = 1.001;

pub(super) struct Throttle {
    state: Mutex<State>,
}

struct State {
    /// Factor by which the interval between two operations is stretched.
    slowdown: f64,
    /// The baseline latency: the lowest average of any period.
    lowest: Option<Duration>,
    period_start: Instant,
    operations: u32,
    latencies: Duration,
}

impl Throttle {
    pub(super) fn new() -> Self {
        let state = State {
            slowdown: SLOWDOWN_START,
            lowest: None,
            period_start: Instant::now(),
            operations: 0,
            latencies: Duration::ZERO,
        };
        Self { state: Mutex::new(state) }
    }

    pub(super) fn slowdown(&self) -> f64 {
        self.state.lock().slowdown
    }

    /// Records the latency of an operation.
    pub(super) fn record(&self, latency: Duration, now: Instant) {
        let mut state = self.state.lock();
        state.operations += 1;
        state.latencies += latency;
        if now < state.period_start + PERIOD || state.operations < PERIOD_OPERATIONS_MIN {
            return;
        }
        let average = state.latencies / state.operations;
        let lowest = state.lowest.map_or(average, |lowest| average.min(lowest.mul_f64(LOWEST_GROWTH)));
        let is_busy = average > lowest.mul_f64(LATENCY_RATIO) + LATENCY_MARGIN;
        state.slowdown = (state.slowdown * if is_busy { SLOWER } else { FASTER }).clamp(1.0, SLOWDOWN_MAX);
        // At the slowest rate the operations cause no load to speak of, so their latency becomes the new baseline.
        // Otherwise a job whose operations are inherently slower than an earlier job's would stay at the slowest rate.
        state.lowest = Some(if state.slowdown < SLOWDOWN_MAX { lowest } else { average });
        (state.period_start, state.operations, state.latencies) = (now, 0, Duration::ZERO);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the operations per second after a minute, on a cluster whose latency grows with its load.
    fn rate_after_a_minute(others: f64) -> f64 {
        let throttle = Throttle::new();
        let mut now = Instant::now();
        let end = now + Duration::from_secs(60);
        while now < end {
            let rate = 500.0 / throttle.slowdown();
            // Model the cluster as a queueing system that can serve 1,000 operations per second.
            let latency = Duration::from_secs_f64(0.003 / (1.0 - (others + rate) / 1000.0).max(0.01));
            now += Duration::from_secs_f64(1.0 / rate);
            throttle.record(latency, now);
        }
        500.0 / throttle.slowdown()
    }

    /// Returns the time that a thousand operations with this latency take.
    fn time_of_a_job(throttle: &Throttle, now: &mut Instant, latency: Duration) -> Duration {
        let begun = *now;
        for _ in 0..1000 {
            *now += Duration::from_secs_f64(throttle.slowdown() / 500.0);
            throttle.record(latency, *now);
        }
        *now - begun
    }

    #[test]
    fn a_job_of_slower_operations_does_not_stay_at_the_slowest_rate() {
        let (throttle, mut now) = (Throttle::new(), Instant::now());
        time_of_a_job(&throttle, &mut now, Duration::from_millis(1));
        let time = time_of_a_job(&throttle, &mut now, Duration::from_millis(10));
        assert!(time < Duration::from_secs(20), "{time:?}");
    }

    #[test]
    fn operations_slow_down_on_a_busy_cluster() {
        let (idle, busy) = (rate_after_a_minute(0.0), rate_after_a_minute(700.0));
        assert!(idle > 350.0, "{idle}");
        assert!((20.0..220.0).contains(&busy), "{busy}");
    }
}
