//! Contents of a log: entries and votes.

use bytes::Bytes;
use proto::everstep::peer::v1::EntryKind;

/// Identifies a log entry by its index, and by the term and leader that appended it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    pub term: u64,
    pub leader: u64,
    pub index: u64,
}

/// This node's vote: the candidate it voted for or, once `committed`, the leader it follows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Vote {
    pub term: u64,
    pub node: u64,
    pub committed: bool,
}

/// One entry of a shard's log. `kind` is an [`EntryKind`], which says what the payload is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    pub id: LogId,
    pub kind: u8,
    pub payload: Bytes,
}

impl LogEntry {
    pub fn is_proposal(&self) -> bool {
        [EntryKind::Proposal as u8, EntryKind::ProposalWithFormat as u8].contains(&self.kind)
    }

    /// Returns the approximate size of the entry in memory and on the wire.
    pub fn size(&self) -> usize {
        self.payload.len() + 64
    }
}
