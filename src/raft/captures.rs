//! Snapshots of a replica's rows right after a chosen log entry. So replicas can be compared while they apply more entries.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::ReadView;

/// Maximum number of entries at which snapshots are wanted.
const WANTED_MAX: usize = 16;
const NONE: u64 = u64::MAX;

pub struct Captures {
    wanted: Mutex<BTreeMap<u64, Vec<oneshot::Sender<ReadView>>>>,
    /// The first wanted index, or [`NONE`].
    next: AtomicU64,
}

impl Default for Captures {
    fn default() -> Self {
        Self { wanted: Mutex::default(), next: AtomicU64::new(NONE) }
    }
}

impl Captures {
    /// Asks for a snapshot right after the entry `index`. The receiver fails once a later entry is applied without one.
    pub fn request(&self, index: u64) -> oneshot::Receiver<ReadView> {
        let (sender, snapshot) = oneshot::channel();
        let mut wanted = self.wanted.lock();
        if wanted.len() < WANTED_MAX || wanted.contains_key(&index) {
            wanted.entry(index).or_default().push(sender);
        }
        self.note_next(&wanted);
        snapshot
    }

    /// Returns true if a batch must end with this entry.
    pub fn is_wanted(&self, index: u64) -> bool {
        self.next.load(Ordering::Relaxed) == index
    }

    /// Sends the snapshots that were wanted at `applied`, the last applied entry.
    pub fn applied(&self, applied: u64, snapshot: impl Fn() -> ReadView) {
        if self.next.load(Ordering::Relaxed) > applied {
            return;
        }
        let mut wanted = self.wanted.lock();
        let later = wanted.split_off(&(applied + 1));
        let reached = std::mem::replace(&mut *wanted, later);
        for sender in reached.into_iter().filter(|(index, _)| *index == applied).flat_map(|(_, senders)| senders) {
            // Fails if nobody waits any more.
            sender.send(snapshot()).ok();
        }
        self.note_next(&wanted);
    }

    fn note_next(&self, wanted: &BTreeMap<u64, Vec<oneshot::Sender<ReadView>>>) {
        self.next.store(wanted.first_key_value().map_or(NONE, |(index, _)| *index), Ordering::Relaxed);
    }
}
