//! Asks the nodes about the workers of a shard's watched tasks, and proposes the verdicts.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::blocking;
use everstep_cluster::{Alarms, Router};
use everstep_matching::{AllSigns, Life, Matching};
use statemachine::TaskType;
use statemachine::op::judge_worker::Verdict;
use statemachine::op::{JudgeWorker, WatchedTask, op};
use statemachine::tables::{self, Table};
use statemachine::time::MINUTE;
use statemachine::trouble::workers::id;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::passes::{Interrupted, repeat};

const INTERVAL: Duration = Duration::from_secs(2);
/// For so long after a new worker's first poll, the old ones may still take a task, as during a rolling deployment.
const ROLLOUT: i64 = 3 * MINUTE;
const TASKS_PER_PASS: usize = 5000;

/// Tells matching every second whether workers can use this node, and which nodes are missing. Runs until dropped.
pub async fn listen_to_workers(router: Arc<Router>, matching: Matching, alarms: watch::Receiver<Alarms>) {
    loop {
        let (directory, alive) = (&router.directory, router.directory.alive_nodes());
        let is_listening = alarms.borrow().is_serving() && directory.read_only().is_none();
        matching
            .liveness()
            .note_nodes(is_listening, directory.members().into_iter().map(|node| (node, !alive.contains(&node))));
        sleep(Duration::from_secs(1)).await;
    }
}

/// Runs while this node leads the data shard.
pub(crate) async fn judge_workers(shard: u32, router: Arc<Router>, matching: Matching) {
    repeat(shard, Arc::default(), || pass(shard, &router, &matching)).await;
}

async fn pass(shard: u32, router: &Router, matching: &Matching) -> Result<Duration, Interrupted> {
    let Some(rows) = router.directory.local(shard) else { return Ok(INTERVAL) };
    let groups = blocking::in_place(|| tables::groups::<WatchedTask>(&rows, Table::Watched))?;
    if groups.is_empty() {
        return Ok(INTERVAL);
    }
    let ids = groups.iter().flat_map(|(_, first)| [first.worker.map(|worker| worker.id), queue_id(first)]).flatten();
    let signs = matching.gather_signs(&router.directory.members(), ids.collect()).await;
    let (now, mut ops) = (router.directory.time(shard), Vec::new());
    for (group, first) in &groups {
        let Some((verdict, started_before)) = verdict(router, &signs, first, now) else { continue };
        let found = tables::rows_of_group::<WatchedTask>(&rows, group, started_before, TASKS_PER_PASS)?;
        // A workflow task keeps its usual time, unless its worker is dead.
        let due = found.into_iter().filter(|(_, row)| verdict == Verdict::Dead || row.usual_end <= now);
        ops.extend(
            due.map(|(_, row)| op::Kind::JudgeWorker(JudgeWorker { watched: Some(row), verdict: verdict.into() })),
        );
        if ops.len() >= TASKS_PER_PASS {
            break;
        }
    }
    drop(rows);
    super::propose_all(shard, router, ops).await.map(|()| INTERVAL)
}

/// Returns the id under which nodes note the newest worker of a workflow task's queue.
fn queue_id(row: &WatchedTask) -> Option<u64> {
    row.task
        .as_ref()
        .filter(|task| task.task_type == TaskType::Workflow as i32)
        .map(|task| id(&task.namespace_id, &task.queue))
}

/// Returns the verdict on a group's tasks, and the time before which they must have started.
fn verdict(router: &Router, signs: &AllSigns, first: &WatchedTask, now: i64) -> Option<(Verdict, i64)> {
    let (task, worker) = first.task.as_ref().zip(first.worker)?;
    let settings = router.directory.live.by_id(&task.namespace_id);
    let is_exempt = !settings.features.dead_worker_retries
        || settings.features.dead_worker_retries_except.split(',').any(|queue| queue.trim() == task.queue);
    match signs.life(worker) {
        Life::Stopped => Some((Verdict::LeftAlone, i64::MAX)),
        Life::Dead if !first.is_lost && !is_exempt => Some((Verdict::Dead, i64::MAX)),
        Life::Alive if first.is_lost => Some((Verdict::Alive, i64::MAX)),
        // SDKs drop a workflow task that fails again. A worker that has come since may have better code.
        _ => Some((Verdict::LeftAlone, now + ROLLOUT - signs.last_call(queue_id(first)?)?)),
    }
}
