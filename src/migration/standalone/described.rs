//! Turns Temporal's descriptions of standalone activities, standalone Nexus operations and batch operations into the rows
//! that Everstep stores of them.

use proto::everstep::batch::v1::Job;
use proto::everstep::migration::v1::{ActivityRows, BatchRows, OperationRows, StandaloneRef};
use proto::everstep::migration::v1::{standalone::Kind as Rows, standalone_ref::Kind};
use proto::everstep::nexus::v1::{self as nexus, Attempts, Cancellation, Operation, Outcome, outcome};
use proto::everstep::standalone::v1::{Definition, Execution, Request};
use proto::temporal::api::activity::v1::{ActivityExecutionInfo, CallbackInfo};
use proto::temporal::api::enums::v1::{
    ActivityExecutionStatus, BatchOperationType, NexusOperationExecutionStatus, PendingActivityState as State,
};
use proto::temporal::api::history::v1::ActivityTaskScheduledEventAttributes as Scheduled;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1 as api;
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation as BatchOperation;
use statemachine::state::{Activity, Callback, PauseInfo};
use statemachine::time::nanos_or_zero;

use crate::server::{Failed, Server};
use crate::time_of;

pub async fn rows(server: &Server, named: &StandaloneRef) -> Result<Option<Rows>, Failed> {
    let (namespace, id, run_id) = (server.namespace.clone(), named.id.clone(), named.run_id.clone());
    Ok(match named.kind() {
        Kind::Activity => {
            let request = api::DescribeActivityExecutionRequest {
                namespace,
                activity_id: id,
                run_id,
                include_input: true,
                include_outcome: true,
                include_heartbeat_details: true,
                include_last_failure: true,
                ..Default::default()
            };
            server.find(request).await?.map(|described| Rows::Activity(activity(described).into()))
        }
        Kind::Operation => {
            let request = api::DescribeNexusOperationExecutionRequest {
                namespace,
                operation_id: id,
                run_id,
                include_input: true,
                include_outcome: true,
                ..Default::default()
            };
            server.find(request).await?.map(|described| Rows::Operation(operation(described).into()))
        }
        Kind::Batch => {
            let request = api::DescribeBatchOperationRequest { namespace, job_id: id };
            server.find(request).await?.map(|described| Rows::Batch(batch(described).into()))
        }
    })
}

/// Descriptions have no request ids. No client sends this one, so no request is taken for a retry.
fn unknown_request(run_id: &str) -> String {
    format!("imported-{run_id}")
}

fn activity(described: api::DescribeActivityExecutionResponse) -> ActivityRows {
    let info = described.info.unwrap_or_default();
    let scheduled = Scheduled {
        activity_id: info.activity_id.clone(),
        activity_type: info.activity_type.clone(),
        task_queue: Some(TaskQueue { name: info.task_queue.clone(), ..Default::default() }),
        header: info.header.clone(),
        input: described.input,
        schedule_to_close_timeout: info.schedule_to_close_timeout,
        schedule_to_start_timeout: info.schedule_to_start_timeout,
        start_to_close_timeout: info.start_to_close_timeout,
        heartbeat_timeout: info.heartbeat_timeout,
        retry_policy: info.retry_policy.clone(),
        priority: info.priority.clone(),
        ..Default::default()
    };
    let (activity, start_delay) = (attempt(&info, &scheduled), nanos_or_zero(info.start_delay.as_ref()));
    let request = |reason: &str| Request {
        request_id: unknown_request(&info.run_id),
        reason: reason.into(),
        ..Default::default()
    };
    let is_canceled = activity.cancel_requested || !info.canceled_reason.is_empty();
    let execution = Execution {
        activity_id: info.activity_id.clone(),
        run_id: info.run_id.clone(),
        status: info.status,
        start_request_id: unknown_request(&info.run_id),
        schedule_time: time_of(info.schedule_time),
        start_delay,
        last_started_time: time_of(info.last_started_time),
        close_time: time_of(info.close_time),
        outcome: described.outcome.filter(|outcome| outcome.value.is_some()),
        cancel: is_canceled.then(|| request(&info.canceled_reason)),
        terminate: (info.status() == ActivityExecutionStatus::Terminated).then(|| request("")),
        writes: info.state_transition_count,
        started_eagerly: info.eager_execution_accepted,
        ..Default::default()
    };
    let definition = Definition {
        scheduled: Some(scheduled),
        search_attributes: info.search_attributes,
        user_metadata: info.user_metadata,
        links: info.links,
        start_delay,
        serialization_context: info.propagated_nexus_serialization_context,
    };
    let callbacks = described.callbacks.into_iter().map(callback).collect();
    ActivityRows { execution: Some(execution), definition: Some(definition), activity: Some(activity), callbacks }
}

fn attempt(info: &ActivityExecutionInfo, scheduled: &Scheduled) -> Activity {
    let first_start = time_of(info.schedule_time).saturating_add(nanos_or_zero(info.start_delay.as_ref()));
    let (state, last_start) = (info.run_state(), time_of(info.last_started_time));
    let is_running = matches!(state, State::Started | State::PauseRequested | State::CancelRequested);
    let is_paused = matches!(state, State::Paused | State::PauseRequested);
    Activity {
        attempt: info.attempt,
        attempt_scheduled_time: first_start.max(time_of(info.next_attempt_schedule_time)),
        retry_due: time_of(info.next_attempt_schedule_time),
        started_time: if is_running { last_start } else { 0 },
        first_attempt_started_time: last_start,
        last_worker_identity: info.last_worker_identity.clone(),
        last_failure: info.last_failure.clone(),
        last_attempt_complete_time: time_of(info.last_attempt_complete_time),
        heartbeat_details: info.heartbeat_details.clone(),
        last_heartbeat_time: time_of(info.last_heartbeat_time),
        heartbeats: info.total_heartbeat_count,
        cancel_requested: state == State::CancelRequested,
        pause: is_paused.then(PauseInfo::default),
        last_deployment_version: info.last_deployment_version.clone(),
        ..statemachine::activity::evolve::scheduled(0, scheduled, first_start, 0)
    }
}

fn callback(described: CallbackInfo) -> Callback {
    let info = described.info.unwrap_or_default();
    Callback {
        callback: info.callback,
        request_id: info.request_id,
        registration_time: time_of(info.registration_time),
        state: info.state,
        attempt: info.attempt,
        last_attempt_time: time_of(info.last_attempt_complete_time),
        last_failure: info.last_attempt_failure,
        ..Default::default()
    }
}

fn operation(described: api::DescribeNexusOperationExecutionResponse) -> OperationRows {
    use api::describe_nexus_operation_execution_response::Outcome as Shown;
    let info = described.info.unwrap_or_default();
    let is_canceled = info.status() == NexusOperationExecutionStatus::Canceled;
    let outcome = described.outcome.map(|shown| match shown {
        Shown::Result(result) => outcome::Kind::Succeeded(nexus::Success { result: Some(result) }),
        Shown::Failure(failure) if is_canceled => outcome::Kind::Canceled(failure),
        Shown::Failure(failure) => outcome::Kind::Failed(failure),
    });
    let attempts = |count, time, last_failure| Some(Attempts { count, last_time: time_of(time), last_failure });
    let cancel =
        info.cancellation_info.as_ref().map(|asked| Request { reason: asked.reason.clone(), ..Default::default() });
    let operation = Operation {
        endpoint: info.endpoint.clone(),
        service: info.service.clone(),
        operation: info.operation.clone(),
        request_id: Some(info.request_id).filter(|id| !id.is_empty()).unwrap_or_else(|| unknown_request(&info.run_id)),
        scheduled_time: time_of(info.schedule_time),
        schedule_to_close: nanos_or_zero(info.schedule_to_close_timeout.as_ref()),
        schedule_to_start: nanos_or_zero(info.schedule_to_start_timeout.as_ref()),
        start_to_close: nanos_or_zero(info.start_to_close_timeout.as_ref()),
        started_time: if info.operation_token.is_empty() { 0 } else { time_of(info.last_attempt_complete_time) },
        operation_token: info.operation_token,
        start_attempts: attempts(info.attempt, info.last_attempt_complete_time, info.last_attempt_failure),
        cancellation: info.cancellation_info.map(|asked| Cancellation {
            requested_time: time_of(asked.requested_time),
            attempts: attempts(asked.attempt, asked.last_attempt_complete_time, asked.last_attempt_failure),
            ..Default::default()
        }),
        ..Default::default()
    };
    let execution = nexus::Execution {
        operation_id: info.operation_id,
        start_request_id: unknown_request(&info.run_id),
        run_id: info.run_id,
        status: info.status,
        operation: Some(operation),
        close_time: time_of(info.close_time),
        outcome: outcome.map(|kind| Outcome { kind: Some(kind) }),
        links: info.links,
        cancel,
        writes: info.state_transition_count,
        ..Default::default()
    };
    let request = api::StartNexusOperationExecutionRequest {
        identity: info.identity,
        endpoint: info.endpoint,
        service: info.service,
        operation: info.operation,
        input: described.input,
        search_attributes: info.search_attributes,
        nexus_header: info.nexus_header,
        user_metadata: info.user_metadata,
        ..Default::default()
    };
    OperationRows { execution: Some(execution), request: Some(request) }
}

fn batch(described: api::DescribeBatchOperationResponse) -> BatchRows {
    let operation = batch_operation(described.operation_type(), described.identity);
    let job = Job {
        job_id: described.job_id.clone(),
        state: described.state,
        start_time: time_of(described.start_time),
        close_time: time_of(described.close_time),
        done: described.complete_operation_count,
        failed: described.failure_operation_count,
        has_all: true,
        start_call: unknown_request(&described.job_id),
        ..Default::default()
    };
    let request = api::StartBatchOperationRequest {
        job_id: described.job_id,
        reason: described.reason,
        visibility_query: described.query,
        target_executions: described.executions,
        operation,
        ..Default::default()
    };
    BatchRows { job: Some(job), request: Some(request) }
}

/// Returns an operation of this type. A description tells none of its arguments but the identity.
#[expect(deprecated, reason = "servers answer with the older names too")]
fn batch_operation(kind: BatchOperationType, identity: String) -> Option<BatchOperation> {
    use BatchOperationType as T;
    use proto::temporal::api::batch::v1 as batch;
    macro_rules! by {
        ($variant:ident($message:ident)) => {
            BatchOperation::$variant(batch::$message { identity, ..Default::default() })
        };
    }
    #[allow(clippy::needless_update, reason = "some of the messages have only an identity")]
    Some(match kind {
        T::Terminate | T::TerminateWorkflow => by!(TerminationOperation(BatchOperationTermination)),
        T::Cancel | T::CancelWorkflow => by!(CancellationOperation(BatchOperationCancellation)),
        T::Signal | T::SignalWorkflow => by!(SignalOperation(BatchOperationSignal)),
        T::Delete | T::DeleteWorkflow => by!(DeletionOperation(BatchOperationDeletion)),
        T::Reset | T::ResetWorkflow => by!(ResetOperation(BatchOperationReset)),
        T::UpdateExecutionOptions | T::UpdateWorkflowExecutionOptions => {
            by!(UpdateWorkflowOptionsOperation(BatchOperationUpdateWorkflowExecutionOptions))
        }
        T::UnpauseActivity => by!(UnpauseActivitiesOperation(BatchOperationUnpauseActivities)),
        T::UpdateActivityOptions => by!(UpdateActivityOptionsOperation(BatchOperationUpdateActivityOptions)),
        T::ResetActivity => by!(ResetActivitiesOperation(BatchOperationResetActivities)),
        T::TerminateActivity => by!(TerminateActivitiesOperation(BatchOperationTerminateActivities)),
        T::CancelActivity => by!(CancelActivitiesOperation(BatchOperationCancelActivities)),
        T::DeleteActivity => BatchOperation::DeleteActivitiesOperation(Default::default()),
        T::TerminateNexusOperation | T::CancelNexusOperation | T::DeleteNexusOperation | T::Unspecified => return None,
    })
}
