//! Format 3 has neither fences nor holders. A shard only counts the running attempts that a queue's home has marked.

use crate::concurrency::{ACTIVITIES, queue_of};
use crate::state::Activity;
use crate::{Context, Effect, Rule, tables};

pub fn count(ctx: &mut Context<'_, '_>, namespace_id: &str, activity: &mut Activity) {
    if ctx.has(Rule::QueueConcurrency) {
        activity.counted_in.clone_from(&activity.task_queue);
        add(ctx, namespace_id, &activity.counted_in, 1);
    }
}

pub fn uncount(ctx: &mut Context<'_, '_>, namespace_id: &str, activity: &mut Activity) {
    let queue = std::mem::take(&mut activity.counted_in);
    if !queue.is_empty() {
        add(ctx, namespace_id, &queue, -1);
        ctx.txn.effect(Effect::PlaceFreed { queue: queue_of(namespace_id, &queue, ACTIVITIES), lane: String::new() });
    }
}

fn add(ctx: &mut Context<'_, '_>, namespace_id: &str, queue: &str, change: i64) {
    let read = tables::running_tasks(ctx.txn, namespace_id, queue);
    let add = if ctx.has(Rule::Splits) { u64::wrapping_add_signed } else { u64::saturating_add_signed };
    let count = add(ctx.defer(read), change);
    tables::put_running_tasks(ctx.txn, namespace_id, queue, count);
}
