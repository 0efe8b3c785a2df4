//! Builds the request that starts or cancels an operation.

use std::time::Duration;

use proto::everstep::nexus::v1::{Operation, OperationRef};
use proto::temporal::api::common::v1::link::workflow_event::{EventReference, Reference};
use proto::temporal::api::enums::v1::EventType;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::nexus::v1::{request::Variant, CancelOperationRequest, Request, StartOperationRequest};
use statemachine::nexus::{operation, progress};
use statemachine::tables::{self, NexusKey};
use statemachine::{Fault, Kv};

use crate::nexus::{headers, links};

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
        let Some((run, row)) = progress::of_request(kv, key)? else { return Ok(None) };
        let (run, event_id) = (run.row, row.scheduled_event_id);
        let Some(Attributes::NexusOperationScheduledEventAttributes(scheduled)) =
            tables::event(kv, key.run, event_id)?.attributes
        else {
            return Err(Fault::corrupt("Nexus operation row", "it has no Scheduled event"));
        };
        let mut header = scheduled.nexus_header;
        if let Some(left) = time_to_close(&row, now) {
            header.entry(headers::OPERATION_TIMEOUT.into()).or_insert(headers::format_duration(left));
        }
        let variant = match operation::is_started(&row) {
            true => Variant::CancelOperation(cancel(&row)),
            false => {
                let event = EventReference { event_id, event_type: EventType::NexusOperationScheduled as i32 };
                let link = links::to_event(&run.namespace, &run.workflow_id, &run.run_id, Reference::EventRef(event));
                let links = Vec::from_iter(links::to_nexus(&link));
                header.insert(headers::LINK.into(), links::to_header(&links));
                header.insert(headers::REQUEST_ID.into(), row.request_id.clone());
                Variant::StartOperation(StartOperationRequest {
                    service: scheduled.service,
                    operation: scheduled.operation,
                    request_id: scheduled.request_id,
                    payload: scheduled.input,
                    links,
                    ..Default::default()
                })
            }
        };
        let of = OperationRef {
            namespace_id: run.namespace_id,
            workflow_id: run.workflow_id,
            run_id: run.run_id,
            scheduled_event_id: event_id,
            request_id: row.request_id.clone(),
        };
        let request = Request { header, variant: Some(variant), ..Default::default() };
        Ok(Some(Self { of, namespace: run.namespace, row, request }))
    }

    /// Returns the time until the operation times out.
    pub fn time_left(&self, now: i64) -> Option<Duration> {
        operation::timeout(&self.row).map(|(due, _)| until(due, now))
    }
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
