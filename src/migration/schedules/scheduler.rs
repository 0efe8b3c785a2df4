//! Reads what no description has from the workflow with which Temporal runs a schedule.

use everstep_base::client::MIGRATION_CLIENT;
use proto::everstep::migration::v1::LastOutcome;
use proto::temporal::api::common::v1::{Payloads, WorkflowExecution};
use proto::temporal::api::enums::v1::ScheduleOverlapPolicy as Policy;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::schedule::v1::{ScheduleInfo, SchedulePatch};
use proto::temporal::server::api::adminservice::v1::{StartScheduleArgs, WatchWorkflowResponse};
use proto::Message;
use statemachine::time::SECOND;

use crate::server::Failed;
use crate::{runs, time_of, Server};

/// Maximum number of the workflow's runs that are read.
const RUNS_MAX: usize = 20;

fn run_of(id: &str, run_id: String) -> WorkflowExecution {
    WorkflowExecution { workflow_id: format!("temporal-sys-scheduler:{id}"), run_id }
}

pub fn lets_wait(policy: Policy) -> bool {
    !matches!(policy, Policy::Unspecified | Policy::Skip | Policy::AllowAll)
}

/// Returns whether actions other than the schedule's own times may be waiting. Actions start in order, so that takes a
/// request that is later than the time of the last started one.
pub async fn may_have_other_actions(
    source: &Server,
    id: &str,
    info: &ScheduleInfo,
    policy: Policy,
) -> Result<bool, Failed> {
    let since = info.recent_actions.last().map_or(0, |action| time_of(action.schedule_time));
    let waits = |own: Policy| lets_wait(if own == Policy::Unspecified { policy } else { own });
    let mut run_id = String::new();
    for _ in 0..RUNS_MAX {
        let history =
            runs::history(source, &run_of(id, std::mem::take(&mut run_id)), i64::MAX).await?.unwrap_or_default();
        for event in history.into_iter().filter(|event| time_of(event.event_time) > since) {
            match event.attributes {
                Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => run_id = a.continued_execution_run_id,
                Some(Attributes::WorkflowExecutionSignaledEventAttributes(a)) if a.identity != MIGRATION_CLIENT => {
                    let patch: SchedulePatch = decode(a.input.as_ref()).unwrap_or_default();
                    if (a.signal_name == "update" && lets_wait(policy))
                        || patch.trigger_immediately.is_some_and(|it| waits(it.overlap_policy()))
                        || patch.backfill_request.iter().any(|it| waits(it.overlap_policy()))
                    {
                        return Ok(true);
                    }
                }
                _ => {}
            }
        }
        if run_id.is_empty() {
            // A schedule can be created with a backfill.
            return Ok(time_of(info.create_time) > since + SECOND);
        }
    }
    Ok(true)
}

/// Returns the last result and failure. The workflow's input has those of its previous run, and the results of its activities
/// tell how workflows have ended since.
pub async fn last_outcome(source: &Server, id: &str) -> Result<Option<LastOutcome>, Failed> {
    let mut last = None;
    for event in runs::history(source, &run_of(id, String::new()), i64::MAX).await?.unwrap_or_default() {
        let payloads = match event.attributes {
            Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => a.input,
            Some(Attributes::ActivityTaskCompletedEventAttributes(a)) => a.result,
            Some(Attributes::MarkerRecordedEventAttributes(mut a)) => a.details.remove("result"),
            _ => None,
        };
        if let Some(StartScheduleArgs { state: Some(state) }) = decode(payloads.as_ref()) {
            last = Some(LastOutcome { result: state.last_completion_result, failure: state.continued_failure });
        }
        if let Some((last, WatchWorkflowResponse { result, failure })) = last.as_mut().zip(decode(payloads.as_ref())) {
            if result.is_some() || failure.is_some() {
                *last = LastOutcome { result: result.or(last.result.take()), failure };
            }
        }
    }
    Ok(last)
}

fn decode<M: Message + prost::Name + Default>(payloads: Option<&Payloads>) -> Option<M> {
    let payload = payloads?.payloads.first()?;
    let is_it = payload.metadata.get("messageType")?.ends_with(M::NAME.as_bytes())
        && payload.metadata.get("encoding")? == "binary/protobuf";
    is_it.then(|| <M as Message>::decode(payload.data.clone()).ok())?
}
