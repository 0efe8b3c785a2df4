//! Finds the result and the failure that a schedule would pass to its next workflow. No description has them.

use proto::everstep::migration::v1::LastOutcome;
use proto::everstep::migration_service::v1::GetMigrationRequest;
use proto::temporal::api::enums::v1::HistoryEventFilterType;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::workflowservice::v1::GetWorkflowExecutionHistoryRequest;

use crate::schedules::Schedule;
use crate::server::Failed;
use crate::{Server, runs};

/// Returns `None` if they cannot be found.
pub async fn of(source: &Server, id: &str, schedule: &Schedule) -> Result<Option<LastOutcome>, Failed> {
    let latest =
        schedule.info().recent_actions.into_iter().filter_map(|action| action.start_workflow_result).next_back();
    let Some(first_run) = latest else { return Ok(Some(LastOutcome::default())) };
    let passed = match runs::started(source, &first_run).await? {
        Some(started) => {
            Some(LastOutcome { result: started.last_completion_result, failure: started.continued_failure })
        }
        None if source.is_everstep() => {
            let request = GetMigrationRequest {
                namespace: source.namespace.clone(),
                last_outcome_of: id.into(),
                ..Default::default()
            };
            source.call(request).await?.last_outcome
        }
        None => match crate::schedules::last_outcome(source, id).await {
            Err(failed) if failed.is_about_item() => None,
            found => found?,
        },
    };
    let Some(closed) = runs::latest_of_chain(source, &first_run).await?.filter(|run| !runs::is_open(run)) else {
        return Ok(passed);
    };
    let request = GetWorkflowExecutionHistoryRequest {
        namespace: source.namespace.clone(),
        execution: closed.execution,
        history_event_filter_type: HistoryEventFilterType::CloseEvent as i32,
        ..Default::default()
    };
    let last_event = source.find(request).await?.and_then(|page| page.history?.events.pop());
    Ok(match last_event.and_then(|event| event.attributes) {
        Some(Attributes::WorkflowExecutionCompletedEventAttributes(completed)) => {
            Some(LastOutcome { result: completed.result, failure: None })
        }
        Some(Attributes::WorkflowExecutionFailedEventAttributes(failed)) => {
            passed.map(|passed| LastOutcome { failure: failed.failure, ..passed })
        }
        _ => passed,
    })
}
