//! Applies the events of Nexus operations to a run's state.

use proto::everstep::nexus::v1::Operation;
use proto::temporal::api::history::v1::NexusOperationScheduledEventAttributes;
use proto::temporal::api::history::v1::history_event::Attributes;

use super::operation::{finish_attempt, request_cancel, start};
use crate::time::nanos_or_zero;
use crate::workflow::Run;
use crate::{Fault, Txn, failure, tables};

/// Returns the Scheduled event of the operation that an event ends.
pub fn ended(attributes: &Attributes) -> Option<i64> {
    match attributes {
        Attributes::NexusOperationCompletedEventAttributes(a) => Some(a.scheduled_event_id),
        Attributes::NexusOperationFailedEventAttributes(a) => Some(a.scheduled_event_id),
        Attributes::NexusOperationCanceledEventAttributes(a) => Some(a.scheduled_event_id),
        Attributes::NexusOperationTimedOutEventAttributes(a) => Some(a.scheduled_event_id),
        _ => None,
    }
}

pub fn apply(txn: &mut Txn<'_>, run: &mut Run, event_id: i64, time: i64, attributes: &Attributes) -> Result<(), Fault> {
    use Attributes as A;
    match attributes {
        A::NexusOperationScheduledEventAttributes(a) => {
            tables::put_nexus_operation(txn, run.key, &scheduled(event_id, time, a));
            run.row.pending_nexus_operations += 1;
            Ok(())
        }
        A::NexusOperationStartedEventAttributes(a) => {
            crate::trouble::note(run, a.scheduled_event_id, None);
            change(txn, run, a.scheduled_event_id, |row| start(row, &a.operation_token, time))
        }
        A::NexusOperationCancelRequestedEventAttributes(a) => {
            change(txn, run, a.scheduled_event_id, |row| request_cancel(row, event_id, time))
        }
        A::NexusOperationCancelRequestCompletedEventAttributes(a) => {
            change(txn, run, a.scheduled_event_id, |row| finish_attempt(row, time, None))
        }
        A::NexusOperationCancelRequestFailedEventAttributes(a) => change(txn, run, a.scheduled_event_id, |row| {
            finish_attempt(row, time, a.failure.as_ref().map(failure::for_retry));
        }),
        _ => {
            let id = ended(attributes).ok_or_else(|| Fault::corrupt("event", "not about a Nexus operation"))?;
            tables::delete_nexus_operation(txn, run.key, id);
            run.row.pending_nexus_operations -= 1;
            crate::trouble::note(run, id, None);
            Ok(())
        }
    }
}

fn scheduled(event_id: i64, time: i64, a: &NexusOperationScheduledEventAttributes) -> Operation {
    Operation {
        scheduled_event_id: event_id,
        endpoint: a.endpoint.clone(),
        endpoint_id: a.endpoint_id.clone(),
        service: a.service.clone(),
        operation: a.operation.clone(),
        request_id: a.request_id.clone(),
        scheduled_time: time,
        schedule_to_close: nanos_or_zero(a.schedule_to_close_timeout.as_ref()),
        schedule_to_start: nanos_or_zero(a.schedule_to_start_timeout.as_ref()),
        start_to_close: nanos_or_zero(a.start_to_close_timeout.as_ref()),
        ready_time: time,
        ..Default::default()
    }
}

/// Changes an operation's row. The row is gone if the operation's last event is still buffered.
fn change(txn: &mut Txn<'_>, run: &Run, id: i64, change: impl FnOnce(&mut Operation)) -> Result<(), Fault> {
    if let Some(mut row) = tables::nexus_operation(txn, run.key, id)? {
        change(&mut row);
        tables::put_nexus_operation(txn, run.key, &row);
    }
    Ok(())
}
