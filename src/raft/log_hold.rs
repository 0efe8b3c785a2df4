//! Keeps the entries of a shard's log that a backup has not copied yet, or that a waiting replica needs, up to a limit.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Time for which a single copy keeps the log after its latest request.
const LEASE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, Default)]
pub struct LogHoldOptions {
    /// Most log of one shard that is kept.
    pub bytes_max: u64,
    /// The cluster has a continuous backup. Until it is known how far that has come, the whole log is kept.
    pub is_continuous: bool,
}

#[derive(Default)]
pub struct LogHold(Mutex<State>);

#[derive(Default)]
struct State {
    /// The last entry in the continuous backup.
    copied: u64,
    /// The last entry that some copy has, and when it said so.
    lease: Option<(u64, Instant)>,
    /// The entry before the one at which another replica waits, and when it was seen there.
    waiting: Option<(u64, Instant)>,
    measured: Option<Measured>,
}

/// The size of the log after an entry, at the time when `appended` bytes had been appended.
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

    /// Keeps the entries after `index` for a while.
    pub fn lease(&self, index: u64) {
        self.0.lock().lease = Some((index, Instant::now()));
    }

    /// Keeps the log for a while, because a replica waits at this failed entry. It cannot install a snapshot meanwhile, so it counts for
    /// the quorum only as long as it can get the entries.
    pub fn note_waiting(&self, index: u64) {
        self.0.lock().waiting = Some((index.saturating_sub(1), Instant::now()));
    }

    /// Returns the entry after which the log is wanted.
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
