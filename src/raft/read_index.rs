//! Finds the index that a replica must have applied to show every write that was acknowledged before a read began (Raft's ReadIndex).
//!
//! Only the leader knows that index, and only while no other node has been elected. So a majority must confirm that it still follows the
//! leader, each node at some moment after the read began. No clock is involved.

use std::collections::BTreeSet;

use everstep_base::boxed;
use everstep_base::quorum::has_quorum;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{ReadPolicy, ServerState};
use proto::everstep::peer::v1 as peer;

use super::{Group, ReadError, codec};

impl Group {
    /// Returns the read index after a round of heartbeats. Concurrent calls share a round.
    #[boxed]
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        if cfg!(feature = "bug-lease-read-no-guard") && self.is_leader() {
            // Planted bug: a node that believes it leads answers without a quorum.
            return Ok(self.applied.borrow().map_or(0, |applied| applied.index));
        }
        if self.must_be_silent() {
            return Err(ReadError::NotLeader { leader: None });
        }
        let read = self.raft.get_read_linearizer(ReadPolicy::ReadIndex);
        match tokio::time::timeout(self.config.propose_timeout, read).await {
            Err(_) => Err(ReadError::NoQuorum),
            Ok(Ok(linearizer)) => Ok(linearizer.read_log_id().index()),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)))) => {
                Err(ReadError::NotLeader { leader: self.other_leader(&forward) })
            }
            Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) => Err(ReadError::NoQuorum),
            Ok(Err(RaftError::Fatal(fatal))) => Err(ReadError::Stopped { why: fatal.to_string() }),
        }
    }

    /// Returns this replica's vote, which confirms the leader for the reads that have begun so far.
    pub fn vote(&self) -> Option<peer::Vote> {
        self.log.vote().map(|vote| codec::vote_to_peer(&codec::vote_from_store(vote)))
    }

    /// Returns the read index without heartbeats, if this leader and the follower that asks are a majority, as among three voters.
    /// The index is then that of an entry which this leader has appended and committed.
    #[boxed]
    pub async fn read_index_with(&self, follower: u64, vote: &peer::Vote) -> Option<u64> {
        let (vote, leader) = (codec::vote_from_peer(Some(vote)), self.node);
        let index = self.raft.with_raft_state(move |state| {
            let is_confirmed = state.server_state == ServerState::Leader && *state.vote_ref() == vote;
            // While the voters change, the old and the new ones each need a majority.
            let voters = state.membership_state.effective().get_joint_config();
            let is_majority = voters.iter().all(|voters| has_quorum(voters, &BTreeSet::from([leader, follower])));
            // Until it has committed an entry of its own, a leader does not know what its predecessor has committed.
            let committed = state.cluster_committed().filter(|entry| entry.leader_id == vote.leader_id)?;
            (is_confirmed && is_majority).then_some(committed.index)
        });
        tokio::time::timeout(self.config.propose_timeout, index).await.ok()?.ok()?
    }

    /// Records an answer of [`Self::read_index_with`], so that `wait_applied` need not wait for the leader's next message.
    pub fn note_read_index(&self, vote: &peer::Vote, index: u64) {
        let entry = crate::storage::LogId { term: vote.term, leader: vote.node, index };
        self.deferred_commit.hold(codec::log_id_from_store(entry));
    }
}
