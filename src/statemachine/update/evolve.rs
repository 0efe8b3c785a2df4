//! Applies the events of updates to a run's state.

use proto::temporal::api::enums::v1::EventType;
use proto::temporal::api::history::v1::{
    WorkflowExecutionOptionsUpdatedEventAttributes, WorkflowExecutionUpdateAcceptedEventAttributes,
    WorkflowExecutionUpdateAdmittedEventAttributes, WorkflowExecutionUpdateCompletedEventAttributes,
};

use super::admit::id_of;
use crate::callback::of_update;
use crate::state::update::Stage;
use crate::state::{RequestIdInfo, Update};
use crate::workflow::Run;
use crate::{Fault, Format, Rule, Txn, tables};

/// Maximum length of an update's request id that the run's row keeps. SDKs send UUIDs.
const REQUEST_ID_BYTES_MAX: usize = 64;

/// Applies the Admitted event of an update that a reset has reapplied. The worker gets such an update from the history,
/// not in a protocol message.
pub fn admitted(
    txn: &mut Txn<'_>,
    format: Format,
    run: &mut Run,
    (event_id, time): (i64, i64),
    a: &WorkflowExecutionUpdateAdmittedEventAttributes,
) {
    let request = a.request.clone().unwrap_or_default();
    let id = id_of(&request).to_owned();
    let number = run.next_stamp();
    run.row.updates_in_flight.push(id.clone());
    let mut row = Update { update_id: id, number, admitted_event_id: event_id, ..Default::default() };
    if format.has(Rule::Nexus) {
        of_update::attach(txn, run, &mut row, &request.completion_callbacks, &request.request_id, time);
    }
    tables::put_update(txn, run.key, &Update { request: Some(request), ..row });
    run.updates_changed = true;
}

pub fn accepted(
    txn: &mut Txn<'_>,
    format: Format,
    run: &mut Run,
    (event_id, time): (i64, i64),
    a: &WorkflowExecutionUpdateAcceptedEventAttributes,
) -> Result<(), Fault> {
    let id = &a.protocol_instance_id;
    let admitted = tables::update(txn, run.key, id)?.unwrap_or_default();
    let mut row = Update {
        update_id: id.clone(),
        stage: Stage::Accepted as i32,
        number: admitted.number,
        accepted_event_id: event_id,
        callbacks: admitted.callbacks,
        ..Default::default()
    };
    if let Some(request) = a.accepted_request.as_ref().filter(|_| format.has(Rule::Nexus)) {
        of_update::attach(txn, run, &mut row, &request.completion_callbacks, &request.request_id, time);
        // The caller of a Nexus operation links to the update by its request id.
        if !request.completion_callbacks.is_empty() && (1..=REQUEST_ID_BYTES_MAX).contains(&request.request_id.len()) {
            let event_type = EventType::WorkflowExecutionUpdateAccepted as i32;
            let info = RequestIdInfo { event_type, event_id, buffered: false };
            run.row.request_ids.entry(request.request_id.clone()).or_insert(info);
        }
    }
    tables::put_update(txn, run.key, &row);
    if !run.row.updates_in_flight.contains(id) {
        run.row.updates_in_flight.push(id.clone());
    }
    run.row.updates += 1;
    run.updates_changed = true;
    Ok(())
}

/// Attaches callbacks to updates. After a reset, the run may not have the update.
pub fn options_updated(
    txn: &mut Txn<'_>,
    run: &mut Run,
    a: &WorkflowExecutionOptionsUpdatedEventAttributes,
    time: i64,
) -> Result<(), Fault> {
    for options in &a.workflow_update_options {
        if let Some(mut row) = tables::update(txn, run.key, &options.update_id)? {
            of_update::attach(
                txn,
                run,
                &mut row,
                &options.attached_completion_callbacks,
                &options.attached_request_id,
                time,
            );
            tables::put_update(txn, run.key, &row);
        }
    }
    Ok(())
}

pub fn completed(
    txn: &mut Txn<'_>,
    run: &mut Run,
    event_id: i64,
    a: &WorkflowExecutionUpdateCompletedEventAttributes,
) -> Result<(), Fault> {
    let id = a.meta.as_ref().map(|meta| meta.update_id.as_str()).unwrap_or_default();
    let mut row = tables::update(txn, run.key, id)?.unwrap_or_default();
    id.clone_into(&mut row.update_id);
    row.stage = Stage::Completed as i32;
    row.accepted_event_id = a.accepted_event_id;
    row.completed_event_id = event_id;
    tables::put_update(txn, run.key, &row);
    run.row.updates_in_flight.retain(|other| other != id);
    run.updates_changed = true;
    Ok(())
}
