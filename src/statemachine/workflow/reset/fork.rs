//! Creates the new run of a reset: copies the kept events and folds them into its state.

use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::WorkflowTaskFailedCause as Cause;
use proto::temporal::api::failure::v1::{Failure, ResetWorkflowFailureInfo, failure::FailureInfo};
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{
    HistoryEvent, WorkflowTaskFailedEventAttributes, WorkflowTaskStartedEventAttributes,
};

use crate::reject::Decided;
use crate::tables::{self, HistoryBatch};
use crate::workflow::{Run, close::SERVER_IDENTITY, start};
use crate::{Context, Reject, Rule, activity, state, timer};

/// Request id in the WorkflowTaskStarted event that a reset writes itself, without a worker's poll.
const NO_REQUEST: &str = "emptyUuid";

/// Copies a batch of kept events to the new run and folds them into its state.
pub fn copy(ctx: &mut Context<'_, '_>, run: &mut Run, events: Vec<HistoryEvent>) -> Decided<()> {
    for event in &events {
        run.replay(ctx, event)?;
    }
    tables::append_batch(ctx.txn, run.key, events);
    Ok(())
}

/// Copies the request ids of the base run's signals to the new run, so that retried signals are still deduplicated.
pub fn copy_signal_ids(ctx: &mut Context<'_, '_>, run: &Run, base: &Run) -> Decided<()> {
    for request_id in tables::signals_seen(ctx.txn, base.key)? {
        tables::put_signal_seen(ctx.txn, run.key, &request_id, Default::default());
        ctx.txn.budget.check()?;
    }
    Ok(())
}

/// Decodes a history batch. A corrupt batch is corrupt on every replica, so the error is a Reject, not a Fault.
pub fn events_of(batch: &HistoryBatch) -> Decided<Vec<HistoryEvent>> {
    batch.events().map_err(|fault| Reject::failed_precondition(format!("the history cannot be read: {fault}")).into())
}

/// Returns the new run's initial row: an empty history, and the fields that come from the base run's row instead of its
/// events.
pub fn blank(ctx: &Context<'_, '_>, base: &Run, finish: i64, run_id: String) -> state::Run {
    let kept = |info: &state::RequestIdInfo| !info.buffered && info.event_id < finish;
    let request_ids = base.row.request_ids.iter().filter(|(_, info)| kept(info));
    state::Run {
        namespace_id: base.row.namespace_id.clone(),
        namespace: base.row.namespace.clone(),
        retention: base.row.retention,
        workflow_id: base.row.workflow_id.clone(),
        run_id,
        create_request_id: base.row.create_request_id.clone(),
        request_ids: request_ids.map(|(request_id, info)| (request_id.clone(), *info)).collect(),
        next_event_id: 1,
        kept_event_id: finish - 1,
        last_reset_time: ctx.now,
        schedule_action: base.row.schedule_action.clone(),
        ..Default::default()
    }
}

/// Rejects a reset whose first dropped event closes a started activity. The new run would keep the activity's Started
/// event, which comes just before, and record a second Started event when the activity closes again.
pub fn check_first_dropped(ctx: &Context<'_, '_>, event: &HistoryEvent) -> Decided<()> {
    let started_event_id = match &event.attributes {
        Some(Attributes::ActivityTaskCompletedEventAttributes(a)) => a.started_event_id,
        Some(Attributes::ActivityTaskFailedEventAttributes(a)) => a.started_event_id,
        Some(Attributes::ActivityTaskTimedOutEventAttributes(a)) => a.started_event_id,
        Some(Attributes::ActivityTaskCanceledEventAttributes(a)) => a.started_event_id,
        _ => 0,
    };
    if started_event_id > 0 && ctx.has(Rule::ResetKeepsActivitiesWhole) {
        let text = format!("event {} ends an activity: reset to the end of a workflow task", event.event_id);
        return Err(Reject::invalid_argument(text).into());
    }
    Ok(())
}

/// Fails the workflow task at the reset point with the cause RESET_WORKFLOW. If the task has not started, a Started
/// event is written first.
pub fn fail_task(ctx: &mut Context<'_, '_>, run: &mut Run, base: &Run, reason: &str) -> Decided<()> {
    let Some(scheduled_event_id) = run.row.task.as_ref().map(|task| task.scheduled_event_id) else {
        let (range, finish) = ("[WorkflowTaskScheduled +1, WorkflowTaskStarted + 1]", run.row.next_event_id);
        let text = format!("Can only reset workflow to event ID in range {range}: {finish}");
        return Err(Reject::invalid_argument(text).into());
    };
    let own = WorkflowExecution { workflow_id: run.row.workflow_id.clone(), run_id: run.row.run_id.clone() };
    run.row.root.get_or_insert(own);
    if !run.task_started() {
        let started = WorkflowTaskStartedEventAttributes {
            scheduled_event_id,
            identity: SERVER_IDENTITY.into(),
            request_id: NO_REQUEST.into(),
            ..Default::default()
        };
        run.add(ctx, Attributes::WorkflowTaskStartedEventAttributes(started))?;
        run.end_batch();
    }
    let started_event_id = run.row.task.as_ref().map(|task| task.started_event_id).unwrap_or_default();
    let failed = WorkflowTaskFailedEventAttributes {
        scheduled_event_id,
        started_event_id,
        cause: Cause::ResetWorkflow as i32,
        failure: Some(Failure {
            message: reason.into(),
            failure_info: Some(FailureInfo::ResetWorkflowFailureInfo(ResetWorkflowFailureInfo::default())),
            ..Default::default()
        }),
        identity: SERVER_IDENTITY.into(),
        base_run_id: base.row.run_id.clone(),
        new_run_id: run.row.run_id.clone(),
        ..Default::default()
    };
    run.add(ctx, Attributes::WorkflowTaskFailedEventAttributes(failed))?;
    Ok(())
}

/// Arms the run's timeout and timers and makes its pending activities ready.
pub fn arm(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    start::arm_run_timeout(ctx, run);
    timer::arm_all(ctx, run)?;
    crate::nexus::reset::arm_all(ctx, run)?;
    crate::callback::of_update::schedule_ended(ctx, run)?;
    activity::make_all_ready(ctx, run)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reject::Stop;

    #[test]
    fn an_unreadable_history_refuses_the_reset_without_a_fault() {
        let batch = HistoryBatch { first_event_id: 1, bytes: vec![0xff; 9] };
        let Err(Stop::Reject(reject)) = events_of(&batch) else { panic!("it is refused") };
        assert!(reject.message().starts_with("the history cannot be read: "), "{}", reject.message());
    }
}
