//! Takes its tasks from a dead worker (docs/internals/adr/0022-dead-workers.md).
//!
//! A task that runs for long is *watched*: it has a row under its worker's id. The shard's leader asks all nodes about those
//! workers, and proposes its verdict for each task. A task that ends soon costs nothing.

use bytes::Bytes;
use proto::Message;

use crate::activity::lost;
use crate::op::judge_worker::Verdict;
use crate::op::{Done, JudgeWorker, WatchedTask, answer};
use crate::reject::Decided;
use crate::standalone::Execution;
use crate::time::SECOND;
use crate::workflow::{Run, run, task};
use crate::{Context, Ending, Reject, TaskType, Txn, tables};
use proto::temporal::api::enums::v1::TimeoutType;

/// A task is watched if it can run for longer than this. No worker is presumed dead sooner.
pub const WATCH_AFTER: i64 = 15 * SECOND;
/// The SDKs' default, and longest, time between two reports.
pub const REPORT_INTERVAL_MAX: i64 = 60 * SECOND;
/// A worker is dead if its report, or its next poll, is this late.
pub const GRACE: i64 = 30 * SECOND;

/// Returns for how long a worker may be silent. `interval` is 0 if it is not known.
pub fn report_patience(interval: i64) -> i64 {
    GRACE + if interval > 0 { interval.min(REPORT_INTERVAL_MAX) } else { REPORT_INTERVAL_MAX }
}

/// Returns the id under which a worker is known in its namespace.
pub fn id(namespace_id: &str, instance_key: &str) -> u64 {
    let hash = blake3::Hasher::new().update(namespace_id.as_bytes()).update(instance_key.as_bytes()).finalize();
    hash.as_bytes().first_chunk().map_or(0, |first| u64::from_be_bytes(*first))
}

/// Stores a task's row, and returns its key.
pub(crate) fn watch(txn: &mut Txn<'_>, row: &WatchedTask) -> Bytes {
    let key = tables::watched_key(row).inspect(|key| txn.put(key.clone(), row.encode_to_vec()));
    key.unwrap_or_default().into()
}

pub(crate) fn unwatch(txn: &mut Txn<'_>, key: &mut Bytes) {
    if !key.is_empty() {
        txn.delete(std::mem::take(key).into());
    }
}

pub fn judge(ctx: &mut Context<'_, '_>, op: &JudgeWorker) -> Decided<answer::Kind> {
    let gone = || Reject::not_found("the task is not watched");
    let row = op.watched.as_ref().ok_or_else(gone)?;
    let (key, task) = tables::watched_key(row).zip(row.task.as_ref()).ok_or_else(gone)?;
    crate::Kv::get(ctx.txn, &key)?.ok_or_else(gone)?;
    // The row goes in any case, so that the leader does not judge it for ever.
    ctx.txn.delete(key.clone());
    if task.standalone {
        if let Some((run_key, row)) =
            crate::standalone::find(ctx.txn, &task.namespace_id, &task.workflow_id, &task.run_id)?
        {
            let execution = Execution::stored(ctx, run_key, row)?;
            lost::judge(ctx, execution, (0, &key), op.verdict())?;
        }
    } else if let Some(run) = run::find(ctx.txn, &task.namespace_id, &task.workflow_id, &task.run_id)? {
        match task.task_type == TaskType::Activity as i32 {
            true => lost::judge(ctx, run, (task.scheduled_event_id, &key), op.verdict())?,
            false => end_workflow_task(ctx, run, &key, op.verdict())?,
        }
    }
    Ok(answer::Kind::Done(Done {}))
}

/// A workflow task can always be repeated, so it times out whatever has become of its worker.
fn end_workflow_task(ctx: &mut Context<'_, '_>, mut run: Run, key: &[u8], verdict: Verdict) -> Decided<()> {
    if !run.is_open() || run.row.task.as_ref().is_none_or(|task| task.watch_key != key) {
        return Ok(());
    }
    if verdict == Verdict::Dead {
        ctx.txn.effect(Ending::WorkerLost.of_run(&run.row));
    }
    task::time_out(ctx, &mut run, TimeoutType::StartToClose)?;
    task::schedule(ctx, &mut run, 0)?;
    run.finish(ctx)
}
