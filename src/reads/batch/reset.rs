//! Batch resets: finds the event in each target's history to which the workflow is reset.

use proto::everstep::batch::v1::{Start, Target};
use proto::temporal::api::batch::v1::BatchOperationReset;
use proto::temporal::api::common::v1::{WorkflowExecution, reset_options};
use proto::temporal::api::enums::v1::{EventType, ResetType, WorkflowExecutionStatus as Status};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::workflowservice::v1::ResetWorkflowExecutionRequest;
use statemachine::op::ResetWorkflow;
use statemachine::op::op::Kind;
use statemachine::reject::Decided;
use statemachine::time::nanos_of_timestamp;
use statemachine::workflow::run::{self, Run};
use statemachine::{Kv, Reject, tables};

use crate::history::LOCAL_ACTIVITY;

/// Number of history batches read at a time.
const BATCHES_PAGE: usize = 100;
const PAGE_BYTES: usize = 1 << 20;

/// Returns the op that resets a target. `job` is the job's UUID, which serves as the request id and makes the reset
/// idempotent.
pub(super) fn op(
    rows: &dyn Kv,
    (start, job): (&Start, &str),
    operation: &BatchOperationReset,
    target: &Target,
) -> Decided<Kind> {
    let namespace_id = start.namespace.as_ref().map(|metadata| metadata.id.as_str()).unwrap_or_default();
    let (workflow_id, run_id) = (&target.workflow_id, &target.run_id);
    let base = run::find(rows, namespace_id, workflow_id, run_id)?.ok_or_else(|| run::missing(workflow_id, run_id))?;
    let (run_id, event_id) = match start.failed_step.map(|_| before_failed_step(rows, &base)).transpose()?.flatten() {
        Some(event_id) => (base.row.run_id.clone(), event_id),
        None => point(rows, &base, operation)?,
    };
    if run_id == base.row.run_id && base.row.previous_started_event_id == 0 && event_id >= base.row.next_event_id {
        return Err(Reject::failed_precondition(
            "no worker has taken a task of this run, so there is nothing to reset",
        )
        .into());
    }
    let options = operation.options.clone().unwrap_or_default();
    #[expect(deprecated, reason = "clients still send the older settings")]
    let reset_reapply_type =
        if operation.options.is_some() { options.reset_reapply_type } else { operation.reset_reapply_type };
    #[expect(deprecated, reason = "clients still send the older settings")]
    let request = ResetWorkflowExecutionRequest {
        workflow_execution: Some(WorkflowExecution { workflow_id: workflow_id.clone(), run_id }),
        reason: start.request.as_ref().map(|request| request.reason.clone()).unwrap_or_default(),
        workflow_task_finish_event_id: event_id,
        request_id: job.into(),
        reset_reapply_type,
        reset_reapply_exclude_types: options.reset_reapply_exclude_types,
        post_reset_operations: operation.post_reset_operations.clone(),
        identity: operation.identity.clone(),
        ..Default::default()
    };
    let is_by_query = start.request.as_ref().is_some_and(|request| !request.visibility_query.is_empty());
    // A reset to a build goes back over the later runs of a chain on purpose.
    let is_to_build = matches!(options.target, Some(reset_options::Target::BuildId(_)));
    let latest_run_id =
        if (is_by_query && !is_to_build) || options.current_run_only { base.row.run_id } else { String::new() };
    Ok(Kind::ResetWorkflow(ResetWorkflow {
        latest_run_id,
        namespace: start.namespace.clone(),
        request: Some(request),
        asks_failed_children: start.failed_step.is_some(),
    }))
}

/// Returns the last run of a child's chain, unless that is open or has completed. A parent's failure names only the child's first run.
pub(super) fn failed_end(rows: &dyn Kv, start: &Start, child: &Target) -> Decided<Option<Target>> {
    let namespace_id = start.namespace.as_ref().map_or("", |metadata| &metadata.id);
    let find = |run_id| run::find(rows, namespace_id, &child.workflow_id, run_id);
    let chain = find(&child.first_run_id)?.map_or(child.first_run_id.clone(), |run| run.row.first_run_id);
    let last = find("")?.filter(|run| run.row.first_run_id == chain);
    let last = last.ok_or_else(|| run::missing(&child.workflow_id, &child.first_run_id))?;
    let has_failed = matches!(last.status(), Status::Failed | Status::TimedOut);
    Ok(has_failed.then(|| Target { run_id: last.row.run_id, ..child.clone() }))
}

/// Returns the end of the last workflow task before a failed run's steps began to fail. A new run repeats the steps that are open
/// there. Refuses a run in which it would also repeat one that has completed.
fn before_failed_step(rows: &dyn Kv, base: &Run) -> Decided<Option<i64>> {
    if base.status() != Status::Failed {
        return Ok(None);
    }
    // Going back from the end, `cause` is the step that the run's failure names, until its end has been passed.
    let (mut last, mut cause, mut point) = (base.row.next_event_id - 1, None, None);
    'events: while let Some(batch) = tables::batch_at_or_before(rows, base.key, last)? {
        for event in batch.events()?.into_iter().rev() {
            let failed_step = match event.attributes {
                Some(Attributes::WorkflowExecutionFailedEventAttributes(it)) => {
                    cause = it.failure.as_ref().and_then(step_behind);
                    continue;
                }
                Some(Attributes::WorkflowTaskCompletedEventAttributes(_)) => {
                    point = point.or(Some(event.event_id));
                    continue;
                }
                Some(Attributes::ActivityTaskFailedEventAttributes(it)) => it.scheduled_event_id,
                Some(Attributes::ActivityTaskTimedOutEventAttributes(it)) => it.scheduled_event_id,
                Some(Attributes::NexusOperationFailedEventAttributes(it)) => it.scheduled_event_id,
                Some(Attributes::NexusOperationTimedOutEventAttributes(it)) => it.scheduled_event_id,
                Some(Attributes::ChildWorkflowExecutionFailedEventAttributes(it)) => it.initiated_event_id,
                Some(Attributes::ChildWorkflowExecutionTimedOutEventAttributes(it)) => it.initiated_event_id,
                Some(Attributes::ChildWorkflowExecutionTerminatedEventAttributes(it)) => it.initiated_event_id,
                // The steps before an earlier reset were kept on purpose.
                Some(Attributes::WorkflowTaskFailedEventAttributes(_))
                    if event.event_id == base.row.kept_event_id + 1 =>
                {
                    point = point.or(Some(event.event_id));
                    continue;
                }
                Some(attributes) if has_completed(&attributes) => break 'events,
                _ => continue,
            };
            (cause, point) = (cause.filter(|step| *step != failed_step), None);
        }
        last = batch.first_event_id - 1;
    }
    match point.filter(|_| cause.is_none()) {
        None => Err(Reject::failed_precondition(
            "a step has completed beside or after the one that failed, and would run again",
        )
        .into()),
        point => Ok(point),
    }
}

/// Returns the first event of the activity, child or Nexus operation that has caused a failure.
fn step_behind(failure: &Failure) -> Option<i64> {
    let mut causes = std::iter::successors(Some(failure), |failure| failure.cause.as_deref());
    let step = causes.find_map(|failure| match failure.failure_info.as_ref()? {
        FailureInfo::ActivityFailureInfo(info) => Some(info.scheduled_event_id),
        FailureInfo::ChildWorkflowExecutionFailureInfo(info) => Some(info.initiated_event_id),
        FailureInfo::NexusOperationExecutionFailureInfo(info) => Some(info.scheduled_event_id),
        _ => None,
    });
    // A local activity has no such event.
    step.filter(|id| *id > 0)
}

fn has_completed(event: &Attributes) -> bool {
    match event {
        Attributes::MarkerRecordedEventAttributes(marker) => {
            LOCAL_ACTIVITY.contains(&&*marker.marker_name) && marker.failure.is_none()
        }
        Attributes::ActivityTaskCompletedEventAttributes(_)
        | Attributes::ChildWorkflowExecutionCompletedEventAttributes(_)
        | Attributes::NexusOperationCompletedEventAttributes(_) => true,
        _ => false,
    }
}

/// Returns the run and the event to reset to.
fn point(rows: &dyn Kv, base: &Run, operation: &BatchOperationReset) -> Decided<(String, i64)> {
    use reset_options::Target as Wanted;
    let older = match operation.reset_type() {
        ResetType::FirstWorkflowTask => Some(Wanted::FirstWorkflowTask(())),
        ResetType::LastWorkflowTask => Some(Wanted::LastWorkflowTask(())),
        ResetType::Unspecified => None,
    };
    let (wanted, current_run_only) = match &operation.options {
        Some(options) => (options.target.clone(), options.current_run_only),
        None => (older, false),
    };
    let event_id = match wanted {
        Some(Wanted::BuildId(build_id)) => return point_of_build(base, &build_id, current_run_only),
        Some(Wanted::WorkflowTaskId(event_id)) => event_id,
        // The event that ends a workflow task directly follows its WorkflowTaskStarted event.
        Some(Wanted::LastWorkflowTask(())) if base.row.previous_started_event_id != 0 => {
            base.row.previous_started_event_id + 1
        }
        Some(Wanted::FirstWorkflowTask(()) | Wanted::LastWorkflowTask(())) => first_task(rows, base)?,
        None => return Err(Reject::invalid_argument("batch reset missing target").into()),
    };
    Ok((base.row.run_id.clone(), event_id))
}

/// Returns the id of the first WorkflowTaskCompleted event or, if no task has completed, of the event after the first
/// WorkflowTaskScheduled.
fn first_task(rows: &dyn Kv, base: &Run) -> Decided<i64> {
    let wanted = match base.row.previous_started_event_id {
        0 => EventType::WorkflowTaskScheduled,
        _ => EventType::WorkflowTaskCompleted,
    };
    let mut from = 1;
    loop {
        let batches = tables::read_batches_up_to(rows, base.key, from, i64::MAX, BATCHES_PAGE, PAGE_BYTES)?;
        let Some(last) = batches.last() else {
            return Err(Reject::failed_precondition("unable to find any scheduled or completed task").into());
        };
        from = last.end_event_id()?;
        for batch in &batches {
            if let Some(event) = batch.events()?.into_iter().find(|event| event.event_type() == wanted) {
                return Ok(event.event_id + i64::from(wanted == EventType::WorkflowTaskScheduled));
            }
        }
    }
}

/// Returns the run and event id of the first workflow task that this build id completed, possibly in an earlier run of
/// the chain.
fn point_of_build(base: &Run, build_id: &str, current_run_only: bool) -> Decided<(String, i64)> {
    let points = base.row.reset_points.as_ref().map(|all| all.points.as_slice()).unwrap_or_default();
    let refused = |why: &str| Reject::failed_precondition(format!("reset point for build {build_id:?} {why}"));
    let point = points.iter().find(|point| point.build_id == build_id).ok_or_else(|| refused("not found"))?;
    if !point.resettable {
        return Err(refused("is not resettable").into());
    }
    if current_run_only && point.run_id != base.row.run_id {
        return Err(refused("is in an earlier run").into());
    }
    let now = everstep_base::clock::now();
    if point.expire_time.as_ref().is_some_and(|expires| nanos_of_timestamp(expires) < now) {
        return Err(refused("has expired").into());
    }
    Ok((point.run_id.clone(), point.first_workflow_task_completed_id))
}
