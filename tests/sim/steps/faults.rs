//! Faults: repeated calls, tokens of old attempts, restarts of replicas, and changes of leaders, which lose their memory.

use proto::temporal::api::workflowservice::v1::{
    RespondWorkflowTaskCompletedRequest, RespondWorkflowTaskFailedRequest,
};
use statemachine::TaskType;
use statemachine::op::{self, op::Kind};
use statemachine::time::SECOND;

use super::{activities, commands, formats};
use crate::invariants::{signals_once, stale_tasks};
use crate::known_faults::KnownFault;
use crate::world::SYSTEM;
use crate::{Checked, Random, World};

/// Repeats a recent request, like a client that never received the response.
pub fn repeat(world: &mut World, random: &mut Random) -> Checked {
    let at = random.index(world.recent.len());
    let Some(call) = world.recent.get(at).cloned() else { return Ok(()) };
    if is_reset_of_latest(&call.kind) && KnownFault::ResetRepeated.is_in(world.shards[call.shard].format()) {
        return Ok(());
    }
    signals_once::note_repeated(&mut world.ledger, &call.kind);
    world.attempt(random, &call).map(drop)
}

/// Proposes an unfinished request again, as its node does.
pub fn go_on(world: &mut World, random: &mut Random) -> Checked {
    let Some(call) = world.unfinished.pop_front() else { return Ok(()) };
    signals_once::note_repeated(&mut world.ledger, &call.kind);
    world.attempt(random, &call).map(drop)
}

fn is_reset_of_latest(kind: &Kind) -> bool {
    let Kind::ResetWorkflow(op::ResetWorkflow { request: Some(request), .. }) = kind else { return false };
    request.workflow_execution.as_ref().is_some_and(|execution| execution.run_id.is_empty())
}

/// Answers a task that was already answered.
pub fn stale(world: &mut World, random: &mut Random) -> Checked {
    let at = random.index(world.workers.spent.len());
    let Some(held) = world.workers.spent.get(at).cloned() else { return Ok(()) };
    let namespace = Some(world.namespaces.by_id(&held.task.namespace_id));
    let task = Some(held.task.clone());
    let kind = if held.task.task_type == TaskType::Activity as i32 {
        activities::any_answer(world, random, &held.task)
    } else if random.percent(50) {
        let request = RespondWorkflowTaskFailedRequest::default();
        Kind::FailWorkflowTask(op::FailWorkflowTask { namespace, task, request: Some(request) })
    } else {
        let commands = vec![commands::complete_workflow()];
        let request = RespondWorkflowTaskCompletedRequest { commands, ..Default::default() };
        Kind::CompleteWorkflowTask(op::CompleteWorkflowTask {
            namespace,
            task,
            request: Some(request),
            ..Default::default()
        })
    };
    let before = stale_tasks::before(world, &held);
    let answer = world.call_workflow(random, &held.task.namespace_id, &held.task.workflow_id, kind)?;
    stale_tasks::check_spent(&held, before, &answer)
}

/// Makes a leader rebuild its memory from the tables.
pub fn recover(world: &mut World, random: &mut Random) -> Checked {
    let shard = random.index(world.shards.len());
    world.recover(shard)
}

pub fn restart_follower(world: &mut World, random: &mut Random) -> Checked {
    let shard = random.index(world.shards.len());
    world.shards[shard].restart_follower(random);
    Ok(())
}

/// Restarts a leader, which keeps only what was on disk.
pub fn reopen(world: &mut World, random: &mut Random) -> Checked {
    let shard = random.index(world.shards.len());
    world.shards[shard].reopen();
    world.recover(shard)
}

/// Makes another replica the leader. The new leader has its own clock and its own view of the cluster's format.
pub fn elect(world: &mut World, random: &mut Random) -> Checked {
    let shard = random.index(world.shards.len());
    world.shards[shard].elect(random)?;
    world.shards[shard].skew = if world.settings.skew == 0 { 0 } else { random.between(-3 * SECOND, 3 * SECOND) };
    if shard != SYSTEM {
        world.shards[shard].leader_format = formats::of_new_leader(world, random);
    }
    world.recover(shard)
}
