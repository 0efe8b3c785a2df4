//! The continuous backup.

use std::path::PathBuf;
use std::time::Duration;

setting::section! {
    /// Continuous backup for point-in-time recovery ([backup](backup.md)). Part of the cluster's [policy](policy.md).
    pub struct Backup: "backup." {
        /// Where backups are stored: a folder that all nodes share, or `s3://BUCKET/PREFIX`. Absent: no continuous
        /// backup.
        storage: Option<String> = None;
        /// Files with keys that [encrypt](encryption.md) the backup. Each key opens it alone. Empty: no encryption.
        key_files: Vec<PathBuf> = Vec::new();
        /// Files with keys of the backup that this cluster is restored from, or follows as a standby; `[]` if that is not
        /// encrypted. Absent: those of `key_files`.
        source_key_files: Option<Vec<PathBuf>> = None;
        /// How often the Raft log is copied to the backup. If all nodes are lost, at most this much recent work is
        /// lost.
        log_every: Duration as "setting::duration" = Duration::from_secs(60), min Duration::from_secs(1);
        /// How often snapshots are copied to the backup. A restore replays the log since the last snapshot, so longer
        /// intervals make restores slower.
        snapshot_every: Duration as "setting::duration" = Duration::from_secs(3600), min Duration::from_secs(1);
        /// Rate limit for reading snapshots from the cluster. A higher rate slows down the cluster's clients.
        bytes_per_second: u64 as "setting::amount" = 24 << 20, min 1024;
        /// Maximum size of the Raft log that a node retains per shard because the backup has not copied it yet. Beyond
        /// this size, or when the disk is full, the backup gets a gap.
        log_bytes_max: u64 as "setting::amount" = 1 << 30;
        /// Backup retention: the cluster can be restored to any moment within this period.
        keep: Duration as "setting::duration" = Duration::from_hours(7 * 24), min Duration::from_hours(1);
        /// While the cluster has a standby, accept writes only for a minute after the storage has last said that none was promoted
        /// ([lease](standby.md#rule-out-two-writers)). A longer outage of the storage then stops the cluster.
        lease: bool = true;
    }
}
