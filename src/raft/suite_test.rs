//! Runs openraft's own test suite for storage implementations on ours.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use statemachine::Effect;

use super::EffectSink;
use super::applier::{Applier, Context};
use super::failed_entry::FailedEntries;
use super::log::Log;
use super::machine::Machine;
use super::shard_time::ShardTime;
use super::types::TypeConfig;
use crate::storage::{LogStore, Resources, StateStore, StorageConfig};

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
async fn openraft_suite() {
    Suite::test_all(Builder).await.expect("the suite passes");
}
