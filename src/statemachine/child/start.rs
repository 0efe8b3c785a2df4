//! Runs on the child's shard: creates the child without a workflow task. The first task is scheduled once the parent
//! has recorded the start.

use proto::temporal::api::common::v1::{Priority, WorkflowExecution};
use proto::temporal::api::enums::v1::{
    StartChildWorkflowExecutionFailedCause as Cause, WorkflowIdConflictPolicy as Conflict,
};
use proto::temporal::api::history::v1::StartChildWorkflowExecutionInitiatedEventAttributes as Initiated;
use proto::temporal::api::workflowservice::v1::StartWorkflowExecutionRequest;

use super::{again, ask, end};
use crate::activity::options::merged_priority;
use crate::deployment::{inherit, overrides};
use crate::op::op::Kind;
use crate::op::{ChildRef, ReportChildStart, ScheduleFirstTask, Sender, StartChild};
use crate::reject::{Decided, Stop, code};
use crate::time::{duration, nanos_or_zero};
use crate::workflow::start::{self, Admitted, Policies};
use crate::workflow::{Run, run, terminate};
use crate::{Context, Rule, checked, outbox, tables};

/// Creates the child and reports that to the parent, or reports why the child can't be created.
pub fn create(ctx: &mut Context<'_, '_>, message: checked::StartChild<'_>) -> Decided<()> {
    let checked::StartChild { namespace, parent, initiated, .. } = message;
    let request_id = match &message.request_id {
        given if given.is_empty() => request_id(&parent.run_id, parent.initiated_event_id),
        given => given.clone(),
    };
    let policies = Policies::of(initiated.workflow_id_reuse_policy(), Conflict::Unspecified);
    let mut child = ChildRef {
        namespace_id: namespace.id.clone(),
        workflow_id: initiated.workflow_id.clone(),
        ..Default::default()
    };
    if ctx.has(Rule::Resync) && again::handle(ctx, &message, parent, (&child, &request_id))? {
        return Ok(());
    }
    let mut failed = 0;
    match start::admit(ctx, namespace, &initiated.workflow_id, &request_id, &policies) {
        Ok(Admitted::Same(run)) => child.run_id = run.row.run_id,
        Ok(Admitted::New { .. }) if has_bad_override(ctx, &namespace.id, initiated)? => {
            failed = Cause::InvalidVersioningOverride as i32;
        }
        Ok(Admitted::New { replaces }) => {
            let run_id = ctx.new_id();
            if let Some(old) = replaces {
                terminate::replaced(ctx, old, &run_id)?;
            }
            create_run(ctx, &message, parent, request_id, &run_id)?;
            child.run_id = run_id;
        }
        Ok(Admitted::Existing(_)) => failed = Cause::WorkflowAlreadyExists as i32,
        Err(Stop::Reject(reject)) if reject.code() == code::ALREADY_EXISTS => {
            failed = Cause::WorkflowAlreadyExists as i32;
        }
        Err(Stop::Reject(reject)) if reject.code() == code::NOT_FOUND => failed = Cause::NamespaceNotFound as i32,
        Err(stop) => return Err(stop),
    }
    child.first_run_id.clone_from(&child.run_id);
    report(ctx, parent, child, failed)
}

fn has_bad_override(ctx: &Context<'_, '_>, namespace_id: &str, initiated: &Initiated) -> Decided<bool> {
    let given = initiated.versioning_override.as_ref().filter(|_| ctx.has(Rule::WorkerDeployments));
    match overrides::check(ctx, given, namespace_id, initiated.task_queue.as_ref().map_or("", |queue| &queue.name)) {
        Err(Stop::Reject(_)) => Ok(true),
        checked => checked.map(|()| false),
    }
}

/// Discards a `StartChild` message and reports the child as terminated, because none of Temporal's causes for a failed
/// start fits.
pub fn discard(ctx: &mut Context<'_, '_>, message: &StartChild) -> Decided<()> {
    let namespace_id = message.namespace.as_ref().map(|namespace| namespace.id.clone()).unwrap_or_default();
    let workflow_id = message.initiated.as_ref().map(|initiated| initiated.workflow_id.clone()).unwrap_or_default();
    let parent = message.parent.clone().unwrap_or_default();
    let latest = run::find(ctx.txn, &namespace_id, &workflow_id, "")?;
    // If the child already exists, the message was a repeat, and the child must not be reported as terminated.
    if latest
        .is_some_and(|run| end::parent_of(&run).as_ref() == Some(&parent) || run.row.first_run_id == message.run_id)
    {
        return Ok(());
    }
    let run_id = if message.run_id.is_empty() { ctx.new_id() } else { message.run_id.clone() };
    ask::report_gone(ctx, &parent, ChildRef { namespace_id, workflow_id, first_run_id: run_id.clone(), run_id })
}

pub(super) fn is_namespace_deleted(ctx: &Context<'_, '_>, child: &ChildRef) -> Decided<bool> {
    Ok(tables::namespace_here(ctx.txn, &child.namespace_id)?.dropped)
}

/// Reports to the parent that a child was created (`failed_cause` is 0), or why it was not.
pub fn report(ctx: &mut Context<'_, '_>, parent: &Sender, child: ChildRef, failed_cause: i32) -> Decided<()> {
    let report = ReportChildStart { parent: Some(parent.clone()), child: Some(child), failed_cause };
    outbox::send(ctx, &parent.namespace_id, &parent.workflow_id, Kind::ReportChildStart(report))?;
    Ok(())
}

/// Returns the request id for starting the child of an Initiated event.
pub fn request_id(parent_run_id: &str, initiated_event_id: i64) -> String {
    format!("{parent_run_id}:{initiated_event_id}:0")
}

pub(super) fn create_run(
    ctx: &mut Context<'_, '_>,
    message: &StartChild,
    parent: &Sender,
    request_id: String,
    run_id: &str,
) -> Decided<()> {
    let namespace = message.namespace.clone().unwrap_or_default();
    let request = request(message, request_id);
    let (mut new, _) = start::from_request(ctx, &namespace, &request, run_id)?;
    let started = &mut new.started;
    // A child's Started event always has a run timeout, even if it is 0.
    started.workflow_run_timeout = Some(duration(nanos_or_zero(started.workflow_run_timeout.as_ref())));
    started.parent_workflow_namespace.clone_from(&parent.namespace);
    started.parent_workflow_namespace_id.clone_from(&parent.namespace_id);
    started.parent_workflow_execution =
        Some(WorkflowExecution { workflow_id: parent.workflow_id.clone(), run_id: parent.run_id.clone() });
    started.parent_initiated_event_id = parent.initiated_event_id;
    started.root_workflow_execution.clone_from(&message.root);
    // A child with an override of its own inherits nothing.
    if let Some(inheritance) = message.versioning.as_ref().filter(|_| started.versioning_override.is_none()) {
        inherit::apply(ctx, &namespace.id, inheritance, started)?;
    }
    let mut run = start::create(ctx, run_id.into(), new)?;
    run.row.first_task_withheld = true;
    run.finish(ctx)
}

/// Converts the Initiated event to a start request.
fn request(message: &StartChild, request_id: String) -> StartWorkflowExecutionRequest {
    let initiated = message.initiated.clone().unwrap_or_default();
    let priority: Option<Priority> = merged_priority(initiated.priority.as_ref(), message.parent_priority.as_ref());
    StartWorkflowExecutionRequest {
        namespace: initiated.namespace,
        workflow_id: initiated.workflow_id,
        workflow_type: initiated.workflow_type,
        task_queue: initiated.task_queue,
        input: initiated.input,
        workflow_execution_timeout: initiated.workflow_execution_timeout,
        workflow_run_timeout: initiated.workflow_run_timeout,
        workflow_task_timeout: initiated.workflow_task_timeout,
        request_id,
        retry_policy: initiated.retry_policy,
        cron_schedule: initiated.cron_schedule,
        memo: initiated.memo,
        search_attributes: initiated.search_attributes,
        header: initiated.header,
        user_metadata: message.user_metadata.clone(),
        versioning_override: initiated.versioning_override,
        priority,
        ..Default::default()
    }
}

/// Schedules the child's first task, because the parent has recorded the start.
pub fn schedule_first_task(ctx: &mut Context<'_, '_>, message: &ScheduleFirstTask) -> Decided<()> {
    let child = message.child.clone().unwrap_or_default();
    let Some(mut run) = run::find(ctx.txn, &child.namespace_id, &child.workflow_id, &child.run_id)? else {
        return Ok(());
    };
    if !run.is_open() || !std::mem::take(&mut run.row.first_task_withheld) {
        return Ok(());
    }
    let wait = if run.row.cancel_requested { 0 } else { run.row.execution_time.saturating_sub(ctx.now) };
    start::first_task(ctx, &mut run, wait)?;
    run.finish(ctx)
}

/// Returns a `ChildRef` for a run, with the run's own id and the id of its chain's first run.
pub fn reference(run: &Run) -> ChildRef {
    ChildRef {
        namespace_id: run.row.namespace_id.clone(),
        workflow_id: run.row.workflow_id.clone(),
        run_id: run.row.run_id.clone(),
        first_run_id: run.row.first_run_id.clone(),
    }
}
