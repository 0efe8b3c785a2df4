//! Rebuilds a node's replicas from a backup: installs a snapshot of each shard and applies the log entries after it, as a follower does.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use openraft::EntryPayload;
use proto::Message;
use proto::everstep::peer::v1 as peer;
use statemachine::tables::{self, ShardRow};
use statemachine::{Effect, op, shard_row_for};
use tokio::sync::watch;

use super::applier::{Batch, Context, Failure};
use super::log_repair::restart_after;
use super::recent_rows::RecentRows;
use super::recover::only_voter;
use super::shard_time::ShardTime;
use super::types::{Command, RaftEntry, RaftPayload};
use super::{Binary, EffectSink, ReadView, Replica, StoppedNode, codec};
use crate::storage::{Checkpoint, LogId, ShardLog, SnapshotReceiver, StateStore, StoreError, Vote};

const REPLAY_BYTES_MAX: usize = 4 << 20;

/// A replica that is being rebuilt.
pub struct Rebuild {
    node: u64,
    log: Arc<ShardLog>,
    context: Context,
    recent: RecentRows,
    applied: watch::Sender<Option<LogId>>,
    /// The shard's clock and data format after the last entry that was read.
    reached: ShardRow,
}

/// An effect sink that drops everything: the restored node finds the same work in its rows when it starts.
struct NoEffects;

impl EffectSink for NoEffects {
    fn applied(&self, _shard: u32, _is_leader: bool, _effects: Vec<Effect>) {}

    fn leadership(&self, _shard: u32, _term: Option<u64>) {}
}

impl StoppedNode {
    /// Starts to rebuild the replica of a shard.
    pub fn rebuild(&self, shard: u32) -> Result<Rebuild, StoreError> {
        let (log, store) = self.open_stores(shard)?;
        let context = Context {
            shard,
            store: Arc::new(store),
            sink: Arc::new(NoEffects),
            is_leader: Arc::new(AtomicBool::new(false)),
            time: Arc::new(ShardTime::new(0)),
            binary: Binary::default(),
        };
        let (applied, reached) = (watch::Sender::new(None), ShardRow::default());
        Ok(Rebuild { node: self.node, log, context, recent: RecentRows::default(), applied, reached })
    }
}

impl Rebuild {
    /// Returns a receiver for the files of a snapshot.
    pub fn receive(&self, manifest: peer::SnapshotManifest) -> Result<SnapshotReceiver, StoreError> {
        self.store().receive(manifest)
    }

    /// Replaces the rows by those of a snapshot.
    pub fn install(&mut self, checkpoint: &Arc<Checkpoint>) -> Result<(), StoreError> {
        self.change_rows(|store| store.install(checkpoint))
    }

    /// Changes the rows by other means than log entries.
    pub fn change_rows(
        &mut self,
        change: impl FnOnce(&StateStore) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        change(self.store())?;
        self.recent.clear();
        self.reached = tables::shard_row(&self.rows()).map_err(|fault| StoreError::corrupt("snapshot", fault))?;
        Ok(())
    }

    /// Returns the index of the last applied entry.
    pub fn last(&self) -> u64 {
        self.store().progress().applied.map_or(0, |applied| applied.index)
    }

    fn next(&self) -> u64 {
        self.store().progress().applied.map_or(0, |applied| applied.index + 1)
    }

    pub fn rows(&self) -> ReadView {
        self.store().read_view()
    }

    /// Applies the entries after the last applied entry, up to the time `until`. Returns false if it stopped at an
    /// entry with a later time.
    pub fn apply(&mut self, entries: Vec<peer::Entry>, until: i64) -> Result<bool, StoreError> {
        let first = self.next();
        let (mut next, mut batch) = (first, Batch::default());
        for entry in entries.into_iter().skip_while(|entry| entry.index < first) {
            if entry.index != next {
                return Err(StoreError::corrupt("backup", format!("its log has no entry {next}")));
            }
            next += 1;
            let entry = codec::entry_from_peer(entry)?;
            if let EntryPayload::Normal(command) = &entry.payload {
                // Entries that cannot be decoded change nothing.
                if let Ok(proposal) = op::Proposal::decode(command.proposal.clone()) {
                    let reached = shard_row_for(&proposal, self.reached);
                    self.reached = reached.map_err(|fault| StoreError::corrupt("log entry", fault))?;
                }
            }
            if self.reached.time > until {
                self.apply_batch(batch)?;
                return Ok(false);
            }
            batch.push((entry, None));
            if batch.is_full() {
                self.apply_batch(std::mem::take(&mut batch))?;
            }
        }
        self.apply_batch(batch)?;
        Ok(true)
    }

    /// Applies the committed entries of the replica's own log, whose rows a crash has lost.
    pub fn replay_own_log(mut self) -> Result<(), StoreError> {
        let end = self.log.committed().map_or(0, |committed| committed.index + 1);
        loop {
            let entries = self.log.read(self.next(), end, REPLAY_BYTES_MAX)?;
            if entries.is_empty() {
                return self.store().flush();
            }
            self.apply(entries.into_iter().map(codec::stored_entry_to_peer).collect(), i64::MAX)?;
        }
    }

    /// Applies a command as a new entry after the restored log, in a new term.
    pub fn apply_last(&mut self, command: Command) -> Result<(), StoreError> {
        self.apply_own(EntryPayload::Normal(command))
    }

    fn apply_own(&mut self, payload: RaftPayload) -> Result<(), StoreError> {
        let applied = self.store().progress().applied.unwrap_or(LogId { term: 0, leader: 0, index: 0 });
        let id = LogId { term: applied.term + 1, leader: self.node, index: applied.index + 1 };
        let entry = RaftEntry { log_id: codec::log_id_from_store(id), payload };
        let mut batch = Batch::default();
        batch.push((entry, None));
        self.apply_batch(batch)
    }

    /// Makes the entries durable that were applied to an existing replica, as if a leader had sent them in a snapshot.
    pub fn keep_as_follower(self) -> Result<(), StoreError> {
        let Some(applied) = self.store().progress().applied else { return Ok(()) };
        if self.log.contains(applied)? {
            return Ok(());
        }
        if self.log.vote().is_none_or(|vote| vote.term < applied.term) {
            self.log.save_vote(Vote { term: applied.term, node: applied.leader, committed: true }, Box::new(|| {}))?;
        }
        self.store().flush()?;
        restart_after(applied, &self.log, self.store())
    }

    /// Makes this node the shard's only voter, and makes the rebuilt replica durable.
    pub fn finish(mut self) -> Result<(), StoreError> {
        // Other nodes receive this state as a snapshot. If it still listed the original cluster's voters, they would
        // elect a leader of their own.
        self.apply_own(EntryPayload::Membership(only_voter(self.node)?))?;
        let store = self.store().clone();
        store.flush()?;
        if let Some(applied) = store.progress().applied {
            restart_after(applied, &self.log, &store)?;
        }
        Replica::new(self.node, self.log, store).make_only_voter(None)
    }

    fn store(&self) -> &Arc<StateStore> {
        &self.context.store
    }

    fn apply_batch(&mut self, mut batch: Batch) -> Result<(), StoreError> {
        while !batch.entries.is_empty() {
            let rest = self.context.apply(batch, &mut self.recent, &self.applied);
            let rest = rest.map_err(|error| StoreError::io("applying a log entry", error))?;
            if let Some(Failure { refusal, .. }) = rest.failure {
                return Err(StoreError::io(
                    "applying a log entry",
                    format!("entry {} ({}): {}", refusal.index, refusal.op, refusal.reason),
                ));
            }
            batch = rest.batch;
        }
        Ok(())
    }
}
