//! Turns a job's operation into the state machine op for one target: the same op that the single-workflow RPC proposes.

use proto::everstep::batch::v1::{Start, Target};
use proto::everstep::standalone::v1 as standalone;
use proto::temporal::api::batch::v1::{
    BatchOperationResetActivities, BatchOperationUnpauseActivities, BatchOperationUpdateActivityOptions,
    batch_operation_reset_activities, batch_operation_unpause_activities, batch_operation_update_activity_options,
};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use proto::temporal::api::workflowservice::v1::{
    DeleteActivityExecutionRequest, RequestCancelActivityExecutionRequest, RequestCancelWorkflowExecutionRequest,
    ResetActivityRequest, SignalWorkflowExecutionRequest, TerminateActivityExecutionRequest,
    TerminateWorkflowExecutionRequest, UnpauseActivityRequest, UpdateActivityOptionsRequest,
    UpdateWorkflowExecutionOptionsRequest, reset_activity_request, unpause_activity_request,
    update_activity_options_request,
};
use statemachine::op::op::Kind;
use statemachine::op::{
    DeleteWorkflow, RequestCancelWorkflow, ResetActivity, SignalWorkflow, TerminateWorkflow, UnpauseActivity,
    UpdateActivityOptions, UpdateWorkflowOptions,
};

/// Returns whether an operation applies to standalone activities instead of workflows.
pub fn is_for_activities(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::CancelActivitiesOperation(_)
            | Operation::TerminateActivitiesOperation(_)
            | Operation::DeleteActivitiesOperation(_)
    )
}

/// Returns the op that applies a job's operation to a target. `None` for resets, which need the target's history (see
/// `PlanReset`). `job` is the job's UUID: the request id of all its ops.
pub(super) fn op(start: &Start, job: &str, target: &Target) -> Option<Kind> {
    let (namespace, request) = (start.namespace.clone(), start.request.as_ref()?);
    let (request_id, reason) = (job.to_owned(), request.reason.clone());
    let Target { workflow_id, run_id, first_run_id, .. } = target.clone();
    let run = Some(WorkflowExecution { workflow_id: workflow_id.clone(), run_id: run_id.clone() });
    Some(match request.operation.clone()? {
        Operation::TerminationOperation(operation) => {
            let request = TerminateWorkflowExecutionRequest {
                workflow_execution: run,
                reason,
                details: operation.details,
                identity: operation.identity,
                first_execution_run_id: first_run_id,
                ..Default::default()
            };
            Kind::TerminateWorkflow(TerminateWorkflow { namespace, request: Some(request) })
        }
        Operation::SignalOperation(operation) => {
            let request = SignalWorkflowExecutionRequest {
                workflow_execution: run,
                signal_name: operation.signal,
                input: operation.input,
                header: operation.header,
                identity: operation.identity,
                request_id,
                ..Default::default()
            };
            Kind::SignalWorkflow(SignalWorkflow { namespace, request: Some(request) })
        }
        Operation::CancellationOperation(operation) => {
            let request = RequestCancelWorkflowExecutionRequest {
                workflow_execution: run,
                identity: operation.identity,
                request_id,
                first_execution_run_id: first_run_id,
                ..Default::default()
            };
            Kind::RequestCancelWorkflow(RequestCancelWorkflow { namespace, request: Some(request) })
        }
        Operation::DeletionOperation(_) => Kind::DeleteWorkflow(DeleteWorkflow { namespace, workflow_id, run_id }),
        Operation::UpdateWorkflowOptionsOperation(operation) => {
            let request = UpdateWorkflowExecutionOptionsRequest {
                workflow_execution: run,
                workflow_execution_options: operation.workflow_execution_options,
                update_mask: operation.update_mask,
                identity: operation.identity,
                ..Default::default()
            };
            Kind::UpdateWorkflowOptions(UpdateWorkflowOptions { namespace, request: Some(request) })
        }
        Operation::UnpauseActivitiesOperation(operation) => {
            Kind::UnpauseActivity(UnpauseActivity { namespace, request: Some(unpause(run, operation)) })
        }
        Operation::ResetActivitiesOperation(operation) => {
            Kind::ResetActivity(ResetActivity { namespace, request: Some(reset_activities(run, operation)) })
        }
        Operation::UpdateActivityOptionsOperation(operation) => {
            let request = Some(update_activities(run, operation));
            Kind::UpdateActivityOptions(UpdateActivityOptions { namespace, request })
        }
        operation @ (Operation::CancelActivitiesOperation(_)
        | Operation::TerminateActivitiesOperation(_)
        | Operation::DeleteActivitiesOperation(_)) => return on_activity(start, operation, request_id, target),
        Operation::ResetOperation(_)
        | Operation::CancelNexusOperationsOperation(_)
        | Operation::TerminateNexusOperationsOperation(_)
        | Operation::DeleteNexusOperationsOperation(_) => return None,
    })
}

/// Returns the op for a standalone activity. The target's `workflow_id` holds the activity id.
fn on_activity(start: &Start, operation: Operation, request_id: String, target: &Target) -> Option<Kind> {
    let (namespace, job_reason) = (start.namespace.clone(), start.request.as_ref()?.reason.clone());
    let (activity_id, run_id) = (target.workflow_id.clone(), target.run_id.clone());
    let kind = match operation {
        Operation::CancelActivitiesOperation(operation) => {
            let request = RequestCancelActivityExecutionRequest {
                activity_id,
                run_id,
                identity: operation.identity,
                request_id,
                reason: own_or(operation.reason, job_reason),
                ..Default::default()
            };
            standalone::op::Kind::RequestCancel(standalone::RequestCancel { namespace, request: Some(request) })
        }
        Operation::TerminateActivitiesOperation(operation) => {
            let request = TerminateActivityExecutionRequest {
                activity_id,
                run_id,
                identity: operation.identity,
                request_id,
                reason: own_or(operation.reason, job_reason),
                ..Default::default()
            };
            standalone::op::Kind::Terminate(standalone::Terminate { namespace, request: Some(request) })
        }
        Operation::DeleteActivitiesOperation(_) => {
            let request = DeleteActivityExecutionRequest { activity_id, run_id, ..Default::default() };
            standalone::op::Kind::Delete(standalone::Delete { namespace, request: Some(request) })
        }
        _ => return None,
    };
    Some(Kind::Standalone(standalone::Op { kind: Some(kind) }))
}

/// Returns the operation's own reason, or the job's reason if the operation has none.
fn own_or(own: String, reason: String) -> String {
    if own.is_empty() { reason } else { own }
}

fn unpause(run: Option<WorkflowExecution>, operation: BatchOperationUnpauseActivities) -> UnpauseActivityRequest {
    use batch_operation_unpause_activities::Activity;
    use unpause_activity_request::Activity as Wanted;
    UnpauseActivityRequest {
        execution: run,
        identity: operation.identity,
        activity: operation.activity.map(|activity| match activity {
            Activity::Type(name) => Wanted::Type(name),
            Activity::MatchAll(all) => Wanted::UnpauseAll(all),
        }),
        reset_attempts: operation.reset_attempts,
        reset_heartbeat: operation.reset_heartbeat,
        jitter: operation.jitter,
        ..Default::default()
    }
}

fn reset_activities(run: Option<WorkflowExecution>, operation: BatchOperationResetActivities) -> ResetActivityRequest {
    use batch_operation_reset_activities::Activity;
    use reset_activity_request::Activity as Wanted;
    ResetActivityRequest {
        execution: run,
        identity: operation.identity,
        activity: operation.activity.map(|activity| match activity {
            Activity::Type(name) => Wanted::Type(name),
            Activity::MatchAll(all) => Wanted::MatchAll(all),
        }),
        reset_heartbeat: operation.reset_heartbeat,
        keep_paused: operation.keep_paused,
        jitter: operation.jitter,
        restore_original_options: operation.restore_original_options,
        ..Default::default()
    }
}

fn update_activities(
    run: Option<WorkflowExecution>,
    operation: BatchOperationUpdateActivityOptions,
) -> UpdateActivityOptionsRequest {
    use batch_operation_update_activity_options::Activity;
    use update_activity_options_request::Activity as Wanted;
    UpdateActivityOptionsRequest {
        execution: run,
        identity: operation.identity,
        activity_options: operation.activity_options,
        update_mask: operation.update_mask,
        activity: operation.activity.map(|activity| match activity {
            Activity::Type(name) => Wanted::Type(name),
            Activity::MatchAll(all) => Wanted::MatchAll(all),
        }),
        restore_original: operation.restore_original,
        ..Default::default()
    }
}
