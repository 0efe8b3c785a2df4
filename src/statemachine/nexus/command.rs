//! The commands with which a workflow schedules and cancels Nexus operations.

use std::collections::BTreeMap;

use proto::Message;
use proto::temporal::api::command::v1::{
    RequestCancelNexusOperationCommandAttributes, ScheduleNexusOperationCommandAttributes,
};
use proto::temporal::api::enums::v1::WorkflowTaskFailedCause as Cause;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{
    NexusOperationCancelRequestedEventAttributes, NexusOperationScheduledEventAttributes,
};

use super::{evolve, operation, progress};
use crate::time::{TIMEOUT_MAX, duration, nanos_of};
use crate::workflow::Run;
use crate::workflow::commands::properties::check_blob;
use crate::workflow::commands::{ID_LENGTH_MAX, Refused, Scope};
use crate::workflow::run::Extras;
use crate::{Context, tables, text};

const HEADER_BYTES_MAX: usize = 8192;
/// Headers that only servers may set (Temporal: `component.nexusoperations.disallowedHeaders`).
const RESERVED_HEADERS: [&str; 8] = [
    "request-timeout",
    "xdc-redirection",
    "xdc-redirection-api",
    "caller-name",
    "caller-type",
    "call-initiation",
    "temporal-principal-type",
    "temporal-principal-name",
];
const COMMAND: &str = "ScheduleNexusOperationCommandAttributes";

pub fn schedule(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    sent: Option<&ScheduleNexusOperationCommandAttributes>,
    extras: Extras,
    scope: &Scope<'_>,
) -> Result<(), Refused> {
    let cause = Cause::BadScheduleNexusOperationAttributes;
    let sent = sent.ok_or_else(|| Refused::task(cause, format!("empty {COMMAND}")))?;
    let endpoint_id = scope.nexus_endpoints.get(&sent.endpoint).ok_or_else(|| {
        Refused::task(cause, format!("endpoint {:?} not found", text::truncate(&sent.endpoint, ID_LENGTH_MAX)))
    })?;
    let scheduled = scheduled(sent, run.row.run_timeout).map_err(|why| Refused::task(cause, why))?;
    check_blob(ctx, sent.input.as_ref().map_or(0, Message::encoded_len), &format!("{COMMAND}.Input"), cause)?;
    let limit = ctx.limits.pending_nexus_operations;
    if run.row.pending_nexus_operations >= limit {
        let text = format!("workflow has reached the pending nexus operation limit of {limit} for this namespace");
        return Err(Refused::task(Cause::PendingNexusOperationsLimitExceeded, text));
    }
    let scheduled = NexusOperationScheduledEventAttributes {
        workflow_task_completed_event_id: scope.completed_event_id,
        request_id: ctx.new_id(),
        endpoint_id: endpoint_id.clone(),
        ..scheduled
    };
    let id = run.add_with(ctx, Attributes::NexusOperationScheduledEventAttributes(scheduled), extras)?;
    Ok(progress::arm(ctx, run, id)?)
}

/// Validates a command, and returns its part of the Scheduled event. No timeout exceeds `run_timeout`, unless that is 0.
fn scheduled(
    sent: &ScheduleNexusOperationCommandAttributes,
    run_timeout: i64,
) -> Result<NexusOperationScheduledEventAttributes, String> {
    for (field, name) in [("Service", &sent.service), ("Operation", &sent.operation)] {
        if name.len() > ID_LENGTH_MAX {
            return Err(format!("{COMMAND}.{field} exceeds length limit of {ID_LENGTH_MAX}"));
        }
    }
    let capped = |field: &str, sent: Option<i64>, max: i64| match sent {
        Some(..0) => Err(format!("{COMMAND}.{field} is invalid: negative duration")),
        sent => Ok(sent.map(|sent| sent.min(if max > 0 { max } else { TIMEOUT_MAX }))),
    };
    let to_close =
        capped("ScheduleToCloseTimeout", sent.schedule_to_close_timeout.as_ref().map(nanos_of), run_timeout)?;
    let to_close = if to_close.unwrap_or_default() == 0 && run_timeout > 0 { Some(run_timeout) } else { to_close };
    let max = to_close.unwrap_or_default();
    let to_start = capped("ScheduleToStartTimeout", sent.schedule_to_start_timeout.as_ref().map(nanos_of), max)?;
    let from_start = capped("StartToCloseTimeout", sent.start_to_close_timeout.as_ref().map(nanos_of), max)?;
    Ok(NexusOperationScheduledEventAttributes {
        endpoint: sent.endpoint.clone(),
        service: sent.service.clone(),
        operation: sent.operation.clone(),
        input: sent.input.clone(),
        nexus_header: header(&sent.nexus_header).map_err(|why| format!("{COMMAND}.NexusHeader {why}"))?,
        schedule_to_close_timeout: to_close.map(duration),
        schedule_to_start_timeout: to_start.map(duration),
        start_to_close_timeout: from_start.map(duration),
        ..Default::default()
    })
}

/// Validates an operation's headers, and returns them with their names in lower case.
pub fn header(sent: &BTreeMap<String, String>) -> Result<BTreeMap<String, String>, String> {
    if sent.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > HEADER_BYTES_MAX {
        return Err("exceeds size limit".into());
    }
    let lower_case = |(name, value): (&String, &String)| match name.to_ascii_lowercase() {
        lower if RESERVED_HEADERS.contains(&lower.as_str()) => {
            Err(format!("contains a disallowed header key: {name:?}"))
        }
        lower => Ok((lower, value.clone())),
    };
    sent.iter().map(lower_case).collect()
}

pub fn cancel(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    sent: Option<&RequestCancelNexusOperationCommandAttributes>,
    extras: Extras,
    completed_event_id: i64,
) -> Result<(), Refused> {
    let bad = |message: String| Refused::task(Cause::BadRequestCancelNexusOperationAttributes, message);
    let id = sent.ok_or_else(|| bad("empty CancelNexusOperationCommandAttributes".into()))?.scheduled_event_id;
    match tables::nexus_operation(ctx.txn, run.key, id)? {
        Some(row) if row.cancellation.is_some() => {
            return Err(bad(format!(
                "cancelation was already requested for an operation with scheduled event ID {id}"
            )));
        }
        Some(row) => operation::disarm(ctx.txn, run.key, &run.row.namespace_id, &row),
        // The workflow cannot know yet that the operation has ended.
        None if has_buffered_end(ctx, run, id)? => {}
        None => {
            let what = "a non-existing or already completed operation";
            return Err(bad(format!("requested cancelation for {what} with scheduled event ID of {id}")));
        }
    }
    let requested = NexusOperationCancelRequestedEventAttributes {
        scheduled_event_id: id,
        workflow_task_completed_event_id: completed_event_id,
    };
    run.add_with(ctx, Attributes::NexusOperationCancelRequestedEventAttributes(requested), extras)?;
    Ok(progress::arm(ctx, run, id)?)
}

fn has_buffered_end(ctx: &Context<'_, '_>, run: &Run, id: i64) -> Result<bool, Refused> {
    let buffered = tables::buffered(ctx.txn, run.key, run.row.first_buffered)?;
    ctx.txn.budget.check()?;
    Ok(buffered
        .iter()
        .any(|(_, row)| row.event.as_ref().and_then(|event| evolve::ended(event.attributes.as_ref()?)) == Some(id)))
}
