//! Options of a node's Raft groups.

use std::path::PathBuf;
use std::sync::Arc;

use everstep_base::config::{RaftConfig, StorageConfig};

use super::{Binary, Identity};

pub struct RaftOptions {
    /// This node's identity. A node id must never be reused, not even for an empty node: a voter that has lost its log
    /// could vote twice in a term.
    pub identity: Arc<Identity>,
    /// The node's data directory, which contains `log/` and `state/`.
    pub data_dir: PathBuf,
    pub raft: RaftConfig,
    pub storage: StorageConfig,
    pub binary: Binary,
}
