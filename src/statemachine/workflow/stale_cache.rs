//! Keeps workers from continuing a run from events that its shard has lost.
//!
//! After a restore, a forced promotion or a recovery, a worker may have a run in its cache whose last events are no longer in the
//! history. Most SDKs then skip the events that have taken their ids, even in a task with the whole history, and answer
//! with wrong commands. But every SDK evicts a run if its completion is refused. So each worker's first completion is
//! refused, and that worker gets the task again. A query has no completion to refuse, so the first one causes a task.

use super::{Run, task};
use crate::reject::Decided;
use crate::state::{self, EvictedCaches};
use crate::tables::ShardRow;
use crate::time::DAY;
use crate::{Context, Rule};

pub const MESSAGE: &str = "the cluster may have lost this workflow's latest events, so the worker has to replay it";

/// How long caches of a run are distrusted. Without a limit, every new worker would fail a task of every old run.
const DISTRUST_FOR: i64 = DAY;
/// Number of workers that a run remembers. One that is forgotten only has to replay the run once more.
const WORKERS_MAX: usize = 32;

/// Returns whether the worker with this sticky queue has to evict the run. If so, records that it will: the caller must
/// refuse the completion.
pub fn must_evict(ctx: &Context<'_, '_>, run: &mut Run, sticky_queue: Option<&String>) -> bool {
    let (lost_at, counts_from_task) = (ctx.shard.lost_at, ctx.has(Rule::IdleRunsDistrustCaches));
    let is_over = |since: i64| ctx.now.saturating_sub(since) > DISTRUST_FOR;
    if lost_at == 0 || run.row.start_time > lost_at || (!counts_from_task && is_over(lost_at)) {
        run.row.evicted_caches = None;
        return false;
    }
    let Some(queue) = sticky_queue else { return false };
    run.row.evicted_caches.take_if(|evicted| evicted.lost_at != lost_at);
    let since = if counts_from_task { ctx.now } else { 0 };
    let evicted = run.row.evicted_caches.get_or_insert(EvictedCaches { lost_at, since, sticky_queues: Vec::new() });
    // A workflow may sleep for a month, and stay in a worker's cache for all that time.
    if is_over(evicted.since.max(lost_at)) {
        evicted.sticky_queues.clear();
        return false;
    }
    if evicted.sticky_queues.contains(queue) {
        return false;
    }
    evicted.sticky_queues.insert(0, queue.clone());
    evicted.sticky_queues.truncate(WORKERS_MAX);
    true
}

/// Returns whether a run has had no task that made a worker evict it, since its shard has lost entries.
pub fn may_be_stale(shard: &ShardRow, run: &state::Run) -> bool {
    shard.format.has(Rule::IdleRunsDistrustCaches)
        && (1..=shard.lost_at).contains(&run.start_time)
        && run.previous_started_event_id > 0
        && run.evicted_caches.as_ref().is_none_or(|evicted| evicted.lost_at != shard.lost_at)
}

/// Schedules the task by which a worker evicts the run, if that is needed.
pub fn refresh(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    if !may_be_stale(&ctx.shard, &run.row) {
        return Ok(());
    }
    run.row.evicted_caches =
        Some(EvictedCaches { lost_at: ctx.shard.lost_at, since: ctx.now, sticky_queues: Vec::new() });
    task::schedule(ctx, run, 0)
}
