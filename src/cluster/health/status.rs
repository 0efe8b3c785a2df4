//! Status of this node, and of the whole cluster as merged from all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use everstep_base::{boxed, version};
use everstep_raft::Group;
use everstep_storage::DiskState;
use futures::future::join_all;
use proto::everstep::admin::v1 as admin;
use statemachine::{Format, state, tables};

use super::links::status_request;
use crate::membership::{self, Rows};
use crate::quarantine::failed_entries::Undecided;
use crate::{ReadOnly, SYSTEM_SHARD, Server};

/// How long to wait for a node's response, on top of its usual round-trip time, before the node counts as down.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// A start that takes longer is a problem.
const START_TIME: Duration = Duration::from_secs(5);
/// Maximum number of quarantined subjects listed in a cluster status.
const QUARANTINED_MAX: usize = 20;

/// Metadata about this node that does not change while it runs.
#[derive(Debug, Clone, Default)]
pub struct NodeMetadata {
    /// The data directory's random id. It lets the cluster detect that a node was restarted with a different directory.
    pub incarnation: Bytes,
    pub data_dir: std::path::PathBuf,
    /// Allows tests to inject faults.
    pub chaos: bool,
    /// Start time in nanoseconds since the epoch.
    pub started: i64,
    /// Number of nodes that the configuration names: this one and its `peers`.
    pub configured_nodes: u32,
    /// The configuration has neither other `peers` nor `join`.
    pub names_no_member: bool,
    /// For so many replicas the node has memory and open files.
    pub replicas_max: u32,
    pub node: state::Node,
    pub placement: everstep_base::config::Placement,
}

impl Server {
    /// Returns the part of this node's status that says whether it is up.
    pub(super) fn own_condition(&self) -> admin::NodeStatus {
        let speed = self.groups.disk_speed();
        admin::NodeStatus {
            node_id: self.directory.this_node(),
            up: speed != admin::DiskSpeed::Stalled,
            disk_speed: speed.into(),
            disk_full: self.groups.disk() != DiskState::Enough,
            refuses_entries: self.groups.disk() == DiskState::Full,
            ..Default::default()
        }
    }

    /// Returns the status of this node and its replicas.
    pub fn node_status(&self) -> admin::NodeStatus {
        let (metadata, uptime) = (&self.metadata, self.uptimes.own());
        let round_trip = |state::Node { node_id, .. }| {
            Some(admin::RoundTrip { node_id, micros: micros(self.round_trips.to(node_id)?) })
        };
        // A group that is being dropped must not look like one that has failed.
        let is_kept = |group: &Arc<Group>| self.groups.group(group.shard()).is_some_and(|now| Arc::ptr_eq(&now, group));
        let if_kept = |group: Arc<Group>| {
            let replica = replica(&group, &self.undecided);
            is_kept(&group).then_some(replica)
        };
        admin::NodeStatus {
            peer_address: metadata.node.peer_address.clone(),
            api_address: metadata.node.api_address.clone(),
            web_address: metadata.node.web_address.clone(),
            version: version::VERSION.into(),
            commit: version::commit().into(),
            started: metadata.started,
            replicas: self.groups.groups().into_iter().filter_map(if_kept).collect(),
            draining: self.draining.is_set(),
            is_slow_to_start: self.starting_since.lock().is_some_and(|since| since.elapsed() >= START_TIME),
            checks_old_files: super::damage::checks_old_files(self),
            pid: std::process::id(),
            chaos: metadata.chaos,
            settings_version: self.directory.live.version(),
            file_settings: self.directory.live.changed_in_file.clone(),
            format: Format::NEWEST.number(),
            disk_free_bytes: self.groups.disk_free_bytes(),
            disk_reserve_bytes: self.groups.resources().config.disk_reserve_bytes,
            has_much_log_to_copy: self.wants_early_copy(),
            log_sync_micros: micros(self.groups.log_sync_time()),
            round_trips: self.directory.peers.nodes().into_iter().filter_map(round_trip).collect(),
            backup: self.backup_status(),
            archive_error: self.archive_errors.lock().values().next().cloned().unwrap_or_default(),
            location: metadata.node.location.clone(),
            standby_error: self.standby_error(),
            fencing: Some(self.fencing()),
            rolled_back: self.uptimes.rolled_back.lock().iter().copied().collect(),
            entries_in_doubt: self.entries_in_doubt(),
            removed_with_writes: super::removed::alarms(&uptime),
            uptime: Some(uptime),
            foreign_caller: self.directory.peers.identity().foreign_caller().unwrap_or_default(),
            lacks_member_file: self.lacks_member_file.load(Ordering::Relaxed),
            broken_links: self.broken_links(),
            configured_nodes: metadata.configured_nodes,
            replicas_max: metadata.replicas_max,
            policy: self.policy_status.lock().clone(),
            heartbeat_micros: micros(self.groups.config().heartbeat),
            ..self.own_condition()
        }
    }

    /// Returns the status of the whole cluster, by asking all nodes at once.
    #[boxed]
    pub async fn status(self: &Arc<Self>) -> admin::ClusterStatusResponse {
        self.directory.update_peers();
        let nodes = join_all(self.directory.peers.nodes().into_iter().map(|node| self.status_of(node))).await;
        self.merge(nodes, QUARANTINED_MAX)
    }

    /// Returns the status of the whole cluster from the nodes' latest answers.
    pub(crate) fn latest_status(&self) -> admin::ClusterStatusResponse {
        let of = |state::Node { node_id, .. }| match self.links.latest(node_id) {
            _ if node_id == self.directory.this_node() => self.node_status(),
            Some(status) => admin::NodeStatus::clone(&status),
            None => admin::NodeStatus { node_id, ..Default::default() },
        };
        self.merge(self.directory.peers.nodes().into_iter().map(of).collect(), 0)
    }

    pub(super) fn merge(
        &self,
        mut nodes: Vec<admin::NodeStatus>,
        quarantined_max: usize,
    ) -> admin::ClusterStatusResponse {
        let rows = self.directory.rows();
        for node in &mut nodes {
            let member = rows.members.get(&node.node_id);
            node.member = membership::name(member).into();
            node.kept_drained = member.is_some_and(|member| member.draining);
        }
        let mut slots: BTreeMap<u32, (u32, u32)> = BTreeMap::new();
        for range in &rows.ranges {
            let entry = slots.entry(range.shard).or_insert((range.first_slot, 0));
            entry.1 += range.last_slot - range.first_slot + 1;
        }
        let (quarantined_count, quarantined) = self.directory.known_quarantines(&nodes, quarantined_max);
        let (retired_shards, shards): (_, Vec<_>) =
            shards(&nodes, &slots, &rows).into_iter().partition(|shard| rows.is_split(shard.shard));
        note_missing_backup(&mut nodes, shards.first().map_or(0, |system| system.leader));
        admin::ClusterStatusResponse {
            retired_shards,
            removed_nodes: rows
                .members
                .keys()
                .copied()
                .filter(|id| rows.state(*id) == state::MemberState::Removed)
                .collect(),
            replicas_on_voters: rows.replicas_on_voters,
            splits: rows.splits.clone(),
            planned_split: rows.planned_split.clone(),
            wanted_shards: rows.wanted_shards,
            quarantined,
            quarantined_count,
            frozen: self.directory.read_only() == Some(ReadOnly::Frozen),
            awaits_nodes: self.directory.read_only() == Some(ReadOnly::AwaitsNodes),
            sealed: self.directory.read_only() == Some(ReadOnly::Sealed),
            successor: self.successor().unwrap_or_default(),
            standby: self.standby_status(),
            survival: Some(rows.survival.clone()),
            cluster_id: self.directory.cluster().map(|cluster| cluster.cluster_id.clone()).unwrap_or_default(),
            shards,
            nodes,
            answered_by: self.directory.this_node(),
            format: self.directory.format().number(),
        }
    }

    /// Returns the timeout for a small RPC to a node, after which the node counts as down.
    pub(crate) fn answer_timeout(&self, node: u64) -> Duration {
        let measured = self.round_trips.to(node).unwrap_or_default().min(ANSWER_TIMEOUT);
        ANSWER_TIMEOUT + measured.max(self.groups.config().round_trip)
    }

    pub(crate) async fn status_of(&self, node: state::Node) -> admin::NodeStatus {
        if node.node_id == self.directory.this_node() {
            return self.node_status();
        }
        let is_direct = self.directory.peers.routes.via(node.node_id).is_empty();
        let answer = async {
            if !self.directory.peers.identity().is_loaded() {
                return Err(tonic::Status::unavailable("this node is starting"));
            }
            let response = self.directory.peers.client(node.node_id)?.node_status(status_request()).await?;
            Ok::<_, tonic::Status>(response.into_inner())
        };
        let (asked, lease_begin) = (tokio::time::Instant::now(), everstep_base::clock::lease_time());
        let status = match tokio::time::timeout(self.answer_timeout(node.node_id), answer).await {
            Ok(Ok(status)) => {
                self.round_trips.note(node.node_id, asked.elapsed());
                self.note_uptime(node.node_id, status.started, status.uptime.as_ref());
                for led in status.replicas.iter().filter(|replica| replica.leader == node.node_id) {
                    self.directory.leader_hints.note(led.shard, led.term, led.leader);
                }
                if let Some(left @ 1..) = status.fencing.as_ref().and_then(|fencing| fencing.lease_left) {
                    self.directory.extend_lease(lease_begin + Duration::from_nanos(left));
                }
                admin::NodeStatus { version: version::release(&status.version, status.format).into(), ..status }
            }
            Ok(Err(_)) | Err(_) => admin::NodeStatus {
                node_id: node.node_id,
                peer_address: node.peer_address,
                api_address: node.api_address,
                web_address: node.web_address,
                location: node.location,
                ..Default::default()
            },
        };
        self.links.note_status(&status, is_direct);
        status
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn replica(group: &Group, undecided: &Undecided) -> admin::ReplicaStatus {
    // The totals are read last, so that they include every refusal that the hashes and the applied index do.
    let (hashes, status) = (group.applied_hashes(), group.status());
    let rows = group.read_view();
    let totals = tables::quarantine_totals(&rows).unwrap_or_default();
    let first = (status.is_leader && totals.quarantined > 0).then(|| tables::quarantines(&rows, None, QUARANTINED_MAX));
    admin::ReplicaStatus {
        quarantined: totals.quarantined,
        bytes: group.store().file_bytes(),
        has_foreign_rows: group.store().has_foreign_rows(),
        primary_seal: crate::failover::primary_seal_number(&rows).ok().flatten(),
        first_quarantined: first.and_then(Result::ok).unwrap_or_default(),
        time_zones: statemachine::time_zones::rows::edition(&rows).ok().flatten(),
        refused_entries: totals.refused_entries,
        last_refused: totals.last_refused,
        hashes,
        waits_for: status.failed_entry.as_ref().map(|_| undecided.reason(status.shard)).unwrap_or_default(),
        failed: status.failed_entry.map(|failed| failed.failure),
        shard: status.shard,
        term: status.term,
        leader: status.leader.unwrap_or_default(),
        last_log: status.last_log.unwrap_or_default(),
        committed: status.committed.unwrap_or_default(),
        applied: status.applied.unwrap_or_default(),
        flushed: status.flushed.unwrap_or_default(),
        snapshot: status.snapshot.unwrap_or_default(),
        purged: status.purged.unwrap_or_default(),
        voters: status.voters.into_iter().collect(),
        learners: status.learners.into_iter().collect(),
        followers: status.followers.iter().map(follower).collect(),
        stopped: status.stopped.unwrap_or_default(),
    }
}

pub(super) fn follower(status: &everstep_raft::FollowerStatus) -> admin::FollowerStatus {
    admin::FollowerStatus {
        node_id: status.node,
        matching: status.matching.unwrap_or_default(),
        lag: status.lag,
        silent_millis: status.silent_millis.and_then(|millis| i64::try_from(millis).ok()).unwrap_or(-1),
        is_late: status.is_late,
    }
}

/// Reports the backup as failing if other nodes are configured for it, but not the system shard's leader, which should run it.
fn note_missing_backup(nodes: &mut [admin::NodeStatus], leader: u64) {
    let Some(time) = nodes.iter().filter_map(|node| Some(node.backup.as_ref()?.time)).max() else { return };
    // Version 0.2.0 does not report its backup.
    if let Some(node) = nodes.iter_mut().find(|node| node.node_id == leader && node.up && node.format > 2) {
        let error = format!(
            "node {leader} leads the system shard, but has no `backup.storage`: give all nodes the same [backup]"
        );
        node.backup.get_or_insert(admin::BackupStatus { error, time, ..Default::default() });
    }
}

/// Returns the status of the continuous backup, which the system shard's leader runs.
pub(crate) fn backup_of(status: &admin::ClusterStatusResponse) -> Option<&admin::BackupStatus> {
    let leader = status.shards.iter().find(|shard| shard.shard == SYSTEM_SHARD)?.leader;
    status.nodes.iter().find(|node| node.node_id == leader)?.backup.as_ref()
}

/// Returns false for the status of a node that is starting, and knows neither the shards nor the members yet.
pub fn has_all_shards(status: &admin::ClusterStatusResponse) -> bool {
    status.shards.iter().map(|shard| shard.slots).sum::<u32>() == u32::from(statemachine::slot::SLOTS)
}

/// Returns the nodes that know a newer data format than the answering node, which passes on only the fields that it knows.
pub fn upgraded_nodes(status: &admin::ClusterStatusResponse) -> impl Iterator<Item = &admin::NodeStatus> {
    let own = status.nodes.iter().find(|node| node.node_id == status.answered_by);
    status.nodes.iter().filter(move |node| own.is_some_and(|own| node.format > own.format))
}

/// Returns the status of each shard as seen by its leader or, without one, by the replica with the highest term.
fn shards(nodes: &[admin::NodeStatus], slots: &BTreeMap<u32, (u32, u32)>, rows: &Rows) -> Vec<admin::ShardStatus> {
    let mut views: BTreeMap<u32, Vec<(u64, &admin::ReplicaStatus)>> = BTreeMap::new();
    for node in nodes {
        for replica in &node.replicas {
            views.entry(replica.shard).or_default().push((node.node_id, replica));
        }
    }
    if !rows.ranges.is_empty() {
        // A node may still have a replica of a dropped shard, and all replicas of another may be down.
        let known = rows.shards().into_iter().chain(rows.placements.keys().copied());
        views = known.map(|shard| (shard, views.get(&shard).cloned().unwrap_or_default())).collect();
    }
    let statuses = views.into_iter().map(|(shard, replicas)| shard_status(shard, &replicas, nodes, slots));
    statuses.map(|shard| with_place(shard, nodes, rows)).collect()
}

fn with_place(mut shard: admin::ShardStatus, nodes: &[admin::NodeStatus], rows: &Rows) -> admin::ShardStatus {
    match rows.placements.get(&shard.shard) {
        Some(place) => {
            shard.settled = place.settled == place.version;
            shard.target.clone_from(&place.voters);
            shard.from_backup = place.from_backup;
            if shard.voters.is_empty() {
                shard.voters.clone_from(&place.voters);
                let is_up = |id| nodes.iter().any(|node| node.node_id == id && node.up);
                shard.replicas = place
                    .voters
                    .iter()
                    .map(|&node_id| admin::ShardReplica { node_id, up: is_up(node_id), ..Default::default() })
                    .collect();
            }
            shard.preferred_leader = place.preferred_leader;
        }
        None => shard.settled = true,
    }
    shard
}

fn shard_status(
    shard: u32,
    replicas: &[(u64, &admin::ReplicaStatus)],
    nodes: &[admin::NodeStatus],
    slots: &BTreeMap<u32, (u32, u32)>,
) -> admin::ShardStatus {
    let committed = replicas.iter().map(|(_, replica)| replica.committed).max().unwrap_or_default();
    // Believe only a node that calls itself the leader: followers may still name a leader that has died or lost its
    // quorum.
    let leads = |(node, replica): &(u64, &admin::ReplicaStatus)| replica.leader == *node;
    let best = replicas.iter().max_by_key(|replica| (leads(replica), !replica.1.voters.is_empty(), replica.1.term));
    let leader = best.filter(|replica| leads(replica)).map(|(node, _)| *node);
    let best = best.map(|(_, replica)| (*replica).clone()).unwrap_or_default();
    let (first_slot, slot_count) = slots.get(&shard).copied().unwrap_or_default();
    let up = |node: u64| nodes.iter().any(|status| status.node_id == node && status.up);
    let members = best.voters.iter().chain(&best.learners).map(|&node| {
        let applied = replicas.iter().find(|(other, _)| *other == node).map(|(_, replica)| replica.applied);
        let applied = applied.unwrap_or_default();
        let learner = !best.voters.contains(&node);
        admin::ShardReplica { node_id: node, applied, lag: committed.saturating_sub(applied), up: up(node), learner }
    });
    admin::ShardStatus {
        shard,
        leader: leader.unwrap_or_default(),
        term: best.term,
        committed,
        replicas: members.collect(),
        voters: best.voters.clone(),
        first_slot,
        slots: slot_count,
        bytes: best.bytes,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node_id: u64, term: u64, leader: u64, applied: u64) -> admin::NodeStatus {
        let replica = admin::ReplicaStatus {
            shard: 1,
            term,
            leader,
            committed: applied,
            applied,
            voters: vec![1, 2, 3],
            ..Default::default()
        };
        admin::NodeStatus { node_id, up: true, replicas: vec![replica], ..Default::default() }
    }

    #[test]
    fn shard_status_uses_the_highest_term_and_commit_index() {
        let down = admin::NodeStatus { node_id: 3, ..Default::default() };
        let nodes = [node(1, 4, 3, 80), node(2, 5, 2, 100), down];
        let shards = shards(&nodes, &BTreeMap::from([(1, (0, 4096))]), &Rows::default());
        assert_eq!(shards.len(), 1);
        assert_eq!((shards[0].leader, shards[0].term, shards[0].committed), (2, 5, 100));
        let lags: Vec<_> =
            shards[0].replicas.iter().map(|replica| (replica.node_id, replica.lag, replica.up)).collect();
        assert_eq!(lags, [(1, 20, true), (2, 0, true), (3, 100, false)]);
    }

    #[test]
    fn a_replica_that_was_created_again_does_not_hide_the_voters() {
        let mut nodes = [node(1, 4, 0, 80), node(5, 4, 0, 0)];
        nodes[1].replicas[0].voters.clear();
        assert_eq!(shards(&nodes, &BTreeMap::new(), &Rows::default())[0].voters, [1, 2, 3]);
    }

    #[test]
    fn a_leader_that_is_down_is_not_reported() {
        let down = admin::NodeStatus { node_id: 3, ..Default::default() };
        let nodes = [node(1, 4, 3, 80), node(2, 4, 3, 80), down];
        assert_eq!(shards(&nodes, &BTreeMap::new(), &Rows::default())[0].leader, 0);
    }

    #[test]
    fn only_a_node_that_claims_leadership_is_reported_as_leader() {
        let leader = |nodes: &[admin::NodeStatus]| shards(nodes, &BTreeMap::new(), &Rows::default())[0].leader;
        assert_eq!(leader(&[node(1, 4, 3, 80), node(3, 4, 3, 80)]), 3);
        assert_eq!(leader(&[node(1, 4, 3, 80), node(3, 4, 0, 80)]), 0, "no quorum follows it");
    }

    #[test]
    fn a_leader_without_the_backup_of_the_others_makes_it_fail() {
        let fails = |configured: [bool; 2]| {
            let node = |node_id, is_configured: bool| {
                let backup = is_configured.then(Default::default);
                admin::NodeStatus { node_id, up: true, format: 4, backup, ..Default::default() }
            };
            let mut nodes = [node(1, configured[0]), node(2, configured[1])];
            note_missing_backup(&mut nodes, 1);
            nodes[0].backup.as_ref().is_some_and(|backup| !backup.error.is_empty())
        };
        assert_eq!([[false, true], [true, false], [false, false]].map(fails), [true, false, false]);
    }
}
