//! The state of the continuous backup. The node that copies it publishes it with its own status, and every node keeps the log that the
//! backup still lacks.

use proto::everstep::admin::v1::BackupStatus;

use super::Router;
use crate::raft::LogHoldOptions;

impl Router {
    /// Makes this node keep log entries for backups. Must be called before its shards start.
    pub fn hold_logs(&self, options: LogHoldOptions) {
        self.groups.hold_logs(options);
        *self.backup.lock() = options.is_continuous.then(BackupStatus::default);
    }

    /// Publishes how far this node has brought the backup.
    pub fn note_backup(&self, status: BackupStatus) {
        self.release_logs(&status);
        *self.backup.lock() = Some(status);
    }

    /// Returns whether the log of a shard should be copied before it is due, because it would not be kept until then.
    pub fn has_much_log_to_copy(&self) -> bool {
        self.groups.has_much_log_to_copy()
    }

    pub(super) fn backup_status(&self) -> Option<BackupStatus> {
        self.backup.lock().clone()
    }

    /// Lets the entries be purged that are in the backup.
    pub(super) fn release_logs(&self, status: &BackupStatus) {
        for (shard, &index) in (0..).zip(&status.copied) {
            if let Some(group) = self.groups.group(shard) {
                group.log_hold().note_copied(index);
            }
        }
    }
}
