//! Operators, which reset workflows: open and closed runs, earlier runs of a chain, and runs that a reset has created.

use proto::temporal::api::enums::v1::{EventType, ResetReapplyExcludeType, ResetReapplyType};
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::workflow::v1::{PostResetOperation, post_reset_operation as post};
use proto::temporal::api::workflowservice::v1::ResetWorkflowExecutionRequest;
use statemachine::op;
use statemachine::op::op::Kind;
use statemachine::tables::List;

use super::clients;
use crate::targets::Target;
use crate::values::Draw;
use crate::{Checked, Random, World, view};

pub fn reset(world: &mut World, random: &mut Random) -> Checked {
    let target = base(world, random)?;
    let base = target.run(world)?;
    let events = base.as_ref().map(|base| view::events(target.rows(world), base.key)).transpose()?.unwrap_or_default();
    let request = request(&mut target.values(world, random), &target, &events);
    let asks_failed_children = world.format().has(statemachine::Rule::Troubles) && random.percent(30);
    target
        .call(
            world,
            random,
            Kind::ResetWorkflow(op::ResetWorkflow {
                asks_failed_children,
                namespace: target.metadata(),
                request: Some(request),
                ..Default::default()
            }),
        )
        .map(drop)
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
    // Prefers later reset points, because they keep children, timers and activities.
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
