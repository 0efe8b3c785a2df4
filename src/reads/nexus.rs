//! Describes Nexus operations: a run's pending ones, and standalone ones.

use proto::Message;
use proto::everstep::nexus::v1::{Cancellation, Operation, outcome::Kind as Outcome};
use proto::temporal::api::common::v1::Payload;
use proto::temporal::api::enums::v1::NexusOperationWaitStage as Stage;
use proto::temporal::api::enums::v1::{
    NexusOperationCancellationState as CancelState, NexusOperationExecutionStatus, PendingNexusOperationState as State,
};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::nexus::v1::PropagatedSerializationContext;
use proto::temporal::api::nexus::v1::{
    NexusOperationExecutionCancellationInfo, NexusOperationExecutionInfo, NexusOperationExecutionListInfo,
};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflow::v1::{NexusOperationCancellationInfo, PendingNexusOperationInfo};
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::nexus::operation::is_started;
use statemachine::nexus::standalone::{self, Execution};
use statemachine::tables::{self, RunKey};
use statemachine::time::{duration, duration_if_set, timestamp, timestamp_if_set};
use statemachine::{Fault, Kv, state};

pub(super) fn pending(kv: &dyn Kv, key: RunKey, run: &state::Run) -> Result<Vec<PendingNexusOperationInfo>, Fault> {
    if run.pending_nexus_operations == 0 {
        return Ok(Vec::new());
    }
    Ok(tables::nexus_operations(kv, key)?.into_iter().map(operation).collect())
}

#[expect(deprecated, reason = "older clients read the token as the operation's id")]
fn operation(row: Operation) -> PendingNexusOperationInfo {
    let state = match (is_started(&row), row.backing_off) {
        (true, _) => State::Started,
        (false, true) => State::BackingOff,
        (false, false) => State::Scheduled,
    };
    let cancellation_info = row.cancellation.as_ref().map(|asked| cancellation(&row, asked));
    let attempts = row.start_attempts.unwrap_or_default();
    PendingNexusOperationInfo {
        endpoint: row.endpoint,
        service: row.service,
        operation: row.operation,
        operation_id: row.operation_token.clone(),
        operation_token: row.operation_token,
        schedule_to_close_timeout: duration_if_set(row.schedule_to_close),
        schedule_to_start_timeout: duration_if_set(row.schedule_to_start),
        start_to_close_timeout: duration_if_set(row.start_to_close),
        scheduled_time: Some(timestamp(row.scheduled_time)),
        scheduled_event_id: row.scheduled_event_id,
        state: state as i32,
        attempt: attempts.count,
        last_attempt_complete_time: timestamp_if_set(attempts.last_time),
        last_attempt_failure: attempts.last_failure,
        next_attempt_schedule_time: (state == State::BackingOff).then(|| timestamp(row.ready_time)),
        cancellation_info,
        blocked_reason: String::new(),
    }
}

fn cancellation(row: &Operation, asked: &Cancellation) -> NexusOperationCancellationInfo {
    let attempts = asked.attempts.clone().unwrap_or_default();
    let state = match () {
        () if !is_started(row) => CancelState::Unspecified,
        () if row.backing_off => CancelState::BackingOff,
        () if row.ready_time != 0 => CancelState::Scheduled,
        () if attempts.last_failure.is_some() => CancelState::Failed,
        () => CancelState::Succeeded,
    };
    NexusOperationCancellationInfo {
        requested_time: timestamp_if_set(asked.requested_time),
        state: state as i32,
        attempt: attempts.count,
        last_attempt_complete_time: timestamp_if_set(attempts.last_time),
        last_attempt_failure: attempts.last_failure,
        next_attempt_schedule_time: (state == CancelState::BackingOff).then(|| timestamp(row.ready_time)),
        blocked_reason: String::new(),
    }
}

/// Describes a standalone operation, leaving the long-poll token unset.
pub fn describe(
    kv: &dyn Kv,
    Execution { key, row }: Execution,
    wanted: &service::DescribeNexusOperationExecutionRequest,
    now: i64,
) -> Result<service::DescribeNexusOperationExecutionResponse, Fault> {
    use service::describe_nexus_operation_execution_response::Outcome as Shown;
    let request = tables::operation_request(kv, key)?;
    let state_size_bytes = (row.encoded_len() + request.encoded_len()) as i64;
    let stored = row.operation.unwrap_or_default();
    let (began, timeout, request_id) = (stored.scheduled_time, stored.schedule_to_close, stored.request_id.clone());
    let (shown, is_open) = (operation(stored), row.close_time == 0);
    // Unlike those of a workflow, the attempts of a standalone operation include the one that is under way.
    let attempt = shown.attempt.saturating_add((is_open && shown.state() == State::Scheduled).into());
    let cancellation = |info: NexusOperationCancellationInfo| NexusOperationExecutionCancellationInfo {
        requested_time: info.requested_time,
        state: info.state,
        attempt: info.attempt.saturating_add((info.state() == CancelState::Scheduled).into()),
        last_attempt_complete_time: info.last_attempt_complete_time,
        last_attempt_failure: info.last_attempt_failure,
        next_attempt_schedule_time: info.next_attempt_schedule_time,
        blocked_reason: info.blocked_reason,
        reason: row.cancel.map(|asked| asked.reason).unwrap_or_default(),
    };
    // The attempt that has failed the operation is its last one.
    let is_refused = row.status == NexusOperationExecutionStatus::Failed as i32 && shown.operation_token.is_empty();
    let refusal = row.outcome.as_ref().filter(|_| is_refused).and_then(|outcome| result(outcome.kind.clone()?).err());
    let info = NexusOperationExecutionInfo {
        operation_id: row.operation_id,
        run_id: row.run_id.clone(),
        endpoint: shown.endpoint,
        service: shown.service,
        operation: shown.operation,
        status: row.status,
        state: if is_open { shown.state } else { State::Unspecified as i32 },
        schedule_to_close_timeout: shown.schedule_to_close_timeout,
        schedule_to_start_timeout: shown.schedule_to_start_timeout,
        start_to_close_timeout: shown.start_to_close_timeout,
        attempt,
        schedule_time: shown.scheduled_time,
        expiration_time: (timeout > 0).then(|| timestamp(began.saturating_add(timeout))),
        close_time: timestamp_if_set(row.close_time),
        last_attempt_complete_time: shown.last_attempt_complete_time,
        last_attempt_failure: refusal.map(|failure| *failure).or(shown.last_attempt_failure),
        next_attempt_schedule_time: shown.next_attempt_schedule_time,
        execution_duration: Some(duration(if is_open { now.max(began) } else { row.close_time } - began)),
        cancellation_info: shown.cancellation_info.map(cancellation),
        blocked_reason: shown.blocked_reason,
        request_id,
        operation_token: shown.operation_token,
        state_transition_count: row.writes,
        search_attributes: Some(request.search_attributes.unwrap_or_default()),
        nexus_header: request.nexus_header,
        user_metadata: request.user_metadata,
        links: [request.links, row.links].concat(),
        identity: request.identity,
        state_size_bytes,
    };
    let outcome = row.outcome.and_then(|outcome| outcome.kind).filter(|_| wanted.include_outcome);
    Ok(service::DescribeNexusOperationExecutionResponse {
        run_id: row.run_id,
        info: Some(info),
        input: request.input.filter(|_| wanted.include_input),
        outcome: outcome.map(|outcome| result(outcome).map_or_else(|failure| Shown::Failure(*failure), Shown::Result)),
        ..Default::default()
    })
}

/// An operation without a result has the result null.
fn result(outcome: Outcome) -> Result<Payload, Box<Failure>> {
    let null = || Payload { metadata: [("encoding".into(), "binary/null".into())].into(), ..Default::default() };
    match outcome {
        Outcome::Succeeded(success) => Ok(success.result.unwrap_or_else(null)),
        Outcome::Failed(failure) | Outcome::Canceled(failure) => Err(Box::new(failure)),
    }
}

/// Returns the response to a poll for a standalone operation that has started or closed.
pub fn polled(execution: Execution) -> service::PollNexusOperationExecutionResponse {
    use service::poll_nexus_operation_execution_response::Outcome as Shown;
    let (stage, row) = (if execution.is_open() { Stage::Started } else { Stage::Closed }, execution.row);
    let (outcome, called) = (row.outcome.and_then(|outcome| outcome.kind), row.operation.unwrap_or_default());
    let (endpoint, service, operation) = (called.endpoint, called.service, called.operation);
    service::PollNexusOperationExecutionResponse {
        run_id: row.run_id,
        wait_stage: stage as i32,
        operation_token: called.operation_token,
        outcome: outcome.map(|outcome| result(outcome).map_or_else(|failure| Shown::Failure(*failure), Shown::Result)),
        propagated_nexus_serialization_context: Some(PropagatedSerializationContext { endpoint, service, operation }),
    }
}

/// Converts a standalone operation's visibility row.
pub fn listed(info: WorkflowExecutionInfo) -> NexusOperationExecutionListInfo {
    let status = standalone::status_of(info.status()) as i32;
    let (ids, mut attributes) = (info.execution.unwrap_or_default(), info.search_attributes.unwrap_or_default());
    attributes.indexed_fields.remove(standalone::REQUEST_ID);
    let service = attributes.indexed_fields.remove(standalone::SERVICE).unwrap_or_default();
    NexusOperationExecutionListInfo {
        operation_id: ids.workflow_id,
        run_id: ids.run_id,
        endpoint: info.task_queue,
        service: serde_json::from_slice(&service.data).unwrap_or_default(),
        operation: info.r#type.unwrap_or_default().name,
        schedule_time: info.start_time,
        close_time: info.close_time,
        status,
        search_attributes: Some(attributes),
        state_transition_count: info.state_transition_count,
        execution_duration: info.execution_duration,
        state_size_bytes: 0,
    }
}
