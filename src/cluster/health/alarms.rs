//! The problems that this node has seen for some seconds. Each is logged when it begins and when it ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::liveness::{is_up, responds};
use super::problems::shard_name;
use super::round_trips;
use crate::Server;

/// How long a problem must last before it is reported. Elections and slow responses take less time.
const REPORT_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Alarm {
    /// The node does not answer, or cannot call this one.
    SilentNode(u64),
    /// The node is silent, or its disk is stalled or full.
    DownNode(u64),
    RelayedNode(u64),
    FarNode(u64),
    LeaderlessShard(u32),
}

/// The problems that this node currently sees, and which of them have lasted long enough to be reported.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Alarms {
    since: BTreeMap<Alarm, Instant>,
    lasting: BTreeSet<Alarm>,
    /// When each node was last found down for several seconds.
    last_down: BTreeMap<u64, Instant>,
    /// True while this node cannot do its work, and another one can.
    pub(super) has_withdrawn: bool,
    is_unchecked: bool,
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
        self.last_down.extend(self.down_for(Duration::ZERO).into_iter().map(|node| (node, now)));
        changes
    }

    /// Returns the members that have been down for several seconds, and for at least `time`.
    pub(crate) fn down_for(&self, time: Duration) -> BTreeSet<u64> {
        let lasts = |alarm: &&Alarm| self.since.get(alarm).is_some_and(|since| since.elapsed() >= time);
        let node = |alarm: &Alarm| if let Alarm::DownNode(node) = alarm { Some(*node) } else { None };
        self.lasting.iter().filter(lasts).filter_map(node).collect()
    }

    /// Returns whether clients should use other nodes, because this one's disk is stalled or completely full.
    pub fn has_withdrawn(&self) -> bool {
        self.has_withdrawn
    }

    /// Returns whether this node can serve the calls of every shard.
    pub fn is_serving(&self) -> bool {
        !self.has_withdrawn && !self.is_unchecked && self.leaderless_shards().is_empty()
    }

    /// Returns the nodes that were down for several seconds within the last `time`.
    pub(crate) fn down_within(&self, time: Duration) -> BTreeSet<u64> {
        self.last_down.iter().filter(|(_, last)| last.elapsed() < time).map(|(node, _)| *node).collect()
    }

    /// Returns the members that have not responded for several seconds.
    pub fn silent_nodes(&self) -> BTreeSet<u64> {
        let node = |alarm: &Alarm| match alarm {
            Alarm::SilentNode(node) => Some(*node),
            _ => None,
        };
        self.lasting.iter().filter_map(node).collect()
    }

    /// Returns the shards that have had no reachable leader with a quorum for several seconds.
    pub fn leaderless_shards(&self) -> BTreeSet<u32> {
        let shard = |alarm: &Alarm| match alarm {
            Alarm::LeaderlessShard(shard) => Some(*shard),
            _ => None,
        };
        self.lasting.iter().filter_map(shard).collect()
    }
}

impl Server {
    pub fn alarms(&self) -> watch::Receiver<Alarms> {
        self.alarms.subscribe()
    }

    pub fn has_withdrawn(&self) -> bool {
        self.alarms.borrow().has_withdrawn
    }

    /// Waits until the shard of a slot has had no leader for several seconds.
    pub async fn until_leaderless(&self, slot: u16) {
        let is_leaderless = |alarms: &Alarms| {
            let shard = self.directory.owner_of(slot);
            // An alarm outlasts its cause until the next health check.
            alarms.lasting.contains(&Alarm::LeaderlessShard(shard)) && !self.directory.has_quorum(shard)
        };
        self.alarms().wait_for(is_leaderless).await.expect("the server has the sender");
    }

    /// Sets whether this node is [`crate::ReadOnly::Unchecked`], and therefore does not serve.
    pub fn set_unchecked(&self, is_unchecked: bool) {
        self.directory.set_unchecked(is_unchecked);
        self.alarms.send_modify(|alarms| alarms.is_unchecked = is_unchecked);
    }

    /// Updates the alarms with everything that is wrong now.
    pub(super) fn update_alarms(&self, wrong: &BTreeSet<Alarm>) {
        let mut changes = Vec::new();
        self.alarms.send_modify(|alarms| changes = alarms.update(wrong, Instant::now()));
        changes.into_iter().for_each(|change| log_change(self, change));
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
        let voters = match self.directory.replica(shard) {
            Some(group) => group.status().voters,
            None => self
                .directory
                .rows()
                .placements
                .get(&shard)
                .into_iter()
                .flat_map(|place| place.voters.clone())
                .collect(),
        };
        self.alarms.borrow().silent_nodes().intersection(&voters).copied().collect()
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
        Change::Began(Alarm::DownNode(node))
            if server.links.latest(node).is_some_and(|node| responds(&node) && !is_up(&node)) =>
        {
            tracing::warn!(node, "a node counts as down, because its disk is stalled or full");
        }
        Change::Began(Alarm::RelayedNode(node)) => {
            let via = server.directory.peers.routes.via(node);
            tracing::warn!(node, ?via, "the link to a node is broken; other nodes relay");
        }
        Change::Ended(Alarm::RelayedNode(node)) => tracing::info!(node, "calls to the node are no longer relayed"),
        Change::Began(Alarm::DownNode(_)) | Change::Ended(Alarm::FarNode(_) | Alarm::DownNode(_)) => {}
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
