//! Shares the continuous backup's progress between nodes. The node that runs the backup publishes the progress in its
//! node status, and every node retains the log entries that have not been backed up yet.

use everstep_raft::LogHoldOptions;
use proto::everstep::admin::v1::{BackupStatus, NodeStatus};

use crate::{SYSTEM_SHARD, Server};

/// Returns false for the status of a node that knows of no attempt to continue the backup since its start.
fn is_reported(status: &BackupStatus) -> bool {
    *status != BackupStatus::default()
}

/// Returns false while the backup may have writes that the cluster lost in a restart. Version 0.3.0 only tells of attempts.
pub(crate) fn is_compared(status: &BackupStatus) -> bool {
    status.compared.unwrap_or_else(|| is_reported(status))
}

impl Server {
    /// Makes this node retain log entries for a backup. Must be called before the node's shards start, and when the storage changes.
    pub fn hold_logs(&self, options: LogHoldOptions) {
        self.groups.hold_logs(options);
        self.groups.groups().iter().for_each(|group| group.log_hold().forget_copies());
        *self.backup.lock() = options.is_continuous.then(BackupStatus::default);
    }

    /// Publishes the backup's progress, and lets this node purge the log entries that are backed up.
    pub fn note_backup(&self, status: BackupStatus) {
        self.release_logs(&status);
        *self.backup.lock() = Some(status);
    }

    /// Returns whether a shard's log should be backed up ahead of schedule, because its entries would not be retained
    /// until the next regular copy, or because a split or a request waits for them.
    pub fn has_much_log_to_copy(&self) -> bool {
        self.wants_early_copy()
            || self.latest_statuses().iter().any(|node| node.has_much_log_to_copy)
            || self.backup_status().is_some_and(|status| (status.splits as usize) < self.directory.rows().splits.len())
    }

    /// Returns whether this node has a reason of its own for a copy ahead of schedule.
    pub(crate) fn wants_early_copy(&self) -> bool {
        let wanted_after = *self.backup_wanted_after.lock();
        self.groups.has_much_log_to_copy() || self.backup_status().is_some_and(|own| Some(own.time) <= wanted_after)
    }

    /// Has the log copied ahead of schedule, until the backup is past `time`.
    pub(crate) fn want_backup_after(&self, time: i64) {
        let mut wanted_after = self.backup_wanted_after.lock();
        *wanted_after = Some(time).max(*wanted_after);
    }

    pub fn backup_status(&self) -> Option<BackupStatus> {
        self.backup.lock().clone()
    }

    /// Keeps what the system shard's leader reports, so that a failure stays visible if this node takes the backup over.
    pub(crate) fn follow_backup(&self, others: &[NodeStatus]) {
        others.iter().filter_map(|node| node.backup.as_ref()).for_each(|backup| self.release_logs(backup));
        let leader = others.iter().find(|node| Some(node.node_id) == self.directory.leader_of(SYSTEM_SHARD));
        let reported = leader.and_then(|node| node.backup.as_ref()).filter(|its| is_reported(its));
        if let (Some(own), Some(its)) = (&mut *self.backup.lock(), reported) {
            (own.time, own.error, own.went_back) = (its.time, its.error.clone(), its.went_back);
            own.compared = its.compared.or(Some(its.error.is_empty() || own.compared()));
        }
    }

    /// Allows each shard to purge the log entries that the backup already has.
    fn release_logs(&self, status: &BackupStatus) {
        for (shard, &index) in (0..).zip(&status.copied) {
            if let Some(group) = self.groups.group(shard) {
                group.log_hold().note_copied(index);
            }
        }
    }
}
