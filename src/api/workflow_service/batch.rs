//! Batch operations: one operation on many workflows or standalone activities, processed by `src/batches`.

use everstep_base::config::Limits;
use everstep_batches as batches;
use everstep_reads::query::Query;
use everstep_reads::requests::list_page::Filter;
use everstep_reads::requests::{GetJob, ListKind};
use proto::everstep::batch::v1::{Confirmation, FailedStep, Job, Op, Start, Stop, op};
use proto::temporal::api::batch::v1::BatchOperationInfo;
use proto::temporal::api::common::v1::{Execution, WorkflowExecution};
use proto::temporal::api::enums::v1::{
    BatchOperationState as State, BatchOperationType, ExecutionType, ResetType, ResourceExhaustedCause,
    WorkflowExecutionStatus as Status,
};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1 as service;
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use statemachine::batch::{is_running, type_of};
use statemachine::op::op::Kind;
use statemachine::tables::List;
use statemachine::time::{timestamp, timestamp_if_set};
use statemachine::{Reject, Rule};
use tokio::time::Instant;

use super::standalone::reason;
use super::visibility::{count_matches, executions, list_page};
use super::{activity_control, reset, workflow_options};
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, Namespace, namespace_metadata};
use crate::validate::{self, Checked};

/// The feature's name, for the error that a cluster with an older data format returns.
const FEATURE: &str = "batch operations";

pub async fn start(
    frontend: &Frontend,
    mut call: Call<service::StartBatchOperationRequest>,
) -> Result<service::StartBatchOperationResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    frontend.require(FEATURE, Rule::BatchOperations)?;
    // Only the web UI, which calls within the process, can attach these.
    let (confirmation, failed_step) =
        (call.extensions.get::<Confirmation>().cloned(), call.extensions.get::<FailedStep>().copied());
    if failed_step.is_some() {
        frontend.require("resets of many workflows to their failed steps", Rule::BatchResetsFailedStep)?;
    }
    if confirmation.is_some() {
        frontend.require("batch operations that follow confirmed workflows", Rule::ConfirmedBatch)?;
    }
    let request = &mut call.message;
    check_required(request)?;
    check_targets(request, &frontend.settings(&namespace).limits)?;
    if let Some(operation) = &mut request.operation {
        check_operation(operation, &frontend.settings(&namespace).limits)?;
    }
    if !request.visibility_query.is_empty() {
        // The job runs an extended form of the client's query, which may exceed the length or nesting limit, so check
        // both.
        for query in [&request.visibility_query, &batches::query(request)] {
            Query::for_list(query, &namespace.search_attributes, batches::list(request)).map_err(Reject::from)?;
        }
    }
    let deadline = call.until(CALL_TIMEOUT);
    check_room(frontend, &namespace, deadline).await?;
    let job_id = call.message.job_id.clone();
    let start = Start {
        namespace: Some(namespace_metadata(&namespace)),
        request: Some(call.message),
        confirmation,
        failed_step,
    };
    let op = Op { kind: Some(op::Kind::Start(start)) };
    frontend.propose(&namespace.id, &job_id, Kind::Batch(op), deadline).await?;
    Ok(service::StartBatchOperationResponse {})
}

pub async fn stop(
    frontend: &Frontend,
    call: Call<service::StopBatchOperationRequest>,
) -> Result<service::StopBatchOperationResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    frontend.require(FEATURE, Rule::BatchOperations)?;
    validate::required("JobId", &call.message.job_id)?;
    if call.message.reason.is_empty() {
        return Err(Reject::invalid_argument("Reason is not set on request.").into());
    }
    validate::length("Identity", &call.message.identity)?;
    let (job_id, deadline) = (call.message.job_id.clone(), call.until(CALL_TIMEOUT));
    let stop = Stop { namespace_id: namespace.id.clone(), request: Some(call.message) };
    let op = Op { kind: Some(op::Kind::Stop(stop)) };
    frontend.propose(&namespace.id, &job_id, Kind::Batch(op), deadline).await?;
    Ok(service::StopBatchOperationResponse {})
}

pub async fn describe(
    frontend: &Frontend,
    call: Call<service::DescribeBatchOperationRequest>,
) -> Result<service::DescribeBatchOperationResponse, ApiError> {
    let (job, request) = read(frontend, call).await?;
    Ok(described(&job, request))
}

/// Returns a job and the request that started it.
pub(super) async fn read(
    frontend: &Frontend,
    call: Call<service::DescribeBatchOperationRequest>,
) -> Result<(Job, service::StartBatchOperationRequest), ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let job_id = &call.message.job_id;
    validate::required("JobId", job_id)?;
    let read = GetJob { namespace_id: namespace.id.clone(), job_id: job_id.clone() };
    let found = frontend.read(&namespace.id, job_id, read, call.until(CALL_TIMEOUT)).await?;
    Ok((found.job.unwrap_or_default(), found.request.unwrap_or_default()))
}

pub async fn list(
    frontend: &Frontend,
    call: Call<service::ListBatchOperationsRequest>,
) -> Result<service::ListBatchOperationsResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let (filter, deadline) = (Filter::Query(String::new()), call.until(CALL_TIMEOUT));
    let position = (call.message.page_size, &call.message.next_page_token);
    let (page, next_page_token) =
        list_page(frontend, &namespace, (ListKind::Batches, filter), position, deadline).await?;
    let operation_info = executions(page).map(listed).collect();
    Ok(service::ListBatchOperationsResponse { operation_info, next_page_token })
}

// ---- responses ----

/// Describes a batch job.
fn described(job: &Job, request: service::StartBatchOperationRequest) -> service::DescribeBatchOperationResponse {
    let settled = job.done + job.failed;
    let counted = job.beginning.map(|beginning| beginning.total).unwrap_or_default();
    let kind = target_type(&request) as i32;
    let execution =
        |one: WorkflowExecution| Execution { r#type: kind, business_id: one.workflow_id, run_id: one.run_id };
    service::DescribeBatchOperationResponse {
        operation_type: type_of(request.operation.as_ref()) as i32,
        executions: batches::named(&request).into_iter().map(execution).collect(),
        job_id: job.job_id.clone(),
        state: job.state,
        start_time: Some(timestamp(job.start_time)),
        close_time: timestamp_if_set(job.close_time),
        total_operation_count: if is_running(job) { counted.max(settled) } else { settled },
        complete_operation_count: job.done,
        failure_operation_count: job.failed,
        identity: request.operation.as_ref().map(identity).unwrap_or_default().to_owned(),
        reason: request.reason,
        query: request.visibility_query,
    }
}

fn target_type(request: &service::StartBatchOperationRequest) -> ExecutionType {
    match batches::list(request) {
        List::Activities => ExecutionType::Activity,
        _ => ExecutionType::Workflow,
    }
}

fn identity(operation: &Operation) -> &str {
    match operation {
        Operation::TerminationOperation(operation) => &operation.identity,
        Operation::SignalOperation(operation) => &operation.identity,
        Operation::CancellationOperation(operation) => &operation.identity,
        Operation::DeletionOperation(operation) => &operation.identity,
        Operation::ResetOperation(operation) => &operation.identity,
        Operation::UpdateWorkflowOptionsOperation(operation) => &operation.identity,
        Operation::UnpauseActivitiesOperation(operation) => &operation.identity,
        Operation::ResetActivitiesOperation(operation) => &operation.identity,
        Operation::UpdateActivityOptionsOperation(operation) => &operation.identity,
        Operation::CancelActivitiesOperation(operation) => &operation.identity,
        Operation::TerminateActivitiesOperation(operation) => &operation.identity,
        Operation::DeleteActivitiesOperation(_)
        | Operation::CancelNexusOperationsOperation(_)
        | Operation::TerminateNexusOperationsOperation(_)
        | Operation::DeleteNexusOperationsOperation(_) => "",
    }
}

/// Converts a batch job's visibility record to a list entry.
fn listed(info: WorkflowExecutionInfo) -> BatchOperationInfo {
    let state = match info.status() {
        Status::Running => State::Running,
        Status::Completed => State::Completed,
        _ => State::Failed,
    };
    let stored = info.r#type.and_then(|kind| BatchOperationType::from_str_name(&kind.name));
    BatchOperationInfo {
        operation_type: stored.unwrap_or_default() as i32,
        job_id: info.execution.unwrap_or_default().workflow_id,
        state: state as i32,
        start_time: info.start_time,
        close_time: info.close_time,
    }
}

// ---- checks ----

/// Refuses a new batch job if its namespace already runs the maximum number. As in Temporal, jobs that start at the
/// same moment may together exceed the limit.
async fn check_room(frontend: &Frontend, namespace: &Namespace, deadline: Instant) -> Result<(), ApiError> {
    let running =
        count_matches(frontend, namespace, (ListKind::Batches, "ExecutionStatus = 'Running'".into()), deadline).await?;
    if running.count < frontend.settings(namespace).batches.running_per_namespace {
        return Ok(());
    }
    let why = "Max concurrent batch operations is reached";
    Err(Reject::resource_exhausted(ResourceExhaustedCause::ConcurrentLimit, why).into())
}

fn refuse(why: &str) -> Reject {
    Reject::invalid_argument(why)
}

/// Returns the executions that the request names.
#[expect(deprecated, reason = "clients still send the older field")]
fn named(request: &service::StartBatchOperationRequest) -> &[WorkflowExecution] {
    &request.executions
}

pub fn check_required(request: &service::StartBatchOperationRequest) -> Checked {
    let has_targets = !named(request).is_empty() || !request.target_executions.is_empty();
    if request.operation.is_none() || request.reason.is_empty() || !has_targets && request.visibility_query.is_empty() {
        return Err(refuse("must provide required parameters: BatchType/Reason/Namespace/Query/Executions"));
    }
    validate::required("JobId", &request.job_id)?;
    if has_targets && !request.visibility_query.is_empty() {
        return Err(refuse("batch query and executions are mutually exclusive"));
    }
    Ok(())
}

pub fn check_targets(request: &service::StartBatchOperationRequest, limits: &Limits) -> Checked {
    let expected = target_type(request);
    let why = match expected {
        ExecutionType::Activity => "this operation applies to activities only",
        _ => "this operation applies to workflows only",
    };
    // The older field has no type: for an operation on activities, its workflow ids are activity ids.
    for execution in named(request) {
        validate::execution(Some(execution), limits)?;
    }
    for execution in &request.target_executions {
        if execution.r#type() != ExecutionType::Unspecified && execution.r#type() != expected {
            return Err(refuse(why));
        }
        let (workflow_id, run_id) = (execution.business_id.clone(), execution.run_id.clone());
        validate::execution(Some(&WorkflowExecution { workflow_id, run_id }), limits)?;
    }
    Ok(())
}

/// Validates a batch operation by the same rules as the equivalent RPC for a single execution.
pub fn check_operation(operation: &mut Operation, limits: &Limits) -> Checked {
    validate::length("Identity", identity(operation))?;
    match operation {
        Operation::TerminationOperation(operation) => validate::blob(operation.details.as_ref(), limits),
        Operation::CancellationOperation(_) | Operation::DeletionOperation(_) => Ok(()),
        Operation::SignalOperation(operation) => {
            validate::required("SignalName", &operation.signal)?;
            validate::blob(operation.input.as_ref(), limits)?;
            validate::blob(operation.header.as_ref(), limits)
        }
        Operation::ResetOperation(operation) => {
            match &operation.options {
                Some(options) if options.target.is_none() => return Err(refuse("batch reset missing target")),
                None if operation.reset_type() == ResetType::Unspecified => {
                    return Err(refuse("unknown batch reset type Unspecified"));
                }
                _ => {}
            }
            reset::check_operations(&operation.post_reset_operations, limits)
        }
        Operation::UpdateWorkflowOptionsOperation(operation) => {
            workflow_options::check(operation.workflow_execution_options.as_ref(), operation.update_mask.as_ref())
        }
        Operation::UnpauseActivitiesOperation(operation) => {
            use proto::temporal::api::batch::v1::batch_operation_unpause_activities::Activity;
            validate::timeout("Jitter", &mut operation.jitter)?;
            check_activity(match &operation.activity {
                Some(Activity::Type(name)) => !name.is_empty(),
                Some(Activity::MatchAll(all)) => *all,
                None => false,
            })
        }
        Operation::ResetActivitiesOperation(operation) => {
            use proto::temporal::api::batch::v1::batch_operation_reset_activities::Activity;
            validate::timeout("Jitter", &mut operation.jitter)?;
            check_activity(match &operation.activity {
                Some(Activity::Type(name)) => !name.is_empty(),
                Some(Activity::MatchAll(all)) => *all,
                None => false,
            })
        }
        Operation::UpdateActivityOptionsOperation(operation) => {
            use proto::temporal::api::batch::v1::batch_operation_update_activity_options::Activity;
            let (mask, restores) = (operation.update_mask.as_ref(), operation.restore_original);
            activity_control::check_change(restores, operation.activity_options.is_some(), mask)?;
            check_activity(match &operation.activity {
                Some(Activity::Type(name)) => !name.is_empty(),
                Some(Activity::MatchAll(all)) => *all,
                None => false,
            })
        }
        Operation::CancelActivitiesOperation(operation) => reason(&operation.reason, limits),
        Operation::TerminateActivitiesOperation(operation) => reason(&operation.reason, limits),
        Operation::DeleteActivitiesOperation(_) => Ok(()),
        Operation::CancelNexusOperationsOperation(_)
        | Operation::TerminateNexusOperationsOperation(_)
        | Operation::DeleteNexusOperationsOperation(_) => Err(Reject::new(
            statemachine::reject::code::UNIMPLEMENTED,
            "batch operations on Nexus operations are not supported",
        )),
    }
}

fn check_activity(is_named: bool) -> Checked {
    match is_named {
        true => Ok(()),
        false => Err(refuse("Either activity type must be set, or match all should be set to true")),
    }
}
