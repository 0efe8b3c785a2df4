//! The `[raft]` section.

use std::time::Duration;

const ROUND_TRIP_MAX: Duration = Duration::from_millis(500);

setting::section! {
    /// Timing and sizes of every group; docs/internals/adr/0002-idle-cost.md explains the defaults.
    pub struct RaftConfig: "raft." {
        /// Longest round trip between two nodes, for a cluster over several regions. It raises `heartbeat` to 2 round
        /// trips, `election_min` to 3 and `election_max` to 4.4, and lengthens the other timeouts between nodes.
        round_trip: Duration as "setting::duration" = Duration::ZERO;
        /// Interval between a leader's heartbeats. It must be longer than a round trip between nodes.
        heartbeat: Duration as "setting::duration" = Duration::from_millis(180), min Duration::from_millis(5);
        /// Shortest election timeout, counted from the end of the leader's lease.
        election_min: Duration as "setting::duration" = Duration::from_millis(260);
        /// Longest election timeout, and the length of the leader's lease.
        election_max: Duration as "setting::duration" = Duration::from_millis(380);
        /// Maximum number of log entries in one message to a follower.
        append_entries_max: u64 = 1024, min 1;
        /// Maximum size of the log entries in one message to a follower.
        append_bytes_max: usize as "setting::amount" = 4 << 20, min 1;
        /// No effect. A follower gets a snapshot once the log no longer holds the entries it needs.
        lag_entries_max: u64 = 1_000_000;
        /// Take a snapshot after at most this much new log.
        snapshot_log_bytes: u64 as "setting::amount" = 64 << 20, min 1;
        /// Log entries kept after a snapshot, for followers that were away.
        log_entries_kept: u64 = 100_000;
        /// How fast this node sends snapshots, to all followers together. A replica moves to another node as a snapshot.
        snapshot_bytes_per_second: u64 as "setting::amount" = 100 << 20, min 8 << 20;
        /// Time allowed to send one snapshot to one follower.
        snapshot_timeout: Duration as "setting::duration" = Duration::from_secs(60), min Duration::from_secs(1);
        /// Time allowed to commit a write. After it the outcome is unknown, and the client is asked to retry.
        propose_timeout: Duration as "setting::duration" = Duration::from_secs(10);
    }
}

impl RaftConfig {
    /// Returns the settings with timers that are long enough for `round_trip`.
    pub fn for_round_trip(&self) -> Self {
        Self {
            heartbeat: self.heartbeat.max(self.round_trip * 2),
            election_min: self.election_min.max(self.round_trip * 3),
            election_max: self.election_max.max(self.round_trip * 22 / 5),
            ..self.clone()
        }
    }

    /// Refuses values that cannot work. The error names the key.
    pub fn check(&self) -> Result<(), String> {
        self.check_bounds()?;
        if self.round_trip > ROUND_TRIP_MAX {
            return Err("raft.round_trip: must be at most 500ms; use a standby cluster for a longer distance".into());
        }
        self.for_round_trip().check_timers()
    }

    fn check_timers(&self) -> Result<(), String> {
        // The election timeout must exceed the longest time between two heartbeats, which is 7/6 of their interval
        // (`heartbeat_min_interval` in `src/raft/groups.rs`), with a margin for late timers.
        if self.election_min * 5 < self.heartbeat * 7 {
            return Err("raft.election_min: must be at least 1.4 times raft.heartbeat".into());
        }
        if self.election_max <= self.election_min {
            return Err("raft.election_max: must be more than raft.election_min".into());
        }
        if self.propose_timeout <= self.election_max {
            return Err("raft.propose_timeout: must be more than raft.election_max".into());
        }
        Ok(())
    }
}
