//! Pauses the reservation of expected polls after a *miss*, an expected poll that did not arrive. Each miss costs a
//! workflow task one attempt.

use crate::types::span;

/// Shortest and longest pause after a missed poll, ns. The pause doubles with each repeated miss.
const PAUSE_MIN: i64 = span::SECOND;
const PAUSE_MAX: i64 = 3600 * span::SECOND;
/// The pause drops back to its minimum once this much time has passed since it ended (ns), or once `FORGET_AFTER_POLLS`
/// expected polls have arrived.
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

    /// Records a missed poll and begins a pause. Further misses during the pause have the same cause, and do not
    /// prolong it.
    pub(super) fn poll_missed(&mut self, now: i64) {
        if self.is_paused(now) {
            return;
        }
        let is_repeated = now < self.paused_until + FORGET_AFTER && self.arrived_since < FORGET_AFTER_POLLS;
        let pause = if is_repeated { (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX) } else { PAUSE_MIN };
        *self = Self { pause, paused_until: now + pause, arrived_since: 0 };
    }
}
