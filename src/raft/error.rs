//! Errors of proposals, reads and membership changes. Each variant documents whether the operation may still have taken effect.

/// Reason why a proposal got no answer.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// The proposal was not accepted and will never be applied. Retry at the named leader, or wait for an election.
    #[error("not the leader (leader: {leader:?})")]
    NotLeader { leader: Option<u64> },
    /// The proposal may have been committed, or may still be. Retrying with the same op id is idempotent and returns
    /// the answer.
    #[error("outcome unknown: {why}")]
    Unknown { why: String },
    /// The proposal was not accepted, because this node or a majority of the voters is short of disk space.
    #[error("the disk is full")]
    DiskFull,
}

/// Reason why a linearizable read failed. Reads change nothing, so every one can be retried.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadError {
    #[error("not the leader (leader: {leader:?})")]
    NotLeader { leader: Option<u64> },
    #[error("no quorum answered in time")]
    NoQuorum,
    /// The group has stopped on this node.
    #[error("stopped: {why}")]
    Stopped { why: String },
}

/// Reason why a membership change or a leadership transfer failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ChangeError {
    #[error("not the leader (leader: {leader:?})")]
    NotLeader { leader: Option<u64> },
    #[error("refused: {why}")]
    Refused { why: String },
    #[error("outcome unknown: {why}")]
    Unknown { why: String },
}

/// Reason why the stores or a group could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("storage")]
    Storage(#[from] crate::storage::StoreError),
    #[error("raft: {0}")]
    Raft(String),
    #[error("shard {0} is not started")]
    UnknownShard(u32),
}
