//! Timers for periodic checks. They expire on common whole seconds, so that an idle node wakes up once for all its
//! checks (docs/internals/adr/0002-idle-cost.md).

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

static FIRST_SECOND: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Sleeps for `period`, shortened by up to a tenth to move the wakeup towards a whole second. A loop whose period is a
/// whole number of seconds is therefore soon aligned with the other loops.
pub fn wait(period: Duration) -> Sleep {
    sleep_until(next(period))
}

/// Returns the time at which [`wait`] would end.
pub fn next(period: Duration) -> Instant {
    end_of_period(*FIRST_SECOND, Instant::now(), period)
}

fn end_of_period(first_second: Instant, start: Instant, period: Duration) -> Instant {
    let end = start + period;
    let past_second = Duration::new(0, end.saturating_duration_since(first_second).subsec_nanos());
    end - past_second.min(period / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_that_began_at_different_times_soon_end_together_and_none_is_late() {
        let (first_second, work) = (Instant::now(), Duration::from_millis(3));
        for period in [1, 2, 5].map(Duration::from_secs) {
            for millis in [0, 1, 250, 999] {
                let mut end = first_second + Duration::from_millis(millis);
                for _ in 0..11 {
                    let start = end + work;
                    end = end_of_period(first_second, start, period);
                    assert!((period * 9 / 10..=period).contains(&(end - start)), "{period:?} from {millis} ms");
                }
                assert_eq!((end - first_second).subsec_nanos(), 0, "{period:?} from {millis} ms");
            }
        }
    }
}
