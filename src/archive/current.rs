//! A node's archive, which is replaced when the cluster's policy changes.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::boxed;
use everstep_cluster::Server;
use everstep_objectstore::Storage;
use tokio::sync::{Notify, watch};

use super::Archive;

pub struct CurrentArchive {
    archive: watch::Sender<Arc<Archive>>,
    memory_bytes: usize,
}

impl CurrentArchive {
    pub fn new(server: Arc<Server>, storage: Option<Storage>, delay: Duration, memory_bytes: usize) -> Arc<Self> {
        Arc::new(Self { archive: watch::Sender::new(Archive::new(server, storage, delay, memory_bytes)), memory_bytes })
    }

    pub fn get(&self) -> Arc<Archive> {
        self.archive.borrow().clone()
    }

    /// Calls that are under way end with the earlier storage. Uploads begin again, as after a change of the leader.
    pub fn replace(&self, storage: Option<Storage>, delay: Duration) {
        self.archive.send_replace(Archive::new(self.get().server.clone(), storage, delay, self.memory_bytes));
    }

    /// Like [`Archive::upload`].
    #[boxed]
    pub async fn upload(self: Arc<Self>, shard: u32, flushed: Arc<Notify>) {
        let mut archive = self.archive.subscribe();
        loop {
            let current = archive.borrow_and_update().clone();
            tokio::select! {
                () = current.upload(shard, flushed.clone()) => {}
                _ = archive.changed() => {}
            }
        }
    }
}
