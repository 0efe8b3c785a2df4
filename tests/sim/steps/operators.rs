//! Operators, which pause, unpause and change workflows and their activities, and reset activities.

use proto::temporal::api::workflowservice::v1::*;
use statemachine::op::{self, op::Kind};
use statemachine::tables;

use super::clients::workflow;
use crate::targets::Target;
use crate::{Checked, Random, World, sound};

/// Number of workflows that an operator looks at to find one that fits a command.
const LOOKS_MAX: usize = 6;

/// Returns a workflow for which `fits` is true, or any workflow if none is found.
fn look_for(world: &World, random: &mut Random, fits: impl Fn(&statemachine::state::Run) -> bool) -> Checked<Target> {
    for _ in 1..LOOKS_MAX {
        let target = workflow(world, random)?;
        if target.run(world)?.is_some_and(|run| fits(&run.row)) {
            return Ok(target);
        }
    }
    workflow(world, random)
}

pub fn pause(world: &mut World, random: &mut Random) -> Checked {
    let target = workflow(world, random)?;
    let draw = &mut target.values(world, random);
    let request = PauseWorkflowExecutionRequest {
        workflow_id: target.id.clone(),
        run_id: target.run_id.clone(),
        identity: draw.identity(),
        reason: draw.short_text("why"),
        request_id: draw.fresh("pause"),
        ..Default::default()
    };
    let kind = Kind::PauseWorkflow(op::PauseWorkflow { namespace: target.metadata(), request: Some(request) });
    target.call(world, random, kind).map(drop)
}

pub fn unpause(world: &mut World, random: &mut Random) -> Checked {
    let target = look_for(world, random, |run| run.pause.is_some())?;
    unpause_run(world, random, &target)
}

pub fn unpause_run(world: &mut World, random: &mut Random, target: &Target) -> Checked {
    let draw = &mut target.values(world, random);
    let request = UnpauseWorkflowExecutionRequest {
        workflow_id: target.id.clone(),
        run_id: target.run_id.clone(),
        identity: draw.identity(),
        reason: draw.short_text("why"),
        request_id: draw.fresh("unpause"),
        ..Default::default()
    };
    let kind = Kind::UnpauseWorkflow(op::UnpauseWorkflow { namespace: target.metadata(), request: Some(request) });
    target.call(world, random, kind).map(drop)
}

pub fn update_options(world: &mut World, random: &mut Random) -> Checked {
    let target = workflow(world, random)?;
    let draw = &mut target.values(world, random);
    let (options, mask) = draw.workflow_options();
    let request = UpdateWorkflowExecutionOptionsRequest {
        workflow_execution: target.execution(),
        workflow_execution_options: Some(options),
        update_mask: Some(mask),
        identity: draw.identity(),
        ..Default::default()
    };
    let op = op::UpdateWorkflowOptions { namespace: target.metadata(), request: Some(request) };
    target.call(world, random, Kind::UpdateWorkflowOptions(op)).map(drop)
}

/// Returns a workflow, and the id and the type of an activity that it probably has.
fn activity(world: &World, random: &mut Random) -> Checked<(Target, String, String)> {
    let target = look_for(world, random, |run| run.pending_activities > 0)?;
    let pending = match target.run(world)? {
        Some(run) => sound(tables::activities(target.rows(world), run.key))?,
        None => Vec::new(),
    };
    let (id, kind) = match random.pick(&pending).filter(|_| random.percent(80)) {
        Some(activity) => (activity.activity_id.clone(), activity.activity_type.clone()),
        None => (target.values(world, random).inner_id(), "Act".into()),
    };
    Ok((target, id, kind))
}

pub fn pause_activity(world: &mut World, random: &mut Random) -> Checked {
    use pause_activity_request::Activity;
    let (target, id, kind) = activity(world, random)?;
    let draw = &mut target.values(world, random);
    let request = PauseActivityRequest {
        execution: target.execution(),
        activity: Some(if draw.percent(50) { Activity::Type(kind) } else { Activity::Id(id) }),
        identity: draw.identity(),
        reason: draw.text("why"),
        request_id: draw.fresh("pause"),
        ..Default::default()
    };
    let kind = Kind::PauseActivity(op::PauseActivity { namespace: target.metadata(), request: Some(request) });
    target.call(world, random, kind).map(drop)
}

pub fn unpause_activity(world: &mut World, random: &mut Random) -> Checked {
    use unpause_activity_request::Activity;
    let (target, id, kind) = activity(world, random)?;
    let named = [Activity::UnpauseAll(true), Activity::Id(id), Activity::Type(kind)];
    let draw = &mut target.values(world, random);
    let request = UnpauseActivityRequest {
        execution: target.execution(),
        activity: draw.random.pick(&named).cloned(),
        identity: draw.identity(),
        reset_attempts: draw.percent(30),
        reset_heartbeat: draw.percent(30),
        jitter: draw.duration(30),
        ..Default::default()
    };
    let kind = Kind::UnpauseActivity(op::UnpauseActivity { namespace: target.metadata(), request: Some(request) });
    target.call(world, random, kind).map(drop)
}

pub fn reset_activity(world: &mut World, random: &mut Random) -> Checked {
    use reset_activity_request::Activity;
    let (target, id, kind) = activity(world, random)?;
    let named = [Activity::MatchAll(true), Activity::Id(id), Activity::Type(kind)];
    let draw = &mut target.values(world, random);
    let request = ResetActivityRequest {
        execution: target.execution(),
        activity: draw.random.pick(&named).cloned(),
        identity: draw.identity(),
        reset_heartbeat: draw.percent(30),
        keep_paused: draw.percent(30),
        jitter: draw.duration(30),
        restore_original_options: draw.percent(30),
        ..Default::default()
    };
    let kind = Kind::ResetActivity(op::ResetActivity { namespace: target.metadata(), request: Some(request) });
    target.call(world, random, kind).map(drop)
}

pub fn update_activity_options(world: &mut World, random: &mut Random) -> Checked {
    use update_activity_options_request::Activity;
    let (target, id, kind) = activity(world, random)?;
    let named = [Activity::MatchAll(true), Activity::Id(id), Activity::Type(kind)];
    let draw = &mut target.values(world, random);
    let (activity_options, update_mask) = draw.maybe(80, |draw| draw.activity_options()).unzip();
    let request = UpdateActivityOptionsRequest {
        execution: target.execution(),
        activity: draw.random.pick(&named).cloned(),
        identity: draw.identity(),
        restore_original: activity_options.is_none(),
        activity_options,
        update_mask: update_mask.or(draw.maybe(30, |_| Default::default())),
        ..Default::default()
    };
    let op = op::UpdateActivityOptions { namespace: target.metadata(), request: Some(request) };
    target.call(world, random, Kind::UpdateActivityOptions(op)).map(drop)
}
