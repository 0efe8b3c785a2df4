//! Predicts a worker's next polls from its recent poll rate.

use crate::types::span;

/// Length of the windows in which polls are counted, ns. Each window's count is the forecast for the next window.
const WINDOW: i64 = span::SECOND / 10;
/// Minimum number of polls in a window for a worker to count as busy.
const POLLS_MIN: usize = 4;
/// A worker is also busy after this many polls without a gap of two windows. Where commits are slow, a poller that waits
/// for one with each task would never reach `POLLS_MIN`.
const STREAK_MIN: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Forecast {
    window: i64,
    polls: usize,
    polls_before: usize,
    streak: usize,
}

impl Forecast {
    pub(super) fn count_poll(&mut self, now: i64) {
        let window = now.div_euclid(WINDOW);
        let streak = self.streak_in(window) + 1;
        *self = Self { window, polls: self.polls_in(window) + 1, polls_before: self.polls_in(window - 1), streak };
    }

    /// Returns how many future polls may be reserved: as many as were counted in the previous window, or none if the
    /// worker is not busy.
    pub(super) fn expected(&self, now: i64) -> usize {
        let window = now.div_euclid(WINDOW);
        match self.polls_in(window - 1) {
            ..POLLS_MIN if self.streak_in(window) < STREAK_MIN => 0,
            polls => polls.max(POLLS_MIN),
        }
    }

    fn streak_in(&self, window: i64) -> usize {
        if window - self.window <= 2 { self.streak } else { 0 }
    }

    fn polls_in(&self, window: i64) -> usize {
        match self.window - window {
            0 => self.polls,
            1 => self.polls_before,
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_but_steady_worker_is_busy_until_it_pauses() {
        let (mut forecast, end) = (Forecast::default(), STREAK_MIN as i64 * WINDOW);
        for now in (0..end).step_by(WINDOW as usize) {
            assert_eq!(forecast.expected(now), 0);
            forecast.count_poll(now);
        }
        assert_eq!([end, end + 2 * WINDOW].map(|now| forecast.expected(now)), [POLLS_MIN, 0]);
    }
}
