//! Pauses the reservation of polls after one did not arrive, because each wrong guess costs a task an attempt.

use crate::matching::types::span;

/// Limits of a pause, which doubles with each repeated miss, ns.
const PAUSE_MIN: i64 = span::SECOND;
const PAUSE_MAX: i64 = 3600 * span::SECOND;
/// A miss is forgotten this long after its pause (ns), or after so many polls that did arrive.
const FORGET_AFTER: i64 = 60 * span::SECOND;
const FORGET_AFTER_POLLS: u32 = 200;

#[derive(Debug, Default)]
pub(super) struct Backoff {
    pause: i64,
    paused_until: i64,
    arrived_since: u32,
}

impl Backoff {
    pub(super) fn is_paused(&self, now: i64) -> bool {
        now < self.paused_until
    }

    pub(super) fn poll_arrived(&mut self) {
        self.arrived_since = self.arrived_since.saturating_add(1);
    }

    /// Begins a pause. Misses during a pause have the same cause, and do not prolong it.
    pub(super) fn poll_missed(&mut self, now: i64) {
        if self.is_paused(now) {
            return;
        }
        let is_repeated = now < self.paused_until + FORGET_AFTER && self.arrived_since < FORGET_AFTER_POLLS;
        let pause = if is_repeated { (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX) } else { PAUSE_MIN };
        *self = Self { pause, paused_until: now + pause, arrived_since: 0 };
    }
}
