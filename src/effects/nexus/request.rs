//! Builds the request that starts or cancels an operation.

use std::collections::BTreeMap;
use std::time::Duration;

use everstep_base::nexus::{content, headers, links};
use proto::everstep::nexus::v1::{Operation, OperationRef};
use proto::temporal::api::common::v1::link::workflow_event::{EventReference, Reference};
use proto::temporal::api::common::v1::{Link, Payload, link};
use proto::temporal::api::enums::v1::EventType;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::nexus::v1::{CancelOperationRequest, Request, StartOperationRequest, request::Variant};
use statemachine::nexus::operation;
use statemachine::nexus::progress::{self, Pending};
use statemachine::nexus::standalone::NO_EVENT;
use statemachine::tables::{self, NexusKey, RunKey};
use statemachine::{Fault, Kv};

/// A request that is due. A start request still lacks its callback.
pub(super) struct Due {
    pub of: OperationRef,
    /// The name of the caller's namespace.
    pub namespace: String,
    pub row: Operation,
    pub request: Request,
}

impl Due {
    /// Returns `None` if no operation accounts for the key.
    pub fn read(kv: &dyn Kv, key: &NexusKey, now: i64) -> Result<Option<Self>, Fault> {
        let Some(Pending { of, namespace, row }) = progress::of_request(kv, key)? else { return Ok(None) };
        let (payload, mut header) = input(kv, key.run, &row)?;
        if let Some(left) = time_to_close(&row, now) {
            header.entry(headers::OPERATION_TIMEOUT.into()).or_insert(headers::format_duration(left));
        }
        let variant = match operation::is_started(&row) {
            true => Variant::CancelOperation(cancel(&row)),
            false => {
                let links = Vec::from_iter(links::to_nexus(&link(&namespace, &of)));
                header.insert(headers::LINK.into(), links::to_header(&links));
                header.insert(headers::REQUEST_ID.into(), row.request_id.clone());
                let (service, operation, request_id) =
                    (row.service.clone(), row.operation.clone(), row.request_id.clone());
                Variant::StartOperation(StartOperationRequest {
                    service,
                    operation,
                    request_id,
                    // Temporal sends every request through HTTP, which turns a missing input into null.
                    payload: payload.or_else(|| content::from_body("", Default::default()).ok()),
                    links,
                    ..Default::default()
                })
            }
        };
        Ok(Some(Self { of, namespace, row, request: Request { header, variant: Some(variant), ..Default::default() } }))
    }

    /// Returns the time until the operation times out.
    pub fn time_left(&self, now: i64) -> Option<Duration> {
        operation::timeout(&self.row).map(|(due, _)| until(due, now))
    }
}

/// Reads an operation's input and headers.
fn input(kv: &dyn Kv, key: RunKey, row: &Operation) -> Result<(Option<Payload>, BTreeMap<String, String>), Fault> {
    if row.scheduled_event_id == NO_EVENT {
        return tables::operation_request(kv, key).map(|request| (request.input, request.nexus_header));
    }
    match tables::event(kv, key, row.scheduled_event_id)?.attributes {
        Some(Attributes::NexusOperationScheduledEventAttributes(event)) => Ok((event.input, event.nexus_header)),
        _ => Err(Fault::corrupt("Nexus operation row", "it has no Scheduled event")),
    }
}

/// Returns the link from the handler back to the caller.
fn link(namespace: &str, of: &OperationRef) -> Link {
    if of.scheduled_event_id == NO_EVENT {
        let (operation_id, run_id) = (of.workflow_id.clone(), of.run_id.clone());
        let to = link::NexusOperation { namespace: namespace.into(), operation_id, run_id };
        return Link { variant: Some(link::Variant::NexusOperation(to)) };
    }
    let event =
        EventReference { event_id: of.scheduled_event_id, event_type: EventType::NexusOperationScheduled as i32 };
    links::to_event(namespace, &of.workflow_id, &of.run_id, Reference::EventRef(event))
}

fn until(due: i64, now: i64) -> Duration {
    Duration::from_nanos(due.saturating_sub(now).try_into().unwrap_or_default())
}

/// Returns how long the handler has to finish the operation, if it starts now or has started.
fn time_to_close(row: &Operation, now: i64) -> Option<Duration> {
    let started_time = if operation::is_started(row) { row.started_time } else { now };
    operation::timeout(&Operation { started_time, ..row.clone() }).map(|(due, _)| until(due, now))
}

#[expect(deprecated, reason = "older SDKs read the token as the operation's id")]
fn cancel(row: &Operation) -> CancelOperationRequest {
    CancelOperationRequest {
        service: row.service.clone(),
        operation: row.operation.clone(),
        operation_id: row.operation_token.clone(),
        operation_token: row.operation_token.clone(),
    }
}
