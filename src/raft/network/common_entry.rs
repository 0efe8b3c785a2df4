//! Lets a new leader find the end of a follower's log in a few round trips, however long the log is.
//!
//! openraft bisects the whole log, with a round trip for each probe, and commits nothing until it is done. But a
//! follower's log nearly always ends at or just before the leader's. So the leader asks about a few of its last
//! entries. By Raft's log matching property, the follower has everything before the highest match, and probes of that
//! part are answered without being sent.

use futures::future::try_join_all;
use openraft::raft::AppendEntriesRequest;

use super::super::log::Log;
use super::super::types::{RaftLogId, RaftVote, TypeConfig};

/// How far before the end of the log the entries are that a new leader asks about, in two rounds. The second is rarely
/// needed, which spares the control stream when many shards elect at once.
const DISTANCES: [u64; 4] = [0, 16, 128, 1024];
pub const QUESTIONS_PER_ROUND: usize = 2;

pub enum CommonEntry {
    Unknown,
    /// The follower has not yet said which of these entries it has.
    Among(Vec<RaftLogId>),
    /// A late entry that both logs have, if one was found.
    Known(Option<RaftLogId>),
}

impl CommonEntry {
    /// Returns the entries up to `end` to ask about, latest first, or `None` if the follower has responded or the log
    /// cannot be read.
    pub async fn candidates(&mut self, log: &Log, end: u64) -> Option<Vec<RaftLogId>> {
        if let Self::Unknown = self {
            let indexes = DISTANCES.into_iter().filter_map(|distance| end.checked_sub(distance));
            let ids = try_join_all(indexes.map(|index| log.id_at(index))).await.ok()?;
            *self = Self::Among(ids.into_iter().flatten().collect());
        }
        if let Self::Among(ids) = self {
            return Some(ids.clone());
        }
        None
    }

    /// Returns the response to a probe whose outcome is known, unless it would tell openraft nothing new.
    ///
    /// The response acknowledges only the entry *before* the probe's entries. openraft takes any later one as a sign of
    /// life, which would confirm reads although the follower was not asked.
    pub fn answer(
        &self,
        probe: &AppendEntriesRequest<TypeConfig>,
        acknowledged: Option<RaftLogId>,
    ) -> Option<RaftLogId> {
        let Self::Known(common) = *self else { return None };
        let previous = probe.prev_log_id;
        previous.filter(|_| !probe.entries.is_empty() && acknowledged < previous && previous <= common)
    }
}

/// Returns a request without entries, which succeeds if the follower has this entry.
pub fn question(vote: RaftVote, entry: RaftLogId) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest { vote, prev_log_id: Some(entry), entries: Vec::new(), leader_commit: None }
}

/// Returns true for a request that only carries a new commit index to a follower that is not known to have the entry
/// `end` yet. In a busy shard, openraft puts one between any two probes, and each would cost two round trips. The entries
/// that follow carry the commit index anyway.
pub fn delays_search(request: &AppendEntriesRequest<TypeConfig>, end: u64) -> bool {
    request.entries.is_empty() && request.prev_log_id.map(|id| id.index) < Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::storage::{LogId, Vote};
    use crate::types::RaftEntry;

    fn id(index: u64) -> RaftLogId {
        codec::log_id_from_store(LogId { term: 1, leader: 1, index })
    }

    fn probe(previous: u64, entries: u64) -> AppendEntriesRequest<TypeConfig> {
        let entry = |index| RaftEntry { log_id: id(index), payload: openraft::EntryPayload::Blank };
        AppendEntriesRequest {
            vote: codec::vote_from_store(Vote { term: 2, node: 2, committed: true }),
            prev_log_id: Some(id(previous)),
            entries: (previous + 1..=previous + entries).map(entry).collect(),
            leader_commit: None,
        }
    }

    #[test]
    fn a_commit_index_is_held_back_only_while_entries_are_sure_to_follow() {
        assert!(delays_search(&probe(99, 0), 100));
        assert!(!delays_search(&probe(100, 0), 100) && !delays_search(&probe(50, 8), 100));
    }

    #[test]
    fn only_a_probe_of_the_common_part_is_answered_and_none_of_its_entries_is_acknowledged() {
        let answer = |common: &CommonEntry, previous: u64, entries: u64, acknowledged: Option<u64>| {
            common.answer(&probe(previous, entries), acknowledged.map(id)).map(|id| id.index)
        };
        let known = &CommonEntry::Known(Some(id(100)));
        assert_eq!([answer(known, 50, 8, None), answer(known, 100, 8, Some(50))], [Some(50), Some(100)]);
        assert_eq!(answer(known, 101, 8, None), None, "the follower may lack it");
        assert_eq!(answer(known, 90, 8, Some(90)), None, "openraft would repeat the probe without end");
        assert_eq!(answer(known, 50, 0, None), None, "a commit index has to reach the follower");
        assert_eq!(answer(&CommonEntry::Known(None), 50, 8, None), None);
        assert_eq!(answer(&CommonEntry::Unknown, 50, 8, None), None);
    }
}
