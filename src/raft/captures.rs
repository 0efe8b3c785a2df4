//! Captures a read view of a replica's rows right after a chosen log entry, so that replicas can be compared at the
//! same index while they keep applying entries.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::ReadView;

/// Maximum number of log indexes with a pending capture request.
const WANTED_MAX: usize = 16;
const NONE: u64 = u64::MAX;

pub struct Captures {
    wanted: Mutex<BTreeMap<u64, Vec<oneshot::Sender<ReadView>>>>,
    /// The lowest log index with a pending capture request, or [`NONE`].
    next: AtomicU64,
}

impl Default for Captures {
    fn default() -> Self {
        Self { wanted: Mutex::default(), next: AtomicU64::new(NONE) }
    }
}

impl Captures {
    /// Requests a read view right after entry `index`. The receiver fails if the replica passes that entry without a
    /// capture, or if too many requests are pending.
    pub fn request(&self, index: u64) -> oneshot::Receiver<ReadView> {
        let (sender, view) = oneshot::channel();
        let mut wanted = self.wanted.lock();
        if wanted.len() < WANTED_MAX || wanted.contains_key(&index) {
            wanted.entry(index).or_default().push(sender);
        }
        self.note_next(&wanted);
        view
    }

    /// Returns true if a capture is requested at this index, so that the apply batch must end there.
    pub fn is_wanted(&self, index: u64) -> bool {
        self.next.load(Ordering::Relaxed) == index
    }

    /// Sends the read views requested at `applied`, the last applied entry, and drops requests for earlier entries.
    pub fn applied(&self, applied: u64, view: impl Fn() -> ReadView) {
        if self.next.load(Ordering::Relaxed) > applied {
            return;
        }
        let mut wanted = self.wanted.lock();
        let later = wanted.split_off(&(applied + 1));
        let reached = std::mem::replace(&mut *wanted, later);
        for sender in reached.into_iter().filter(|(index, _)| *index == applied).flat_map(|(_, senders)| senders) {
            // Sending fails only if the requester has stopped waiting.
            sender.send(view()).ok();
        }
        self.note_next(&wanted);
    }

    fn note_next(&self, wanted: &BTreeMap<u64, Vec<oneshot::Sender<ReadView>>>) {
        self.next.store(wanted.first_key_value().map_or(NONE, |(index, _)| *index), Ordering::Relaxed);
    }
}
