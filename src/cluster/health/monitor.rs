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
use super::{round_trips, survival};
use crate::{ReadOnly, Server};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const FIRST_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const FIRST_CHECKS_MAX: usize = 30;
/// How long a problem must last before it is reported. Elections and slow responses take less time.
const REPORT_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Alarm {
    SilentNode(u64),
    FarNode(u64),
    LeaderlessShard(u32),
}

/// The problems that this node currently sees, and which of them have lasted long enough to be reported.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Alarms {
    since: BTreeMap<Alarm, Instant>,
    lasting: BTreeSet<Alarm>,
    /// When each node was last found silent for several seconds.
    last_silent: BTreeMap<u64, Instant>,
}

/// The start or end of a lasting problem, to be logged.
#[derive(Debug, PartialEq, Eq)]
enum Change {
    Began(Alarm),
    Ended(Alarm),
}

impl Alarms {
    /// Updates the state with everything that is wrong now. Returns the changes to log.
    fn update(&mut self, wrong: &BTreeSet<Alarm>, now: Instant) -> Vec<Change> {
        self.since.retain(|alarm, _| wrong.contains(alarm));
        for alarm in wrong {
            self.since.entry(*alarm).or_insert(now);
        }
        let lasts = |(_, since): &(&Alarm, &Instant)| now.duration_since(**since) >= REPORT_AFTER;
        let lasting: BTreeSet<Alarm> = self.since.iter().filter(lasts).map(|(alarm, _)| *alarm).collect();
        let new = lasting.difference(&self.lasting).copied().map(Change::Began);
        let changes = new.chain(self.lasting.difference(&lasting).copied().map(Change::Ended)).collect();
        self.lasting = lasting;
        self.last_silent.extend(self.silent_nodes().into_iter().map(|node| (node, now)));
        changes
    }

    /// Returns the members that have not responded for at least `time`.
    pub(crate) fn silent_for(&self, time: Duration) -> BTreeSet<u64> {
        let lasts = |node: &u64| self.since.get(&Alarm::SilentNode(*node)).is_some_and(|since| since.elapsed() >= time);
        self.silent_nodes().into_iter().filter(lasts).collect()
    }

    /// Returns the nodes that were silent for several seconds within the last `time`.
    pub(crate) fn silent_within(&self, time: Duration) -> BTreeSet<u64> {
        self.last_silent.iter().filter(|(_, last)| last.elapsed() < time).map(|(node, _)| *node).collect()
    }

    /// Returns the members that have not responded for several seconds.
    pub fn silent_nodes(&self) -> BTreeSet<u64> {
        let node = |alarm: &Alarm| match alarm {
            Alarm::SilentNode(node) => Some(*node),
            Alarm::FarNode(_) | Alarm::LeaderlessShard(_) => None,
        };
        self.lasting.iter().filter_map(node).collect()
    }

    /// Returns the shards that have had no reachable leader with a quorum for several seconds.
    pub fn leaderless_shards(&self) -> BTreeSet<u32> {
        let shard = |alarm: &Alarm| match alarm {
            Alarm::LeaderlessShard(shard) => Some(*shard),
            Alarm::SilentNode(_) | Alarm::FarNode(_) => None,
        };
        self.lasting.iter().filter_map(shard).collect()
    }
}

impl Server {
    pub fn alarms(&self) -> watch::Receiver<Alarms> {
        self.alarms.subscribe()
    }

    /// Builds the error message for a request that found no leader for its shard.
    pub(crate) fn no_leader(&self, shard: u32) -> String {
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

    /// Returns whether the round trip to a node is too long for the configured Raft heartbeat interval.
    pub(crate) fn is_far(&self, node: u64) -> bool {
        self.round_trips.to(node).is_some_and(|time| round_trips::is_too_long(time, self.groups.config().heartbeat))
    }

    /// Returns the shard's voters that do not respond.
    fn missing(&self, shard: u32) -> BTreeSet<u64> {
        let voters = self.groups.group(shard).map(|group| group.status().voters).unwrap_or_default();
        self.alarms.borrow().silent_nodes().intersection(&voters).copied().collect()
    }
}

/// Polls the other nodes' status and updates `Alarms` and the health metrics. Runs until dropped, or until a local
/// Raft group has stopped.
pub(crate) async fn watch_health(server: Arc<Server>) {
    let tasks = &server.tasks;
    tasks.spawn("first round trips", measure_first_round_trips(server.clone()));
    loop {
        periodic::wait(CHECK_INTERVAL).await;
        let others =
            server.directory.peers.nodes().into_iter().filter(|node| node.node_id != server.directory.this_node());
        let others: Vec<NodeStatus> = join_all(others.map(|node| server.status_of(node))).await;
        server.end_if_diverged(&others);
        server.hold_logs_for_waiting(&others);
        others.iter().filter_map(|node| node.backup.as_ref()).for_each(|backup| server.release_logs(backup));
        let groups: Vec<GroupStatus> = server.groups.groups().iter().map(|group| group.status()).collect();
        if let Some((shard, why)) = groups.iter().find_map(|group| Some((group.shard, group.stopped.as_ref()?))) {
            return tasks.fail(format!("the replica of shard {shard} ended: {why}"));
        }
        let far = others
            .iter()
            .filter(|node| node.up && server.is_far(node.node_id))
            .map(|node| Alarm::FarNode(node.node_id));
        let silent = others.iter().filter(|node| !node.up).map(|node| Alarm::SilentNode(node.node_id));
        // A replica without voters is not part of the shard yet.
        let leaderless = groups.iter().filter(|group| group.leader.is_none() && !group.voters.is_empty());
        let wrong = silent.chain(far).chain(leaderless.map(|group| Alarm::LeaderlessShard(group.shard))).collect();
        let mut changes = Vec::new();
        server.alarms.send_modify(|alarms| changes = alarms.update(&wrong, Instant::now()));
        changes.into_iter().for_each(|change| log_change(&server, change));
        let alarms = server.alarms.borrow();
        metrics::gauge!("everstep_data_format").set(server.directory.format().number());
        metrics::gauge!("everstep_quarantined").set(server.directory.quarantined_here(0).0 as f64);
        let longest = others.iter().filter_map(|node| server.round_trips.to(node.node_id)).max();
        metrics::gauge!("everstep_peer_round_trip_seconds").set(longest.unwrap_or_default());
        metrics::gauge!("everstep_peers_down").set(alarms.silent_nodes().len() as f64);
        metrics::gauge!("everstep_shards_without_leader").set(alarms.leaderless_shards().len() as f64);
        let lag = server.standby_status().map_or(0, |standby| standby.lag);
        metrics::gauge!("everstep_standby").set(u8::from(server.directory.access().is_standby));
        metrics::gauge!("everstep_standby_lag_seconds").set(Duration::from_nanos(lag.unsigned_abs()));
        metrics::gauge!("everstep_sealed").set(u8::from(server.directory.read_only() == Some(ReadOnly::Sealed)));
        report_survival(&server, &groups, &others, &alarms);
    }
}

fn report_survival(server: &Server, groups: &[GroupStatus], others: &[NodeStatus], alarms: &Alarms) {
    let rows = server.directory.rows();
    let mut up = &rows.nodes - &alarms.silent_nodes();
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
async fn measure_first_round_trips(server: Arc<Server>) {
    for _ in 0..FIRST_CHECKS_MAX {
        let is_unknown = |node: u64| node != server.directory.this_node() && server.round_trips.to(node).is_none();
        let unknown = server.directory.peers.nodes().into_iter().filter(|node| is_unknown(node.node_id));
        join_all(unknown.map(|node| server.status_of(node))).await;
        tokio::time::sleep(FIRST_CHECK_INTERVAL).await;
    }
}

fn log_change(server: &Server, change: Change) {
    match change {
        Change::Began(Alarm::SilentNode(node)) => {
            server.round_trips.forget(node);
            tracing::warn!(node, "a node does not answer");
        }
        Change::Ended(Alarm::SilentNode(node)) if server.directory.peers.node(node).is_none() => {}
        Change::Ended(Alarm::SilentNode(node)) => tracing::info!(node, "the node answers again"),
        Change::Began(Alarm::FarNode(node)) => {
            let round_trip = server.round_trips.to(node).unwrap_or_default();
            let settings = round_trips::settings_for(round_trip);
            tracing::warn!(node, ?round_trip, "the round trip to a node is too long; it needs {settings} on all nodes");
        }
        Change::Ended(Alarm::FarNode(_)) => {}
        Change::Began(Alarm::LeaderlessShard(shard)) => {
            let missing = server.missing(shard);
            tracing::error!(shard, ?missing, "the shard has no leader that a quorum follows, and its calls wait");
        }
        Change::Ended(Alarm::LeaderlessShard(shard)) => tracing::info!(shard, "the shard has a leader again"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: Alarm = Alarm::SilentNode(3);
    const SHARD: Alarm = Alarm::LeaderlessShard(1);

    #[test]
    fn a_lasting_problem_is_reported_once_at_its_start_and_end() {
        let begin = Instant::now();
        let mut alarms = Alarms::default();
        let mut update = |second, wrong: &[Alarm]| {
            alarms.update(&wrong.iter().copied().collect(), begin + Duration::from_secs(second))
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
