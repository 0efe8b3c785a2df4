//! A cache of the rows that the apply thread wrote recently. The thread soon reads most of them again, and the cache is
//! faster than RocksDB. Only point lookups use the cache; scans go to the store.

use std::cell::RefCell;
use std::collections::HashMap;

use statemachine::kv::Visit;
use statemachine::tables::Table;
use statemachine::{Fault, Kv};

use crate::storage::ReadView;

/// Maximum size of each of the cache's two generations.
const BYTES_MAX: usize = 2 << 20;
/// The tables whose rows are usually read again soon after a write.
const READ_AFTER_WRITE: [Table; 8] = [
    Table::Current,
    Table::Run,
    Table::Activity,
    Table::ActivityId,
    Table::Visible,
    Table::ShardTime,
    Table::HolderCount,
    Table::Counts,
];
/// The tables that most entries read and few write. Their rows are cached after a read too.
const READ_OFTEN: [Table; 5] = [Table::Counts, Table::Overrides, Table::Fence, Table::Quarantine, Table::QueueVersions];

fn is_in(tables: &[Table], key: &[u8]) -> bool {
    key.get(2).is_some_and(|table| tables.iter().any(|known| *known as u8 == *table))
}

/// Values by key; `None` for a deleted row.
type Rows = HashMap<Vec<u8>, Option<Vec<u8>>>;

/// Two generations of rows. When the newer one is full, it replaces the older one.
#[derive(Default)]
pub(super) struct RecentRows {
    newer: Rows,
    older: Rows,
    /// Size of the newer generation.
    bytes: usize,
}

impl RecentRows {
    /// Caches rows as the store has them now. Of two with one key, the later counts.
    pub(super) fn keep(&mut self, rows: impl IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>) {
        for (key, value) in rows {
            if !is_in(&READ_AFTER_WRITE, &key) && !is_in(&READ_OFTEN, &key) {
                continue;
            }
            let size = key.len() + value.as_ref().map_or(0, Vec::len);
            if self.bytes + size > BYTES_MAX {
                self.older = std::mem::take(&mut self.newer);
                self.bytes = 0;
            }
            self.bytes += size;
            self.newer.insert(key, value);
        }
    }

    /// Empties the cache. Needed after a snapshot has replaced the store's rows.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    fn get(&self, key: &[u8]) -> Option<&Option<Vec<u8>>> {
        self.newer.get(key).or_else(|| self.older.get(key))
    }
}

/// A read view of the store, with the cache of recently written rows in front of it.
pub(super) struct CurrentRows<'r> {
    pub(super) recent: &'r RecentRows,
    pub(super) stored: &'r ReadView,
    /// The rows that were read from the store and should be cached.
    pub(super) missed: RefCell<Rows>,
}

impl Kv for CurrentRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        match self.recent.get(key) {
            Some(value) => Ok(value.clone()),
            None if is_in(&READ_OFTEN, key) => {
                let value = self.stored.get(key)?;
                self.missed.borrow_mut().insert(key.into(), value.clone());
                Ok(value)
            }
            None => self.stored.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fault> {
        self.stored.scan(from, to, visit)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fault> {
        self.stored.scan_back(from, to, visit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(run: u32, size: usize) -> (Vec<u8>, Option<Vec<u8>>) {
        let key = [&[0, 0, Table::Run as u8], run.to_be_bytes().as_slice()].concat();
        (key, Some(vec![run as u8; size]))
    }

    #[test]
    fn the_newest_value_counts_and_the_size_is_bounded() {
        let mut rows = RecentRows::default();
        let (key, first) = row(7, 10);
        rows.keep([(key.clone(), first.clone())]);
        assert_eq!(rows.get(&key), Some(&first));
        for run in 100..100 + (BYTES_MAX / 1000) as u32 {
            rows.keep([row(run, 1000)]);
        }
        assert_eq!(rows.get(&key), Some(&first), "it is in the older generation");
        rows.keep([(key.clone(), None)]);
        assert_eq!(rows.get(&key), Some(&None));
        for run in 0..10_000 {
            rows.keep([row(10_000 + run, 1000)]);
        }
        assert_eq!(rows.get(&key), None);
        let size: usize = [&rows.newer, &rows.older].into_iter().flatten().map(|(key, _)| key.len() + 1000).sum();
        assert!(size <= 2 * BYTES_MAX, "{size}");
        rows.keep([([0, 0, Table::History as u8, 1].to_vec(), Some(vec![1]))]);
        assert_eq!(rows.get(&[0, 0, Table::History as u8, 1]), None);
    }
}
