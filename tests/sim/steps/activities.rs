//! Activity workers, which answer by task token or by activity id.

use statemachine::TaskType;
use statemachine::op::{self, TaskRef, op::Kind};
use statemachine::tables::{self, List, RunKey};

use super::{clients, tasks};
use crate::coverage::Situation;
use crate::targets::Target;
use crate::values::Draw;
use crate::workers::Held;
use crate::world::is_reject;
use crate::{Checked, Random, World, sound};

pub fn poll(world: &mut World, random: &mut Random) -> Checked {
    tasks::poll_queue(world, random, TaskType::Activity).map(drop)
}

fn take(world: &mut World, random: &mut Random) -> Option<Held> {
    let at = if random.percent(60) { 0 } else { random.index(world.workers.activity_tasks.len()) };
    world.workers.activity_tasks.remove(at)
}

/// A function that builds one kind of activity response op.
type Answering = fn(&mut Draw<'_>, Option<TaskRef>) -> Kind;

fn completion(draw: &mut Draw<'_>, task: Option<TaskRef>) -> Kind {
    let (result, identity) = (draw.payloads(), draw.identity());
    Kind::CompleteActivity(op::CompleteActivity { task, result, identity, ..Default::default() })
}

fn failing(draw: &mut Draw<'_>, task: Option<TaskRef>) -> Kind {
    let details = draw.maybe(20, Draw::payloads);
    Kind::FailActivity(op::FailActivity {
        task,
        failure: draw.required(Draw::application_failure),
        identity: draw.identity(),
        has_last_heartbeat_details: details.is_some(),
        last_heartbeat_details: details.flatten(),
    })
}

fn cancelling(draw: &mut Draw<'_>, task: Option<TaskRef>) -> Kind {
    Kind::CancelActivity(op::CancelActivity { task, details: draw.payloads(), identity: draw.identity() })
}

fn beating(draw: &mut Draw<'_>, task: Option<TaskRef>) -> Kind {
    Kind::HeartbeatActivity(op::HeartbeatActivity { task, details: draw.payloads(), identity: draw.identity() })
}

fn answer(world: &World, random: &mut Random, task: &TaskRef, answering: Answering) -> Kind {
    let namespace = world.namespaces.by_id(&task.namespace_id);
    answering(&mut Draw::new(world, random, &namespace, &task.workflow_id), Some(task.clone()))
}

/// Returns one of the answers that a worker may give.
pub fn any_answer(world: &World, random: &mut Random, task: &TaskRef) -> Kind {
    let answering = random.one_of([completion, failing, cancelling, beating]);
    answer(world, random, task, answering)
}

pub fn complete(world: &mut World, random: &mut Random) -> Checked {
    let Some(held) = take(world, random) else { return Ok(()) };
    let gives_up = !world.winding_down && is_asked_to_cancel(world, &held.task) && random.percent(60);
    let kind = answer(world, random, &held.task, if gives_up { cancelling } else { completion });
    let is_accepted = !is_reject(&tasks::send(world, random, &held, kind)?);
    world.coverage.note(Situation::StandaloneCompleted, is_accepted && held.task.standalone && !gives_up);
    Ok(())
}

pub fn fail(world: &mut World, random: &mut Random) -> Checked {
    let Some(held) = take(world, random) else { return Ok(()) };
    let kind = answer(world, random, &held.task, failing);
    tasks::send(world, random, &held, kind).map(drop)
}

/// Reports an activity as cancelled. This is refused unless the workflow has requested the cancellation, and then the worker continues.
/// Most workers report it only after a request.
pub fn cancel(world: &mut World, random: &mut Random) -> Checked {
    let asked = world.workers.activity_tasks.iter().position(|held| is_asked_to_cancel(world, &held.task));
    let held = match asked.filter(|_| random.percent(80)) {
        Some(at) => world.workers.activity_tasks.remove(at),
        None => take(world, random),
    };
    let Some(held) = held else { return Ok(()) };
    let kind = answer(world, random, &held.task, cancelling);
    let answer = world.call_workflow(random, &held.task.namespace_id, &held.task.workflow_id, kind)?;
    if is_reject(&answer) {
        world.workers.activity_tasks.push_front(held);
    }
    Ok(())
}

fn is_asked_to_cancel(world: &World, task: &TaskRef) -> bool {
    let shard = world.shard_of(&task.namespace_id, &task.workflow_id);
    let key = RunKey::new(&task.namespace_id, &task.workflow_id, &task.run_id);
    let row =
        key.and_then(|key| tables::activity(&world.shards[shard].kv, key, task.scheduled_event_id).ok().flatten());
    row.is_some_and(|row| row.cancel_requested && row.started_time == task.started_time)
}

pub fn heartbeat(world: &mut World, random: &mut Random) -> Checked {
    let at = random.index(world.workers.activity_tasks.len());
    let Some(held) = world.workers.activity_tasks.get(at).cloned() else { return Ok(()) };
    let superseded = world.workers.is_superseded(&held);
    let kind = answer(world, random, &held.task, beating);
    let answer = world.call_workflow(random, &held.task.namespace_id, &held.task.workflow_id, kind)?;
    crate::invariants::stale_tasks::check(&held, superseded, &answer)
}

/// Answers an activity by its id instead of its task token.
pub fn by_id(world: &mut World, random: &mut Random) -> Checked {
    let standalone = Target::listed(world, random, List::Activities)?.filter(|_| random.percent(30));
    let (target, activity_id, standalone) = match standalone {
        Some(target) => {
            let activity_id = target.id.clone();
            (target, activity_id, true)
        }
        None => {
            let target = clients::workflow(world, random)?;
            let Some(run) = target.run(world)? else { return Ok(()) };
            let pending = sound(tables::activities(target.rows(world), run.key))?;
            let Some(activity) = random.pick(&pending) else { return Ok(()) };
            (target, activity.activity_id.clone(), false)
        }
    };
    let task = TaskRef {
        namespace_id: target.namespace.id.clone(),
        workflow_id: target.id.clone(),
        run_id: target.run_id.clone(),
        task_type: TaskType::Activity as i32,
        activity_id,
        standalone,
        ..Default::default()
    };
    let kind = any_answer(world, random, &task);
    target.call(world, random, kind).map(drop)
}
