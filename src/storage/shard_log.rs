//! One shard's Raft log and vote, within the node's shared log store.
//!
//! Writes are asynchronous. An append, truncation or purge updates the in-memory state, which reads see at once, and
//! queues a job for the syncer thread under the same lock, so that the disk sees changes in the same order. A `Done`
//! callback runs when its write is durable.
//!
//! The newest entries, including all that are not written yet, are served from memory (`Tail`). Older entries are read
//! from RocksDB without the lock, so a truncation or purge may overtake a read. The read detects this and starts over,
//! and thus never mixes entries with those that replaced them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use rocksdb::{DB, IteratorMode, ReadOptions};

use super::database::Database;
use super::log_rows::{self, ENTRIES, Field, META, Payload, family};
use super::syncer::{Done, Job, Queue};
use super::tail::Tail;
use super::{LogEntry, LogId, StoreError, Vote, failpoint, payload_files};

/// To estimate a log's size, up to `SAMPLE_RUNS` runs of consecutive entries are read, each limited to `SAMPLE_RUN`
/// entries and `SAMPLE_RUN_BYTES`.
const SAMPLE_RUNS: u64 = 16;
const SAMPLE_RUN: u64 = 32;
const SAMPLE_RUN_BYTES: usize = 1 << 20;

/// Handle of one shard's log.
pub struct ShardLog {
    shard: u32,
    db: Arc<Database>,
    queue: Arc<Queue>,
    tail_bytes_max: Arc<AtomicUsize>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    tombstone: Option<LogId>,
    /// Index of the first entry, if nothing was purged before it: a log may begin at any index.
    begins_at: u64,
    /// The last entry or, if the log is empty, the last purged one.
    last: Option<LogId>,
    tail: Tail,
    /// Incremented by each truncation, and by a purge that empties the log. A write queued in an earlier epoch must not
    /// mark the entries that replaced it as written.
    epoch: u64,
    /// Bytes appended since the log was opened.
    appended_bytes: u64,
    appended_entries: u64,
}

impl State {
    /// Returns the index of the first entry that the log has or will have.
    fn first_index(&self) -> u64 {
        self.purged.map_or(0, |id| id.index + 1).max(self.begins_at)
    }

    fn next_index(&self) -> u64 {
        self.last.map_or(0, |id| id.index + 1)
    }
}

impl ShardLog {
    pub(super) fn open(
        shard: u32,
        db: Arc<Database>,
        queue: Arc<Queue>,
        tail_bytes_max: Arc<AtomicUsize>,
    ) -> Result<Arc<Self>, StoreError> {
        let meta = |field| {
            db.get_cf(family(&db, META)?, log_rows::meta_key(shard, field))
                .map_err(|error| StoreError::io("reading the log", error))
        };
        let mut state = State {
            vote: meta(Field::Vote)?.map(|value| log_rows::decode_vote(&value)).transpose()?,
            committed: meta(Field::Committed)?.map(|value| log_rows::decode_log_id(&value)).transpose()?,
            purged: meta(Field::Purged)?.map(|value| log_rows::decode_log_id(&value)).transpose()?,
            tombstone: meta(Field::Tombstone)?.map(|value| log_rows::decode_log_id(&value)).transpose()?,
            ..State::default()
        };
        let from = state.first_index();
        state.begins_at = end_entry(&db, shard, from, IteratorMode::Start)?.map_or(0, |first| first.index);
        state.last = end_entry(&db, shard, from, IteratorMode::End)?.or(state.purged);
        Ok(Arc::new(Self { shard, db, queue, tail_bytes_max, state: Mutex::new(state) }))
    }

    pub fn shard(&self) -> u32 {
        self.shard
    }

    /// Returns the last purged entry, and the last entry. If the log is empty, both are the last purged one.
    pub fn bounds(&self) -> (Option<LogId>, Option<LogId>) {
        let state = self.state.lock();
        (state.purged, state.last)
    }

    /// Returns true if the log contains the entry or has purged it.
    pub fn contains(&self, id: LogId) -> Result<bool, StoreError> {
        if self.bounds().0.is_some_and(|purged| purged.index >= id.index) {
            return Ok(true);
        }
        Ok(self.read(id.index, id.index + 1, 1)?.first().is_some_and(|entry| entry.id == id))
    }

    /// Returns the last entry that is known to be synced; `None` until something is appended.
    pub fn synced(&self) -> Option<u64> {
        self.state.lock().tail.last_written()
    }

    pub fn vote(&self) -> Option<Vote> {
        self.state.lock().vote
    }

    pub fn committed(&self) -> Option<LogId> {
        self.state.lock().committed
    }

    /// Returns the bytes appended since the log was opened.
    pub fn appended_bytes(&self) -> u64 {
        self.state.lock().appended_bytes
    }

    /// Estimates the size of the entries from index `from` on, by a sample of them.
    pub fn estimate_bytes(&self, from: u64) -> Result<u64, StoreError> {
        let range = {
            let state = self.state.lock();
            from.max(state.first_index())..state.next_index()
        };
        let count = range.end.saturating_sub(range.start);
        let (parts, mut total) = (count.min(SAMPLE_RUNS), 0);
        // Extrapolate each part of the log separately: samples of large entries have fewer entries, and would be
        // underweighted in one overall mean.
        for part in 0..parts {
            let (start, end) = (range.start + count * part / parts, range.start + count * (part + 1) / parts);
            let sample = self.read(start, end.min(start + SAMPLE_RUN), SAMPLE_RUN_BYTES)?;
            let bytes = sample.iter().map(LogEntry::size).sum::<usize>() as u64;
            total += bytes.saturating_mul(end - start) / sample.len().max(1) as u64;
        }
        Ok(total)
    }

    /// Returns the mean size of the entries appended since the log was opened.
    pub fn mean_entry_bytes(&self) -> u64 {
        let state = self.state.lock();
        state.appended_bytes.checked_div(state.appended_entries).unwrap_or(0)
    }

    /// Saves the vote. `done` runs once it is durable.
    pub fn save_vote(&self, vote: Vote, done: Done) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        state.vote = Some(vote);
        self.queue.push(Job::Vote { shard: self.shard, vote, done })
    }

    /// Saves the last committed entry. It becomes durable with the next write of any shard, or soon after.
    pub fn save_committed(&self, id: Option<LogId>) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        state.committed = id;
        self.queue.push(Job::Committed { shard: self.shard, id })
    }

    /// Causes a sync that changes nothing, so that a stalled disk shows on an idle node too.
    pub fn probe_disk(&self) -> Result<(), StoreError> {
        let state = self.state.lock();
        self.queue.push(Job::Committed { shard: self.shard, id: state.committed })
    }

    pub fn waits(&self) -> &super::DiskWaits {
        &self.queue.waits
    }

    /// Waits while too many bytes are queued for the disk.
    pub async fn wait_for_room(&self) {
        self.queue.wait_for_room().await;
    }

    /// Appends entries. They can be read once this returns; `done` runs once they are durable.
    pub fn append(self: &Arc<Self>, entries: Vec<LogEntry>, done: Done) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        for entry in &entries {
            let next = state.next_index();
            if state.last.is_some() && entry.id.index != next {
                return Err(StoreError::corrupt(
                    "log",
                    format!("cannot append entry {} after {:?}", entry.id.index, state.last),
                ));
            }
            if state.last.is_none() {
                state.begins_at = entry.id.index;
            }
            state.appended_bytes += entry.size() as u64;
            state.appended_entries += 1;
            state.last = Some(entry.id);
            state.tail.push(entry.clone());
        }
        self.queue.push(Job::Append { log: self.clone(), epoch: state.epoch, entries, done })
    }

    /// Overwrites a committed entry, unless it is purged. `done` runs once the new version is durable; until then, a
    /// read may return either version.
    pub fn replace(&self, entry: LogEntry, done: Done) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        if !(state.first_index()..state.next_index()).contains(&entry.id.index) {
            drop(state);
            done();
            return Ok(());
        }
        state.tail.replace(&entry);
        self.queue.push(Job::Replace { shard: self.shard, entry, done })
    }

    /// Removes the entries after `last`.
    pub fn truncate_after(&self, last: Option<LogId>) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        let from = last.map_or(0, |id| id.index + 1).max(state.first_index());
        let Some(end) = state.last.filter(|end| end.index >= from) else { return Ok(()) };
        state.tail.truncate(from);
        state.epoch += 1;
        state.last = last.or(state.purged);
        self.queue.push(Job::Truncate { shard: self.shard, from, to: end.index })
    }

    /// Removes the entries up to `id`. `done` runs once that is durable.
    pub fn purge(&self, id: LogId, done: Done) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        if state.purged.is_some_and(|purged| purged.index >= id.index) {
            drop(state);
            done();
            return Ok(());
        }
        let from = state.first_index();
        state.tail.purge(id.index);
        state.purged = Some(id);
        if state.last.is_none_or(|last| last.index <= id.index) {
            state.last = Some(id);
            state.epoch += 1;
        }
        self.queue.push(Job::Purge { shard: self.shard, from, id, done })
    }

    /// Returns the furthest entry that the log had when it was erased, if it ever was.
    pub fn tombstone(&self) -> Option<LogId> {
        self.state.lock().tombstone
    }

    /// Removes all entries, and keeps only the vote and a tombstone of `at_least`. `done` runs once that is durable.
    pub fn erase(&self, at_least: LogId, done: Done) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        let tombstone = [state.tombstone, state.last].into_iter().flatten().fold(at_least, Ord::max);
        *state = State { vote: state.vote, tombstone: Some(tombstone), epoch: state.epoch + 1, ..State::default() };
        self.queue.push(Job::Erase { shard: self.shard, tombstone: Some(tombstone), done })
    }

    /// Removes even the vote and the tombstone, which is safe only if the other replicas can never call again. It is durable with
    /// the next write.
    pub fn forget(&self) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        *state = State { epoch: state.epoch + 1, ..State::default() };
        self.queue.push(Job::Erase { shard: self.shard, tombstone: None, done: Box::new(|| {}) })
    }

    pub(super) fn mark_written(&self, epoch: u64, index: u64) {
        let mut state = self.state.lock();
        if state.epoch == epoch {
            state.tail.mark_written(index, self.tail_bytes_max.load(Ordering::Relaxed));
        }
    }

    /// Returns true if reading from index `from` on needs no disk access.
    pub fn is_in_memory(&self, from: u64) -> bool {
        let state = self.state.lock();
        from >= state.next_index() || state.tail.first().is_some_and(|first| first <= from)
    }

    /// Returns the log's entries in `[from, to)`, in order, until their size reaches `bytes_max`, but at least one if there is any. The
    /// result is consistent even if the log is truncated or purged meanwhile.
    pub fn read(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<LogEntry>, StoreError> {
        failpoint::hit("log.before_read").map_err(|error| StoreError::io("reading the log", error))?;
        let mut found = Vec::new();
        let (mut bytes, mut next, mut epoch) = (0, from, None);
        loop {
            let older_end = {
                let state = self.state.lock();
                let is_cut = epoch.replace(state.epoch).is_some_and(|before| before != state.epoch);
                if is_cut || (!found.is_empty() && next < state.first_index()) {
                    // The entries found so far may have been removed or replaced: start again.
                    found.clear();
                    (bytes, next) = (0, from);
                }
                next = next.max(state.first_index());
                let end = to.min(state.next_index());
                if next >= end || (bytes >= bytes_max && !found.is_empty()) {
                    return Ok(found);
                }
                match state.tail.first() {
                    Some(first) if first <= next => {
                        state.tail.read(next, end, bytes_max, &mut bytes, &mut found);
                        return Ok(found);
                    }
                    Some(first) => end.min(first),
                    None => end,
                }
            };
            let before = next;
            self.read_older(&mut next, older_end, bytes_max, &mut bytes, &mut found)?;
            if next == before && self.is_missing(next, epoch) {
                return Err(StoreError::corrupt("log", format!("shard {} has no entry {next}", self.shard)));
            }
        }
    }

    /// Returns true if an entry that was not found should be in the database, because the log was not truncated since `epoch`.
    fn is_missing(&self, index: u64, epoch: Option<u64>) -> bool {
        let state = self.state.lock();
        let is_older = state.tail.first().is_none_or(|first| index < first);
        epoch == Some(state.epoch) && (state.first_index()..state.next_index()).contains(&index) && is_older
    }

    /// Reads `[next, end)` from the database and advances `next` past the entries found.
    fn read_older(
        &self,
        next: &mut u64,
        end: u64,
        bytes_max: usize,
        bytes: &mut usize,
        found: &mut Vec<LogEntry>,
    ) -> Result<(), StoreError> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(log_rows::entry_key(self.shard, *next));
        options.set_iterate_upper_bound(log_rows::entry_key(self.shard, end));
        options.fill_cache(false);
        for row in self.db.iterator_cf_opt(family(&self.db, ENTRIES)?, options, IteratorMode::Start) {
            let (key, value) = row.map_err(|error| StoreError::io("reading the log", error))?;
            let row = log_rows::decode_entry(&key, &value)?;
            let payload = match row.payload {
                _ if row.id.index != *next => None,
                Payload::InRow(payload) => Some(payload),
                Payload::InFile(location) => payload_files::read(self.db.path(), location)?,
            };
            // The entry was purged or truncated during this read; the caller tries again.
            let Some(payload) = payload else { return Ok(()) };
            let entry = LogEntry { id: row.id, kind: row.kind, payload };
            *bytes += entry.size();
            *next += 1;
            found.push(entry);
            if *bytes >= bytes_max {
                return Ok(());
            }
        }
        Ok(())
    }
}

/// Returns the first or the last entry at or after index `first`.
fn end_entry(db: &DB, shard: u32, first: u64, end: IteratorMode<'_>) -> Result<Option<LogId>, StoreError> {
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(log_rows::entry_key(shard, first));
    options.set_iterate_upper_bound(log_rows::entry_key(shard, u64::MAX));
    match db.iterator_cf_opt(family(db, ENTRIES)?, options, end).next() {
        Some(Ok((key, value))) => Ok(Some(log_rows::decode_entry(&key, &value)?.id)),
        Some(Err(error)) => Err(StoreError::io("reading the log", error)),
        None => Ok(None),
    }
}
