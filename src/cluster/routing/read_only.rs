//! The read-only states of a cluster, in which it fires no timers, dispatches no tasks and serves only reads.
//!
//! A standby is read-only until it is promoted, and a sealed cluster until it is unsealed. In both, each shard's own
//! log refuses writes too (`statemachine::access`), so a node that learns of the state late does no harm.
//!
//! A cluster restored with `--frozen` stays read-only forever. Any other restored cluster is read-only until a majority
//! of its nodes has joined and every shard has a second voter.
//!
//! The majority rule prevents split brain. A node belongs to only one cluster, so among all clusters that were restored
//! or founded with the same `peers` list, only one can gather a majority and accept writes. A recovered node refuses to
//! start with that list (see `origin`).

use std::sync::atomic::Ordering;
use std::time::Duration;

use everstep_base::clock;
use everstep_base::quorum::is_majority;
use statemachine::op::op::Kind;
use statemachine::tables::Access;
use statemachine::{Reject, access, op, op_metadata, state};
use tokio::time::Instant;

use crate::membership::Rows;
use crate::{Directory, RouteError};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadOnly {
    Frozen,
    AwaitsNodes,
    Standby,
    Sealed,
    /// This node alone, until it knows that no standby was promoted while it or the cluster was down, or had no lease.
    Unchecked,
    /// This node alone, while a node whose stop will end a quorum waits for the backup to get the last writes.
    Stopping,
}

impl ReadOnly {
    pub(crate) fn of(cluster: &state::Cluster, rows: &Rows, access: Access) -> Option<Self> {
        let has_joined = |node: &&u64| rows.members.get(node).is_some_and(|member| !member.incarnation.is_empty());
        let has_majority = is_majority(rows.nodes.iter().filter(has_joined).count(), rows.nodes.len());
        match cluster {
            state::Cluster { frozen: true, .. } => Some(Self::Frozen),
            state::Cluster { restored: true, .. } if !has_majority || has_a_single_voter(rows) => {
                Some(Self::AwaitsNodes)
            }
            _ if access.is_standby => Some(Self::Standby),
            _ => access.is_sealed().then_some(Self::Sealed),
        }
    }

    pub fn explain(self) -> &'static str {
        match self {
            Self::Frozen => "the cluster was restored with --frozen, and answers only reads",
            Self::AwaitsNodes => {
                "the cluster was restored, and answers only reads until a majority of its `peers` has joined and every shard has \
                 a second voter: start the missing nodes, with empty data directories unless they took part in a recovery"
            }
            Self::Unchecked => {
                "the cluster waits for its backup storage to say whether another has taken its place, or for a quorum to seal itself"
            }
            Self::Stopping => "the cluster is stopping, and completes its backup",
            Self::Standby => "the cluster is a standby, and answers only reads until it is promoted",
            Self::Sealed => {
                "the cluster is sealed for a switch to its standby or after a recovery, and answers only reads"
            }
        }
    }

    /// Returns the outcome of an op in this state: a final Reject if the cluster is frozen, and else a retryable
    /// error, so that workers keep their results.
    pub(crate) fn refusal(self) -> Result<Reject, RouteError> {
        match self {
            Self::Frozen => Ok(Reject::failed_precondition(self.explain())),
            Self::AwaitsNodes | Self::Standby | Self::Sealed | Self::Unchecked | Self::Stopping => {
                Err(RouteError::unavailable(self.explain()))
            }
        }
    }
}

/// Returns true if one node alone would acknowledge the writes of some shard, although the cluster has more.
fn has_a_single_voter(rows: &Rows) -> bool {
    let is_single = |place: &state::Placement| match place.settled == place.version {
        true => place.voters.len() == 1,
        false => place.previous.len() == 1,
    };
    let active = rows.nodes.iter().filter(|node| rows.state(**node) == state::MemberState::Active);
    active.count() > 1 && rows.placements.values().any(is_single)
}

impl Directory {
    pub fn set_unchecked(&self, is_unchecked: bool) {
        *self.unchecked_from.write() = is_unchecked.then(clock::lease_time);
        self.was_checked.fetch_or(!is_unchecked, Ordering::Relaxed);
        self.row_versions.cluster_changed();
    }

    /// Lets this node accept writes for only this much longer, so that none gets through when it wakes from a pause.
    pub fn stay_checked_for(&self, time: Duration) {
        let (mut from, now) = (self.unchecked_from.write(), clock::lease_time());
        if from.is_none_or(|from| now < from) {
            *from = Some(now + time);
        }
    }

    pub fn is_unchecked(&self) -> bool {
        self.unchecked_from.read().is_some_and(|from| from <= clock::lease_time()) || self.has_lease_ended()
    }

    /// Sets whether this node accepts writes only while the cluster has a lease from its backup storage.
    pub fn require_lease(&self, is_needed: bool) {
        if self.needs_lease.swap(is_needed, Ordering::Relaxed) != is_needed {
            self.row_versions.cluster_changed();
        }
    }

    pub fn extend_lease(&self, until: Instant) {
        let mut end = self.lease_end.write();
        let had_ended = (*end..until).contains(&clock::lease_time());
        *end = until.max(*end);
        drop(end);
        if had_ended {
            self.row_versions.cluster_changed();
        }
    }

    /// Returns `None` if this node needs no lease.
    pub fn lease_left(&self) -> Option<Duration> {
        self.needs_lease
            .load(Ordering::Relaxed)
            .then(|| self.lease_end.read().saturating_duration_since(clock::lease_time()))
    }

    pub fn has_lease_ended(&self) -> bool {
        self.lease_left() == Some(Duration::ZERO)
    }

    /// Holds writes back for this long, on behalf of a node that is stopping.
    pub(crate) fn hold_writes(&self, node: u64, time: Duration) {
        let (mut holds, now) = (self.holds.write(), Instant::now());
        holds.insert(node, now + time);
        holds.retain(|_, until| now < *until);
    }

    /// Returns the read-only state of the cluster, or else that of this node.
    fn read_only_here(&self) -> Option<ReadOnly> {
        self.read_only().or(self.is_unchecked().then_some(ReadOnly::Unchecked))
    }

    /// Returns the read-only state that blocks this op, if any. Ops that manage the cluster itself are never blocked.
    pub(crate) fn read_only_for(&self, op: &op::Op) -> Option<ReadOnly> {
        let is_held = || self.holds.read().values().any(|until| Instant::now() < *until);
        let read_only = self.read_only_here().or_else(|| is_held().then_some(ReadOnly::Stopping))?;
        let kind = op.kind.as_ref()?;
        let passes = match read_only {
            ReadOnly::Frozen | ReadOnly::AwaitsNodes => op_metadata::is_about_cluster(kind),
            ReadOnly::Standby | ReadOnly::Sealed => access::accepts(self.access(), kind),
            ReadOnly::Unchecked => self.passes_unchecked(kind),
            // The backup learns a shard's time from a Tick.
            ReadOnly::Stopping => op_metadata::is_about_members(kind) || matches!(kind, Kind::Tick(_)),
        };
        (!passes).then_some(read_only)
    }

    pub(super) fn passes_unchecked(&self, kind: &Kind) -> bool {
        // A starting node stores its namespaces and time zones before the check.
        let is_of_start =
            matches!(kind, Kind::RegisterNamespace(_) | Kind::ChangeSearchAttributes(_) | Kind::TimeZones(_));
        op_metadata::is_about_cluster(kind) || (is_of_start && !self.was_checked.load(Ordering::Relaxed))
    }

    /// Waits until the cluster stops accepting writes.
    pub async fn until_read_only(&self) {
        let mut changed = self.row_versions.watch_cluster();
        while self.read_only_here().is_none() && changed.changed().await.is_ok() {}
    }

    /// Waits until the cluster accepts writes.
    pub async fn until_running(&self) {
        let mut changed = self.row_versions.watch_cluster();
        while self.read_only_here().is_some() && changed.changed().await.is_ok() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_cluster_waits_for_a_majority_of_its_nodes() {
        let with = |nodes: u64, joined: u64, restored, frozen| {
            let member =
                |node_id| (node_id, state::Member { node_id, incarnation: vec![1].into(), ..Default::default() });
            let rows =
                Rows { nodes: (1..=nodes).collect(), members: (1..=joined).map(member).collect(), ..Rows::default() };
            ReadOnly::of(&state::Cluster { restored, frozen, ..Default::default() }, &rows, Access::default())
        };
        for (nodes, joined) in [(1, 1), (3, 2), (5, 3)] {
            assert_eq!(with(nodes, joined, true, false), None);
            assert_eq!(with(nodes, joined - 1, true, false), Some(ReadOnly::AwaitsNodes));
            assert_eq!(with(nodes, joined - 1, false, false), None, "its founders have voted");
            assert_eq!(with(nodes, joined, true, true), Some(ReadOnly::Frozen));
        }
        assert_eq!(with(4, 2, true, false), Some(ReadOnly::AwaitsNodes));
    }

    #[test]
    fn a_restored_cluster_waits_for_a_second_voter_but_not_for_a_node_that_joins_later() {
        let waits = |second: state::MemberState, voters: &[u64], settled| {
            let member = |node_id, state: state::MemberState| {
                (
                    node_id,
                    state::Member { node_id, incarnation: vec![1].into(), state: state.into(), ..Default::default() },
                )
            };
            let place = state::Placement {
                voters: voters.into(),
                previous: vec![1],
                version: 2,
                settled,
                ..Default::default()
            };
            let members = [member(1, state::MemberState::Active), member(2, second)].into();
            let rows = Rows { nodes: [1, 2].into(), members, placements: [(1, place)].into(), ..Rows::default() };
            ReadOnly::of(&state::Cluster { restored: true, ..Default::default() }, &rows, Access::default()).is_some()
        };
        assert!(waits(state::MemberState::Active, &[1], 2) && waits(state::MemberState::Active, &[1, 2], 1));
        assert!(!waits(state::MemberState::Active, &[1, 2], 2));
        assert!(!waits(state::MemberState::Joining, &[1], 2) && !waits(state::MemberState::Leaving, &[1], 2));
    }
}
