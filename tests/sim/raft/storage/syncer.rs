//! Simulated syncer: the task that writes a node's log. Everything that arrives during one sync becomes the next batch.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::disk::{Disk, Write};

/// Callback that runs once its write is durable.
pub type Done = Box<dyn FnOnce() + Send>;

/// Longest time that a commit index update waits to be batched with another write.
const COMMITTED_DELAY: Duration = Duration::from_millis(100);

pub struct Job {
    pub shard: u32,
    pub write: Write,
    pub done: Option<Done>,
}

impl Job {
    fn is_urgent(&self) -> bool {
        !matches!(self.write, Write::Committed(_))
    }

    /// Returns true if the write is synced.
    fn is_durable(&self) -> bool {
        // Planted bug: a vote alone is not synced.
        matches!(self.write, Write::Append(_) | Write::Purge(_)) || !cfg!(feature = "bug-vote-nosync")
    }
}

#[derive(Default)]
pub struct Queue {
    jobs: Mutex<Vec<Job>>,
    arrived: Notify,
}

impl Queue {
    pub fn push(&self, job: Job) {
        self.jobs.lock().push(job);
        self.arrived.notify_one();
    }

    async fn take(&self) -> Vec<Job> {
        loop {
            let (any, urgent) = {
                let jobs = self.jobs.lock();
                (!jobs.is_empty(), jobs.iter().any(Job::is_urgent))
            };
            let waited = match any {
                true if urgent => true,
                true => tokio::time::timeout(COMMITTED_DELAY, self.arrived.notified()).await.is_err(),
                false => {
                    self.arrived.notified().await;
                    false
                }
            };
            if waited {
                return std::mem::take(&mut *self.jobs.lock());
            }
        }
    }
}

/// Runs until the node stops.
pub async fn run(disk: Arc<Disk>, queue: Arc<Queue>) {
    loop {
        let jobs = queue.take().await;
        disk.write(jobs.iter().map(|job| (job.shard, job.write.clone())));
        let durable = jobs.iter().any(Job::is_durable);
        if cfg!(feature = "bug-ack-before-fsync") {
            finish(jobs); // Planted bug: acknowledges writes before they are synced.
            tokio::time::sleep(disk.sync_time()).await;
            disk.sync();
            continue;
        }
        if durable {
            tokio::time::sleep(disk.sync_time()).await;
            disk.sync();
        }
        finish(jobs);
    }
}

fn finish(jobs: Vec<Job>) {
    for done in jobs.into_iter().filter_map(|job| job.done) {
        done();
    }
}
