//! Runs openraft's own test suite for storage implementations on ours, and tests how entries are read for applying.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use futures::TryStreamExt;
use openraft::storage::RaftLogStorageExt;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, RaftLogReader, StorageError};
use statemachine::Effect;

use super::applier::{Applier, Context};
use super::failed_entry::FailedEntries;
use super::log::Log;
use super::machine::Machine;
use super::shard_time::ShardTime;
use super::types::{Command, RaftEntry, TypeConfig};
use super::{EffectSink, codec};
use crate::storage::{LogId, LogStore, Resources, StateStore, StorageConfig};

struct Nobody;

impl EffectSink for Nobody {
    fn applied(&self, _shard: u32, _is_leader: bool, _effects: Vec<Effect>) {}
    fn leadership(&self, _shard: u32, _term: Option<u64>) {}
}

struct Builder;

/// Keeps the log's thread and the files alive while the stores are used.
struct Guard {
    _log: Arc<LogStore>,
    _directory: testkit::TempDir,
}

impl StoreBuilder<TypeConfig, Log, Machine, Guard> for Builder {
    async fn build(&self) -> Result<(Guard, Log, Machine), StorageError<TypeConfig>> {
        let directory = testkit::tempdir();
        let resources = Resources::new(StorageConfig::default());
        super::test_kit::close_before_exit(&resources);
        let logs = LogStore::open(&directory.path().join("log"), &resources).expect("the log opens");
        let store = StateStore::open(&directory.path().join("state"), &resources).expect("the store opens");
        let store = Arc::new(store);
        let is_leader = Arc::new(AtomicBool::new(false));
        let time = Arc::new(ShardTime::new(0));
        let sink = Arc::new(Nobody);
        let context = Context { shard: 1, store: store.clone(), sink, is_leader, time, binary: Default::default() };
        let (applier, _) = Applier::start(context).expect("a thread starts");
        let log = logs.shard(1).expect("a log");
        let failed = Arc::new(FailedEntries::new(log.clone(), Arc::default(), None));
        let log = Log::new(log, 1 << 20);
        Ok((
            Guard { _log: logs, _directory: directory },
            log.clone(),
            Machine::new(log, store, applier, Arc::default(), failed),
        ))
    }
}

#[tokio::test]
async fn a_large_proposal_is_read_only_when_it_is_applied() {
    let (_guard, mut log, _) = Builder.build().await.expect("the stores open");
    let entries = [(0, 100), (1, 1 << 20)].map(|(index, bytes)| RaftEntry {
        log_id: codec::log_id_from_store(LogId { term: 1, leader: 1, index }),
        payload: EntryPayload::Normal(Command { proposal: vec![7; bytes].into(), has_format: true }),
    });
    log.blocking_append(entries.clone()).await.expect("they are stored");

    let mut read: Vec<RaftEntry> = log.entries_stream(0..2).await.try_collect().await.expect("they are there");
    assert_eq!(read[0], entries[0]);
    assert!(matches!(&read[1].payload, EntryPayload::Normal(command) if command.proposal.is_empty()));
    log.complete(&mut read[1]).await.expect("it is there");
    assert!(read == entries);
}

#[tokio::test]
async fn openraft_suite() {
    Suite::test_all(Builder).await.expect("the suite passes");
}
