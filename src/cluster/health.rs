//! Monitors the cluster's health from this node: members that do not respond, members with too high a latency, and
//! shards without a reachable leader.
//!
//! A problem is logged once it has lasted a few seconds and again when it ends, and shows in a metric. The API's gRPC
//! health service depends on these problems. If a Raft group has stopped because of a local fault, the whole node
//! stops, because it would otherwise refuse that shard's requests forever.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use everstep_base::periodic;
use everstep_raft::GroupStatus;
use futures::future::join_all;
use proto::everstep::admin::v1::NodeStatus;
use tokio::sync::watch;
use tokio::time::Instant;

use super::problems::shard_name;
use super::tasks::Tasks;
use super::{round_trips, survival, RouteError, Router, Standstill, SYSTEM_SHARD};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const FIRST_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const FIRST_CHECKS_MAX: usize = 30;
/// How long a problem must last before it is reported. Elections and slow responses take less time.
const REPORT_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Trouble {
    SilentNode(u64),
    FarNode(u64),
    LeaderlessShard(u32),
}

/// The problems that this node currently sees, and which of them have lasted long enough to be reported.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Troubles {
    since: BTreeMap<Trouble, Instant>,
    lasting: BTreeSet<Trouble>,
    /// When each node was last found silent for several seconds.
    last_silent: BTreeMap<u64, Instant>,
}

/// The start or end of a lasting problem, to be logged.
#[derive(Debug, PartialEq, Eq)]
enum Change {
    Began(Trouble),
    Ended(Trouble),
}

impl Troubles {
    /// Updates the state with everything that is wrong now. Returns the changes to log.
    fn update(&mut self, wrong: &BTreeSet<Trouble>, now: Instant) -> Vec<Change> {
        self.since.retain(|trouble, _| wrong.contains(trouble));
        for trouble in wrong {
            self.since.entry(*trouble).or_insert(now);
        }
        let lasts = |(_, since): &(&Trouble, &Instant)| now.duration_since(**since) >= REPORT_AFTER;
        let lasting: BTreeSet<Trouble> = self.since.iter().filter(lasts).map(|(trouble, _)| *trouble).collect();
        let new = lasting.difference(&self.lasting).copied().map(Change::Began);
        let changes = new.chain(self.lasting.difference(&lasting).copied().map(Change::Ended)).collect();
        self.lasting = lasting;
        self.last_silent.extend(self.silent_nodes().into_iter().map(|node| (node, now)));
        changes
    }

    /// Returns the members that have not responded for at least `time`.
    pub(super) fn silent_for(&self, time: Duration) -> BTreeSet<u64> {
        let lasts =
            |node: &u64| self.since.get(&Trouble::SilentNode(*node)).is_some_and(|since| since.elapsed() >= time);
        self.silent_nodes().into_iter().filter(lasts).collect()
    }

    /// Returns the nodes that were silent for several seconds within the last `time`.
    pub(super) fn silent_within(&self, time: Duration) -> BTreeSet<u64> {
        self.last_silent.iter().filter(|(_, last)| last.elapsed() < time).map(|(node, _)| *node).collect()
    }

    /// Returns the members that have not responded for several seconds.
    pub fn silent_nodes(&self) -> BTreeSet<u64> {
        let node = |trouble: &Trouble| match trouble {
            Trouble::SilentNode(node) => Some(*node),
            Trouble::FarNode(_) | Trouble::LeaderlessShard(_) => None,
        };
        self.lasting.iter().filter_map(node).collect()
    }

    /// Returns the shards that have had no reachable leader with a quorum for several seconds.
    pub fn leaderless_shards(&self) -> BTreeSet<u32> {
        let shard = |trouble: &Trouble| match trouble {
            Trouble::LeaderlessShard(shard) => Some(*shard),
            Trouble::SilentNode(_) | Trouble::FarNode(_) => None,
        };
        self.lasting.iter().filter_map(shard).collect()
    }
}

impl Router {
    pub fn troubles(&self) -> watch::Receiver<Troubles> {
        self.troubles.subscribe()
    }

    /// Builds the error message for a request that found no leader for its shard.
    pub(super) fn no_leader(&self, shard: u32) -> String {
        if let Some(why) = self.waits_at_entry(shard) {
            return why;
        }
        let missing = self.missing(shard).into_iter().map(|node| format!("node {node} does not answer"));
        let far = self.directory.peers.nodes().into_iter().filter(|node| self.is_far(node.node_id));
        let far = far.map(|node| format!("the round trip to node {} is too long for raft.heartbeat", node.node_id));
        let missing: Vec<String> = missing.chain(far).collect();
        let reasons = if missing.is_empty() { String::new() } else { format!(": {}", missing.join(", ")) };
        format!("{} has no leader{reasons}", shard_name(shard))
    }

    /// Returns the error for requests that need the cluster record before this node has it.
    pub fn not_ready(&self) -> RouteError {
        RouteError::unavailable(match self.groups.group(SYSTEM_SHARD) {
            Some(group) if group.status().voters.is_empty() => "the cluster is not bootstrapped yet".into(),
            Some(group) if !group.has_leader() => self.no_leader(SYSTEM_SHARD),
            Some(_) | None => "this node is starting".into(),
        })
    }

    /// Returns whether the round trip to a node is too long for the configured Raft heartbeat interval.
    pub(super) fn is_far(&self, node: u64) -> bool {
        self.round_trips.to(node).is_some_and(|time| round_trips::is_too_long(time, self.groups.config().heartbeat))
    }

    /// Returns the shard's voters that do not respond.
    fn missing(&self, shard: u32) -> BTreeSet<u64> {
        let voters = self.groups.group(shard).map(|group| group.status().voters).unwrap_or_default();
        self.troubles.borrow().silent_nodes().intersection(&voters).copied().collect()
    }
}

/// Polls the other nodes' status and updates `Troubles` and the health metrics. Runs until dropped, or until a local
/// Raft group has stopped.
pub(super) async fn watch_health(router: Arc<Router>, tasks: Tasks) {
    tasks.spawn("first round trips", measure_first_round_trips(router.clone()));
    loop {
        periodic::wait(CHECK_INTERVAL).await;
        let others =
            router.directory.peers.nodes().into_iter().filter(|node| node.node_id != router.directory.this_node());
        let others: Vec<NodeStatus> = join_all(others.map(|node| router.status_of(node))).await;
        router.end_if_diverged(&others);
        router.hold_logs_for_waiting(&others);
        others.iter().filter_map(|node| node.backup.as_ref()).for_each(|backup| router.release_logs(backup));
        let groups: Vec<GroupStatus> = router.groups.groups().iter().map(|group| group.status()).collect();
        if let Some((shard, why)) = groups.iter().find_map(|group| Some((group.shard, group.stopped.as_ref()?))) {
            return tasks.fail(format!("the replica of shard {shard} ended: {why}"));
        }
        let far = others
            .iter()
            .filter(|node| node.up && router.is_far(node.node_id))
            .map(|node| Trouble::FarNode(node.node_id));
        let silent = others.iter().filter(|node| !node.up).map(|node| Trouble::SilentNode(node.node_id));
        // A replica without voters is not part of the shard yet.
        let leaderless = groups.iter().filter(|group| group.leader.is_none() && !group.voters.is_empty());
        let wrong = silent.chain(far).chain(leaderless.map(|group| Trouble::LeaderlessShard(group.shard))).collect();
        let mut changes = Vec::new();
        router.troubles.send_modify(|troubles| changes = troubles.update(&wrong, Instant::now()));
        changes.into_iter().for_each(|change| log_change(&router, change));
        let troubles = router.troubles.borrow();
        metrics::gauge!("everstep_data_format").set(router.directory.format().number());
        metrics::gauge!("everstep_quarantined").set(router.directory.quarantined_here(0).0 as f64);
        let longest = others.iter().filter_map(|node| router.round_trips.to(node.node_id)).max();
        metrics::gauge!("everstep_peer_round_trip_seconds").set(longest.unwrap_or_default());
        metrics::gauge!("everstep_peers_down").set(troubles.silent_nodes().len() as f64);
        metrics::gauge!("everstep_shards_without_leader").set(troubles.leaderless_shards().len() as f64);
        let lag = router.standby_status().map_or(0, |standby| standby.lag);
        metrics::gauge!("everstep_standby").set(u8::from(router.directory.access().is_standby));
        metrics::gauge!("everstep_standby_lag_seconds").set(Duration::from_nanos(lag.unsigned_abs()));
        metrics::gauge!("everstep_sealed").set(u8::from(router.directory.standstill() == Some(Standstill::Sealed)));
        report_survival(&router, &groups, &others, &troubles);
    }
}

fn report_survival(router: &Router, groups: &[GroupStatus], others: &[NodeStatus], troubles: &Troubles) {
    let rows = router.directory.rows();
    let mut up = &rows.nodes - &troubles.silent_nodes();
    up.retain(|node| !others.iter().any(|other| other.node_id == *node && other.disk_full));
    let survived = rows.locations.survived(&groups.iter().map(|group| group.voters.clone()).collect::<Vec<_>>(), &up);
    for loss in survival::LOSSES {
        let name = survival::name(loss);
        metrics::gauge!("everstep_survives", "loss" => name).set(u8::from(survived.contains(&loss)));
        metrics::gauge!("everstep_survival_goal", "loss" => name).set(u8::from(rows.survival.goal() == loss));
    }
}

/// Measures the round trips to the other nodes quickly after startup. Until they are known, the cluster's status
/// reports that this node cannot reach those nodes.
async fn measure_first_round_trips(router: Arc<Router>) {
    for _ in 0..FIRST_CHECKS_MAX {
        let is_unknown = |node: u64| node != router.directory.this_node() && router.round_trips.to(node).is_none();
        let unknown = router.directory.peers.nodes().into_iter().filter(|node| is_unknown(node.node_id));
        join_all(unknown.map(|node| router.status_of(node))).await;
        tokio::time::sleep(FIRST_CHECK_INTERVAL).await;
    }
}

fn log_change(router: &Router, change: Change) {
    match change {
        Change::Began(Trouble::SilentNode(node)) => {
            router.round_trips.forget(node);
            tracing::warn!(node, "a node does not answer");
        }
        Change::Ended(Trouble::SilentNode(node)) if router.directory.peers.node(node).is_none() => {}
        Change::Ended(Trouble::SilentNode(node)) => tracing::info!(node, "the node answers again"),
        Change::Began(Trouble::FarNode(node)) => {
            let round_trip = router.round_trips.to(node).unwrap_or_default();
            let settings = round_trips::settings_for(round_trip);
            tracing::warn!(node, ?round_trip, "the round trip to a node is too long; it needs {settings} on all nodes");
        }
        Change::Ended(Trouble::FarNode(_)) => {}
        Change::Began(Trouble::LeaderlessShard(shard)) => {
            let missing = router.missing(shard);
            tracing::error!(shard, ?missing, "the shard has no leader that a quorum follows, and its calls wait");
        }
        Change::Ended(Trouble::LeaderlessShard(shard)) => tracing::info!(shard, "the shard has a leader again"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: Trouble = Trouble::SilentNode(3);
    const SHARD: Trouble = Trouble::LeaderlessShard(1);

    #[test]
    fn a_lasting_problem_is_reported_once_at_its_start_and_end() {
        let begin = Instant::now();
        let mut troubles = Troubles::default();
        let mut update = |second, wrong: &[Trouble]| {
            troubles.update(&wrong.iter().copied().collect(), begin + Duration::from_secs(second))
        };
        assert_eq!(update(0, &[SHARD]), []);
        assert_eq!(update(2, &[]), [], "an election");
        assert_eq!(update(4, &[NODE, SHARD]), []);
        assert_eq!(update(6, &[NODE, SHARD]), []);
        assert_eq!(update(8, &[NODE, SHARD]), [Change::Began(NODE), Change::Began(SHARD)]);
        assert_eq!(update(10, &[NODE, SHARD]), []);
        assert_eq!(update(12, &[NODE]), [Change::Ended(SHARD)]);
        assert_eq!(update(14, &[]), [Change::Ended(NODE)]);
        assert_eq!(update(16, &[]), []);
    }
}
