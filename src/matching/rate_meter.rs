//! Measures the rates at which tasks are added and dispatched.

use std::collections::BTreeMap;

use super::types::span;

const SECONDS: usize = 30;

/// Counts events in each of the last 30 seconds.
#[derive(Debug, Default, Clone)]
pub(super) struct RateMeter {
    counts: [u32; SECONDS],
    /// The second to which the newest counter belongs.
    last: i64,
}

impl RateMeter {
    pub(super) fn count(&mut self, now: i64) {
        self.advance(now);
        let slot = &mut self.counts[Self::slot(self.last)];
        *slot = slot.saturating_add(1);
    }

    /// Returns the average rate per second over the whole window.
    pub(super) fn rate(&self, now: i64) -> f32 {
        let mut rate_meter = self.clone();
        rate_meter.advance(now);
        rate_meter.counts.iter().map(|&count| count as f32).sum::<f32>() / SECONDS as f32
    }

    fn advance(&mut self, now: i64) {
        let second = now.div_euclid(span::SECOND);
        if second - self.last >= SECONDS as i64 {
            self.counts = [0; SECONDS];
        } else {
            for passed in self.last + 1..=second {
                self.counts[Self::slot(passed)] = 0;
            }
        }
        self.last = self.last.max(second);
    }

    fn slot(second: i64) -> usize {
        second.rem_euclid(SECONDS as i64) as usize
    }
}

/// One rate meter for each task priority.
#[derive(Debug, Default, Clone)]
pub(super) struct PriorityRates(BTreeMap<i32, RateMeter>);

impl PriorityRates {
    pub(super) fn count(&mut self, now: i64, priority: i32) {
        self.0.entry(priority).or_default().count(now);
    }

    pub(super) fn rate(&self, now: i64) -> f32 {
        self.0.values().map(|rate_meter| rate_meter.rate(now)).sum()
    }

    pub(super) fn rates(&self, now: i64) -> impl Iterator<Item = (i32, f32)> + '_ {
        self.0.iter().map(move |(&priority, rate_meter)| (priority, rate_meter.rate(now)))
    }
}
