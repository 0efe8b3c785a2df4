//! Reads what a completion callback reports, and builds its HTTP request, which completes an operation in the Nexus
//! protocol (Temporal: common/nexus/nexusrpc/completion.go, GetNexusCompletion). The request includes a failure's
//! message, but not a termination's reason.

use std::collections::BTreeMap;

use chrono::{DateTime, SecondsFormat, Utc};
use everstep_base::nexus::client::{self, HttpRequest};
use everstep_base::nexus::{self, content, failure, headers, links};
use proto::everstep::nexus::v1::{Outcome, Success, outcome::Kind};
use proto::everstep::standalone::v1::Execution;
use proto::temporal::api::activity::v1::activity_execution_outcome::Value as ActivityValue;
use proto::temporal::api::common::v1::callback::Variant;
use proto::temporal::api::common::v1::link::workflow_event::{EventReference, Reference, RequestIdReference};
use proto::temporal::api::common::v1::{Link, Payloads, link};
use proto::temporal::api::enums::v1::{ActivityExecutionStatus, EventType};
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::failure::v1::{CanceledFailureInfo, Failure, TerminatedFailureInfo, TimeoutFailureInfo};
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::update::v1::outcome::Value as UpdateValue;
use statemachine::tables::{self, CallbackKey, RunKey};
use statemachine::time::nanos_of_timestamp;
use statemachine::{Fault, Kv, state, update};

/// A callback that is due, and the outcome that it reports.
#[derive(Default)]
pub struct Completion {
    pub namespace_id: String,
    pub workflow_id: String,
    pub run_id: String,
    pub of_activity: bool,
    pub of_update: bool,
    pub attempt: i32,
    pub url: String,
    /// The callback's own headers, with names in lower case.
    pub header: BTreeMap<String, String>,
    pub outcome: Outcome,
    pub start_time: i64,
    pub close_time: i64,
    pub link: Link,
}

impl Completion {
    /// Reads a callback. Returns `None` if it does not have to be delivered any more.
    pub fn read(kv: &dyn Kv, key: &CallbackKey) -> Result<Option<Self>, Fault> {
        let row = tables::callback(kv, key.run, key.number)?;
        let Some(row) = row.filter(|row| row.ready_time == key.ready_time) else { return Ok(None) };
        let reported = match row.of_activity {
            true => tables::standalone(kv, key.run)?.map(of_activity),
            false => tables::run(kv, key.run)?.map(|run| of_run(kv, key.run, run, &row)).transpose()?,
        };
        let (url, header) = match row.callback.and_then(|callback| callback.variant) {
            Some(Variant::Nexus(nexus)) => (nexus.url, nexus.header),
            _ => Default::default(),
        };
        Ok(reported.map(|reported| Self { attempt: row.attempt, url, header, ..reported }))
    }

    /// Builds the request. An error means that the callback can never be sent.
    pub fn request(&self) -> Result<HttpRequest, String> {
        let as_json = |cause| (Some("application/json".to_owned()), failure::to_nexus(cause).to_string().into());
        let (state, (content_type, body)) = match self.outcome.kind.as_ref().ok_or("no outcome")? {
            Kind::Succeeded(success) => ("succeeded", content::to_body(success.result.as_ref())),
            Kind::Failed(cause) => ("failed", as_json(cause)),
            Kind::Canceled(cause) => ("canceled", as_json(cause)),
        };
        let [start, close] = [self.start_time, self.close_time].map(DateTime::<Utc>::from_timestamp_nanos);
        let defaults = [
            (headers::STATE, state.to_owned()),
            ("nexus-operation-start-time", start.format("%a, %d %b %Y %H:%M:%S GMT").to_string()),
            ("nexus-operation-close-time", close.to_rfc3339_opts(SecondsFormat::AutoSi, true)),
            (headers::LINK, links::to_header(links::to_nexus(&self.link).as_slice())),
        ];
        let content_type = content_type.filter(|text| http::HeaderValue::from_bytes(text.as_bytes()).is_ok());
        let defaults = defaults.into_iter().chain(content_type.map(|text| ("content-type", text)));
        let header = defaults.map(|(name, value)| (name.to_owned(), value)).chain(self.header.clone()).collect();
        client::post(&self.url, &header, body)
    }
}

fn of_run(kv: &dyn Kv, key: RunKey, run: Box<state::Run>, row: &state::Callback) -> Result<Completion, Fault> {
    let (outcome, link, close_time) = match row.update_id.as_str() {
        "" => (outcome_of(tables::event(kv, key, run.next_event_id - 1)?.attributes), link(&run, row), run.close_time),
        id => {
            let update = tables::update(kv, key, id)?.unwrap_or_default();
            let (outcome, close_time) = match update.completed_event_id {
                0 => {
                    let failure = update.rejection.clone().unwrap_or_else(update::outcome::closed);
                    (
                        Some(UpdateValue::Failure(failure)),
                        if run.close_time == 0 { row.ready_time } else { run.close_time },
                    )
                }
                id => {
                    let time = tables::event(kv, key, id)?.event_time.as_ref().map_or(0, nanos_of_timestamp);
                    (update::outcome::stored(kv, key, &update)?.value, time)
                }
            };
            let outcome = match outcome {
                Some(UpdateValue::Success(result)) => succeeded(Some(result)),
                Some(UpdateValue::Failure(failure)) => Kind::Failed(failure),
                None => Kind::Failed(Failure::default()),
            };
            (outcome, links::to_update(&run, &update), close_time)
        }
    };
    Ok(Completion {
        namespace_id: run.namespace_id,
        workflow_id: run.workflow_id,
        run_id: run.run_id,
        of_update: !row.update_id.is_empty(),
        outcome: nexus::outcome(outcome),
        start_time: run.start_time,
        close_time,
        link,
        ..Default::default()
    })
}

fn of_activity(row: Execution) -> Completion {
    let is_canceled = row.status() == ActivityExecutionStatus::Canceled;
    let outcome = match row.outcome.and_then(|outcome| outcome.value) {
        Some(ActivityValue::Result(result)) => succeeded(Some(result)),
        Some(ActivityValue::Failure(failure)) if is_canceled => Kind::Canceled(failure),
        Some(ActivityValue::Failure(failure)) => Kind::Failed(failure),
        None => Kind::Failed(Failure::default()),
    };
    let to =
        link::Activity { namespace: row.namespace, activity_id: row.activity_id.clone(), run_id: row.run_id.clone() };
    Completion {
        namespace_id: row.namespace_id,
        workflow_id: row.activity_id,
        run_id: row.run_id,
        of_activity: true,
        outcome: nexus::outcome(outcome),
        start_time: row.schedule_time,
        close_time: row.close_time,
        link: Link { variant: Some(link::Variant::Activity(to)) },
        ..Default::default()
    }
}

/// An operation has one result, so it takes the first of several, or null.
fn succeeded(results: Option<Payloads>) -> Kind {
    let first = results.and_then(|results| results.payloads.into_iter().next());
    Kind::Succeeded(Success { result: first.or_else(|| content::from_body("", Default::default()).ok()) })
}

/// Returns a link to the event that started the workflow, or to the request that attached the callback.
fn link(run: &state::Run, row: &state::Callback) -> Link {
    let reference = match row.request_id.is_empty() {
        true => {
            Reference::EventRef(EventReference { event_id: 1, event_type: EventType::WorkflowExecutionStarted as i32 })
        }
        false => Reference::RequestIdRef(RequestIdReference {
            request_id: row.request_id.clone(),
            event_type: EventType::WorkflowExecutionOptionsUpdated as i32,
        }),
    };
    links::to_event(&run.namespace, &run.workflow_id, &run.run_id, reference)
}

/// Returns how a workflow ended, given its last event.
fn outcome_of(close: Option<Attributes>) -> Kind {
    let failure =
        |message: &str, info| Failure { message: message.into(), failure_info: Some(info), ..Default::default() };
    match close {
        Some(Attributes::WorkflowExecutionCompletedEventAttributes(a)) => succeeded(a.result),
        Some(Attributes::WorkflowExecutionFailedEventAttributes(a)) => Kind::Failed(a.failure.unwrap_or_default()),
        Some(Attributes::WorkflowExecutionCanceledEventAttributes(a)) => {
            let info = CanceledFailureInfo { details: a.details, ..Default::default() };
            Kind::Canceled(failure("operation canceled", FailureInfo::CanceledFailureInfo(info)))
        }
        Some(Attributes::WorkflowExecutionTimedOutEventAttributes(_)) => {
            let info = FailureInfo::TimeoutFailureInfo(TimeoutFailureInfo::default());
            Kind::Failed(failure("operation exceeded internal timeout", info))
        }
        // Any other run that is closed for good was terminated.
        _ => {
            let info = FailureInfo::TerminatedFailureInfo(TerminatedFailureInfo::default());
            Kind::Failed(failure("operation terminated", info))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_name_the_start_or_the_request() {
        let url = |row: &state::Callback| links::to_nexus(&link(&state::Run::default(), row)).expect("a link").url;
        let of_start = "?eventID=1&eventType=WorkflowExecutionStarted&referenceType=EventReference";
        assert!(url(&state::Callback::default()).ends_with(of_start));
        let attached = state::Callback { request_id: "q".into(), ..Default::default() };
        assert!(url(&attached).ends_with("&referenceType=RequestIdReference&requestID=q"));
    }
}
