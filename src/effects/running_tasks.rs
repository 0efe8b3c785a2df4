//! Counts the running activities of task queues that have a concurrency limit, for the queues' home.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::boxed;
use everstep_cluster::{Consistency, Router};
use everstep_matching::{Count, Matching};
use everstep_reads::requests::{CountRunning, LimitedQueue, Running};
use tokio::time::Instant;

const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until dropped. While a data shard cannot be read, nothing is counted, so the limited queues stop at their limit.
#[boxed]
pub async fn count_running_tasks(router: Arc<Router>, matching: Matching) {
    loop {
        let mut counts = matching.begin_counts().await;
        let queue = |Count { queue, dispatched, .. }: &Count| LimitedQueue {
            namespace_id: queue.namespace_id.clone(),
            name: queue.name.clone(),
            dispatched: dispatched.clone(),
        };
        let read = CountRunning { queues: counts.iter().map(queue).collect() };
        match router.search(read, Consistency::Linearizable, Instant::now() + READ_TIMEOUT).await {
            Ok(found) => counts.iter_mut().zip(found.queues).for_each(|(count, running)| fill_in(count, running)),
            Err(error) => tracing::debug!(%error, "cannot count running tasks yet"),
        }
        matching.end_counts(counts);
    }
}

fn fill_in(count: &mut Count, running: Running) {
    let still_ready = BTreeSet::from_iter(running.still_ready);
    let started = (0..).zip(std::mem::take(&mut count.dispatched)).filter(|(at, _)| !still_ready.contains(at));
    count.dispatched = started.map(|(_, task)| task).collect();
    count.running = Some(running.tasks.cast_signed().max(0).cast_unsigned());
}
