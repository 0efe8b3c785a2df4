//! Operators, which reset workflows: open and closed runs, earlier runs of a chain, and runs that a reset has created.

use proto::temporal::api::enums::v1::{
    EventType, ResetReapplyExcludeType, ResetReapplyType, WorkflowExecutionStatus as Status,
};
use proto::temporal::api::history::v1::{history_event::Attributes as A, HistoryEvent};
use proto::temporal::api::workflow::v1::{post_reset_operation as post, PostResetOperation};
use proto::temporal::api::workflowservice::v1::ResetWorkflowExecutionRequest;
use statemachine::op::{self, answer, op::Kind};
use statemachine::tables::List;

use super::clients;
use crate::coverage::Situation;
use crate::invariants::resets;
use crate::known_faults::KnownFault;
use crate::targets::Target;
use crate::values::Draw;
use crate::{view, Checked, Random, World};

pub fn reset(world: &mut World, random: &mut Random) -> Checked {
    let target = base(world, random)?;
    let base = target.run(world)?;
    let events = base.as_ref().map(|base| view::events(target.rows(world), base.key)).transpose()?.unwrap_or_default();
    let request = request(&mut target.values(world, random), &target, &events);
    let format = world.shards[world.shard_of(&target.namespace.id, &target.id)].format();
    if splits_activity(&events, request.workflow_task_finish_event_id) && KnownFault::ResetWithinActivity.is_in(format)
    {
        return Ok(());
    }
    let op = op::ResetWorkflow { namespace: target.facts(), request: Some(request.clone()) };
    let answer = target.call(world, random, Kind::ResetWorkflow(op))?;
    let (Some(answer::Kind::ResetWorkflow(made)), Some(base)) = (answer.kind, base) else { return Ok(()) };

    let new = Target { run_id: made.run_id, ..target };
    resets::check(world, &new, &base.row, &request)?;
    let has_children = new.run(world)?.is_some_and(|run| run.row.pending_children > 0);
    world.coverage.note(Situation::ResetWithChildren, has_children);
    world.coverage.note(Situation::ResetAlongChain, base.status() == Status::ContinuedAsNew);
    world.coverage.note(Situation::ResetWithOperations, !request.post_reset_operations.is_empty());
    Ok(())
}

/// Returns true if an activity has started and not ended in the events before `finish`.
fn splits_activity(events: &[HistoryEvent], finish: i64) -> bool {
    let open = |event: &HistoryEvent| match event.attributes.as_ref() {
        Some(A::ActivityTaskStartedEventAttributes(_)) => 1,
        Some(A::ActivityTaskCompletedEventAttributes(a)) => -a.started_event_id.signum(),
        Some(A::ActivityTaskFailedEventAttributes(a)) => -a.started_event_id.signum(),
        Some(A::ActivityTaskTimedOutEventAttributes(a)) => -a.started_event_id.signum(),
        Some(A::ActivityTaskCanceledEventAttributes(a)) => -a.started_event_id.signum(),
        _ => 0,
    };
    events.iter().filter(|event| event.event_id < finish).map(open).sum::<i64>() > 0
}

/// Returns the run to reset.
fn base(world: &World, random: &mut Random) -> Checked<Target> {
    let Some(mut target) = Target::listed(world, random, List::Workflows)?.filter(|_| random.percent(70)) else {
        return clients::workflow(world, random);
    };
    if let Some(run) = target.run(world)? {
        match random.below(4) {
            0 => target.run_id = run.row.first_run_id,
            1 => target.run_id = run.row.replaced_run_id,
            _ => {}
        }
    }
    Ok(target)
}

#[expect(deprecated, reason = "clients still send the older setting")]
fn request(draw: &mut Draw<'_>, target: &Target, events: &[HistoryEvent]) -> ResetWorkflowExecutionRequest {
    let is_in_task = |event: &&HistoryEvent| {
        matches!(event.event_type(), EventType::WorkflowTaskScheduled | EventType::WorkflowTaskStarted)
    };
    let points: Vec<i64> = events.iter().filter(is_in_task).map(|event| event.event_id + 1).collect();
    // Later points more often: they keep children, timers and activities.
    let point = draw.random.pick(&points).max(draw.random.pick(&points)).copied().filter(|_| draw.percent(90));
    let (exclusions, operations) = (draw.random.one_of([0, 0, 1, 2]), draw.random.one_of([0, 0, 1, 3]));
    ResetWorkflowExecutionRequest {
        workflow_execution: target.execution(),
        reason: draw.text("why"),
        workflow_task_finish_event_id: point.unwrap_or_else(|| draw.count(events.len() as i64 + 1)),
        request_id: draw.fresh("reset"),
        reset_reapply_type: draw.maybe(30, Draw::variant::<ResetReapplyType>).unwrap_or_default(),
        reset_reapply_exclude_types: draw.several(exclusions, Draw::variant::<ResetReapplyExcludeType>),
        post_reset_operations: draw.several(operations, operation),
        identity: draw.identity(),
        ..Default::default()
    }
}

pub fn operation(draw: &mut Draw<'_>) -> PostResetOperation {
    let variant = if draw.percent(50) {
        let (options, mask) = draw.workflow_options();
        let workflow_execution_options = Some(options);
        post::Variant::UpdateWorkflowOptions(post::UpdateWorkflowOptions {
            workflow_execution_options,
            update_mask: Some(mask),
        })
    } else {
        post::Variant::SignalWorkflow(post::SignalWorkflow {
            signal_name: draw.fresh("signal"),
            input: draw.payloads(),
            header: draw.header(),
            links: draw.links(),
        })
    };
    PostResetOperation { variant: draw.required(|_| variant) }
}
