//! The state of an update as its callers see it.

use proto::temporal::api::failure::v1::{ApplicationFailureInfo, Failure, failure::FailureInfo};
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::update::v1::{Outcome, Request, outcome::Value};

use super::admit;
use crate::reject::{Decided, code};
use crate::state::update::Stage;
use crate::state::{self, Update};
use crate::tables::{self, RunKey};
use crate::{Fault, Kv, Reject};

/// Stage of an update, with its outcome if it is done.
#[expect(clippy::large_enum_variant, reason = "few of these exist at a time")]
#[derive(Debug, Clone, PartialEq)]
pub enum Progress {
    Admitted,
    Accepted,
    Done(Outcome),
}

/// Returns the state of an update for any caller. A rejected or aborted update is not found.
pub fn look_up(kv: &dyn Kv, key: RunKey, run: &state::Run, update_id: &str) -> Decided<Progress> {
    match tables::update(kv, key, update_id)?.filter(|row| !admit::is_refused(row)) {
        Some(row) => progress(kv, key, run, &row),
        None => Err(Reject::not_found(format!("update \"{update_id}\" not found")).into()),
    }
}

/// Returns an update's state for the client that sent it. Unlike [`look_up`], this also reports a rejection.
pub fn of_admitted(kv: &dyn Kv, key: RunKey, run: &state::Run, update_id: &str) -> Decided<Progress> {
    match tables::update(kv, key, update_id)? {
        Some(row) => progress(kv, key, run, &row),
        None if run.close_time == 0 => {
            Err(Reject::new(code::UNAVAILABLE, "this run no longer knows the update; please retry").into())
        }
        None if run.successor_run_id.is_empty() && run.reset_run_id.is_empty() => Err(aborted().into()),
        None => Err(admit::closing().into()),
    }
}

fn aborted() -> Reject {
    Reject::not_found("workflow update was aborted by closing workflow")
}

/// Returns whether an update was refused only because its run was closing.
pub fn is_closing(reject: &Reject) -> bool {
    *reject == aborted() || *reject == admit::closing()
}

fn progress(kv: &dyn Kv, key: RunKey, run: &state::Run, row: &Update) -> Decided<Progress> {
    Ok(match row.stage() {
        Stage::Admitted => Progress::Admitted,
        Stage::Accepted if run.close_time == 0 => Progress::Accepted,
        Stage::Accepted => Progress::Done(failed(closed())),
        Stage::Completed => Progress::Done(stored(kv, key, row)?),
        Stage::Rejected => Progress::Done(failed(row.rejection.clone().unwrap_or_default())),
        Stage::Aborted => {
            let why = "Unable to perform workflow execution update due to unexpected workflow task failure.";
            return Err(admit::not_ready(why).into());
        }
    })
}

/// Returns the outcome from the event that completed the update.
pub fn stored(kv: &dyn Kv, key: RunKey, row: &Update) -> Result<Outcome, Fault> {
    let missing = || Fault::corrupt("update row", "its event has no outcome");
    match tables::event(kv, key, row.completed_event_id)?.attributes {
        Some(Attributes::WorkflowExecutionUpdateCompletedEventAttributes(a)) => a.outcome.ok_or_else(missing),
        _ => Err(missing()),
    }
}

/// Returns the request of an update from the event that accepted it.
pub fn accepted_request(kv: &dyn Kv, key: RunKey, update_id: &str) -> Result<Option<Request>, Fault> {
    let accepted = tables::update(kv, key, update_id)?.map(|row| row.accepted_event_id).filter(|id| *id != 0);
    Ok(match accepted.map(|id| tables::event(kv, key, id)).transpose()?.and_then(|event| event.attributes) {
        Some(Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a)) => a.accepted_request,
        _ => None,
    })
}

/// Returns the update requests that a started workflow task delivers, in the order of admission.
pub fn sent_with(kv: &dyn Kv, key: RunKey, run: &state::Run, stamp: u64) -> Result<Vec<Request>, Fault> {
    let mut requests = Vec::new();
    for id in &run.updates_in_flight {
        let row = tables::update(kv, key, id)?.unwrap_or_default();
        if row.stage() == Stage::Admitted && row.sent_with == stamp {
            requests.extend(row.request);
        }
    }
    Ok(requests)
}

fn failed(failure: Failure) -> Outcome {
    Outcome { value: Some(Value::Failure(failure)) }
}

fn by_server(message: &str, kind: &str) -> Failure {
    let info = ApplicationFailureInfo { r#type: kind.into(), non_retryable: true, ..Default::default() };
    Failure {
        message: message.into(),
        source: "Server".into(),
        failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
        ..Default::default()
    }
}

/// Returns the outcome of an accepted update whose run has closed.
pub fn closed() -> Failure {
    by_server(
        "Workflow Update failed because the Workflow completed before the Update completed.",
        "AcceptedUpdateCompletedWorkflow",
    )
}

/// Returns the failure for an update that the worker did not answer.
pub fn unprocessed() -> Failure {
    by_server(
        "Workflow Update is rejected because it wasn't processed by worker. Probably, Workflow Update is not supported \
         by the worker.",
        "UnprocessedUpdate",
    )
}
