//! Keeps the entries of a shard's log that a backup has not copied yet, or that a waiting replica needs, up to a limit.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a backup's log request, or a report of a waiting replica, keeps the log from being purged.
const LEASE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, Default)]
pub struct LogHoldOptions {
    /// Maximum bytes of one shard's log that are held back from purging.
    pub bytes_max: u64,
    /// True if the cluster has a continuous backup. The entire log is then held until the backup's position is known.
    pub is_continuous: bool,
}

#[derive(Default)]
pub struct LogHold(Mutex<State>);

#[derive(Default)]
struct State {
    /// The last entry in the continuous backup.
    copied: u64,
    /// The last entry that a running backup has copied, and when the backup reported it.
    lease: Option<(u64, Instant)>,
    /// The index just before the failed entry at which another replica waits, and when that was last reported.
    waiting: Option<(u64, Instant)>,
    measured: Option<Measured>,
}

/// A measurement of the log's size after index `after`, taken when `ShardLog::appended_bytes` was `appended`.
#[derive(Debug, Clone, Copy)]
struct Measured {
    after: u64,
    bytes: u64,
    appended: u64,
}

impl LogHold {
    pub fn note_copied(&self, index: u64) {
        let mut state = self.0.lock();
        state.copied = state.copied.max(index);
    }

    /// Holds the entire log again, for a backup in another storage.
    pub fn forget_copies(&self) {
        self.0.lock().copied = 0;
    }

    /// Keeps the entries after `index` from being purged for the next `LEASE`.
    pub fn lease(&self, index: u64) {
        self.0.lock().lease = Some((index, Instant::now()));
    }

    /// Holds the log for the next `LEASE`, because another replica waits at the failed entry `index`. A waiting replica
    /// cannot install a snapshot, so it counts towards the quorum only while it can get log entries.
    pub fn note_waiting(&self, index: u64) {
        self.0.lock().waiting = Some((index.saturating_sub(1), Instant::now()));
    }

    /// Returns the index after which a backup or a waiting replica still needs the log.
    pub(super) fn wanted_after(&self, options: LogHoldOptions) -> Option<u64> {
        let state = self.0.lock();
        let leased = [state.lease, state.waiting].into_iter().flatten().filter(|(_, at)| at.elapsed() < LEASE);
        leased.map(|(index, _)| index).chain(options.is_continuous.then_some(state.copied)).min()
    }

    /// Returns the size of the log after an entry, if it was measured. `appended` is `ShardLog::appended_bytes`.
    pub(super) fn bytes_after(&self, index: u64, appended: u64) -> Option<u64> {
        let measured = self.0.lock().measured.filter(|measured| measured.after == index)?;
        Some(measured.bytes + appended.saturating_sub(measured.appended))
    }

    pub(super) fn note_size(&self, after: u64, bytes: u64, appended: u64) {
        self.0.lock().measured = Some(Measured { after, bytes, appended });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_copy_does_not_release_what_a_waiting_replica_needs() {
        let (hold, options) = (LogHold::default(), LogHoldOptions::default());
        hold.note_waiting(12);
        tokio::time::advance(LEASE / 2).await;
        hold.lease(600);
        assert_eq!(hold.wanted_after(options), Some(11));
        tokio::time::advance(LEASE / 2).await;
        assert_eq!(hold.wanted_after(options), Some(600));
    }
}
