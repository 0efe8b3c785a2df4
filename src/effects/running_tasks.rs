//! Counts the running activities of task queues that have a concurrency limit, for the queues' home.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::{blocking, boxed};
use everstep_cluster::{Router, Target};
use everstep_matching::{Count, Matching};
use everstep_raft::ReadView;
use futures::future::try_join_all;
use statemachine::activity::concurrency;
use statemachine::{tables, Fault};
use tokio::time::Instant;

const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until dropped. While a data shard cannot be read, nothing is counted, so the limited queues stop at their limit.
#[boxed]
pub async fn count_running_tasks(router: Arc<Router>, matching: Matching) {
    loop {
        let mut counts = matching.begin_counts().await;
        let deadline = Instant::now() + READ_TIMEOUT;
        let reads = router.directory.data_shards().into_iter().map(|shard| router.read(Target::Shard(shard), deadline));
        match try_join_all(reads).await {
            Ok(shards) => {
                if let Err(fault) = blocking::in_place(|| counts.iter_mut().try_for_each(|one| fill_in(one, &shards))) {
                    tracing::warn!(%fault, "cannot count the running tasks of a task queue");
                }
            }
            Err(error) => tracing::debug!(%error, "cannot count running tasks yet"),
        }
        matching.end_counts(counts);
    }
}

/// A shard's count and its tasks come from the same view, so a task that is no longer ready is in the count or has ended.
fn fill_in(count: &mut Count, shards: &[ReadView]) -> Result<(), Fault> {
    let mut running = 0;
    for rows in shards {
        running += tables::running_tasks(rows, &count.queue.namespace_id, &count.queue.name)?;
        for task in std::mem::take(&mut count.dispatched) {
            if !concurrency::is_ready(rows, &task)? {
                count.dispatched.push(task);
            }
        }
    }
    count.running = Some(running);
    Ok(())
}
