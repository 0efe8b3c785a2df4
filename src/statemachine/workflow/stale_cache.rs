//! Keeps workers from continuing a run from events that its shard has lost.
//!
//! After a forced promotion or a recovery, a worker may have a run in its cache whose last events are no longer in the
//! history. Most SDKs then skip the events that have taken their ids, even in a task with the whole history, and answer
//! with wrong commands. But every SDK evicts a run if its completion is refused. So each worker's first completion is
//! refused, and that worker gets the task again.

use super::Run;
use crate::Context;
use crate::state::EvictedCaches;
use crate::time::DAY;

pub const MESSAGE: &str = "the cluster may have lost this workflow's latest events, so the worker has to replay it";

/// How long after a loss caches are distrusted. Without a limit, every new worker would fail a task of every old run.
const DISTRUST_FOR: i64 = DAY;
/// Number of workers that a run remembers. One that is forgotten only has to replay the run once more.
const WORKERS_MAX: usize = 32;

/// Returns whether the worker with this sticky queue has to evict the run. If so, records that it will: the caller must
/// refuse the completion.
pub fn must_evict(ctx: &Context<'_, '_>, run: &mut Run, sticky_queue: Option<&String>) -> bool {
    let lost_at = ctx.shard.lost_at;
    if lost_at == 0 || run.row.start_time > lost_at || ctx.now.saturating_sub(lost_at) > DISTRUST_FOR {
        run.row.evicted_caches = None;
        return false;
    }
    let Some(queue) = sticky_queue else { return false };
    run.row.evicted_caches.take_if(|evicted| evicted.lost_at != lost_at);
    let evicted = run.row.evicted_caches.get_or_insert(EvictedCaches { lost_at, sticky_queues: Vec::new() });
    if evicted.sticky_queues.contains(queue) {
        return false;
    }
    evicted.sticky_queues.insert(0, queue.clone());
    evicted.sticky_queues.truncate(WORKERS_MAX);
    true
}
