//! Clients, which start, signal, update, cancel, terminate and delete workflows.

use proto::temporal::api::enums::v1::{WorkflowIdConflictPolicy as Conflict, WorkflowIdReusePolicy as Reuse};
use proto::temporal::api::update::v1::{Input, Meta, Request};
use proto::temporal::api::workflow::v1::OnConflictOptions;
use proto::temporal::api::workflowservice::v1::*;
use statemachine::op::op::Kind;
use statemachine::op::{self, answer};
use statemachine::tables::List;

use crate::targets::Target;
use crate::values::Draw;
use crate::world::is_reject;
use crate::{Checked, Random, World};

pub fn workflow(world: &World, random: &mut Random) -> Checked<Target> {
    Target::draw(world, random, List::Workflows)
}

fn start_request(draw: &mut Draw<'_>, workflow_id: &str) -> StartWorkflowExecutionRequest {
    let cron = draw.maybe(6, Draw::cron).unwrap_or_default();
    let attaches = draw.percent(70);
    StartWorkflowExecutionRequest {
        namespace: draw.namespace.name.clone(),
        workflow_id: workflow_id.into(),
        workflow_type: draw.workflow_type(),
        task_queue: Some(draw.queue()),
        input: draw.payloads(),
        request_id: draw.fresh("start"),
        identity: draw.identity(),
        workflow_execution_timeout: draw.execution_timeout(&cron),
        workflow_run_timeout: draw.duration(15),
        workflow_task_timeout: draw.duration(15),
        workflow_start_delay: draw.duration(8).filter(|_| cron.is_empty()),
        cron_schedule: cron,
        retry_policy: draw.maybe(25, Draw::retry_policy),
        workflow_id_reuse_policy: draw.maybe(70, Draw::variant::<Reuse>).unwrap_or_default(),
        workflow_id_conflict_policy: draw.maybe(85, Draw::variant::<Conflict>).unwrap_or_default(),
        request_eager_execution: draw.percent(10),
        eager_worker_deployment_options: crate::versions::options(
            draw.maybe(30, |draw| crate::versions::any(draw.random)),
        ),
        memo: draw.maybe(10, Draw::memo),
        search_attributes: draw.maybe(15, Draw::search_attributes),
        header: draw.header(),
        continued_failure: draw.rarely(Draw::failure),
        last_completion_result: draw.rarely(Draw::payloads).flatten(),
        completion_callbacks: draw.maybe(20, Draw::callbacks).unwrap_or_default(),
        user_metadata: draw.user_metadata(),
        links: draw.links(),
        versioning_override: draw.rarely(Draw::versioning_override),
        priority: draw.maybe(10, Draw::priority),
        on_conflict_options: draw.maybe(30, |draw| OnConflictOptions {
            attach_request_id: attaches,
            attach_completion_callbacks: attaches && draw.percent(60),
            attach_links: draw.percent(30),
        }),
        ..Default::default()
    }
}

pub fn start(world: &mut World, random: &mut Random) -> Checked {
    let target = Target::by_name(world, random);
    let request = start_request(&mut target.values(world, random), &target.id);
    let lost = random.percent(world.settings.lost_polls);
    let kind = Kind::StartWorkflow(op::StartWorkflow { namespace: target.metadata(), request: Some(request) });
    if let Some(answer::Kind::StartWorkflow(started)) = target.call(world, random, kind)?.kind
        && let Some(task) = started.eager_task.and_then(|task| task.task).filter(|_| !lost)
    {
        world.workers.hand_out(task);
    }
    Ok(())
}

pub fn signal(world: &mut World, random: &mut Random) -> Checked {
    let target = workflow(world, random)?;
    let draw = &mut target.values(world, random);
    let name = draw.fresh("signal");
    let request = SignalWorkflowExecutionRequest {
        workflow_execution: target.execution(),
        signal_name: name.clone(),
        input: draw.payloads(),
        identity: draw.identity(),
        request_id: name.clone(),
        header: draw.header(),
        links: draw.links(),
        ..Default::default()
    };
    let run_id = target.run(world)?.map(|run| run.row.run_id).unwrap_or_default();
    let kind = Kind::SignalWorkflow(op::SignalWorkflow { namespace: target.metadata(), request: Some(request) });
    if !is_reject(&target.call(world, random, kind)?) {
        world.ledger.remember_signal(run_id, name);
    }
    Ok(())
}

pub fn signal_with_start(world: &mut World, random: &mut Random) -> Checked {
    let target = Target::by_name(world, random);
    let draw = &mut target.values(world, random);
    let start = start_request(draw, &target.id);
    let name = draw.fresh("signal");
    let request = SignalWithStartWorkflowExecutionRequest {
        namespace: start.namespace,
        workflow_id: start.workflow_id,
        workflow_type: start.workflow_type,
        task_queue: start.task_queue,
        input: start.input,
        identity: start.identity,
        request_id: name.clone(),
        workflow_execution_timeout: start.workflow_execution_timeout,
        workflow_run_timeout: start.workflow_run_timeout,
        workflow_task_timeout: start.workflow_task_timeout,
        workflow_start_delay: start.workflow_start_delay,
        workflow_id_reuse_policy: start.workflow_id_reuse_policy,
        workflow_id_conflict_policy: start.workflow_id_conflict_policy,
        signal_name: name.clone(),
        signal_input: draw.payloads(),
        cron_schedule: start.cron_schedule,
        retry_policy: start.retry_policy,
        memo: start.memo,
        search_attributes: start.search_attributes,
        header: start.header,
        user_metadata: start.user_metadata,
        links: start.links,
        versioning_override: start.versioning_override,
        priority: start.priority,
        ..Default::default()
    };
    let kind = Kind::SignalWithStart(op::SignalWithStart {
        namespace: target.metadata(),
        request: Some(request),
        ..Default::default()
    });
    if let Some(answer::Kind::StartWorkflow(started)) = target.call(world, random, kind)?.kind {
        world.ledger.remember_signal(started.run_id, name);
    }
    Ok(())
}

/// Returns a value for `first_execution_run_id`: usually empty, otherwise the target chain's first run id or an unknown
/// id.
fn first_run_id(world: &World, random: &mut Random, target: &Target) -> Checked<String> {
    Ok(match random.below(12) {
        0 | 1 => target.run(world)?.map(|run| run.row.first_run_id).unwrap_or_default(),
        2 => target.values(world, random).text("no run"),
        _ => String::new(),
    })
}

pub fn cancel(world: &mut World, random: &mut Random) -> Checked {
    let target = workflow(world, random)?;
    let first_execution_run_id = first_run_id(world, random, &target)?;
    let draw = &mut target.values(world, random);
    let request = RequestCancelWorkflowExecutionRequest {
        workflow_execution: target.execution(),
        request_id: draw.fresh("cancel"),
        identity: draw.identity(),
        first_execution_run_id,
        reason: draw.text("why"),
        links: draw.links(),
        ..Default::default()
    };
    let op = op::RequestCancelWorkflow { namespace: target.metadata(), request: Some(request) };
    target.call(world, random, Kind::RequestCancelWorkflow(op)).map(drop)
}

pub fn terminate(world: &mut World, random: &mut Random) -> Checked {
    let target = workflow(world, random)?;
    let first_execution_run_id = first_run_id(world, random, &target)?;
    let draw = &mut target.values(world, random);
    let request = TerminateWorkflowExecutionRequest {
        reason: draw.text("why"),
        details: draw.payloads(),
        identity: draw.identity(),
        first_execution_run_id,
        links: draw.links(),
        ..Default::default()
    };
    terminate_with(world, random, &target, request)
}

pub fn terminate_with(
    world: &mut World,
    random: &mut Random,
    target: &Target,
    request: TerminateWorkflowExecutionRequest,
) -> Checked {
    let request = Some(TerminateWorkflowExecutionRequest { workflow_execution: target.execution(), ..request });
    let kind = Kind::TerminateWorkflow(op::TerminateWorkflow { namespace: target.metadata(), request });
    target.call(world, random, kind).map(drop)
}

pub fn delete(world: &mut World, random: &mut Random) -> Checked {
    let target = workflow(world, random)?;
    // The API always names the run.
    let run_id = target.run(world)?.map_or_else(|| target.run_id.clone(), |run| run.row.run_id);
    let op = op::DeleteWorkflow { namespace: target.metadata(), workflow_id: target.id.clone(), run_id };
    target.call(world, random, Kind::DeleteWorkflow(op)).map(drop)
}

fn update_request(draw: &mut Draw<'_>, target: &Target) -> UpdateWorkflowExecutionRequest {
    let update_id = if draw.percent(60) { draw.fresh("update") } else { draw.inner_id() };
    UpdateWorkflowExecutionRequest {
        workflow_execution: target.execution(),
        request: Some(Request {
            meta: Some(Meta { update_id, identity: draw.text("client") }),
            input: Some(Input { name: draw.name("change"), args: draw.payloads(), header: draw.header() }),
            ..Default::default()
        }),
        ..Default::default()
    }
}

pub fn update(world: &mut World, random: &mut Random) -> Checked {
    let target = workflow(world, random)?;
    let request = UpdateWorkflowExecutionRequest {
        first_execution_run_id: first_run_id(world, random, &target)?,
        ..update_request(&mut target.values(world, random), &target)
    };
    let kind = Kind::AdmitUpdate(op::AdmitUpdate { namespace: target.metadata(), request: Some(request) });
    target.call(world, random, kind).map(drop)
}

pub fn update_with_start(world: &mut World, random: &mut Random) -> Checked {
    let target = Target::by_name(world, random);
    let draw = &mut target.values(world, random);
    // The API refuses these three settings here.
    let start = StartWorkflowExecutionRequest {
        cron_schedule: String::new(),
        workflow_start_delay: None,
        request_eager_execution: false,
        ..start_request(draw, &target.id)
    };
    let update = update_request(draw, &target);
    let op = op::UpdateWithStart { namespace: target.metadata(), start: Some(start), update: Some(update) };
    target.call(world, random, Kind::UpdateWithStart(op)).map(drop)
}
