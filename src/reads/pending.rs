//! Details of an open run that DescribeWorkflowExecution lacks: its timers, and why its workflow task keeps failing.

use proto::temporal::api::common::v1::Payload;
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::history::v1::history_event::Attributes;
use statemachine::concurrency::workflow::place_for;
use statemachine::deployment::route;
use statemachine::reject::Decided;
use statemachine::tables::{self, RunKey};
use statemachine::text::pascal_case;
use statemachine::{Fault, Kv, state};

use super::describe::resolve;
pub use super::requests::Pending;

/// Maximum number of pending activities, children and timers whose initiating events are returned.
const FIRST_EVENTS_MAX: usize = 20;
/// How many event batches are searched, from the end of the history, for the workflow task's failure.
const BATCHES_MAX: usize = 200;

pub fn pending(kv: &dyn Kv, namespace_id: &str, workflow_id: &str, run_id: &str) -> Decided<Pending> {
    let (key, run) = resolve(kv, namespace_id, workflow_id, run_id)?;
    let version = route::of_workflow(&route::Stored(kv), &run)?;
    if run.close_time != 0 {
        return Ok(Pending { version, ..Pending::default() });
    }
    let mut timers = tables::timers(kv, key)?;
    timers.sort_by_key(|timer| timer.due);
    let mut ids: Vec<i64> = timers.iter().map(|timer| timer.started_event_id).collect();
    let activities = tables::activities(kv, key)?;
    ids.extend(activities.iter().map(|activity| activity.scheduled_event_id));
    ids.extend(tables::children(kv, key)?.iter().map(|child| child.initiated_event_id));
    ids.sort_unstable();
    let first_events = ids.into_iter().take(FIRST_EVENTS_MAX).map(|id| tables::event(kv, key, id));
    let first_events = first_events.collect::<Result<_, _>>()?;
    let lost_activities = activities.iter().filter(|it| it.is_worker_lost).map(|it| it.activity_id.clone()).collect();
    let activity_versions = activities.into_iter().filter_map(|it| Some((it.activity_id, it.queued_for?))).collect();
    let awaited_place = run.awaits_place.then(|| place_for(&run));
    Ok(Pending {
        timers,
        awaited_place,
        lost_activities,
        version,
        activity_versions,
        first_events,
        task_failure: task_failure(kv, key, &run)?,
    })
}

/// Returns why the workflow task of a run keeps failing, if it does.
pub(super) fn task_failure(kv: &dyn Kv, key: RunKey, run: &state::Run) -> Result<Option<Failure>, Fault> {
    if !statemachine::trouble::task_fails(run) {
        return Ok(None);
    }
    let saying = |message: String| Failure { message, ..Failure::default() };
    let mut last = run.next_event_id - 1;
    for _ in 0..BATCHES_MAX {
        let Some(batch) = tables::batch_at_or_before(kv, key, last)? else { break };
        for event in batch.events()?.into_iter().rev() {
            match event.attributes {
                Some(Attributes::WorkflowTaskFailedEventAttributes(failed)) => {
                    let cause = pascal_case(failed.cause().as_str_name(), "WORKFLOW_TASK_FAILED_CAUSE_");
                    return Ok(Some(failed.failure.unwrap_or_else(|| saying(cause))));
                }
                Some(Attributes::WorkflowTaskTimedOutEventAttributes(task)) if task.started_event_id > 0 => {
                    return Ok(Some(saying("The worker did not answer within the workflow task timeout".into())));
                }
                _ => {}
            }
        }
        last = batch.first_event_id - 1;
    }
    Ok(Some(saying(run.last_task_failure_cause.clone())))
}

/// Returns a failure and its causes, the innermost first.
pub fn causes(failure: &Failure) -> Vec<&Failure> {
    let mut chain: Vec<_> = std::iter::successors(Some(failure), |failure| failure.cause.as_deref()).collect();
    chain.reverse();
    chain
}

/// The message of a failure.
#[derive(Debug, Clone, PartialEq)]
pub enum FailureMessage {
    Text(String),
    /// The SDK has moved the message and the stack trace into this payload, which only the application's codec can read.
    Encoded(Payload),
}

impl FailureMessage {
    /// Returns a failure's own message, ignoring its causes.
    pub fn of(failure: &Failure) -> Self {
        let Some(encoded) = &failure.encoded_attributes else { return Self::Text(failure.message.clone()) };
        // Without a codec, the payload is plain JSON.
        let attributes: serde_json::Value = serde_json::from_slice(&encoded.data).unwrap_or_default();
        attributes["message"].as_str().map_or_else(|| Self::Encoded(encoded.clone()), |text| Self::Text(text.into()))
    }
}

/// Returns the innermost failure that has a message.
pub fn root_cause(failure: &Failure) -> &Failure {
    let has_message = |cause: &&Failure| !cause.message.is_empty() || cause.encoded_attributes.is_some();
    causes(failure).into_iter().find(has_message).unwrap_or(failure)
}

/// Returns the exception or error type of an application failure, if the SDK has recorded it.
pub fn failure_type(failure: &Failure) -> Option<&str> {
    let Some(FailureInfo::ApplicationFailureInfo(info)) = &failure.failure_info else { return None };
    Some(info.r#type.as_str()).filter(|name| !name.is_empty())
}
