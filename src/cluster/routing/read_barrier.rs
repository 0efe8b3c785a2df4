//! Coalesces read barriers. A barrier gets the read index from the shard's leader and waits until the local replica has
//! applied it, which makes the following read linearizable.
//!
//! At most one barrier runs per shard. Readers that arrive meanwhile share the next barrier. They cannot join the
//! running barrier, because its read index may predate a write that was acknowledged before they arrived.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use crate::tasks::Tasks;
use crate::{RouteError, Router, SYSTEM_SHARD};

/// Maximum number of readers queued for a shard's barrier. Further readers wait until the queue has capacity.
const WAITING_MAX: usize = 4096;
/// Timeout of one read barrier. Readers whose deadline has not passed join the next barrier.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failed barrier, which fails at once while the shard is not open on this node.
const RETRY_DELAY: Duration = Duration::from_millis(20);

type Waiter = oneshot::Sender<Result<(), RouteError>>;

pub(crate) struct Barriers {
    tasks: Tasks,
    shards: Mutex<HashMap<u32, mpsc::Sender<Waiter>>>,
}

impl Barriers {
    pub(crate) fn new(tasks: Tasks) -> Self {
        Self { tasks, shards: Mutex::new(HashMap::new()) }
    }

    /// Returns when the local replica has applied every write that was acknowledged before the call.
    pub(crate) async fn pass(&self, router: &Arc<Router>, shard: u32, deadline: Instant) -> Result<(), RouteError> {
        let queue = self.queue(router, shard);
        loop {
            let (sender, receiver) = oneshot::channel();
            let round = async {
                queue.send(sender).await.ok()?;
                receiver.await.ok()
            };
            match timeout_at(deadline, round).await {
                Ok(Some(Ok(()))) => return Ok(()),
                Ok(Some(Err(error)))
                    if error == RouteError::Split
                        || (shard != SYSTEM_SHARD && router.directory.replica(shard).is_none()) =>
                {
                    return Err(error);
                }
                Ok(Some(Err(_))) if Instant::now() + RETRY_DELAY < deadline => sleep(RETRY_DELAY).await,
                Ok(Some(Err(error))) => return Err(error),
                Ok(None) => return Err(RouteError::unavailable("this node is shutting down")),
                Err(_) => return Err(RouteError::unavailable(format!("read barrier of shard {shard} timed out"))),
            }
        }
    }

    fn queue(&self, router: &Arc<Router>, shard: u32) -> mpsc::Sender<Waiter> {
        let mut shards = self.shards.lock();
        let queue = shards.entry(shard).or_insert_with(|| {
            let (sender, receiver) = mpsc::channel(WAITING_MAX);
            self.tasks.spawn("read barrier", serve(Arc::downgrade(router), shard, receiver));
            sender
        });
        queue.clone()
    }
}

async fn serve(router: std::sync::Weak<Router>, shard: u32, mut waiting: mpsc::Receiver<Waiter>) {
    let mut batch = Vec::new();
    while waiting.recv_many(&mut batch, WAITING_MAX).await > 0 {
        batch.retain(|waiter| !waiter.is_closed());
        if batch.is_empty() {
            continue;
        }
        let Some(router) = router.upgrade() else { return };
        let passed = router.read_barrier(shard, Instant::now() + BARRIER_TIMEOUT).await;
        for waiter in batch.drain(..) {
            // The send fails if the reader was cancelled, which is harmless.
            let _ = waiter.send(passed.clone());
        }
    }
}
