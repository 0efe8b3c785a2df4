//! Names of this folder's metrics. `storage::metric` has the others that start with `everstep_raft`.

/// Groups that this node leads.
pub const LEADERS: &str = "everstep_raft_leaders";
/// New terms seen by this node, over all groups.
pub const ELECTIONS: &str = "everstep_raft_elections_total";
/// Seconds from a proposal to its answer.
pub const COMMIT_SECONDS: &str = "everstep_raft_commit_seconds";
/// Seconds to apply one batch of entries.
pub const APPLY_SECONDS: &str = "everstep_raft_apply_seconds";
pub const APPLY_BATCH_ENTRIES: &str = "everstep_raft_apply_batch_entries";
/// Proposals waiting for their answer.
pub const PROPOSALS_IN_FLIGHT: &str = "everstep_raft_proposals_in_flight";
/// Failed proposals, by `reason`.
pub const PROPOSALS_FAILED: &str = "everstep_raft_proposals_failed_total";
pub const SNAPSHOTS_SENT: &str = "everstep_raft_snapshots_sent_total";
pub const SNAPSHOTS_RECEIVED: &str = "everstep_raft_snapshots_received_total";
/// Entries missing on the follower that is furthest behind.
pub const FOLLOWER_LAG: &str = "everstep_raft_follower_lag_entries";
/// Groups that have stopped on this node after a fault.
pub const STOPPED: &str = "everstep_raft_stopped_groups";
/// Groups that wait on this node at an entry that cannot be applied.
pub const WAITING: &str = "everstep_raft_groups_at_failed_entry";
/// Entries that took more than 100 ms to apply.
pub const SLOW_ENTRIES: &str = "everstep_raft_slow_entries_total";
