//! Describes a run's pending Nexus operations.

use proto::everstep::nexus::v1::{Cancellation, Operation};
use proto::temporal::api::enums::v1::{
    NexusOperationCancellationState as CancelState, PendingNexusOperationState as State,
};
use proto::temporal::api::workflow::v1::{NexusOperationCancellationInfo, PendingNexusOperationInfo};
use statemachine::nexus::operation::is_started;
use statemachine::tables::{self, RunKey};
use statemachine::time::{duration_if_set, timestamp, timestamp_if_set};
use statemachine::{state, Fault, Kv};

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
