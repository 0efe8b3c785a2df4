//! Slows batch operations down while they delay other work. The latency of the operations themselves shows the load of the cluster,
//! as in the congestion control of TCP Vegas.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Time over which latencies are averaged, and minimum number of them.
const PERIOD: Duration = Duration::from_millis(100);
const PERIOD_OPERATIONS_MIN: u32 = 5;
/// Latency that is accepted, as a multiple of the lowest one, and on top of that.
const LATENCY_RATIO: f64 = 1.5;
const LATENCY_MARGIN: Duration = Duration::from_millis(1);
/// Change of the slowdown after a period.
const SLOWER: f64 = 1.25;
const FASTER: f64 = 0.95;
/// Slowdown at the start, which makes room for measuring the lowest latency, and its maximum. With the default rate, that
/// leaves Temporal's 50 operations per second.
const SLOWDOWN_START: f64 = 8.0;
const SLOWDOWN_MAX: f64 = 10.0;
/// Growth of the lowest latency with each period: the cluster may have become slower for another reason.
const LOWEST_GROWTH: f64 = 1.001;

pub(super) struct Throttle {
    state: Mutex<State>,
}

struct State {
    /// Factor for the time between two operations.
    slowdown: f64,
    /// Lowest average of a period.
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
        // At the slowest rate the operations delay nothing, so their latency is the new lowest: they may take longer than earlier ones.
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
            // A queue with a capacity of 1,000 operations per second.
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
    fn operations_leave_room_for_other_work() {
        let (idle, busy) = (rate_after_a_minute(0.0), rate_after_a_minute(700.0));
        assert!(idle > 350.0, "{idle}");
        assert!((20.0..220.0).contains(&busy), "{busy}");
    }
}
