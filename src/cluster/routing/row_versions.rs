//! Change counters for the system shard's rows, which this node's caches use for invalidation.

use tokio::sync::watch;

/// Versions of the system shard's rows, as applied on this node. Incrementing them is cheap enough for an apply thread.
pub struct RowVersions {
    cluster: watch::Sender<u64>,
    namespaces: watch::Sender<u64>,
}

impl RowVersions {
    pub fn new() -> Self {
        Self { cluster: watch::Sender::new(1), namespaces: watch::Sender::new(1) }
    }

    /// Records a change to the cluster record, a node or the slot map.
    pub fn cluster_changed(&self) {
        self.cluster.send_modify(|version| *version += 1);
    }

    pub fn namespaces_changed(&self) {
        self.namespaces.send_modify(|version| *version += 1);
    }

    pub fn watch_cluster(&self) -> watch::Receiver<u64> {
        self.cluster.subscribe()
    }

    pub(crate) fn cluster_version(&self) -> u64 {
        *self.cluster.borrow()
    }

    pub(crate) fn namespaces_version(&self) -> u64 {
        *self.namespaces.borrow()
    }
}

impl Default for RowVersions {
    fn default() -> Self {
        Self::new()
    }
}
