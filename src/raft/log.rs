//! Implements openraft's log storage traits on top of `storage::ShardLog`.
//!
//! `append` only queues entries for the syncer thread: they are readable at once, and openraft's callback runs after
//! the fsync. A slow disk therefore does not block openraft's core task, which also sends heartbeats, unless the queue
//! is full. `save_vote` does wait for its fsync, because a node that forgot its vote could vote twice in one term.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, stream};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use tokio::sync::{oneshot, watch};

use super::codec;
use super::truncation::Truncation;
use super::types::{RaftEntry, RaftLogId, RaftVote, TypeConfig};
use crate::storage::{Done, LogEntry, ShardLog, StoreError, blocking};

/// Maximum bytes of entries that are read at once for applying.
const APPLY_PAGE_BYTES: usize = 4 << 20;
/// Maximum size of a proposal that waits in memory for its turn to be applied.
const WAITING_BYTES_MAX: usize = 16 << 10;

#[derive(Clone)]
pub struct Log {
    log: Arc<ShardLog>,
    /// Maximum bytes of entries in one message to a follower.
    append_bytes_max: usize,
    appended: watch::Sender<u64>,
    tells_committed: bool,
    truncation: Option<Truncation>,
}

impl Log {
    pub fn new(log: Arc<ShardLog>, append_bytes_max: usize) -> Self {
        Self { log, append_bytes_max, appended: watch::Sender::new(0), tells_committed: true, truncation: None }
    }

    pub(super) fn with_truncation(self, truncation: Truncation) -> Self {
        Self { truncation: Some(truncation), ..self }
    }

    /// Hides the stored commit index from openraft, which then applies nothing until it learns the index from a leader.
    pub fn without_committed(self) -> Self {
        Self { tells_committed: false, ..self }
    }

    /// Returns a receiver of the last appended entry's index.
    pub fn appended(&self) -> watch::Receiver<u64> {
        self.appended.subscribe()
    }

    /// Puts back the proposal that `entries_stream` has left out of a committed entry, if any.
    pub async fn complete(&self, entry: &mut RaftEntry) -> io::Result<()> {
        if matches!(&entry.payload, EntryPayload::Normal(command) if command.proposal.is_empty()) {
            let id = entry.log_id;
            let found = self.read(id.index, id.index + 1, 1).await?.pop().filter(|found| found.log_id == id);
            *entry = found.ok_or_else(|| io::Error::other(format!("the log lacks the committed entry {id}")))?;
        }
        Ok(())
    }

    /// Reads entries without blocking the runtime: the newest are in memory, older ones are read on a blocking thread.
    async fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<RaftEntry>> {
        let found = if self.log.is_in_memory(from) {
            self.log.read(from, to, bytes_max)?
        } else {
            let (log, _wait) = (self.log.clone(), self.log.waits().begin());
            blocking::spawn(move || log.read(from, to, bytes_max))
                .await
                .map_err(|error| io::Error::other(format!("reading the log: {error}")))??
        };
        decode(found)
    }
}

fn decode(entries: Vec<LogEntry>) -> io::Result<Vec<RaftEntry>> {
    Ok(entries.into_iter().map(codec::entry_from_store).collect::<Result<_, StoreError>>()?)
}

fn without_large_proposal(mut entry: RaftEntry) -> RaftEntry {
    if let EntryPayload::Normal(command) = &mut entry.payload
        && command.proposal.len() > WAITING_BYTES_MAX
    {
        command.proposal = Bytes::new();
    }
    entry
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(from) => from.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(to) => to.saturating_add(1),
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<TypeConfig> for Log {
    /// Reads entries to apply, page by page. openraft keeps a thousand or more of them in memory, whatever their size, so large
    /// proposals are left out until [`Log::complete`].
    async fn entries_stream<R>(&mut self, range: R) -> impl Stream<Item = io::Result<RaftEntry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = bounds(&range);
        let pages = stream::unfold(Some((self.clone(), from)), move |state| async move {
            let (log, from) = state?;
            if from >= to {
                return None;
            }
            match log.read(from, to, APPLY_PAGE_BYTES).await {
                Ok(page) => {
                    let next = page.last().map(|entry| entry.log_id.index + 1)?;
                    Some((page.into_iter().map(without_large_proposal).map(Ok).collect::<Vec<_>>(), Some((log, next))))
                }
                Err(error) => Some((vec![Err(error)], None)),
            }
        });
        Box::pin(futures::StreamExt::flat_map(pages, stream::iter))
    }

    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<RaftEntry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = bounds(&range);
        self.read(from, to, usize::MAX).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.log.vote().map(codec::vote_from_store))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<RaftEntry>> {
        self.read(start, end, self.append_bytes_max).await
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let (purged, last) = self.log.bounds();
        Ok(LogState {
            last_purged_log_id: purged.map(codec::log_id_from_store),
            last_log_id: last.map(codec::log_id_from_store),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        let (done, durable) = signal();
        self.log.save_vote(codec::vote_to_store(vote), done)?;
        wait(durable).await
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> io::Result<()> {
        Ok(self.log.save_committed(committed.as_ref().map(codec::log_id_to_store))?)
    }

    async fn read_committed(&mut self) -> io::Result<Option<RaftLogId>> {
        Ok(self.log.committed().filter(|_| self.tells_committed).map(codec::log_id_from_store))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().map(codec::entry_to_store).collect();
        let last = entries.last().map(|entry| entry.id.index);
        self.log.wait_for_room().await;
        self.log.append(entries, Box::new(move || callback.io_completed(Ok(()))))?;
        if let Some(last) = last {
            self.appended.send_replace(last);
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> io::Result<()> {
        if let Some(truncation) = &self.truncation {
            let from = last.map_or(0, |last| last.index + 1);
            // Before a snapshot, openraft truncates all that it does not know to be committed.
            if self.tells_committed {
                truncation.spare_committed(from);
            }
            truncation.keep_from(from).await?;
        }
        Ok(self.log.truncate_after(last.as_ref().map(codec::log_id_to_store))?)
    }

    /// Returns before the purge is on disk, because waiting would delay a leader's heartbeats. That is safe: the WAL
    /// keeps the order of writes, and a purge that is lost in a crash only leaves more log than needed.
    async fn purge(&mut self, id: RaftLogId) -> io::Result<()> {
        Ok(self.log.purge(codec::log_id_to_store(&id), Box::new(|| {}))?)
    }
}

pub(super) fn signal() -> (Done, oneshot::Receiver<()>) {
    let (sender, receiver) = oneshot::channel();
    let done: Done = Box::new(move || {
        // Fails only while the group is being stopped.
        sender.send(()).ok();
    });
    (done, receiver)
}

pub(super) async fn wait(durable: oneshot::Receiver<()>) -> io::Result<()> {
    Ok(durable.await.map_err(|_| StoreError::Stopped)?)
}
