//! Opens, starts and stops the Raft groups of this node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use everstep_base::boxed;
use everstep_base::simulation::{self, Safeguard};
use openraft::errors::{InitializeError, RaftError};
use openraft::impls::EmptyNode;
use parking_lot::Mutex;
use proto::everstep::admin::v1::DiskSpeed;
use proto::everstep::peer::v1::raft_server::{Raft, RaftServer};
use statemachine::tables;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::applier::{self, Applier};
use super::captures::Captures;
use super::deferred_commit::DeferredCommit;
use super::failed_entry::FailedEntries;
use super::leadership::LeadershipWatcher;
use super::log::Log;
use super::log_repair::repair;
use super::machine::Machine;
use super::network::{Factory, MESSAGE_BYTES_MAX, Peers, Recipients};
use super::recover::Replica;
use super::shard_time::ShardTime;
use super::types::RaftHandle;
use super::{
    Binary, EffectSink, Group, Identity, Leadership, LogHoldOptions, OpenError, PeerDirectory, RaftConfig, RaftOptions,
    ReadView, group, heartbeats, maintenance, purge, reclaim, server, waiting_leader,
};
use crate::storage::{
    DiskState, DiskWatch, LogId, LogStore, LogWatermark, Resources, ShardLog, StateStore, StoreError, blocking,
    inherited,
};

/// This node's groups, and the resources that they share: the log store, connections to peers, caches and the disk's free space.
pub struct Groups {
    pub(super) identity: Arc<Identity>,
    config: RaftConfig,
    binary: Binary,
    pub(super) state_dir: PathBuf,
    resources: Resources,
    log: Arc<LogStore>,
    sink: Arc<dyn EffectSink>,
    peers: Arc<Peers>,
    disk: DiskWatch,
    groups: Mutex<BTreeMap<u32, Arc<Group>>>,
    /// State stores that `stored_rows` has opened for shards whose groups have not started yet.
    pub(super) opened: Mutex<BTreeMap<u32, Arc<StateStore>>>,
    /// State stores and [`Group::transfers`] of stopped groups, until their last readers are gone.
    pub(super) stopped: Mutex<BTreeMap<u32, (Arc<StateStore>, CancellationToken)>>,
    /// Held while a group starts, so that no group starts twice.
    pub(super) starting: tokio::sync::Mutex<()>,
    /// Common start time of all groups' heartbeat timers, so that one wakeup serves them all.
    opened_at: tokio::time::Instant,
    log_hold: Mutex<LogHoldOptions>,
    pub(super) keeps_unconfirmed: AtomicBool,
    _maintenance: DropGuard,
}

type Register<'a> = dyn Fn(&Arc<Group>) + Sync + 'a;

/// The stores of one shard, as they are when it starts.
struct Stores {
    log: Arc<ShardLog>,
    store: Arc<StateStore>,
    log_watermark: LogWatermark,
    /// The last log entry that a different binary may have applied on this node.
    inherited: Option<LogId>,
    bytes_since_snapshot: u64,
}

impl Groups {
    /// Opens the node's log store. Groups run only after `start_shard`.
    #[boxed]
    pub async fn open(
        options: RaftOptions,
        sink: Arc<dyn EffectSink>,
        peers: Arc<dyn PeerDirectory>,
    ) -> Result<Arc<Self>, OpenError> {
        let (identity, config) = (options.identity, options.raft.for_round_trip());
        let resources = Resources::new(options.storage);
        let (log_dir, shared) = (options.data_dir.join("log"), resources.clone());
        let log = run_blocking(move || LogStore::open(&log_dir, &shared)).await?;
        let stop = CancellationToken::new();
        let groups = Arc::new(Self {
            peers: Peers::new(
                identity.clone(),
                peers,
                group::answer_timeout(&config),
                config.snapshot_bytes_per_second,
            ),
            identity,
            config,
            binary: options.binary,
            state_dir: options.data_dir.join("state"),
            disk: DiskWatch::start(&options.data_dir, resources.config.disk_reserve_bytes),
            resources,
            log,
            sink,
            groups: Mutex::default(),
            opened: Mutex::default(),
            stopped: Mutex::default(),
            starting: tokio::sync::Mutex::default(),
            opened_at: tokio::time::Instant::now(),
            log_hold: Mutex::default(),
            keeps_unconfirmed: AtomicBool::new(false),
            _maintenance: stop.clone().drop_guard(),
        });
        tokio::spawn(
            stop.clone().run_until_cancelled_owned(reclaim::run(Arc::downgrade(&groups), groups.identity.node)),
        );
        tokio::spawn(stop.clone().run_until_cancelled_owned(maintenance::probe_disk(Arc::downgrade(&groups))));
        tokio::spawn(maintenance::run(Arc::downgrade(&groups), stop));
        Ok(groups)
    }

    /// Sets how much log each shard keeps from being purged until a backup has copied it.
    pub fn hold_logs(&self, options: LogHoldOptions) {
        *self.log_hold.lock() = options;
    }

    pub(super) fn log_hold_options(&self) -> LogHoldOptions {
        *self.log_hold.lock()
    }

    /// Returns whether any shard has so much uncopied log that the backup should copy it ahead of schedule.
    pub fn has_much_log_to_copy(&self) -> bool {
        self.groups().iter().any(|group| purge::has_much_to_copy(group, self.log_hold_options()))
    }

    pub fn log_store(&self) -> &Arc<LogStore> {
        &self.log
    }

    pub(super) fn is_cut(&self, node: u64) -> bool {
        self.peers.is_cut(node)
    }

    /// Returns true if this node has data of the shard, whether or not its group is started.
    pub fn has_data(&self, shard: u32) -> bool {
        self.state_dir.join(shard.to_string()).exists()
    }

    /// Announces how many shards will be started, the system shard included, so that they share the limit of open files.
    pub fn set_shard_count(&self, count: u32) {
        self.resources.set_state_store_count(u64::from(count));
    }

    /// Returns the rows on disk of a shard that is not started; its log may have newer entries. `None` if this node has no data of it.
    pub async fn stored_rows(&self, shard: u32) -> Result<Option<ReadView>, OpenError> {
        if !self.has_data(shard) {
            return Ok(None);
        }
        let _starting = self.starting.lock().await;
        if let Some(store) = self.opened.lock().get(&shard) {
            return Ok(Some(store.read_view()));
        }
        let (directory, resources) = (self.state_dir.join(shard.to_string()), self.resources.clone());
        let store = Arc::new(run_blocking(move || StateStore::open(&directory, &resources)).await?);
        let rows = store.read_view();
        self.opened.lock().insert(shard, store);
        Ok(Some(rows))
    }

    /// Opens the shard's state store and starts its group, or returns the group if it is already running. Starting the
    /// first group makes this node accept peer RPCs, so the cluster's origin must be set by then.
    ///
    /// `register` gets a new group before the sink hears of its leadership. An only voter leads at once, and the work that the sink
    /// then starts on other threads must find the group.
    #[boxed]
    pub async fn start_shard(&self, shard: u32, register: &Register<'_>) -> Result<Arc<Group>, OpenError> {
        let _starting = self.starting.lock().await;
        if let Some(group) = self.group(shard) {
            return Ok(group);
        }
        let Stores { log, store, log_watermark, inherited, bytes_since_snapshot } = self.open_stores(shard).await?;
        let last_at_start = log.bounds().1;
        let is_leader = Arc::new(AtomicBool::new(false));
        let time = tables::shard_time(&store.read_view()).map_err(|fault| OpenError::Raft(fault.to_string()))?;
        let time = Arc::new(ShardTime::new(time));
        let context = applier::Context {
            shard,
            store: store.clone(),
            sink: self.sink.clone(),
            is_leader: is_leader.clone(),
            time: time.clone(),
            binary: self.binary.clone(),
        };
        let captures = Arc::new(Captures::default());
        let recipients = Arc::new(Recipients::new(self.identity.node, log.vote()));
        let failed_entries = Arc::new(FailedEntries::new(log.clone(), recipients.clone(), inherited));
        let raft_log =
            Log::new(log.clone(), self.config.append_bytes_max).with_truncation(self.truncation(&log, last_at_start));
        let network =
            Factory { shard, peers: self.peers.clone(), logs: self.log.clone(), log: raft_log.clone(), recipients };
        let (raft, applied) = self.start_raft(&context, raft_log, &captures, &network, &failed_entries).await?;
        let (publish, leadership) = watch::channel(Leadership::default());
        let watcher = LeadershipWatcher {
            shard,
            node: self.identity.node,
            raft: raft.clone(),
            applied: applied.clone(),
            sink: self.sink.clone(),
            is_leader: is_leader.clone(),
            leadership: publish,
        };
        let registered = CancellationToken::new();
        let group = Arc::new(Group {
            shard,
            node: self.identity.node,
            config: self.config.clone(),
            raft,
            log,
            log_watermark,
            last_at_start,
            store,
            applied,
            leadership,
            is_leader,
            time,
            failed_entries,
            captures,
            deferred_commit: DeferredCommit::default(),
            disk: self.disk.clone(),
            peers: self.peers.clone(),
            snapshot_due_at: AtomicU64::new(
                group::bytes_until_snapshot(&self.config, self.identity.node, shard)
                    .saturating_sub(bytes_since_snapshot),
            ),
            log_hold: Default::default(),
            unwanted_log: AtomicU64::new(0),
            is_stepping_down: AtomicBool::new(false),
            wants_pause: AtomicBool::new(false),
            may_lead: AtomicBool::new(true),
            slow_voters: Default::default(),
            outbound: Default::default(),
            transfers: Default::default(),
            recent_commits: Default::default(),
            leadership_task: tokio::spawn(watcher.run(registered.clone().cancelled_owned())),
            opened_at: Instant::now(),
            last_contact: AtomicU64::new(0),
        });
        tokio::spawn(heartbeats::run(Arc::downgrade(&group), network.clone(), self.opened_at, self.config.heartbeat));
        tokio::spawn(waiting_leader::run(Arc::downgrade(&group), network, group.failed_entries.watch()));
        self.lock().insert(shard, group.clone());
        self.identity.open();
        register(&group);
        registered.cancel();
        Ok(group)
    }

    /// Starts the apply thread and openraft. Also returns the receiver of the last applied entry.
    async fn start_raft(
        &self,
        context: &applier::Context,
        raft_log: Log,
        captures: &Arc<Captures>,
        network: &Factory,
        failed_entries: &Arc<FailedEntries>,
    ) -> Result<(RaftHandle, watch::Receiver<Option<LogId>>), OpenError> {
        // Otherwise `heartbeats` starts the election timer, once the replica may lead.
        let enable_elect = self.log.shard(context.shard)?.tombstone().is_none();
        let open = async |raft_log: Log| {
            let (applier, applied) = Applier::start(context.clone())?;
            let raft = RaftHandle::new(
                self.identity.node,
                Arc::new(openraft::Config { enable_elect, ..openraft_config(&self.config)? }),
                network.clone(),
                raft_log.clone(),
                Machine::new(raft_log, context.store.clone(), applier, captures.clone(), failed_entries.clone()),
            );
            Ok::<_, OpenError>((raft.await.map_err(|fatal| OpenError::Raft(fatal.to_string()))?, applied))
        };
        // openraft replays committed entries while it opens. If an entry fails, open again without the stored commit
        // index: the group must be running for the replicas to agree on that entry.
        let started = match open(raft_log.clone()).await {
            Err(_) if failed_entries.failed_while_opening() => {
                failed_entries.allow_waiting();
                open(raft_log.without_committed()).await?
            }
            opened => opened?,
        };
        failed_entries.allow_waiting();
        Ok(started)
    }

    /// Opens the replica of a shard that is not started, as its start would. `None` if the node has no data of it.
    pub async fn open_replica(&self, shard: u32) -> Result<Option<Replica>, OpenError> {
        let _starting = self.starting.lock().await;
        if !self.has_data(shard) {
            return Ok(None);
        }
        let Stores { log, store, .. } = self.open_stores(shard).await?;
        Ok(Some(Replica::new(self.identity.node, log, store)))
    }

    /// Opens the shard's log and state store and makes them agree, before openraft sees them.
    async fn open_stores(&self, shard: u32) -> Result<Stores, OpenError> {
        if self.directory(shard).is_being_dropped() {
            self.drop_shard(shard, crate::storage::FIRST_ENTRY).await?;
        }
        let (log, directory, resources) =
            (self.log.clone(), self.state_dir.join(shard.to_string()), self.resources.clone());
        let (opened, binary) = (self.opened.lock().remove(&shard), self.binary.clone());
        let stores = run_blocking(move || {
            let log = log.shard(shard)?;
            let is_missing = !directory.exists() && directory.parent().is_some_and(|state| state.exists());
            if is_missing && log.bounds().0.is_some() {
                let why = format!("{} is missing; put it back, or replace this node", directory.display());
                return Err(StoreError::corrupt("data directory", why));
            }
            let store = opened.map_or_else(|| StateStore::open(&directory, &resources).map(Arc::new), Ok)?;
            // Must come before `repair`, which may change the end of the log.
            let log_watermark = LogWatermark::open(&directory, &log)?;
            repair(&log, &store)?;
            let inherited = inherited(&directory, &log, binary.name())?;
            let snapshot = store.checkpoint().and_then(|checkpoint| checkpoint.last());
            let bytes_since_snapshot = log.estimate_bytes(snapshot.map_or(0, |last| last.index + 1))?;
            Ok(Stores { log, store, log_watermark, inherited, bytes_since_snapshot })
        })
        .await?;
        Ok(stores)
    }

    /// Gives a new group its first voters. Does nothing if the group has a log, or had one.
    #[boxed]
    pub async fn initialize(&self, shard: u32, voters: BTreeSet<u64>) -> Result<(), OpenError> {
        let group = self.group(shard).ok_or(OpenError::UnknownShard(shard))?;
        if group.log.tombstone().is_some() {
            return Ok(());
        }
        let members: BTreeMap<u64, EmptyNode> = voters.into_iter().map(|node| (node, EmptyNode::default())).collect();
        match group.raft().initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(OpenError::Raft(error.to_string())),
        }
    }

    pub fn group(&self, shard: u32) -> Option<Arc<Group>> {
        self.lock().get(&shard).cloned()
    }

    /// Returns the started groups in the order of their shards.
    pub fn groups(&self) -> Vec<Arc<Group>> {
        self.lock().values().cloned().collect()
    }

    /// Returns how much of the disk reserve is left, which determines the kinds of proposals that are accepted.
    pub fn disk(&self) -> DiskState {
        self.disk.state()
    }

    /// Returns whether syncs, reads and applies finish in time. Must be called about once a second.
    pub fn disk_speed(&self) -> DiskSpeed {
        if simulation::omits(Safeguard::StallDetection) {
            return DiskSpeed::Normal;
        }
        self.resources.waits.speed()
    }

    /// Returns the free space on the data directory's disk.
    pub fn disk_free_bytes(&self) -> u64 {
        self.disk.free_bytes()
    }

    /// Returns the median time of the last syncs of the log.
    pub fn log_sync_time(&self) -> Duration {
        self.log.sync_time()
    }

    /// Adapts compactions to the free disk space: one at a time when it is short, none when it is critical. Blocks on the disk.
    pub(super) fn limit_compactions(&self, disk: DiskState) -> Result<(), StoreError> {
        self.resources.compact_one_at_a_time(disk != DiskState::Enough)?;
        self.log.allow_compactions(disk < DiskState::Critical)?;
        self.groups().iter().try_for_each(|group| group.store().adapt_compactions(disk))
    }

    /// Stops the process and marks its log as damaged, so that this node can never start again. Used when the node has
    /// lost entries that it acknowledged.
    pub(super) fn forbid_reopening(&self, why: &str) -> ! {
        self.log.forbid_reopening(why)
    }

    pub fn config(&self) -> &RaftConfig {
        &self.config
    }

    pub fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    pub fn resources(&self) -> &Resources {
        &self.resources
    }

    /// Returns the gRPC service for the peer server. Its messages may have up to 64 MiB.
    pub fn tonic_service(self: &Arc<Self>) -> RaftServer<impl Raft> {
        RaftServer::new(server::Service::new(self))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Stops every group and flushes all state. To avoid an interruption, callers transfer leaderships away first.
    #[boxed]
    pub async fn shutdown(&self) {
        self.opened.lock().clear();
        self.stopped.lock().clear();
        let groups = std::mem::take(&mut *self.lock());
        for group in groups.values() {
            group.stop().await;
        }
        let log = self.log.clone();
        let closed = run_blocking(move || {
            for group in groups.values() {
                group.store().flush()?;
            }
            log.close();
            groups.values().for_each(|group| group.advance_watermark());
            Ok(())
        });
        if let Err(error) = closed.await {
            tracing::warn!(%error, "cannot flush all state; the next start replays the rest from the log");
        }
    }

    pub(super) fn lock(&self) -> parking_lot::MutexGuard<'_, BTreeMap<u32, Arc<Group>>> {
        self.groups.lock()
    }
}

pub(super) async fn run_blocking<T: Send + 'static>(
    chunk: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    match blocking::spawn(chunk).await {
        Ok(result) => result,
        Err(error) => Err(StoreError::io("storage task", error)),
    }
}

/// Builds openraft's configuration from our settings. Options not listed keep openraft's defaults.
fn openraft_config(config: &RaftConfig) -> Result<openraft::Config, OpenError> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let heartbeat = millis(config.heartbeat);
    openraft::Config {
        cluster_name: "everstep".to_owned(),
        heartbeat_interval: heartbeat,
        election_timeout_min: millis(config.election_min),
        election_timeout_max: millis(config.election_max),
        install_snapshot_timeout: millis(config.snapshot_timeout),
        max_payload_entries: config.append_entries_max,
        replication_lag_threshold: config.lag_entries_max,
        snapshot_policy: openraft::SnapshotPolicy::Never,
        // Our `purge` module decides when to purge the log, because openraft knows nothing of backups.
        max_in_snapshot_log_to_keep: u64::MAX,
        // Skips a heartbeat if replication has reached the follower this recently.
        heartbeat_min_interval: Some(heartbeat / 6),
        // Our `heartbeats` module sends those of all groups together.
        enable_tick: false,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        backoff: Some("50ms 100ms 200ms ...400ms".to_owned()),
        ..openraft::Config::default()
    }
    .validate()
    .map_err(|error| OpenError::Raft(error.to_string()))
}
