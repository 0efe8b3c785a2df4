//! Predicts how often a worker will poll from how often it just did.

use crate::matching::types::span;

/// Polls are counted in windows of this length; each window predicts the next, ns.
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

    /// Returns how many polls may be reserved: as many as came in the last window.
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
