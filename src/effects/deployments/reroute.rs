//! Moves a shard's ready tasks to the version that they are routed to, after its routing has changed.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::blocking;
use everstep_cluster::Router;
use futures::stream::{self, TryStreamExt};
use proto::everstep::deployment::v1::Reroute;
use proto::everstep::deployment::v1::op::Kind;
use statemachine::deployment::{reroute, route};
use statemachine::tables::{self, ReadyKey};
use statemachine::{Fault, Kv};
use tokio::sync::Notify;

use super::{CALL_TIMEOUT, Interrupted, propose, repeat};

/// Number of ready rows read at a time.
const PAGE_ROWS: usize = 256;
/// Maximum number of concurrent proposals.
const MOVING_MAX: usize = 32;
/// `Effect::RoutingChanged` wakes the scan whenever a task may be misrouted, so the scan does not repeat by itself.
const NEVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// Runs while this node leads the data shard.
pub async fn reroute_tasks(shard: u32, router: Arc<Router>, changed: Arc<Notify>) {
    repeat(shard, changed, || scan(shard, &router)).await;
}

async fn scan(shard: u32, router: &Arc<Router>) -> Result<Duration, Interrupted> {
    let mut from = Some(Vec::new());
    while let Some(key) = from.take() {
        let Some(rows) = router.directory.local(shard) else { return Ok(CALL_TIMEOUT) };
        let misrouted;
        (misrouted, from) = blocking::in_place(|| page(&rows, key))?;
        drop(rows);
        let moves =
            stream::iter(misrouted.into_iter().map(Ok)).try_for_each_concurrent(MOVING_MAX, |found| async move {
                let (namespace_id, task) = found;
                propose(router, shard, (&namespace_id, ""), Kind::Reroute(task)).await
            });
        moves.await?;
        tokio::task::yield_now().await;
    }
    Ok(NEVER)
}

/// Misrouted tasks with their namespace ids, and the key at which the next page begins.
type Page = (Vec<(String, Reroute)>, Option<Vec<u8>>);

fn page(rows: &dyn Kv, mut from: Vec<u8>) -> Result<Page, Fault> {
    let mut misrouted = Vec::new();
    for _ in 0..PAGE_ROWS {
        let Some((key, row)) = ReadyKey::first_of_shard(rows, Some(&from))? else { return Ok((misrouted, None)) };
        let namespace_id = &key.queue.namespace_id;
        if key.queue.without_version().is_none() && !tables::has_routing(rows, namespace_id)? {
            from = key.after_queue();
            continue;
        }
        let ready = key.to_task(&row);
        let task = Reroute {
            workflow_id: ready.workflow_id,
            run_id: ready.run_id,
            task_type: ready.task_type,
            scheduled_event_id: ready.scheduled_event_id,
            standalone: ready.standalone,
        };
        if reroute::misrouted(rows, &route::Stored(rows), namespace_id, &task)? {
            misrouted.push((namespace_id.clone(), task));
        }
        from = [key.encode(), vec![0]].concat();
    }
    Ok((misrouted, Some(from)))
}
