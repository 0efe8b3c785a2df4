//! Decides what follows a run that completed, failed or timed out: a retry, the next run of its cron schedule, or
//! nothing.

use proto::temporal::api::common::v1::Payloads;
use proto::temporal::api::enums::v1::{ContinueAsNewInitiator as Initiator, RetryState, TimeoutType};
use proto::temporal::api::failure::v1::{Failure, TimeoutFailureInfo, failure::FailureInfo};
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{HistoryEvent, WorkflowExecutionStartedEventAttributes};

use super::continue_as_new::{inherited, metadata_of, wait_before_next_run};
use super::run::Extras;
use super::start::NewRun;
use super::{Run, cron};
use crate::deployment::inherit;
use crate::reject::Decided;
use crate::time::duration;
use crate::{Context, Fault, Rule, retry_policy, tables};

/// The next step after a run has failed or timed out.
#[expect(clippy::large_enum_variant, reason = "few of these exist at a time")]
#[derive(Debug)]
pub enum Next {
    Close(RetryState),
    Run { state: RetryState, start: NewRun },
}

/// Returns the cron run that follows a completed run, if any. The new run gets `result` as its last completion result.
pub fn after_completion(ctx: &mut Context<'_, '_>, run: &Run, result: Option<Payloads>) -> Decided<Option<NewRun>> {
    let Some(wait) = cron_wait(ctx, run)? else {
        return Ok(None);
    };
    if expires_within(run, ctx.now, wait) {
        return Ok(None);
    }
    let carryover = Carryover { failure: None, result, attempt: 1, backoff: wait, initiator: Initiator::CronSchedule };
    Ok(Some(new_run(ctx, run, carryover)?))
}

/// Returns the next step after a failed run: a retry if the policy allows one, else the next run of the cron schedule.
pub fn after_failure(ctx: &mut Context<'_, '_>, run: &Run, failure: &Failure) -> Decided<Next> {
    let state = match retry_wait(ctx, run, failure) {
        Ok(backoff) => {
            let carryover = Carryover {
                failure: Some(failure.clone()),
                result: None,
                attempt: run.row.attempt + 1,
                backoff,
                initiator: Initiator::Retry,
            };
            return Ok(Next::Run { state: RetryState::InProgress, start: new_run(ctx, run, carryover)? });
        }
        Err(state) => state,
    };
    let wait = cron_wait(ctx, run)?;
    let Some(backoff) = wait.filter(|wait| !expires_within(run, ctx.now, *wait)) else {
        return Ok(Next::Close(state));
    };
    let result = if run.row.retry_policy.is_none() { last_result(ctx, run)? } else { None };
    let carryover =
        Carryover { failure: Some(failure.clone()), result, attempt: 1, backoff, initiator: Initiator::CronSchedule };
    Ok(Next::Run { state, start: new_run(ctx, run, carryover)? })
}

/// Like [`after_failure`], for a run that has timed out.
pub fn after_run_timeout(ctx: &mut Context<'_, '_>, run: &Run) -> Decided<Next> {
    let failure = Failure {
        message: "workflow timeout".into(),
        source: "Server".into(),
        failure_info: Some(FailureInfo::TimeoutFailureInfo(TimeoutFailureInfo {
            timeout_type: TimeoutType::StartToClose as i32,
            ..Default::default()
        })),
        ..Default::default()
    };
    let mut next = after_failure(ctx, run, &failure)?;
    if let Next::Run { start, .. } = &mut next {
        start.started.last_completion_result = last_result(ctx, run)?;
    }
    Ok(next)
}

/// Returns the delay before a failed run's retry, or the reason not to retry.
fn retry_wait(ctx: &Context<'_, '_>, run: &Run, failure: &Failure) -> Result<i64, RetryState> {
    let Some(retry) = &run.row.retry_policy else { return Err(RetryState::RetryPolicyNotSet) };
    if !retry_policy::is_retryable(Some(failure), retry) {
        return Err(RetryState::NonRetryableFailure);
    }
    let asked = retry_policy::requested_delay(Some(failure)).map(|delay| retry_policy::limit_delay(retry, delay));
    retry_policy::backoff(retry, run.row.attempt, asked, ctx.now, run.row.execution_deadline)
}

/// Returns the time until the next run of the cron schedule, if the run has one.
fn cron_wait(ctx: &Context<'_, '_>, run: &Run) -> Decided<Option<i64>> {
    let schedule = &run.row.cron_schedule;
    if !schedule.is_empty() {
        ctx.txn.budget.spend_steps(cron::STEPS_MAX + schedule.len())?;
    }
    Ok(cron::next_wait(ctx, schedule, run.row.execution_time)?)
}

fn expires_within(run: &Run, now: i64, wait: i64) -> bool {
    run.row.execution_deadline != 0 && now.saturating_add(wait) > run.row.execution_deadline
}

/// Values that a run passes to its successor.
struct Carryover {
    failure: Option<Failure>,
    result: Option<Payloads>,
    attempt: i32,
    backoff: i64,
    initiator: Initiator,
}

/// Returns a retry or cron run with the same input and options as `run`.
fn new_run(ctx: &mut Context<'_, '_>, run: &Run, carryover: Carryover) -> Decided<NewRun> {
    let (first, event) = started_event(ctx, run)?;
    let request_id = ctx.new_id();
    let mut inheriting =
        WorkflowExecutionStartedEventAttributes { task_queue: first.task_queue.clone(), ..inherited(ctx, run)? };
    let failed = (carryover.initiator == Initiator::Retry).then_some(&first);
    inherit::next_attempt(ctx, &run.row, failed, &mut inheriting)?;
    let asked = carryover.backoff;
    let backoff = if ctx.has(Rule::RunGapBeforeRetries) { wait_before_next_run(ctx, run, asked) } else { asked };
    let started = WorkflowExecutionStartedEventAttributes {
        workflow_type: first.workflow_type,
        input: first.input,
        workflow_run_timeout: first.workflow_run_timeout,
        workflow_task_timeout: first.workflow_task_timeout,
        header: first.header,
        propagated_nexus_serialization_context: first.propagated_nexus_serialization_context,
        memo: first.memo,
        search_attributes: first.search_attributes,
        retry_policy: first.retry_policy,
        cron_schedule: first.cron_schedule,
        attempt: carryover.attempt,
        first_workflow_task_backoff: Some(duration(backoff)),
        initiator: carryover.initiator as i32,
        continued_failure: carryover.failure,
        last_completion_result: carryover.result,
        ..inheriting
    };
    let extras = Extras { user_metadata: event.user_metadata, ..Default::default() };
    Ok(NewRun { namespace: metadata_of(run), request_id, started, extras })
}

fn last_result(ctx: &Context<'_, '_>, run: &Run) -> Decided<Option<Payloads>> {
    Ok(started_event(ctx, run)?.0.last_completion_result)
}

pub(super) fn started_event(
    ctx: &Context<'_, '_>,
    run: &Run,
) -> Decided<(WorkflowExecutionStartedEventAttributes, HistoryEvent)> {
    let first = tables::event(ctx.txn, run.key, 1)?;
    match first.attributes.clone() {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) => Ok((*started, first)),
        _ => Err(Fault::corrupt("history", "the first event is not WorkflowExecutionStarted").into()),
    }
}
