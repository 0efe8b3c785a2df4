//! Predicts a worker's next polls from its recent poll rate.

use crate::types::span;

/// Length of the windows in which polls are counted, ns. Each window's count is the forecast for the next window.
const WINDOW: i64 = span::SECOND / 10;
/// Minimum number of polls in a window for a worker to count as busy.
const POLLS_MIN: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Forecast {
    window: i64,
    polls: usize,
    polls_before: usize,
}

impl Forecast {
    pub(super) fn count_poll(&mut self, now: i64) {
        let window = now.div_euclid(WINDOW);
        *self = Self { window, polls: self.polls_in(window) + 1, polls_before: self.polls_in(window - 1) };
    }

    /// Returns how many future polls may be reserved: as many as were counted in the previous window, or none if the
    /// worker is not busy.
    pub(super) fn expected(&self, now: i64) -> usize {
        match self.polls_in(now.div_euclid(WINDOW) - 1) {
            ..POLLS_MIN => 0,
            polls => polls,
        }
    }

    fn polls_in(&self, window: i64) -> usize {
        match self.window - window {
            0 => self.polls,
            1 => self.polls_before,
            _ => 0,
        }
    }
}
