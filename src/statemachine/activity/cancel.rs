//! The command that requests an activity's cancellation. An activity that no worker has started is canceled at once;
//! its Canceled event follows the events of the task's other commands. A started activity learns of the request in its
//! next heartbeat response, or from a worker command.

use bytes::Bytes;
use proto::temporal::api::command::v1::RequestCancelActivityTaskCommandAttributes;
use proto::temporal::api::common::v1::{Payload, Payloads};
use proto::temporal::api::enums::v1::WorkflowTaskFailedCause as Cause;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{
    ActivityTaskCancelRequestedEventAttributes, ActivityTaskCanceledEventAttributes,
};

use super::owner::Owner;
use super::texts;
use super::transitions::{self, is_started};
use crate::reject::Decided;
use crate::state::Activity;
use crate::workflow::Run;
use crate::workflow::commands::{Refused, missing_attributes};
use crate::workflow::run::Extras;
use crate::{Context, Effect, Rule, tables};

/// Requests the cancellation. Returns `true` if it closed an activity that had not started.
pub fn decide(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    attributes: Option<&RequestCancelActivityTaskCommandAttributes>,
    extras: Extras,
    completed_event_id: i64,
    identity: &str,
) -> Result<bool, Refused> {
    let bad = |message: String| Refused::task(Cause::BadRequestCancelActivityAttributes, message);
    let attributes = attributes.ok_or_else(|| bad(missing_attributes("RequestCancelActivityTask")))?;
    let scheduled_event_id = attributes.scheduled_event_id;
    if scheduled_event_id <= 0 {
        return Err(bad("ScheduledEventId is not set on RequestCancelActivityTaskCommand.".into()));
    }
    let pending = tables::activity(ctx.txn, run.key, scheduled_event_id)?;
    let may_be_asked = match &pending {
        Some(activity) => !activity.cancel_requested,
        None => end_is_buffered(ctx, run, scheduled_event_id)?,
    };
    if !may_be_asked {
        return Err(bad(format!(
            "invalid history builder state for action: add-activitytask-cancel-requested-event, ScheduledEventID: {scheduled_event_id}"
        )));
    }
    let requested = ActivityTaskCancelRequestedEventAttributes {
        scheduled_event_id,
        workflow_task_completed_event_id: completed_event_id,
    };
    let extras = if ctx.has(Rule::ActivityCancelHasExtras) { extras } else { Extras::default() };
    let requested_event_id =
        run.add_with(ctx, Attributes::ActivityTaskCancelRequestedEventAttributes(requested), extras)?;
    pending.iter().for_each(|activity| tell_worker(ctx, run, activity));
    let Some(mut activity) = pending.filter(|activity| !is_started(activity)) else { return Ok(false) };
    transitions::release(ctx, run, &mut activity);
    let canceled = ActivityTaskCanceledEventAttributes {
        details: Some(not_started_details()),
        latest_cancel_requested_event_id: requested_event_id,
        scheduled_event_id,
        identity: identity.into(),
        ..Default::default()
    };
    run.record(ctx, Attributes::ActivityTaskCanceledEventAttributes(canceled), Extras::default())?;
    Ok(true)
}

pub(super) fn note_control_queue(ctx: &Context<'_, '_>, activity: &mut Activity, queue: &str) {
    if ctx.has(Rule::WorkerCommands) {
        queue.clone_into(&mut activity.control_queue);
    }
}

/// Has a running attempt canceled without a heartbeat, if its worker takes commands.
pub(crate) fn tell_worker(ctx: &mut Context<'_, '_>, owner: &impl Owner, activity: &Activity) {
    if is_started(activity) && !activity.control_queue.is_empty() {
        let task = Box::new(super::start::reference(owner, activity));
        ctx.txn.effect(Effect::CancelActivity { control_queue: activity.control_queue.clone(), task });
    }
}

/// Returns whether the activity's closing event is buffered: the activity closed while this workflow task was running,
/// so the worker could not know.
fn end_is_buffered(ctx: &Context<'_, '_>, run: &Run, scheduled_event_id: i64) -> Decided<bool> {
    use Attributes as A;
    if run.row.buffered_events == 0 {
        return Ok(false);
    }
    let held_back = tables::buffered(ctx.txn, run.key, run.row.first_buffered)?;
    Ok(held_back.iter().any(|(_, row)| match row.event.as_ref().and_then(|event| event.attributes.as_ref()) {
        Some(A::ActivityTaskCompletedEventAttributes(a)) => a.scheduled_event_id == scheduled_event_id,
        Some(A::ActivityTaskFailedEventAttributes(a)) => a.scheduled_event_id == scheduled_event_id,
        Some(A::ActivityTaskTimedOutEventAttributes(a)) => a.scheduled_event_id == scheduled_event_id,
        Some(A::ActivityTaskCanceledEventAttributes(a)) => a.scheduled_event_id == scheduled_event_id,
        _ => false,
    }))
}

fn not_started_details() -> Payloads {
    let payload = Payload {
        metadata: [("encoding".to_owned(), Bytes::from_static(b"json/plain"))].into(),
        data: Bytes::from_static(texts::NOT_STARTED_DETAILS.as_bytes()),
        ..Default::default()
    };
    Payloads { payloads: vec![payload] }
}
