//! Raises an alarm if a node that is no member any more may have writes that the cluster lacks. No status asks such a node.
//!
//! The members count how often each alarm was raised or ended, so an odd count is an alarm. They store the counts with their uptimes
//! and pass them on, so that an alarm outlasts all of them.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use everstep_storage::StoreError;
use everstep_storage::identity::Note;
use proto::everstep::admin::v1::{NodeStatus, Uptime};
use statemachine::state::MemberState;

use super::{only_copy, rollback};
use crate::{RecoveryPlan, Server};

/// The count for a node that has left without a check, as version 0.3.0 allows.
const UNCHECKED: u64 = 1;
/// The count for a node whose removal was checked or forced. All other alarms come after it.
const CHECKED: u64 = 2;

/// Returns the nodes for which an alarm is raised.
pub(super) fn alarms(uptime: &Uptime) -> Vec<u64> {
    let mut nodes =
        Vec::from_iter(uptime.alarm_counts.iter().filter(|(_, count)| *count % 2 == 1).map(|(node, _)| *node));
    nodes.sort_unstable();
    nodes
}

/// Returns whether a node is known to be removed or given up.
pub(crate) fn has_left(uptime: &Uptime, node: u64) -> bool {
    uptime.alarm_counts.contains_key(&node)
}

/// Records a recovery in a stopped node's data directory.
pub(crate) fn note_recovery(directory: &Path, plan: &RecoveryPlan) -> Result<(), StoreError> {
    let mut uptime = rollback::stored(directory)?;
    keep_survivors(&mut uptime, plan);
    Note::Uptime.write(directory, &rollback::encode(&uptime))
}

/// Gives up all nodes but the survivors, also those that the system shard's newest replica does not name.
fn keep_survivors(uptime: &mut Uptime, plan: &RecoveryPlan) {
    let is_unnamed = |node: &&u64| !plan.survivors.contains(node) && !has_left(uptime, **node);
    for node in Vec::from_iter(uptime.seen.keys().filter(is_unnamed).chain(&plan.lost).copied()) {
        raise_count(uptime, node, |_| CHECKED);
    }
}

/// Raises the alarm if a node that may have the only copy has left without a check. Runs until dropped.
pub(super) async fn watch_removals(server: Arc<Server>) {
    let (this_node, mut changed) = (server.directory.this_node(), server.directory.row_versions.watch_cluster());
    let mut members = BTreeSet::from_iter(server.uptimes.own().seen.into_keys().chain([this_node]));
    while changed.changed().await.is_ok() {
        let rows = server.directory.rows();
        // A new node applies the removals of the past.
        if !rows.nodes.contains(&this_node) {
            continue;
        }
        for node_id in std::mem::replace(&mut members, rows.nodes.clone()) {
            // A node that runs compares its logs when it stops.
            if rows.state(node_id) != MemberState::Removed || server.links.latest(node_id).is_some_and(|its| its.up) {
                continue;
            }
            // The answers bring the other members' counts too.
            let status = server.status().await;
            if only_copy::warning(&status, &NodeStatus { node_id, ..Default::default() }).is_some() {
                server.raise_alarm_count(node_id, |_| UNCHECKED);
            }
        }
    }
}

impl Server {
    pub(crate) fn note_checked_removal(&self, node: u64) {
        self.raise_alarm_count(node, |_| CHECKED);
    }

    pub(crate) async fn note_recovery(&self, plan: &RecoveryPlan) -> Result<(), StoreError> {
        plan.survivors.iter().for_each(|node| self.uptimes.note_joined(*node));
        self.uptimes.change(|own| {
            keep_survivors(own, plan);
            true
        });
        self.store_uptime().await
    }

    pub(crate) async fn alarm_for_removed(&self, node: u64) -> Result<(), StoreError> {
        self.raise_alarm_count(node, |count| count.max(CHECKED) | 1);
        self.store_uptime().await
    }

    pub(crate) async fn disarm_for_removed(&self, nodes: &[u64]) -> Result<(), StoreError> {
        nodes.iter().for_each(|node| self.raise_alarm_count(*node, |count| count.saturating_add(count % 2)));
        self.store_uptime().await
    }

    pub(super) fn raise_alarm_count(&self, node: u64, change: impl FnOnce(u64) -> u64) {
        self.uptimes.change(|own| raise_count(own, node, change));
    }
}

/// Changes the count of a node's alarm, unless that would lower it. Returns whether it has changed.
fn raise_count(uptime: &mut Uptime, node: u64, change: impl FnOnce(u64) -> u64) -> bool {
    let before = uptime.alarm_counts.get(&node).copied().unwrap_or_default();
    let count = change(before);
    if count <= before {
        return false;
    }
    uptime.alarm_counts.insert(node, count);
    if count % 2 == 1 {
        tracing::error!(
            node,
            "a removed node may have the only copy of acknowledged writes: see docs/repair.md#a-removed-node-has-returned"
        );
    }
    true
}
