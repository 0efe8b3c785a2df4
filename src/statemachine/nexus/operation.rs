//! The rules for an operation's row, whoever its caller is: its next request, what a reply means, its timeout, and the
//! rows that make the leader act on them.

use proto::everstep::nexus::v1::{Attempts, Cancellation, Operation, Settle, outcome, reply};
use proto::temporal::api::enums::v1::{NexusHandlerErrorRetryBehavior as Behavior, TimeoutType};
use proto::temporal::api::failure::v1::{Failure, TimeoutFailureInfo, failure::FailureInfo};

use super::standalone::NO_EVENT;
use crate::tables::{DeadlineKey, DeadlineKind, NexusKey, RunKey};
use crate::{Reject, Txn, callback, failure};

/// Maximum length of an operation token (Temporal: `component.nexusoperations.limit.operation.token.length`).
pub const TOKEN_BYTES_MAX: usize = 4096;

pub fn is_started(row: &Operation) -> bool {
    row.started_time != 0
}

/// Returns the finished attempts of the request that is next: the start request, or else the cancel request.
pub fn attempts(row: &Operation) -> i32 {
    let attempts = match is_started(row) {
        false => row.start_attempts.as_ref(),
        true => row.cancellation.as_ref().and_then(|cancellation| cancellation.attempts.as_ref()),
    };
    attempts.map_or(0, |attempts| attempts.count)
}

/// Counts a finished attempt of the request that is next. No further request is due afterwards.
pub(super) fn finish_attempt(row: &mut Operation, time: i64, last_failure: Option<Failure>) {
    let finished = Some(Attempts { count: attempts(row).saturating_add(1), last_time: time, last_failure });
    match (row.started_time, &mut row.cancellation) {
        (0, _) => row.start_attempts = finished,
        (_, Some(cancellation)) => cancellation.attempts = finished,
        (_, None) => {}
    }
    (row.ready_time, row.backing_off) = (0, false);
}

/// What a reply means for its operation.
#[expect(clippy::large_enum_variant, reason = "one exists at a time")]
pub(super) enum Progress<'r> {
    Retry(&'r Failure),
    Started(&'r str),
    Ended(outcome::Kind),
    /// The handler has accepted the cancel request, or has refused it for good.
    CancelSettled(Option<&'r Failure>),
}

/// Interprets a reply. Returns `None` if it answers another request than the one that is due.
pub(super) fn progress<'r>(row: &Operation, op: &'r Settle) -> Result<Option<Progress<'r>>, Reject> {
    use reply::Kind::{CancelAccepted, Error, OperationToken, Outcome};
    if row.ready_time == 0 || row.backing_off || is_started(row) != op.cancel || attempts(row) != op.attempt {
        return Ok(None);
    }
    let unfit = || Reject::invalid_argument("the reply does not fit the Nexus request");
    Ok(Some(match (op.reply.as_ref().and_then(|reply| reply.kind.as_ref()).ok_or_else(unfit)?, op.cancel) {
        (Error(error), _) if is_retryable(error) => Progress::Retry(error),
        (Error(error), false) => Progress::Ended(outcome::Kind::Failed(error.clone())),
        (Outcome(outcome), false) => Progress::Ended(outcome.kind.clone().ok_or_else(unfit)?),
        (OperationToken(token), false) => Progress::Started(token),
        (Error(error), true) => Progress::CancelSettled(Some(error)),
        (CancelAccepted(_), true) => Progress::CancelSettled(None),
        (CancelAccepted(_), false) | (Outcome(_) | OperationToken(_), true) => return Err(unfit()),
    }))
}

pub(super) fn back_off(row: &mut Operation, now: i64, error: &Failure) {
    finish_attempt(row, now, Some(failure::for_retry(error)));
    (row.ready_time, row.backing_off) = (now.saturating_add(callback::backoff(attempts(row))), true);
}

pub(super) fn start(row: &mut Operation, token: &str, time: i64) {
    finish_attempt(row, time, None);
    (row.started_time, row.operation_token) = (time, token.into());
    make_cancel_due(row, time);
}

pub(super) fn request_cancel(row: &mut Operation, requested_event_id: i64, time: i64) {
    row.cancellation = Some(Cancellation { requested_event_id, ..Default::default() });
    make_cancel_due(row, time);
}

/// A cancel request is due once the caller has asked for it and the handler has given a token.
fn make_cancel_due(row: &mut Operation, time: i64) {
    let is_started = is_started(row);
    if let Some(cancellation) = row.cancellation.as_mut().filter(|_| is_started) {
        cancellation.requested_time = time;
        row.ready_time = time;
    }
}

/// Returns the cause with which the operation fails, if one of its timeouts has passed.
pub(super) fn timed_out(row: &Operation, now: i64) -> Option<Failure> {
    let (_, kind) = timeout(row).filter(|(due, _)| *due <= now)?;
    let info = FailureInfo::TimeoutFailureInfo(TimeoutFailureInfo { timeout_type: kind as i32, ..Default::default() });
    Some(Failure { message: "operation timed out".into(), failure_info: Some(info), ..Default::default() })
}

/// Returns the operation's earliest timeout.
pub fn timeout(row: &Operation) -> Option<(i64, TimeoutType)> {
    let of_state = match is_started(row) {
        false => (row.scheduled_time, row.schedule_to_start, TimeoutType::ScheduleToStart),
        true => (row.started_time, row.start_to_close, TimeoutType::StartToClose),
    };
    [(row.scheduled_time, row.schedule_to_close, TimeoutType::ScheduleToClose), of_state]
        .into_iter()
        .filter(|(_, timeout, _)| *timeout > 0)
        .map(|(from, timeout, kind)| (from.saturating_add(timeout), kind))
        .min_by_key(|(due, _)| *due)
}

/// Returns whether a request that has failed in this way is sent again.
pub fn is_retryable(error: &Failure) -> bool {
    match &error.failure_info {
        Some(FailureInfo::NexusHandlerFailureInfo(info)) => match info.retry_behavior() {
            Behavior::Retryable => true,
            Behavior::NonRetryable => false,
            Behavior::Unspecified => !matches!(
                info.r#type.as_str(),
                "BAD_REQUEST" | "UNAUTHENTICATED" | "UNAUTHORIZED" | "NOT_FOUND" | "CONFLICT" | "NOT_IMPLEMENTED"
            ),
        },
        Some(FailureInfo::ApplicationFailureInfo(info)) => !info.non_retryable,
        _ => true,
    }
}

/// Returns the key of the operation's request, if one is due. Its destination is the caller's namespace and the
/// endpoint, so that neither a slow endpoint nor a busy namespace delays the others.
pub fn ready_key(run: RunKey, namespace_id: &str, row: &Operation) -> Option<NexusKey> {
    (row.ready_time != 0 && !row.backing_off).then(|| NexusKey {
        destination: format!("{namespace_id}/{}", row.endpoint),
        ready_time: row.ready_time,
        run,
        number: row.scheduled_event_id as u64,
    })
}

fn deadline(run: RunKey, row: &Operation) -> Option<DeadlineKey> {
    let due = timeout(row).map(|(due, _)| due).into_iter().chain(row.backing_off.then_some(row.ready_time)).min()?;
    let kind = if row.scheduled_event_id == NO_EVENT {
        DeadlineKind::StandaloneOperation
    } else {
        DeadlineKind::NexusOperation
    };
    Some(DeadlineKey { entity: row.scheduled_event_id, ..DeadlineKey::new(due, kind, run) })
}

/// Stores an operation's deadline and its due request. Both are derived from the row, so [`disarm`] must precede every
/// change of the row.
pub fn arm(txn: &mut Txn<'_>, run: RunKey, namespace_id: &str, row: &Operation) {
    ready_key(run, namespace_id, row).inspect(|key| key.put(txn));
    deadline(run, row).inspect(|key| key.put(txn, ""));
}

pub fn disarm(txn: &mut Txn<'_>, run: RunKey, namespace_id: &str, row: &Operation) {
    ready_key(run, namespace_id, row).inspect(|key| key.delete(txn));
    deadline(run, row).inspect(|key| key.delete(txn));
}
