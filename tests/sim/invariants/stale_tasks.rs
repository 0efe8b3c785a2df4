//! Only a task's running attempt may be completed. Tokens of earlier or already completed attempts are refused.

use statemachine::TaskType;
use statemachine::op::{Answer, TaskRef};
use statemachine::tables::{self, RunKey};

use crate::workers::Held;
use crate::world::is_reject;
use crate::{Checked, World, require};

const NAME: &str = "stale_tasks";

/// Checks the response to a worker. `superseded` means that a later attempt had been handed out before.
pub fn check(held: &Held, superseded: bool, answer: &Answer) -> Checked {
    require(!superseded || is_reject(answer), NAME, || {
        format!("{:?} was accepted after a later attempt had started: {answer:?}", held.task)
    })
}

/// Returns true if, according to the rows, exactly this attempt is running, or was given up while its activity goes on.
pub fn before(world: &World, held: &Held) -> bool {
    let task = &held.task;
    let shard = world.shard_of(&task.namespace_id, &task.workflow_id);
    let Some(key) = RunKey::new(&task.namespace_id, &task.workflow_id, &task.run_id) else { return false };
    let kv = &world.shards[shard].kv;
    if task.standalone {
        let is_open = tables::standalone(kv, key).ok().flatten().is_some_and(|row| row.close_time == 0);
        return is_open
            && tables::activity(kv, key, 0).ok().flatten().is_some_and(|activity| runs(world, &activity, task));
    }
    let run = tables::run(kv, key).ok().flatten().filter(|run| run.close_time == 0);
    let Some(run) = run else { return false };
    if task.task_type != TaskType::Activity as i32 {
        return run.task.is_some_and(|running| running.started_event_id != 0 && running.stamp == task.stamp);
    }
    let activity = tables::activity(kv, key, task.scheduled_event_id).ok().flatten();
    activity.is_some_and(|activity| runs(world, &activity, task))
}

fn runs(world: &World, activity: &statemachine::state::Activity, task: &TaskRef) -> bool {
    world.workers.is_given_up(task)
        || activity.attempt == task.attempt && activity.started_time != 0 && activity.started_time == task.started_time
}

/// Checks the response for a task that was already answered. `ran` is the result of [`before`].
pub fn check_spent(held: &Held, ran: bool, answer: &Answer) -> Checked {
    require(ran || is_reject(answer), NAME, || {
        format!("{:?} was accepted although it is not running any more: {answer:?}", held.task)
    })
}
