//! Simulated disks. They survive a crash of their node, except for data that the crash loses.

use std::collections::BTreeMap;
use std::path::{Component, Path};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::state::StateFiles;
use super::{LogEntry, LogId, ShardLog, Vote};
use crate::record;

static DISKS: Mutex<BTreeMap<u64, Arc<Disk>>> = Mutex::new(BTreeMap::new());

/// One change of a shard's log.
#[derive(Debug, Clone)]
pub enum Write {
    Append(Vec<LogEntry>),
    Replace(LogEntry),
    Vote(Vote),
    Committed(Option<LogId>),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Removes the entries up to and including this log id.
    Purge(LogId),
}

/// A shard's log on a disk.
#[derive(Debug, Clone, Default)]
pub struct LogRows {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    pub entries: BTreeMap<u64, LogEntry>,
}

impl LogRows {
    pub fn take(&mut self, write: &Write) {
        match write {
            Write::Append(entries) => self.entries.extend(entries.iter().map(|entry| (entry.id.index, entry.clone()))),
            Write::Replace(entry) => drop(self.entries.entry(entry.id.index).and_modify(|old| *old = entry.clone())),
            Write::Vote(vote) => self.vote = Some(*vote),
            Write::Committed(id) => self.committed = *id,
            Write::Truncate(from) => drop(self.entries.split_off(from)),
            Write::Purge(id) => {
                self.purged = Some(*id);
                self.entries = self.entries.split_off(&(id.index + 1));
            }
        }
    }

    /// Returns the last entry or, if the log is empty, the last purged one.
    pub fn last(&self) -> Option<LogId> {
        self.entries.last_key_value().map(|(_, entry)| entry.id).or(self.purged)
    }
}

/// Kind of a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// Only the process ends: the operating system still writes all data that it has received.
    Kill,
    /// The machine ends: any prefix of the unsynced writes survives.
    PowerCut,
}

pub struct Disk {
    pub node: u64,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// The synced logs.
    logs: BTreeMap<u32, LogRows>,
    /// Writes of all shards that are not synced yet, in order.
    unsynced: Vec<(u32, Write)>,
    states: BTreeMap<u32, Arc<Mutex<StateFiles>>>,
    /// Each shard's log watermark: how far its log is synced and applied.
    notes: BTreeMap<u32, Option<u64>>,
    /// The open logs.
    open: BTreeMap<u32, Arc<ShardLog>>,
    /// Time before which no sync ends.
    stalled_until: Duration,
    /// Longest usual duration of a sync, in milliseconds.
    slowness: u64,
}

pub fn of_node(node: u64) -> Arc<Disk> {
    let mut disks = DISKS.lock();
    disks.entry(node).or_insert_with(|| Arc::new(Disk { node, inner: Mutex::default() })).clone()
}

/// Returns the disk that a path is on. The first directory is named after the node.
pub fn of(path: &Path) -> Arc<Disk> {
    let number = |part: Component<'_>| part.as_os_str().to_str()?.parse().ok();
    of_node(path.components().find_map(number).unwrap_or(0))
}

impl Disk {
    pub fn log(&self, shard: u32) -> LogRows {
        self.lock().logs.get(&shard).cloned().unwrap_or_default()
    }

    pub fn state(&self, shard: u32) -> Arc<Mutex<StateFiles>> {
        self.lock().states.entry(shard).or_default().clone()
    }

    /// Returns the last synced entry.
    pub fn synced(&self, shard: u32) -> Option<u64> {
        self.lock().logs.get(&shard).and_then(|rows| rows.last()).map(|id| id.index)
    }

    pub fn noted(&self, shard: u32) -> Option<u64> {
        self.lock().notes.get(&shard).copied().flatten()
    }

    pub fn note(&self, shard: u32, index: Option<u64>) {
        self.lock().notes.insert(shard, index);
    }

    pub fn opened(&self, shard: u32, log: Arc<ShardLog>) {
        self.lock().open.insert(shard, log);
    }

    pub fn open_log(&self, shard: u32) -> Option<Arc<ShardLog>> {
        self.lock().open.get(&shard).cloned()
    }

    pub fn write(&self, writes: impl IntoIterator<Item = (u32, Write)>) {
        self.lock().unsynced.extend(writes);
    }

    pub fn sync(&self) {
        let mut inner = self.lock();
        let count = inner.unsynced.len();
        inner.keep(count);
    }

    /// Returns the duration of the next sync.
    pub fn sync_time(&self) -> Duration {
        let (slowness, stalled_until) = {
            let inner = self.lock();
            (inner.slowness, inner.stalled_until)
        };
        record::with(|record| {
            let usual = record.random.below(slowness + 1);
            let hiccup = if record.random.percent(2) { record.random.below(120) } else { 0 };
            Duration::from_millis(usual + hiccup) + stalled_until.saturating_sub(record.now)
        })
    }

    pub fn set_slowness(&self, millis: u64) {
        self.lock().slowness = millis;
    }

    pub fn stall(&self, until: Duration) {
        self.lock().stalled_until = until;
    }

    /// Loses data as in a crash. Returns the number of lost writes.
    pub fn crash(&self, how: Crash) -> usize {
        let mut inner = self.lock();
        inner.open.clear();
        let unsynced = inner.unsynced.len();
        let kept = match how {
            Crash::Kill => unsynced,
            Crash::PowerCut => record::with(|record| record.random.index(unsynced + 1)),
        };
        inner.keep(kept);
        inner.unsynced.clear();
        for state in inner.states.values() {
            state.lock().crash();
        }
        unsynced - kept
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Inner {
    /// Syncs the first `count` writes.
    fn keep(&mut self, count: usize) {
        for (shard, write) in self.unsynced.drain(..count) {
            self.logs.entry(shard).or_default().take(&write);
        }
    }
}
