//! Finds the nodes that have the log which the continuous backup needs next. A new replica's log begins later, so one of them has
//! to stay until the backup has caught up. Otherwise the backup gets a gap, which no standby can cross.

use std::collections::{BTreeMap, BTreeSet};

use proto::everstep::admin::v1::ClusterStatusResponse;
use statemachine::state::MemberState;

use super::splits::failing_backup;
use super::{Rows, member_state};
use crate::health::liveness::is_up;
use crate::{SYSTEM_SHARD, failover};

/// Node ids by shard.
pub(super) type Holders = BTreeMap<u32, BTreeSet<u64>>;

/// Returns the holders whose replicas are neither arriving nor leaving. Leaves out the shards that have none.
pub(super) fn steady(rows: &Rows, status: &ClusterStatusResponse) -> Holders {
    let mut holders = all(status);
    for (shard, nodes) in &mut holders {
        nodes.retain(|node| rows.nodes.contains(node) && rows.has_steady_replica(*node, *shard));
    }
    holders.retain(|_, nodes| !nodes.is_empty());
    holders
}

/// Returns a shard of which `node` is the only holder.
pub(super) fn only_on(holders: &Holders, node: u64) -> Option<u32> {
    holders.iter().find(|(_, nodes)| nodes.iter().eq([&node])).map(|(shard, _)| *shard)
}

/// Fails with the reason if only nodes that do not vote are holders of a shard, and so must keep their replicas.
pub(crate) fn voters_suffice(rows: &Rows, status: &ClusterStatusResponse) -> Result<(), String> {
    let lacks_voter = |(shard, nodes): &(u32, BTreeSet<u64>)| {
        let place = rows.placements.get(shard).filter(|_| *shard != SYSTEM_SHARD);
        place.is_some_and(|place| place.voters.iter().all(|voter| !nodes.contains(voter)))
    };
    let Some((shard, _)) = steady(rows, status).into_iter().find(lacks_voter) else { return Ok(()) };
    Err(format!(
        "no voter of shard {shard} has the log that the backup needs next: try again once the backup has caught up"
    ))
}

/// Says why a leaving node has to stay, if that is for the backup.
pub fn wait_for_backup(status: &ClusterStatusResponse) -> Option<String> {
    let mut leaving = status.nodes.iter().filter(|node| member_state(&node.member) == MemberState::Leaving);
    let (node, shard) = leaving.find_map(|node| Some((node.node_id, only_on(&all(status), node.node_id)?)))?;
    let wait = format!("node {node} stays until the backup has copied its log of shard {shard}");
    Some(match failing_backup(status) {
        Some(_) => format!("{wait}, but the backup fails: mend it, or stop the node and accept a gap"),
        None => wait,
    })
}

/// If the backup's position is unknown, or before all logs, the holders are those with the longest log.
fn all(status: &ClusterStatusResponse) -> Holders {
    let is_idle = status.frozen || status.awaits_nodes || failover::following(status).is_some();
    if is_idle || status.nodes.iter().all(|node| node.backup.is_none()) {
        return Holders::new();
    }
    let mut logs = BTreeMap::<u32, Vec<(u64, u64)>>::new();
    for node in status.nodes.iter().filter(|node| is_up(node)) {
        for replica in node.replicas.iter().filter(|replica| replica.applied > 0) {
            logs.entry(replica.shard).or_default().push((replica.purged, node.node_id));
        }
    }
    let holders = |(shard, logs): (u32, Vec<(u64, u64)>)| {
        // Every node that has run the backup reports a position, and a new leader may not know it yet.
        let copied = status.nodes.iter().filter_map(|node| node.backup.as_ref()?.copied.get(shard as usize)).max();
        let enough = copied.max(logs.iter().map(|(purged, _)| purged).min());
        (shard, logs.iter().filter(|(purged, _)| Some(purged) <= enough).map(|(_, node)| *node).collect())
    };
    logs.into_iter().map(holders).collect()
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::{BackupStatus, NodeStatus, ReplicaStatus};

    use super::*;

    #[test]
    fn holders_have_the_next_entry_or_else_the_longest_log() {
        let holders = |copied: Option<&[u64]>, down: u64| {
            let node = |(node_id, purged)| NodeStatus {
                node_id,
                up: node_id != down,
                replicas: vec![ReplicaStatus { applied: 100, purged, ..Default::default() }],
                backup: copied.map(|copied| BackupStatus { copied: copied.into(), ..Default::default() }),
                ..Default::default()
            };
            let nodes = [(1, 10), (2, 20), (3, 90)].map(node).into();
            Vec::from_iter(all(&ClusterStatusResponse { nodes, ..Default::default() }).into_values().flatten())
        };
        assert_eq!(holders(Some(&[20]), 0), [1, 2]);
        assert_eq!(holders(Some(&[20]), 1), [2]);
        assert_eq!(holders(Some(&[5]), 0), [1]);
        assert_eq!(holders(Some(&[]), 0), [1], "the position is unknown");
        assert_eq!(holders(None, 0), [0; 0], "there is no backup");
    }
}
