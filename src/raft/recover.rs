//! Recovers a cluster from one stopped node when the others are lost for good. Appends an entry to each of its logs that makes this node
//! the only voter, as if the lost nodes had agreed. After its start the node leads every shard with the data that it has.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use openraft::EntryPayload;
use openraft::impls::EmptyNode;

use super::log_repair::repair;
use super::types::{Command, RaftEntry, RaftMembership, RaftStoredMembership};
use super::{ReadView, codec};
use crate::storage::{
    Done, FIRST_ENTRY, LogId, LogStore, LogWatermark, ReplicaDirectory, Resources, ShardLog, StateStore, StorageConfig,
    StoreError, Vote,
};

pub const LOG_READ_BYTES: usize = 4 << 20;

/// The stores of a node that is not running. They stay locked, so that the node cannot start meanwhile.
pub struct StoppedNode {
    pub(super) node: u64,
    log: Arc<LogStore>,
    state_dir: PathBuf,
    resources: Resources,
}

/// A stopped node's replica of one shard.
pub struct Replica {
    node: u64,
    log: Arc<ShardLog>,
    store: Arc<StateStore>,
}

impl StoppedNode {
    pub fn open(data_dir: &Path, node: u64, storage: StorageConfig) -> Result<Self, StoreError> {
        let resources = Resources::new(storage);
        let log = LogStore::open_offline(&data_dir.join("log"), &resources)?;
        Ok(Self { node, log, state_dir: data_dir.join("state"), resources })
    }

    /// Makes the log durable and closes it. All `Replica`s must have been dropped.
    pub fn close(self) {
        self.log.close();
    }

    /// Lets a diverged node start again, once it has become a cluster of its own.
    pub fn forget_divergence(&self) -> Result<(), StoreError> {
        self.log.forget_divergence()
    }

    pub fn log_store(&self) -> &LogStore {
        &self.log
    }

    pub fn directory(&self, shard: u32) -> ReplicaDirectory {
        ReplicaDirectory::new(&self.state_dir, shard)
    }

    /// Returns whether the node has never had a replica of the shard.
    pub fn is_new(&self, shard: u32) -> Result<bool, StoreError> {
        Ok(super::removal::is_new(&self.directory(shard), &*self.log.shard(shard)?))
    }

    /// Returns the shards of which the node has any files.
    pub fn shards(&self) -> BTreeSet<u32> {
        ReplicaDirectory::list(&self.state_dir)
    }

    /// Opens the node's replica of a shard. `None` if the node has no data of it.
    pub fn replica(&self, shard: u32) -> Result<Option<Replica>, StoreError> {
        if !self.directory(shard).path().exists() {
            return Ok(None);
        }
        let (log, store) = self.open_stores(shard)?;
        repair(&log, &store)?;
        Ok(Some(Replica::new(self.node, log, Arc::new(store))))
    }

    pub(super) fn open_stores(&self, shard: u32) -> Result<(Arc<ShardLog>, StateStore), StoreError> {
        let (directory, log) = (self.directory(shard), self.log.shard(shard)?);
        LogWatermark::open(directory.path(), &log)?;
        Ok((log, StateStore::open(directory.path(), &self.resources)?))
    }
}

impl Replica {
    pub(super) fn new(node: u64, log: Arc<ShardLog>, store: Arc<StateStore>) -> Self {
        Self { node, log, store }
    }

    pub fn store(&self) -> &StateStore {
        &self.store
    }

    /// Returns the rows as they are on disk; the log may have newer entries.
    pub fn rows(&self) -> ReadView {
        self.store.read_view()
    }

    /// Returns the last log entry. Among several surviving replicas, the one with the highest has lost the least.
    pub fn last(&self) -> Option<LogId> {
        self.log.bounds().1
    }

    /// Shows `visit` the proposals that the rows lack, and returns the last membership among these entries.
    pub fn visit_unapplied(&self, mut visit: impl FnMut(bytes::Bytes)) -> Result<Option<RaftMembership>, StoreError> {
        let (mut next, mut membership) = (self.store.progress().applied.map_or(0, |id| id.index + 1), None);
        loop {
            let entries = self.log.read(next, u64::MAX, LOG_READ_BYTES)?;
            let Some(last) = entries.last() else { return Ok(membership) };
            next = last.id.index + 1;
            for entry in entries {
                match codec::entry_from_store(entry)?.payload {
                    EntryPayload::Membership(later) => membership = Some(later),
                    EntryPayload::Normal(command) => visit(command.proposal.clone()),
                    EntryPayload::Blank => {}
                }
            }
        }
    }

    /// Makes this node the only voter and appends `then`, which is applied after the next start. Returns once both are on disk.
    pub fn make_only_voter(&self, then: Option<Command>) -> Result<(), StoreError> {
        let (done, durable) = mpsc::channel();
        append_only_voter(
            self.node,
            &self.log,
            then,
            Box::new(move || {
                done.send(()).ok();
            }),
        )?;
        durable.recv().map_err(|_| StoreError::Stopped)
    }
}

impl super::Groups {
    /// Returns whether this node could lead a shard alone, and shows `visit` the proposals that its rows lack. The shard must have been
    /// opened by `stored_rows`, and not started.
    pub fn is_only_voter(&self, shard: u32, visit: impl FnMut(bytes::Bytes)) -> Result<bool, StoreError> {
        let Some(store) = self.opened.lock().get(&shard).cloned() else { return Ok(false) };
        let stored =
            store.progress().meta.membership.as_deref().map(codec::stored_membership_from_bytes).transpose()?;
        let log = self.log_store().shard(shard)?;
        let later = Replica::new(self.identity().node, log.clone(), store).visit_unapplied(visit)?;
        let membership = later.unwrap_or_else(|| stored.unwrap_or_default().membership().clone());
        Ok(membership.voter_ids().eq([self.identity().node])
            && !super::removal::is_before_tombstone(&log, log.bounds().1))
    }

    /// Like [`Replica::make_only_voter`], for a shard that has not been started.
    pub async fn make_only_voter(&self, shard: u32, then: Command) -> Result<(), StoreError> {
        let (done, durable) = super::log::signal();
        append_only_voter(self.identity().node, &self.log_store().shard(shard)?, Some(then), done)?;
        durable.await.map_err(|_| StoreError::Stopped)
    }
}

fn append_only_voter(node: u64, log: &Arc<ShardLog>, then: Option<Command>, done: Done) -> Result<(), StoreError> {
    let last = log.bounds().1.ok_or_else(|| StoreError::corrupt("log", "no entries"))?;
    let vote = log.vote().map_or(0, |vote| vote.term);
    let term = vote.max(last.term) + 1;
    let membership = only_voter(node)?;
    let payloads = std::iter::once(EntryPayload::Membership(membership)).chain(then.map(EntryPayload::Normal));
    let entries = payloads.zip(last.index + 1..).map(|(payload, index)| {
        let log_id = codec::log_id_from_store(LogId { term, leader: node, index });
        codec::entry_to_store(RaftEntry { log_id, payload })
    });
    log.save_vote(Vote { term, node, committed: true }, Box::new(|| {}))?;
    log.append(entries.collect(), done)
}

pub(super) fn only_voter(node: u64) -> Result<RaftMembership, StoreError> {
    membership(&[node])
}

fn membership(voters: &[u64]) -> Result<RaftMembership, StoreError> {
    let nodes = BTreeMap::from_iter(voters.iter().map(|&node| (node, EmptyNode::default())));
    RaftMembership::new(vec![BTreeSet::from_iter(voters.iter().copied())], nodes)
        .map_err(|error| StoreError::corrupt("membership", error))
}

/// Encodes the membership with which the child of a split begins.
pub fn first_membership(voters: &[u64]) -> Result<bytes::Bytes, StoreError> {
    let stored = RaftStoredMembership::new(Some(codec::log_id_from_store(FIRST_ENTRY)), membership(voters)?);
    Ok(codec::stored_membership_to_bytes(&stored))
}
