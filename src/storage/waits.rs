//! Detects a stalled disk by the age of the oldest unfinished sync, read or apply.
//!
//! Reads are too frequent to look at a clock, so an operation only counts itself in one of two counters. New operations
//! use the current one. Each sample swaps the counters if the other one has drained; if it has not, some operation is
//! older than the last swap.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use proto::everstep::admin::v1::DiskSpeed;
use tokio::time::Instant;

const SLOW_AFTER: Duration = Duration::from_secs(2);
const STALLED_AFTER: Duration = Duration::from_secs(4);
/// How long a disk still counts as slow or stalled, so that one that completes an operation now and then does not flap.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);

/// The unfinished disk operations of a node.
#[derive(Default)]
pub struct DiskWaits {
    current: AtomicUsize,
    unfinished: [AtomicUsize; 2],
    samples: Mutex<Samples>,
}

#[derive(Default)]
struct Samples {
    swapped: Option<Instant>,
    slow: Option<Instant>,
    stalled: Option<Instant>,
}

/// Counts an operation as unfinished until it is dropped.
pub struct Wait<'w>(&'w AtomicUsize);

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl DiskWaits {
    pub fn begin(&self) -> Wait<'_> {
        let counter = &self.unfinished[self.current.load(Relaxed)];
        counter.fetch_add(1, Relaxed);
        Wait(counter)
    }

    pub(super) fn during<T>(&self, operation: impl FnOnce() -> T) -> T {
        let _wait = self.begin();
        operation()
    }

    /// Takes a sample, and returns the least age of the oldest unfinished operation.
    fn oldest(&self, samples: &mut Samples, now: Instant) -> Duration {
        let other = 1 - self.current.load(Relaxed);
        if self.unfinished[other].load(Relaxed) == 0 {
            self.current.store(other, Relaxed);
            samples.swapped = Some(now);
        }
        now - samples.swapped.unwrap_or(now)
    }

    /// Returns whether a slow operation is still unfinished.
    pub fn is_overdue(&self) -> bool {
        self.oldest(&mut self.samples.lock(), Instant::now()) >= SLOW_AFTER
    }

    /// A stall shows late by at most the time between two calls.
    pub fn speed(&self) -> DiskSpeed {
        let (mut samples, now) = (self.samples.lock(), Instant::now());
        match self.oldest(&mut samples, now) {
            age if age >= STALLED_AFTER => samples.stalled = Some(now),
            age if age >= SLOW_AFTER => samples.slow = Some(now),
            _ => {}
        }
        let is_recent = |seen: Option<Instant>| seen.is_some_and(|seen| now - seen < REMEMBERED_FOR);
        match (is_recent(samples.stalled), is_recent(samples.slow)) {
            (true, _) => DiskSpeed::Stalled,
            (false, true) => DiskSpeed::Slow,
            (false, false) => DiskSpeed::Normal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples once a second, while overlapping operations of a second each keep the disk busy.
    async fn after(seconds: u64, waits: &DiskWaits) -> DiskSpeed {
        let mut busy = waits.begin();
        for _ in 0..seconds {
            waits.speed();
            tokio::time::advance(Duration::from_secs(1)).await;
            drop(std::mem::replace(&mut busy, waits.begin()));
        }
        waits.speed()
    }

    #[tokio::test(start_paused = true)]
    async fn one_hung_operation_among_many_quick_ones_is_a_stall() {
        let waits = DiskWaits::default();
        assert_eq!(after(60, &waits).await, DiskSpeed::Normal);
        let hung = waits.begin();
        assert_eq!(after(3, &waits).await, DiskSpeed::Slow);
        assert_eq!(after(2, &waits).await, DiskSpeed::Stalled);
        assert!(waits.is_overdue());
        drop(hung);
        assert!(!waits.is_overdue());
        assert_eq!(after(9, &waits).await, DiskSpeed::Stalled);
        assert_eq!(after(1, &waits).await, DiskSpeed::Normal);
    }
}
