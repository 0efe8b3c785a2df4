//! Copies one shard's log to a backup.
//!
//! The copier resumes after the last stored entry, once it has checked that the cluster has the same entry at that
//! index. It fetches from one replica after another until one succeeds, and stores the entries as segments. If every
//! reachable replica has purged the next entry, the copier records a gap and continues after a replica's snapshot.
//! Moments inside a gap cannot be restored.

use anyhow::{Context, bail};
use everstep_base::blocking;
use everstep_objectstore::Damaged;
use proto::everstep::backup::v1::{CopyLogRequest, LogPart};
use statemachine::split::FIRST_INDEX;
use tonic::{Code, Streaming};

use super::checks::read_segment;
use super::copies::{Copies, Round};
use super::log_segment::SegmentWriter;
use super::objects::{LogName, Missing, Progress};
use super::source::{Replica, in_time, refused};

/// An idle shard's entries change nothing and are stored only once this many have accumulated. Each backup round adds
/// one entry.
const IDLE_ENTRIES_MAX: u64 = 1000;

#[derive(Debug, thiserror::Error)]
#[error(
    "{0}: the cluster has gone back to earlier data, so this backup cannot be continued; use another storage, and keep this \
     one, which may have the only copy of the later writes"
)]
pub(super) struct WentBack(pub(super) String);

/// The end of a shard's log in a backup, with the entries that are fetched but not stored yet.
pub(super) struct LogCopy {
    pub(super) shard: usize,
    segment: SegmentWriter,
    /// False until the index at which the backup's log starts is known.
    has_begun: bool,
    /// False until the last stored entry has been compared with the cluster's log.
    is_compared: bool,
    /// True if the unwritten segment has an entry that changes the shard's rows.
    has_changes: bool,
    /// Every entry with a time up to this one has been fetched.
    until: i64,
}

/// Outcome of asking a replica for its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fetched {
    All,
    /// The replica has already purged the next entry that the backup needs.
    Purged,
}

impl LogCopy {
    /// Creates a log copier that resumes after the shard's last stored entry.
    pub(super) fn new(copies: &Copies, shard: usize) -> Self {
        let stored = &copies.known().stored;
        let objects = &stored.shards[shard];
        // The log of a child continues that of its parent.
        let after_parent = stored
            .origin_of(shard)
            .filter(|split| !stored.shards[split.parent as usize].log.is_empty())
            .map(|_| FIRST_INDEX);
        let in_log = objects.stretches().last().map(|log| log.last);
        let last =
            in_log.or(objects.complete_snapshots().next_back().map(|(snapshot, _)| snapshot.index)).or(after_parent);
        Self {
            has_begun: last.is_some(),
            is_compared: false,
            ..Self::at(shard, last.unwrap_or_default().saturating_add(1))
        }
    }

    fn at(shard: usize, first: u64) -> Self {
        Self {
            shard,
            segment: SegmentWriter::new(first),
            has_begun: true,
            is_compared: true,
            has_changes: false,
            until: 0,
        }
    }

    /// Returns how far the shard is copied, once `store` has succeeded.
    pub(super) fn progress(&self) -> Progress {
        Progress { last: self.segment.first() - 1, until: self.until, ..Progress::default() }
    }

    /// Fetches everything that was committed before the call. If no replica has the next entry, goes on after a gap.
    pub(super) async fn fetch(&mut self, copies: &Copies) -> anyhow::Result<()> {
        if !self.is_compared {
            self.compare_last_entry(copies).await?;
            self.is_compared = true;
        }
        if self.has_begun && self.fetch_up_to(copies, u64::MAX).await? == Fetched::All {
            return Ok(());
        }
        self.write_segment(copies).await?;
        let (missing, first) = (self.segment.first(), copies.source.first_entry_after_snapshot(self.shard).await?);
        if self.has_begun && missing < first {
            self.keep_idle_time(copies).await?;
            copies.record_gap(self.shard, Missing { first: missing, last: first - 1 }).await?;
        }
        *self = Self { has_changes: true, ..Self::at(self.shard, first) };
        match self.fetch_up_to(copies, u64::MAX).await? {
            Fetched::All => Ok(()),
            Fetched::Purged => bail!("its log is purged faster than it can be copied"),
        }
    }

    /// Fails if the cluster's log differs from the backup's at the last stored entry. Nodes that were rolled back to
    /// older disk images reuse log indexes, and a backup that mixed both histories could restore neither.
    async fn compare_last_entry(&self, copies: &Copies) -> anyhow::Result<()> {
        let from = self.segment.first() - 1;
        let Some(name) = self.last_segment(copies) else { return Ok(()) };
        let stored = read_segment(&copies.storage, &copies.folder(self.shard), name).await?;
        let Some(stored) = stored.and_then(|mut entries| entries.pop()) else { return Ok(()) };
        let mut failures = Vec::new();
        for mut replica in copies.source.replicas(self.shard).await? {
            let request = CopyLogRequest { shard: replica.shard, from };
            let first_part = async { next_part(in_time(replica.client.copy_log(request)).await?.get_mut()).await };
            match first_part.await {
                Ok(Some(part)) if part.entries.first().is_none_or(|entry| *entry == stored) => return Ok(()),
                Ok(Some(_)) => bail!(WentBack(format!("its log entry {from} is not the stored one"))),
                // The replica has purged that entry, so there is nothing to compare.
                Ok(None) => return Ok(()),
                Err(error) if error.is::<WentBack>() => return Err(error),
                Err(error) => failures.push(copies.source.failed(&replica, &error)),
            }
        }
        Err(Replica::all_failed(&failures))
    }

    /// Before a gap is recorded, renames the last segment to carry the time until which the shard stayed idle. Only
    /// `progress.json` has that time, and it is about to be overwritten with a position after the gap.
    async fn keep_idle_time(&self, copies: &Copies) -> anyhow::Result<()> {
        let progress = copies.known().stored.shards[self.shard].progress;
        let Some((name, progress)) = self.last_segment(copies).zip(progress) else { return Ok(()) };
        if progress.last != name.last || progress.until <= name.time {
            return Ok(());
        }
        let data = copies.storage.read(&format!("{}/{}", copies.folder(self.shard), name.path())).await;
        let Some(data) = Damaged::count_as_missing(data)? else { return Ok(()) };
        copies.write(self.shard, &LogName { time: progress.until, ..name }.path(), data).await?;
        copies.delete(self.shard, &name.path()).await
    }

    fn last_segment(&self, copies: &Copies) -> Option<LogName> {
        let last = self.segment.first() - 1;
        copies.known().stored.shards[self.shard].log.keys().rev().find(|name| name.last == last).copied()
    }

    /// Copies log entries again that the backup storage has lost. Records a gap if the nodes have purged them.
    pub(super) async fn refill(copies: &Copies, shard: usize, entries: Missing) -> anyhow::Result<()> {
        if copies.known().stored.end_of(shard).is_some() && !copies.source.has_retired(shard) {
            return copies.record_gap(shard, entries).await;
        }
        let mut log = Self::at(shard, entries.first);
        let fetched = log.fetch_up_to(copies, entries.last).await?;
        log.write_segment(copies).await?;
        match fetched {
            Fetched::All => Ok(()),
            Fetched::Purged => copies.record_gap(shard, Missing { first: log.segment.first(), ..entries }).await,
        }
    }

    /// Stores the fetched entries as a segment. Entries of an idle shard may be held back for a later round.
    pub(super) async fn store(&mut self, copies: &Copies, round: Round) -> anyhow::Result<()> {
        let snapshot = copies.known().stored.shards[self.shard].snapshots.keys().next_back().map(|name| name.index);
        // The stored log must reach every snapshot, so that an older snapshot can replace a damaged newer one.
        let is_before_snapshot = snapshot.is_some_and(|index| index >= self.segment.first());
        self.has_changes |= self.segment.next() - self.segment.first() >= IDLE_ENTRIES_MAX;
        match self.has_changes || is_before_snapshot || round == Round::Complete {
            true => self.write_segment(copies).await,
            false => Ok(()),
        }
    }

    /// Fetches entries up to index `last`, trying each replica in turn. Returns `Purged` only if no reachable replica
    /// has the entries, and the backup no longer waits for the others.
    async fn fetch_up_to(&mut self, copies: &Copies, last: u64) -> anyhow::Result<Fetched> {
        let (mut failures, mut is_purged) = (Vec::new(), false);
        for mut replica in copies.source.replicas(self.shard).await? {
            let request = CopyLogRequest { shard: replica.shard, from: self.segment.next() };
            let fetched = match in_time(replica.client.copy_log(request)).await {
                Ok(parts) => self.receive(copies, parts.into_inner(), last).await?,
                Err(error) => Err(error),
            };
            match fetched {
                Ok(Fetched::All) => {
                    copies.known().awaited.remove(&self.shard);
                    return Ok(Fetched::All);
                }
                Ok(Fetched::Purged) => is_purged = true,
                Err(error) => failures.push(copies.source.failed(&replica, &error)),
            }
        }
        if !is_purged {
            return Err(Replica::all_failed(&failures));
        }
        failures.extend(copies.source.replica_down(self.shard).map(|node| format!("node {node} is down")));
        if failures.is_empty() || !copies.waits_for_replicas(self.shard) {
            return Ok(Fetched::Purged);
        }
        Err(Replica::all_failed(&failures).context("its next entries can only be on a node that does not answer"))
    }

    /// Adds a replica's stream of entries to the segment. The outer error is the backup storage's; the inner error is
    /// the node's, so another replica can be tried.
    async fn receive(
        &mut self,
        copies: &Copies,
        mut parts: Streaming<LogPart>,
        last: u64,
    ) -> anyhow::Result<anyhow::Result<Fetched>> {
        loop {
            let mut part = match next_part(&mut parts).await {
                Ok(Some(part)) => part,
                Ok(None) => return Ok(Ok(Fetched::Purged)),
                Err(error) => return Ok(Err(error)),
            };
            part.entries.retain(|entry| entry.index <= last);
            blocking::in_place(|| self.segment.add(&part.entries))?;
            self.has_changes |= !part.is_idle;
            if self.segment.next() > last {
                return Ok(Ok(Fetched::All));
            }
            if part.time > 0 {
                // Later entries may carry exactly `part.time`, so the copy is complete only up to just before it.
                self.until = self.until.max(part.time - 1);
                return Ok(Ok(Fetched::All));
            }
            if self.segment.is_full() {
                self.write_segment(copies).await?;
            }
        }
    }

    async fn write_segment(&mut self, copies: &Copies) -> anyhow::Result<()> {
        if self.segment.is_empty() {
            return Ok(());
        }
        let next = SegmentWriter::new(self.segment.next());
        let segment = std::mem::replace(&mut self.segment, next);
        let (first, last, data) = blocking::in_place(|| segment.finish())?;
        copies.write(self.shard, &LogName { first, last, time: self.until }.path(), data).await?;
        if std::mem::take(&mut self.has_changes) {
            let changed = &mut copies.known().changed[self.shard];
            *changed = last.max(*changed);
        }
        Ok(())
    }
}

/// Returns the next message of a log stream, or `None` if the node has purged the requested entry.
async fn next_part(parts: &mut Streaming<LogPart>) -> anyhow::Result<Option<LogPart>> {
    match in_time(async { Ok(parts.message().await) }).await? {
        Err(status) if status.code() == Code::OutOfRange => Ok(None),
        part => part
            .map_err(|status| refused(&status))?
            .with_context(|| WentBack("its log ends before the stored one".into()))
            .map(Some),
    }
}
