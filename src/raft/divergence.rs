//! Stops a node whose leader lacks entries that are committed here.
//!
//! Raft rules this out only while no disk forgets. If voters return with older copies of their data, they can elect a
//! leader with another history. openraft would follow it: the rows would mix both histories, or a snapshot would replace
//! the only copy of acknowledged writes. So each of a leader's messages is checked before openraft sees it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use everstep_base::blocking;
use everstep_base::simulation::{self, Safeguard};
use openraft::raft::AppendEntriesRequest;
use proto::everstep::admin::v1::AppliedHash;
use proto::everstep::peer::v1::SnapshotManifest;

use super::applied_hash::{self, exclude_each_other};
use super::truncation::{BYTES_MAX, Truncation};
use super::types::{RaftVote, TypeConfig};
use super::{Group, Groups, codec};
use crate::storage::{LogId, LogStore, ShardLog};

impl Group {
    /// Returns the last entry that may have been acknowledged before this node crashed, unless the entry's fate is known by
    /// now. A leader answers before its commit index is on disk.
    pub fn unconfirmed(&self) -> Option<LogId> {
        let is_open = |last: &LogId, known: LogId| known.index < last.index && !exclude_each_other(known, *last);
        self.last_at_start.filter(|last| self.log.committed().is_none_or(|known| is_open(last, known)))
    }

    /// Returns an index up to which this replica's log has other proposals than the same terms of `history`.
    fn term_won_twice(&self, history: &[AppliedHash]) -> Option<u64> {
        let progress = self.store().progress();
        let from = progress.applied.map_or(0, |id| id.index + 1);
        // A log that cannot be read is the copy of nothing.
        let log = blocking::in_place(|| self.log.read(from, u64::MAX, BYTES_MAX)).unwrap_or_default();
        applied_hash::term_won_twice(&applied_hash::with_log(progress.applied, progress.meta, log), history)
    }
}

impl Groups {
    /// Makes [unconfirmed](Group::unconfirmed) entries count as committed, because some voter has forgotten entries.
    pub fn keep_unconfirmed_entries(&self) {
        self.keeps_unconfirmed.store(true, Ordering::Relaxed);
    }

    /// Stops the process because a replica has diverged in the way that `what` says. The node does not start again.
    pub fn stop_diverged(&self, what: &str) -> ! {
        stop(self.log_store(), what)
    }

    pub(super) fn truncation(&self, log: &Arc<ShardLog>, last_at_start: Option<LogId>) -> Truncation {
        Truncation { node: self.identity.node, logs: self.log_store().clone(), log: log.clone(), last_at_start }
    }

    /// Sets aside a replica's uncommitted proposals that cannot be in a history with these entries.
    pub async fn keep_replaced(&self, group: &Group, history: Vec<LogId>) -> std::io::Result<()> {
        self.truncation(&group.log, group.last_at_start).keep_beside(history).await
    }

    pub(super) fn check_append(&self, group: &Group, request: &AppendEntriesRequest<TypeConfig>) {
        let entries = request.entries.iter().map(|entry| &entry.log_id);
        let ids = entries.chain(&request.prev_log_id).chain(&request.leader_commit);
        self.check(group, &request.vote, ids.map(codec::log_id_to_store));
    }

    pub(super) async fn check_snapshot(
        &self,
        group: &Group,
        vote: &RaftVote,
        manifest: &SnapshotManifest,
    ) -> std::io::Result<()> {
        let last = manifest.last.as_ref().map(|last| codec::log_id_to_store(&codec::log_id_from_peer(last)));
        let terms = applied_hash::decode(Some(&manifest.terms));
        let entries = Vec::from_iter(terms.iter().map(applied_hash::id).chain(last));
        self.keep_replaced(group, entries.clone()).await?;
        self.check(group, vote, entries.into_iter());
        if !is_binding(group, vote) {
            return Ok(());
        }
        let difference = applied_hash::difference(&group.applied_hashes(), &terms);
        if let Some(index) = difference.or_else(|| group.term_won_twice(&terms)) {
            let (leader, shard) = (vote.leader_id.node_id, group.shard);
            self.stop_diverged(&format!(
                "node {leader} leads shard {shard}, and its entries up to {index} differ from those here"
            ));
        }
        self.stop_if_too_old(group, &terms);
        Ok(())
    }

    /// Returns the last entry of a replica that its group must never lose.
    pub fn last_acknowledged(&self, group: &Group) -> Option<LogId> {
        let unconfirmed = self.keeps_unconfirmed.load(Ordering::Relaxed).then(|| group.unconfirmed()).flatten();
        [unconfirmed, group.log.committed(), group.applied()].into_iter().flatten().max_by_key(|id| id.index)
    }

    /// Returns whether a replica has acknowledged entries that are not in `history`, another replica's
    /// [`Group::all_applied_hashes`].
    pub fn may_differ(&self, group: &Group, history: &[AppliedHash]) -> bool {
        let Some(last) = self.last_acknowledged(group) else { return false };
        history.iter().any(|entry| exclude_each_other(applied_hash::id(entry), last))
            || applied_hash::difference(&group.all_applied_hashes(), history).is_some()
            || group.term_won_twice(history).is_some()
    }

    /// Stops the node if a replica that is about to be dropped or overwritten is too old to be compared with `history`. A history
    /// that begins with an upgrade counts only after a rollback, because any node may have been away during the upgrade.
    pub fn stop_if_too_old(&self, group: &Group, history: &[AppliedHash]) {
        let Some(last) = self.last_acknowledged(group) else { return };
        if applied_hash::lacks_term_of(history, last)
            && (applied_hash::is_full(history) || self.keeps_unconfirmed.load(Ordering::Relaxed))
        {
            self.stop_diverged(&too_old(group.shard, last));
        }
    }

    /// Checks entries of the log of the leader with this `vote`.
    fn check(&self, group: &Group, vote: &RaftVote, mut entries: impl Iterator<Item = LogId>) {
        let Some(committed) = self.last_acknowledged(group) else { return };
        // The vote is read last, because it only grows.
        if entries.any(|entry| exclude_each_other(entry, committed)) && is_binding(group, vote) {
            let why = match group.unconfirmed() == Some(committed) {
                true => "which may have been acknowledged, and a voter has lost entries",
                false => "which is committed here, so a voter has lost entries",
            };
            self.stop_diverged(&format!(
                "node {} leads shard {} without entry {}, {why}",
                vote.leader_id.node_id, group.shard, committed.index
            ));
        }
    }
}

/// Says why a replica that ends with the entry `last` cannot be compared.
pub fn too_old(shard: u32, last: LogId) -> String {
    format!(
        "shard {shard} has had too many elections since entry {} to tell whether it still has that entry",
        last.index
    )
}

pub(super) fn stop(logs: &LogStore, what: &str) -> ! {
    logs.stop_diverged(&format!(
        "{what}. This node may have the only copy of acknowledged writes: keep its data directory, and see \
         docs/repair.md#a-node-has-diverged"
    ))
}

/// Returns false for a deposed leader, which may lack what was committed after it.
fn is_binding(group: &Group, vote: &RaftVote) -> bool {
    let is_deposed = group.log.vote().is_some_and(|own| codec::vote_from_store(own).leader_id > vote.leader_id);
    !is_deposed && !simulation::omits(Safeguard::DivergenceChecks)
}
