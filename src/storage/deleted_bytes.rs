//! Estimates how much deleted data the files of a state store still hold.

use std::sync::atomic::{AtomicU64, Ordering};

use rocksdb::DB;
use statemachine::tables::Table;

/// Sampling rate for the estimate: the size of one in this many deleted rows is looked up.
const SAMPLE: u32 = 4;

/// Estimated bytes deleted from a state store, minus the bytes written since. Writes are subtracted because they
/// trigger compactions, which free the space anyway.
#[derive(Default)]
pub(super) struct DeletedBytes(AtomicU64);

impl DeletedBytes {
    /// Updates the estimate for a batch; must run before the batch is written. Only rows of tables that hold payloads
    /// are worth a size lookup.
    pub(super) fn count<'k>(&self, db: &DB, deleted: impl Iterator<Item = &'k [u8]>, written: usize) {
        let large = [Table::History as u8, Table::Standalone as u8];
        let sample = deleted
            .filter(|key| key.get(2).is_some_and(|table| large.contains(table)) && rand::random_ratio(1, SAMPLE));
        let bytes: usize = sample.filter_map(|key| Some(db.get_pinned(key).ok()??.len())).sum();
        let change = |before: u64| Some((before + bytes as u64 * u64::from(SAMPLE)).saturating_sub(written as u64));
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, change).ok();
    }

    pub(super) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn clear(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}
