//! Lets a scan of a queue table start where the previous scan found its first row.
//!
//! RocksDB keeps a tombstone for each deleted row until a compaction, and a scan steps over them one by one. In a table
//! that is used as a queue, they pile up right where every scan begins. So each scan records the range that it found
//! empty, and the writer records the keys that it adds. The next scan skips that range, up to the lowest key added to
//! it since. This is only an optimization: scan results never depend on it.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use statemachine::tables::{self, Table};

/// Per-table memory limit for the added keys, and for the empty ranges. Past the limit, records are dropped and scans
/// skip nothing.
const BYTES_MAX: usize = 256 << 10;

/// A RocksDB sequence number. A read view sees the writes up to its own sequence number.
type Sequence = u64;

#[derive(Default)]
pub(super) struct QueueHeads(Mutex<BTreeMap<Table, Queue>>);

#[derive(Default)]
struct Queue {
    /// The keys added lately, oldest first.
    added: VecDeque<(Sequence, Vec<u8>)>,
    added_bytes: usize,
    /// Sequence number of the newest key evicted from `added`. Empty ranges seen before it cannot be trusted.
    forgotten: Sequence,
    /// Empty ranges by their first key.
    empty: BTreeMap<Vec<u8>, EmptyRange>,
    empty_bytes: usize,
}

struct EmptyRange {
    end: Vec<u8>,
    seen_at: Sequence,
}

impl QueueHeads {
    /// Records a key added by the write batch that begins at `sequence`. Must be called before the batch is written.
    pub(super) fn add(&self, key: &[u8], sequence: Sequence) {
        let Some(table) = tables::queue_of_key(key) else { return };
        let mut queues = self.0.lock();
        let queue = queues.entry(table).or_default();
        queue.added.push_back((sequence, key.to_vec()));
        queue.added_bytes += key.len();
        while queue.added_bytes > BYTES_MAX {
            let (sequence, key) = queue.added.pop_front().expect("its bytes are counted");
            queue.added_bytes -= key.len();
            queue.forgotten = sequence;
        }
    }

    /// Records that the read view with this sequence number has no row in `[from, end)`.
    pub(super) fn note_empty(&self, from: &[u8], end: &[u8], view: Sequence) {
        let Some(table) = tables::queue_of_range(from, end) else { return };
        let mut queues = self.0.lock();
        let queue = queues.entry(table).or_default();
        if queue.empty_bytes > BYTES_MAX {
            (queue.empty, queue.empty_bytes) = Default::default();
        }
        queue.empty_bytes += from.len() + end.len();
        if let Some(old) = queue.empty.insert(from.to_vec(), EmptyRange { end: end.to_vec(), seen_at: view }) {
            queue.empty_bytes -= from.len() + old.end.len();
        }
    }

    /// Returns the key to which a scan from `from` can skip, in the read view with this sequence number.
    pub(super) fn empty_until(&self, from: &[u8], view: Sequence) -> Option<Vec<u8>> {
        let table = tables::queue_of_key(from)?;
        let queues = self.0.lock();
        let queue = queues.get(&table)?;
        let range = queue.empty.get(from).filter(|range| (queue.forgotten..=view).contains(&range.seen_at))?;
        let added_since = queue.added.iter().rev().take_while(|(sequence, _)| *sequence > range.seen_at);
        let keys = added_since.map(|(_, key)| key).filter(|key| key.as_slice() >= from);
        Some(keys.fold(&range.end, Ord::min).clone())
    }
}
