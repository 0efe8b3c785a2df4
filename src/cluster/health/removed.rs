//! Raises an alarm when a removed node reports writes that the cluster may lack (`lifecycle::refuse_only_copy`).
//!
//! That node then stops, and no status asks it. So each member that it has told stores the alarm, until an operator ends it.

use std::collections::BTreeSet;
use std::path::Path;

use everstep_storage::identity::Note;
use everstep_storage::StoreError;
use parking_lot::Mutex;

use crate::Server;

pub(crate) struct RemovedWithWrites {
    nodes: Mutex<BTreeSet<u64>>,
    writing: tokio::sync::Mutex<()>,
}

impl RemovedWithWrites {
    pub(crate) fn load(directory: &Path) -> Result<Self, StoreError> {
        let text = Note::RemovedWithWrites.read(directory)?.unwrap_or_default();
        let nodes = text.split_whitespace().filter_map(|node| node.parse().ok());
        Ok(Self { nodes: Mutex::new(nodes.collect()), writing: tokio::sync::Mutex::default() })
    }

    pub(crate) fn nodes(&self) -> Vec<u64> {
        self.nodes.lock().iter().copied().collect()
    }
}

impl Server {
    pub(crate) async fn alarm_for_removed(&self, node: u64) -> Result<(), StoreError> {
        if self.removed_with_writes.nodes.lock().insert(node) {
            tracing::error!(
                node,
                "a removed node may have the only copy of acknowledged writes: see docs/repair.md#a-removed-node-has-returned"
            );
        }
        self.store_removed().await
    }

    pub(crate) async fn disarm_for_removed(&self, nodes: &[u64]) -> Result<(), StoreError> {
        self.removed_with_writes.nodes.lock().retain(|node| !nodes.contains(node));
        self.store_removed().await
    }

    async fn store_removed(&self) -> Result<(), StoreError> {
        let _writing = self.removed_with_writes.writing.lock().await;
        let nodes = Vec::from_iter(self.removed_with_writes.nodes().iter().map(u64::to_string));
        self.write_note(Note::RemovedWithWrites, nodes.join(" ")).await
    }
}
