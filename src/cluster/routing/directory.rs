//! This node's view of the cluster: the nodes, the slot map, the shard leaders and the local replicas' rows.
//!
//! The directory never proposes anything. It can therefore be built before the router, and given to the components that
//! the router itself depends on.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use everstep_base::clock;
use everstep_base::config::LiveConfig;
use everstep_base::config::live::Stored;
use everstep_raft::{Group, Leadership, OutboundRequests, ReadView, Reader};
use parking_lot::RwLock;
use statemachine::settings::Policy;
use statemachine::tables::Access;
use statemachine::{Format, Kv, Rule, slot_of, state, tables};
use tokio::sync::watch;

use super::leader_hints::LeaderHints;
use crate::membership::Rows;
use crate::{Peer, Peers, ReadOnly, RowVersions, SYSTEM_SHARD, SlotMap, Target, Traffic, Watchers};

/// Maximum wait for one shard's time to catch up with another's. Nodes keep their clocks closer together than this
/// (docs/internals/adr/0007-clocks.md).
const CATCH_UP_MAX: Duration = Duration::from_secs(3);

pub struct Directory {
    pub(crate) peers: Arc<Peers>,
    pub live: Arc<LiveConfig>,
    /// Incremented by `effects` when rows of the system shard change.
    pub row_versions: RowVersions,
    /// The Raft groups started on this node. `raft::Groups` owns them; weak references keep no stopped group alive.
    groups: RwLock<BTreeMap<u32, Weak<Group>>>,
    pub(crate) leader_hints: LeaderHints,
    pub watchers: Arc<Watchers>,
    hides_replicas: AtomicBool,
    map: RwLock<Arc<ClusterMap>>,
    pub(super) namespaces: parking_lot::Mutex<super::namespaces::Cache>,
    /// Makes the local system shard replica apply entries promptly, because its rows are constantly read without a read
    /// barrier.
    system_reader: OnceLock<Reader>,
    /// Until when this node holds writes back for each node that is stopping.
    pub(super) holds: RwLock<BTreeMap<u64, tokio::time::Instant>>,
    /// From when on this node is [`ReadOnly::Unchecked`]. Like `lease_end`, it is a `clock::lease_time`, because a standby may be
    /// promoted while this machine is suspended.
    pub(super) unchecked_from: RwLock<Option<tokio::time::Instant>>,
    pub(super) was_checked: AtomicBool,
    pub(super) needs_lease: AtomicBool,
    pub(super) lease_end: RwLock<tokio::time::Instant>,
}

/// Rows of the system shard, as last read by this node.
#[derive(Default)]
struct ClusterMap {
    version: u64,
    cluster: Option<Arc<state::Cluster>>,
    slots: Option<SlotMap>,

    rows: Arc<Rows>,
    access: Access,
    read_only: Option<ReadOnly>,
    lost_at: i64,
}

impl ClusterMap {
    fn format(&self) -> Format {
        let number = self.cluster.as_ref().map_or(0, |cluster| cluster.feature_level);
        Format::from_number(number).unwrap_or(Format::NEWEST)
    }
}

impl Directory {
    pub fn new(peers: Arc<Peers>, live: Arc<LiveConfig>) -> Arc<Self> {
        Arc::new(Self {
            live,
            peers,
            row_versions: RowVersions::new(),
            groups: RwLock::default(),
            leader_hints: LeaderHints::default(),
            watchers: Arc::default(),
            hides_replicas: AtomicBool::new(false),
            map: RwLock::default(),
            namespaces: Default::default(),
            system_reader: OnceLock::new(),
            unchecked_from: RwLock::default(),
            needs_lease: AtomicBool::new(false),
            lease_end: RwLock::new(clock::lease_time()),
            holds: RwLock::default(),
            was_checked: false.into(),
        })
    }

    /// Adds a group that was started on this node.
    pub(crate) fn add(&self, group: &Arc<Group>) {
        if group.shard() == SYSTEM_SHARD {
            self.system_reader.get_or_init(|| group.add_reader(None));
        }
        self.groups.write().insert(group.shard(), Arc::downgrade(group));
    }

    pub(crate) fn remove(&self, shard: u32) {
        self.groups.write().remove(&shard);
    }

    pub(super) fn group(&self, shard: u32) -> Option<Arc<Group>> {
        self.groups.read().get(&shard)?.upgrade()
    }

    /// Makes this node serve clients as if it had no replicas of the data shards that it does not lead. For tests.
    pub fn hide_replicas(&self) {
        self.hides_replicas.store(true, Ordering::Relaxed);
    }

    fn hides(&self, shard: u32) -> bool {
        shard != SYSTEM_SHARD && self.hides_replicas.load(Ordering::Relaxed)
    }

    /// Returns the replica that this node's clients may use.
    pub(crate) fn replica(&self, shard: u32) -> Option<Arc<Group>> {
        self.group(shard).filter(|group| {
            shard == SYSTEM_SHARD
                || group.is_leader()
                || (!self.hides(shard) && {
                    // Leaders of earlier versions answer no reads for other nodes.
                    let map = self.map();
                    !map.format().has(Rule::ReplicasOnVoters)
                        || (map.rows.has_steady_replica(self.this_node(), shard) && group.applied().is_some())
                })
        })
    }

    /// Returns false if this node has no replica of a shard, or has stepped aside in it.
    pub fn may_lead(&self, shard: u32) -> bool {
        self.group(shard).is_some_and(|group| group.may_lead())
    }

    pub fn this_node(&self) -> u64 {
        self.peers.this_node()
    }

    /// Returns the cluster record; `None` until the cluster is bootstrapped.
    pub fn cluster(&self) -> Option<Arc<state::Cluster>> {
        self.map().cluster.clone()
    }

    /// Returns the cluster's current format. Features of newer formats are not available yet.
    pub fn format(&self) -> Format {
        self.map().format()
    }

    pub async fn until_format_has(&self, rule: Rule) {
        let mut changed = self.row_versions.watch_cluster();
        while !self.format().has(rule) && changed.changed().await.is_ok() {}
    }

    /// Returns why the cluster is read-only, or `None` if it accepts writes.
    pub fn read_only(&self) -> Option<ReadOnly> {
        self.map().read_only
    }

    /// Returns which ops the system shard accepts. The data shards follow it.
    pub fn access(&self) -> Access {
        self.map().access
    }

    /// Returns the time of the last loss of log entries after which sweeps are repeated, or 0.
    pub fn lost_at(&self) -> i64 {
        let map = self.map();
        if map.format().has(Rule::SweepsRepeated) { map.lost_at } else { 0 }
    }

    /// Waits until this node knows of a later loss.
    pub async fn until_loss_after(&self, lost_at: i64) {
        let mut changed = self.row_versions.watch_cluster();
        while self.lost_at() <= lost_at && changed.changed().await.is_ok() {}
    }

    /// Returns the UUID that tells this cluster from all others, once this node knows it.
    pub fn uuid(&self) -> Option<String> {
        self.peers.identity().origin().uuid.clone()
    }

    /// Waits until this shard's time has reached `time`, which comes from another shard.
    ///
    /// Call this before proposing an op that records something that happened on the other shard. The op is then not
    /// dated earlier than its cause, so a point-in-time restore never contains the record without the cause.
    pub async fn catch_up_with(&self, shard: u32, time: i64) {
        if let behind @ 1.. = time.saturating_sub(self.time(shard)) {
            tokio::time::sleep(Duration::from_nanos(behind.unsigned_abs()).min(CATCH_UP_MAX)).await;
        }
    }

    /// Fails with a message for the user if the cluster's data format lacks `rule`. `feature` names the feature in the
    /// plural, such as "API keys".
    pub fn require(&self, feature: &str, rule: Rule) -> Result<(), String> {
        if self.format().has(rule) {
            return Ok(());
        }
        let format = rule.since().number();
        Err(format!(
            "{feature} are available once the cluster has switched to data format {format}: see `everstep cluster upgrade`"
        ))
    }

    /// Returns the data shards; none until the cluster is bootstrapped.
    pub fn data_shards(&self) -> Vec<u32> {
        self.rows().shards().into_iter().filter(|shard| *shard != SYSTEM_SHARD).collect()
    }

    /// Returns whether this node's replica has applied the end of a split shard.
    pub fn is_retired(&self, shard: u32) -> bool {
        self.group(shard).is_some_and(|group| group.read_view().access().is_ok_and(|access| access.is_retired))
    }

    pub(crate) fn has_slot_map(&self) -> bool {
        self.map().slots.is_some()
    }

    /// Returns the shard of a target. Without a slot map, workflows map to the system shard.
    pub fn shard_of(&self, target: Target<'_>) -> u32 {
        match target {
            Target::System => SYSTEM_SHARD,
            Target::Shard(shard) => shard,
            Target::Workflow { namespace_id, workflow_id } => self.owner_of(slot_of(namespace_id, workflow_id)),
        }
    }

    /// Returns the shard that owns a slot according to this node's slot map.
    pub fn owner_of(&self, slot: u16) -> u32 {
        self.map().slots.as_ref().map_or(SYSTEM_SHARD, |slots| slots.owner_of(slot))
    }

    /// Returns members and placements, as last read by this node.
    pub(crate) fn rows(&self) -> Arc<Rows> {
        self.map().rows.clone()
    }

    /// Brings the list of peers up to date with the system shard.
    pub(crate) fn update_peers(&self) {
        self.map();
    }

    /// Brings the live settings up to date with the system shard.
    pub fn update_settings(&self) {
        let report = |fault: &statemachine::Fault| tracing::error!(%fault, "cannot read the system shard");
        self.live.update(|| {
            Some(Stored {
                settings: tables::settings(&self.local(SYSTEM_SHARD)?).inspect_err(report).ok()?,
                has_names: self.cluster().is_none() || self.format().has(Rule::LiveSettings),
                policy: self.policy().map(|policy| policy.sections),
            })
        });
    }

    /// Returns the cluster's policy once this node follows it. Until then its own file applies, which may yet set the policy.
    pub fn policy(&self) -> Option<Policy> {
        self.cluster()?.policy.clone().filter(|policy| policy.files.contains_key(&self.this_node()))
    }

    /// Returns the members that are not known to be down, including this node.
    pub fn alive_nodes(&self) -> Vec<u64> {
        self.update_peers();
        self.members().into_iter().filter(|&node| node == self.this_node() || !self.peers.is_suspect(node)).collect()
    }

    pub fn members(&self) -> Vec<u64> {
        self.peers.nodes().iter().map(|node| node.node_id).collect()
    }

    /// Records whether an RPC to the node got a response; see [`Directory::alive_nodes`].
    pub fn note_answer(&self, node: u64, answered: bool) {
        self.peers.note_answer(node, answered);
    }

    pub fn connection(&self, node: u64, traffic: Traffic) -> Result<Peer, tonic::Status> {
        self.peers.connection(node, traffic)
    }

    pub fn leadership(&self, shard: u32) -> watch::Receiver<Leadership> {
        let group = self.group(shard).filter(|_| shard == SYSTEM_SHARD);
        group.map_or_else(|| self.leader_hints.watch(shard), |group| group.leadership())
    }

    /// Returns the leader of the shard, as far as this node knows.
    pub fn leader_of(&self, shard: u32) -> Option<u64> {
        self.leadership(shard).borrow().leader
    }

    /// Returns whether this node is a follower that has not heard from a leader for longer than `silence`.
    pub fn has_lost_leader(&self, shard: u32, silence: Duration) -> bool {
        self.replica(shard).is_some_and(|group| !group.is_leader() && group.silence() > silence)
    }

    /// Returns whether this node leads the shard, and has not heard from a follower for longer than `silence`.
    pub fn has_lost_follower(&self, shard: u32, silence: Duration) -> bool {
        let followers = self.group(shard).filter(|group| group.is_leader()).map(|group| group.status().followers);
        let is_lost = |millis: Option<u64>| millis.is_none_or(|millis| Duration::from_millis(millis) > silence);
        followers.unwrap_or_default().iter().any(|follower| is_lost(follower.silent_millis))
    }

    pub fn leads(&self, shard: u32) -> bool {
        self.group(shard).is_some_and(|group| group.is_leader())
    }

    /// Returns whether this node's replica has a working leader. A leader that has lost its quorum still [`Self::leads`].
    pub fn has_quorum(&self, shard: u32) -> bool {
        self.replica(shard).is_some_and(|group| group.has_leader())
    }

    /// Returns the shard's time on this node, in nanoseconds since the epoch.
    pub fn time(&self, shard: u32) -> i64 {
        self.group(shard).map_or_else(crate::now, |group| clock::in_shard(group.earliest_time()))
    }

    /// Returns the rows of the local replica without a read barrier: they may be stale.
    pub fn local(&self, shard: u32) -> Option<ReadView> {
        self.replica(shard).map(|group| group.read_view())
    }

    pub fn outbound(&self, shard: u32) -> OutboundRequests {
        self.group(shard).map(|group| group.outbound.clone()).unwrap_or_default()
    }

    fn map(&self) -> Arc<ClusterMap> {
        let version = self.row_versions.cluster_version();
        let map = self.map.read().clone();
        if map.version == version {
            return map;
        }
        self.refresh(version).unwrap_or(map)
    }

    fn refresh(&self, version: u64) -> Option<Arc<ClusterMap>> {
        let rows = self.local(SYSTEM_SHARD)?;
        let map = Arc::new(read_map(&rows, version)?);
        if let Ok(nodes) = tables::nodes(&rows) {
            self.peers.update(nodes);
        }
        if map.format().has(Rule::OriginRequired) {
            self.peers.identity().require_origins();
        }
        *self.map.write() = map.clone();
        self.leader_hints.forget(map.rows.splits.iter().map(|split| split.parent));
        Some(map)
    }
}

fn read_map(rows: &dyn Kv, version: u64) -> Option<ClusterMap> {
    let read = || -> Result<ClusterMap, statemachine::Fault> {
        let cluster = tables::cluster(rows)?.map(Arc::new);
        let lost_at = statemachine::system::sweep::lost_at(rows)?;
        let (access, rows) = (tables::shard_row(rows)?.access, Arc::new(Rows::read(rows)?));
        Ok(ClusterMap {
            version,
            read_only: cluster.as_ref().and_then(|cluster| ReadOnly::of(cluster, &rows, access)),
            access,
            lost_at,
            cluster,
            slots: SlotMap::from_ranges(&rows.ranges),
            rows,
        })
    };
    read().inspect_err(|fault| tracing::error!(%fault, "cannot read the system shard")).ok()
}
