//! Recovers a cluster from one stopped node when the others are lost for good. Appends an entry to each of its logs that makes this node
//! the only voter, as if the lost nodes had agreed. After its start the node leads every shard with the data that it has.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{mpsc, Arc};

use openraft::impls::EmptyNode;
use openraft::EntryPayload;

use super::log_repair::repair;
use super::types::{Command, RaftEntry, RaftMembership};
use super::{codec, ReadView};
use crate::storage::{LogId, LogStore, Resources, ShardLog, StateStore, StorageConfig, StoreError, Vote};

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

    /// Opens the node's replica of a shard. `None` if the node has no data of it.
    pub fn replica(&self, shard: u32) -> Result<Option<Replica>, StoreError> {
        if !self.state_dir.join(shard.to_string()).exists() {
            return Ok(None);
        }
        let (log, store) = self.open_stores(shard)?;
        repair(&log, &store)?;
        Ok(Some(Replica::new(self.node, log, Arc::new(store))))
    }

    pub(super) fn open_stores(&self, shard: u32) -> Result<(Arc<ShardLog>, StateStore), StoreError> {
        let store = StateStore::open(&self.state_dir.join(shard.to_string()), &self.resources)?;
        Ok((self.log.shard(shard)?, store))
    }
}

impl Replica {
    pub(super) fn new(node: u64, log: Arc<ShardLog>, store: Arc<StateStore>) -> Self {
        Self { node, log, store }
    }

    /// Returns the rows as they are on disk; the log may have newer entries.
    pub fn rows(&self) -> ReadView {
        self.store.read_view()
    }

    /// Returns the last log entry's index. Among several surviving nodes, the node with the highest index has lost the
    /// least.
    pub fn last(&self) -> Option<u64> {
        self.log.bounds().1.map(|last| last.index)
    }

    /// Makes this node the only voter and appends `then`, which is applied after the next start. Returns once both are on disk.
    pub fn make_only_voter(&self, then: Option<Command>) -> Result<(), StoreError> {
        let last = self.log.bounds().1.ok_or_else(|| StoreError::corrupt("log", "no entries"))?;
        let vote = self.log.vote().map_or(0, |vote| vote.term);
        let term = vote.max(last.term) + 1;
        let membership = only_voter(self.node)?;
        let payloads = std::iter::once(EntryPayload::Membership(membership)).chain(then.map(EntryPayload::Normal));
        let entries = payloads.zip(last.index + 1..).map(|(payload, index)| {
            let log_id = codec::log_id_from_store(LogId { term, leader: self.node, index });
            codec::entry_to_store(RaftEntry { log_id, payload })
        });
        self.log.save_vote(Vote { term, node: self.node, committed: true }, Box::new(|| {}))?;
        let (done, durable) = mpsc::channel();
        let done = move || {
            done.send(()).ok();
        };
        self.log.append(entries.collect(), Box::new(done))?;
        durable.recv().map_err(|_| StoreError::Stopped)
    }
}

pub(super) fn only_voter(node: u64) -> Result<RaftMembership, StoreError> {
    let nodes = BTreeMap::from([(node, EmptyNode::default())]);
    RaftMembership::new(vec![BTreeSet::from([node])], nodes).map_err(|error| StoreError::corrupt("membership", error))
}
