//! Routing errors. They distinguish ops that may have been committed from ops that certainly were not.

/// Why an op or a read did not complete before its deadline.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    /// The op may have been committed, or may still be. Only a retry by the client can find out.
    #[error("the outcome is unknown: {why}")]
    Unknown { why: String },
    /// The op was not committed: no leader could be reached in time.
    #[error("the shard is unavailable: {why}")]
    Unavailable { why: String },
    /// The op was not committed: the leader's disk has too little free space for its log.
    #[error("the disk is full")]
    DiskFull,
    /// The op was not committed: it named a shard, whose slots now belong to others.
    #[error("the shard has just been split; try again")]
    Split,
}

impl RouteError {
    pub(crate) fn unavailable(why: impl Into<String>) -> Self {
        Self::Unavailable { why: why.into() }
    }
}
