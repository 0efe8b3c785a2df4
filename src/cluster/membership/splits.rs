//! Carries out splits, one at a time (`statemachine::split`).
//!
//! The system shard's leader plans a split. The parent's leader retires it, and switches the slot map. Each node then clones its
//! replica of the parent (`replicas`). The parent is dropped once its children run, and the backup has its last entry.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use everstep_base::periodic;
use everstep_raft::Group;
use proto::Message;
use proto::everstep::admin::v1::{AppliedHashes, ClusterStatusResponse, NodeStatus};
use statemachine::op::ChangeShards;
use statemachine::op::change_shards::Step;
use statemachine::op::op::Kind;
use statemachine::split::{self, layout};
use statemachine::state::{Loss, SlotRange, Split};
use tokio::time::{Instant, sleep, timeout_at};

use super::{Rows, pacing};
use crate::admin::backup_status::is_compared;
use crate::health::status::backup_of;
use crate::{NodeState, ReadOnly, SYSTEM_SHARD, Server, failover, survival};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(5);
/// A larger shard takes more than ten minutes to move at the default rate of snapshots.
const SHARD_BYTES_ADVISED: u64 = 60_000_000_000;
/// With so many nodes, the loss of some two is likely enough to plan for.
const MANY_NODES: usize = 10;
pub(crate) const ON_A_STANDBY: &str = "this cluster is a standby, and splits its shards when its primary does";

pub(crate) fn op(step: Step) -> Kind {
    Kind::ChangeShards(ChangeShards { step: Some(step), ..Default::default() })
}

pub fn shard_count(status: &ClusterStatusResponse) -> u32 {
    status.shards.iter().filter(|shard| shard.shard != SYSTEM_SHARD).count() as u32
}

/// Returns the number of data shards once the planned split, which cannot be canceled, is done.
pub(crate) fn planned_count(status: &ClusterStatusResponse) -> u32 {
    shard_count(status) + status.planned_split.as_ref().map_or(0, |split| split.children.len() as u32 - 1)
}

pub fn data_shards(count: u32) -> String {
    format!("{count} data shard{}", if count == 1 { "" } else { "s" })
}

/// Returns the number of data shards before any split.
pub fn first_shards(status: &ClusterStatusResponse) -> u32 {
    status
        .splits
        .iter()
        .fold(shard_count(status), |count, split| (count + 1).saturating_sub(split.children.len() as u32))
}

/// Returns the splits that lead to `wanted` shards, beginning with one that is planned already.
pub(crate) fn to_come(status: &ClusterStatusResponse, wanted: u32) -> impl Iterator<Item = Split> {
    let ranges = layout::ranges(first_shards(status), status.splits.iter().chain(&status.planned_split));
    status.planned_split.clone().into_iter().chain(layout::splits_towards(ranges, wanted))
}

/// Returns why a split cannot be made now.
pub(crate) fn obstacle(status: &ClusterStatusResponse, split: &Split) -> Option<String> {
    let parent = split.parent;
    if failover::following(status).is_some() {
        return Some(ON_A_STANDBY.into());
    }
    if status.sealed || status.frozen || status.awaits_nodes {
        return Some("the cluster answers only reads".into());
    }
    if let Some(node) = status.nodes.iter().find(|node| !crate::health::liveness::is_up(node)) {
        return Some(format!("the state of node {} is `{}`", node.node_id, NodeState::of(node).name()));
    }
    if status.quarantined_count > 0 {
        return Some("something is quarantined: see `everstep quarantine list`".into());
    }
    let mut replicas = status.nodes.iter().flat_map(|node| node.replicas.iter().map(move |replica| (node, replica)));
    let short = replicas
        .find(|(node, replica)| replica.shard == parent && pacing::usable(node) < pacing::room_for(replica.bytes));
    let short = short.map(|(node, replica)| pacing::no_room(node.node_id, parent, replica.bytes));
    short.or_else(|| overcrowded(status, std::slice::from_ref(split))).or_else(|| failing_backup(status))
}

/// Names a node that these splits would give too many replicas. A parent's nodes get all its children, before they drop it.
pub(crate) fn overcrowded(status: &ClusterStatusResponse, splits: &[Split]) -> Option<String> {
    let is_overcrowded = |node: &&NodeStatus| {
        let mut own = BTreeSet::from_iter(node.replicas.iter().map(|replica| replica.shard));
        let max = own.len().saturating_add(pacing::further_replicas(node));
        splits.iter().any(|split| {
            if !own.remove(&split.parent) {
                return false;
            }
            own.extend(split.children.iter().map(|child| child.shard));
            own.len() >= max
        })
    };
    status.nodes.iter().find(is_overcrowded).map(|node| pacing::too_many_replicas(node.node_id) + ", or add nodes")
}

pub(super) fn failing_backup(status: &ClusterStatusResponse) -> Option<String> {
    let backup = backup_of(status)?;
    match backup.error.as_str() {
        "" => (!is_compared(backup)).then(|| "the backup has not been compared with the cluster yet".into()),
        error => Some(format!("the backup fails: {error}")),
    }
}

/// Returns whether a move might copy rows that a split is about to delete.
pub(super) fn is_under_way(status: &ClusterStatusResponse) -> bool {
    let is_cleaning = status
        .nodes
        .iter()
        .any(|node| node.replicas.iter().any(|its| its.has_foreign_rows && its.bytes <= pacing::usable(node)));
    let is_new =
        status.splits.last().into_iter().flat_map(|split| &split.children).any(|child| {
            status.nodes.iter().flat_map(|node| &node.replicas).all(|replica| replica.shard != child.shard)
        });
    // A split that waits may need the disk space that moves would free.
    let is_due = status.planned_split.as_ref().is_some_and(|split| obstacle(status, split).is_none());
    is_cleaning || is_new || is_due || (!status.retired_shards.is_empty() && failing_backup(status).is_none())
}

pub fn describe(split: &Split) -> String {
    let child = |child: &SlotRange| format!("{} ({} slots)", child.shard, layout::slots(child));
    format!("shard {} becomes {}", split.parent, Vec::from_iter(split.children.iter().map(child)).join(", "))
}

/// Says what the cluster's splits are doing or waiting for, unless all are done.
pub fn progress(status: &ClusterStatusResponse) -> Option<String> {
    let (what, why) = match status.retired_shards.first() {
        Some(parent) => (format!("shard {} is split, and about to be dropped", parent.shard), failing_backup(status)),
        None => {
            to_come(status, status.wanted_shards).next().map(|split| (describe(&split), obstacle(status, &split)))?
        }
    };
    let (now, why) = (shard_count(status), why.map(|why| format!("; this waits, because {why}")).unwrap_or_default());
    let goal = status.wanted_shards.max(planned_count(status));
    Some(format!("{now} of {goal} shards; {what}{why}"))
}

/// Returns what an operator should do so that all nodes add capacity, one sentence each.
pub fn advice(status: &ClusterStatusResponse) -> Vec<String> {
    let (nodes, shards, mut advice) = (status.nodes.len(), shard_count(status), Vec::new());
    let data = || status.shards.iter().filter(|shard| shard.shard != SYSTEM_SHARD);
    let has_spares = data().any(|shard| shard.settled && shard.voters.len() < nodes);
    if has_spares && !status.replicas_on_voters {
        advice.push(
            "Every shard is copied to every node. `everstep cluster replicas voters` divides them among the nodes."
                .into(),
        );
    }
    if shards > 0 && progress(status).is_none() && failover::following(status).is_none() {
        let split = |why: String, factor: u32| {
            format!("{why}: run `everstep cluster shards {}`.", (shards * factor).min(layout::SHARDS_MAX))
        };
        if has_spares && (shards as usize) < nodes {
            advice.push(split(
                format!("{nodes} nodes share only {}", data_shards(shards)),
                (2 * nodes as u32).div_ceil(shards),
            ));
        } else if let Some(large) = data().find(|shard| shard.bytes > SHARD_BYTES_ADVISED && !is_under_way(status)) {
            advice.push(split(
                format!("Shard {} has {} GB, and is slow to move", large.shard, large.bytes / 1_000_000_000),
                2,
            ));
        }
    }
    if nodes >= MANY_NODES && matches!(survival::goal(status), None | Some(Loss::Node)) {
        advice.push(format!(
            "Two of {nodes} nodes may well fail together: consider `everstep cluster survive two-nodes`."
        ));
    }
    advice
}

/// Returns the next op of the system shard's leader.
pub(super) fn next_op(server: &Server, rows: &Rows, status: &ClusterStatusResponse) -> Option<Kind> {
    if let Some(split) = rows.unfinished_splits().next() {
        let backup = server.backup_status().or_else(|| backup_of(status).cloned());
        let backup = backup.filter(|_| matches!(server.directory.read_only(), None | Some(ReadOnly::Sealed)));
        let is_copied = backup.is_none_or(|backup| backup.splits as usize >= rows.splits.len());
        let children_run = split.children.iter().all(|child| !rows.is_unfounded(child.shard));
        return (is_copied && children_run).then(|| op(Step::Drop(split.parent)));
    }
    let split = layout::splits_towards(rows.ranges.clone(), rows.wanted_shards)
        .next()
        .filter(|_| rows.planned_split.is_none())?;
    obstacle(status, &split).is_none().then(|| op(Step::Plan(split)))
}

/// Does the part of a parent's replicas in each split. Runs until dropped.
pub(super) async fn retire_parents(server: Arc<Server>) {
    let (mut changed, mut prepared) = (server.directory.row_versions.watch_cluster(), None);
    loop {
        changed.mark_unchanged();
        let rows = server.directory.rows();
        let parent = rows.planned_split.as_ref().and_then(|split| server.directory.replica(split.parent));
        // A follower must not hold back the parent's last entry.
        let _reader = parent.as_ref().map(|parent| parent.add_reader(None));
        if let Some(parent) = parent.filter(|parent| prepared.replace(parent.shard()) != Some(parent.shard())) {
            // This flushes and hashes most of the files before the pause. A failure only makes the pause longer.
            parent.snapshot_with(parent.applied().map_or(0, |last| last.index)).await.ok();
        }
        for group in
            server.groups.groups().into_iter().filter(|group| group.is_leader() && !rows.is_split(group.shard()))
        {
            if let Err(error) = retire(&server, &group).await {
                tracing::debug!(shard = group.shard(), %error, "a step of a split failed; retrying");
                sleep(RETRY_DELAY).await;
                changed.mark_changed();
            }
        }
        timeout_at(periodic::next(CHECK_INTERVAL), changed.changed()).await.ok();
    }
}

/// Retires a led shard if its split is planned, and enters the children of a retired one into the slot map.
async fn retire(server: &Server, group: &Group) -> anyhow::Result<()> {
    let (shard, rows) = (group.shard(), server.directory.rows());

    if let Some(split) = split::retirement(&group.read_view())? {
        let (applied, entries) = (group.read_view().applied()?, group.all_applied_hashes());
        ensure!(
            entries.first().map(|last| last.index) >= applied.map(|last| last.index),
            "its hashes are behind its rows"
        );
        let finish = ChangeShards {
            step: Some(Step::Finish(split)),
            founders: group.status().voters.into_iter().collect(),
            hashes: AppliedHashes { entries }.encode_to_vec().into(),
        };
        server.router.commit(SYSTEM_SHARD, Kind::ChangeShards(finish), Instant::now() + TIMEOUT).await?;
        tracing::info!(shard, "the shard is split");
    } else if let Some(split) =
        rows.planned_split.clone().filter(|split| split.parent == shard && rows.is_settled(shard))
    {
        let (status, has_slots) = (group.status(), group.read_view().access()?.slots.is_some());
        let are_all_ready = status.voters.difference(&server.up_to_date_followers(&status)).count() == 1;
        if has_slots && are_all_ready && obstacle(&server.latest_status(), &split).is_none() {
            let _paused = group.outbound.pause().await;
            server.router.commit(shard, Kind::RetireShard(split), Instant::now() + TIMEOUT).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::{BackupStatus, ReplicaStatus, ShardStatus};

    use super::*;

    /// Returns the status of healthy nodes with three data shards.
    fn healthy(nodes: u64) -> ClusterStatusResponse {
        let replicas = vec![ReplicaStatus { shard: 1, bytes: 1 << 30, ..Default::default() }];
        let node = NodeStatus { up: true, disk_free_bytes: 1 << 40, replicas, ..Default::default() };
        let shard =
            |shard| ShardStatus { shard, leader: 1, voters: vec![1, 2, 3], settled: true, ..Default::default() };
        ClusterStatusResponse {
            nodes: (1..=nodes).map(|node_id| NodeStatus { node_id, ..node.clone() }).collect(),
            shards: (0..=3).map(shard).collect(),
            replicas_on_voters: true,
            ..Default::default()
        }
    }

    #[test]
    fn a_split_that_cannot_work_has_a_reason() {
        let first = to_come(&healthy(3), 12).find(|split| split.parent == 1).expect("each shard is split");
        let names = |reason: &str, change: fn(&mut ClusterStatusResponse)| {
            let mut status = healthy(3);
            change(&mut status);
            let found = obstacle(&status, &first).unwrap_or_default();
            assert!(found.contains(reason), "{found:?} lacks {reason:?}");
        };
        assert_eq!(obstacle(&healthy(3), &first), None);
        names("node 2", |status| status.nodes[1].up = false);
        names("node 3", |status| status.nodes[2].disk_free_bytes = 1 << 20);
        names("node 2 lacks the memory", |status| status.nodes[1].replicas_max = 4);
        names("quarantined", |status| status.quarantined_count = 1);
        names("only reads", |status| status.sealed = true);
        names("not been compared", |status| status.nodes[0].backup = Some(BackupStatus::default()));
        names("denied", |status| {
            status.nodes[0].backup = Some(BackupStatus { error: "denied".into(), ..Default::default() })
        });
    }

    #[test]
    fn a_node_must_bear_the_children_of_children_too() {
        let is_refused = |replicas_max| {
            let mut status = healthy(3);
            status.nodes[0].replicas_max = replicas_max;
            overcrowded(&status, &Vec::from_iter(to_come(&status, 48))).is_some()
        };
        assert_eq!([16, 17].map(is_refused), [true, false], "16 shards come from shard 1, beside the last parent");
    }

    #[test]
    fn more_nodes_or_large_shards_call_for_a_split() {
        let mut status = healthy(3);
        assert_eq!(advice(&status), [""; 0]);
        assert_eq!(advice(&healthy(6)), ["6 nodes share only 3 data shards: run `everstep cluster shards 12`."]);
        status.shards[2].bytes = 70_000_000_000;
        assert_eq!(advice(&status), ["Shard 2 has 70 GB, and is slow to move: run `everstep cluster shards 6`."]);
    }
}
