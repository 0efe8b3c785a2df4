//! Buffered events: events that arrive while a workflow task is running enter the history when the task ends.
//!
//! A workflow task's Started event must be followed directly by the event that ends the task, and then by the events of
//! its commands. So an event that arrives in between, such as a signal or an activity's result, waits in a row of its
//! own and has no event id yet. Its state change is applied at once. [`flush`] later assigns the ids and fills in the
//! fields that refer to them.

use std::collections::BTreeMap;

use proto::Message;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::weight::Shape;

use super::{Run, events, signal};
use crate::reject::Decided;
use crate::{Context, Format, Rule, state, tables};

/// Bytes that a buffered event counts for per unit of weight (`proto::weight`). An event with many small parts thus
/// counts as larger than its encoding, because one entry must decode all buffered events.
const BYTES_PER_WEIGHT: i64 = 32;
/// Events below this size are not weighed, because they cannot have many parts.
const WEIGHED_BYTES_MIN: i64 = 512;

/// Buffers an event whose state change is already applied.
pub fn put(ctx: &mut Context<'_, '_>, run: &mut Run, event: HistoryEvent) {
    run.row.buffered_events += 1;
    let (number, row) = (run.next_stamp(), state::BufferedEvent { event: Some(event) });
    if run.row.buffered_events == 1 && ctx.has(Rule::FirstBufferedIsNoted) {
        run.row.first_buffered = number;
    }
    run.row.buffered_bytes += size(&row, ctx.format);
    tables::put_buffered(ctx.txn, run.key, number, &row);
}

/// Returns the size that an event counts for against the `buffered_bytes` limit.
pub fn size(row: &state::BufferedEvent, format: Format) -> i64 {
    let bytes = row.event.as_ref().map_or(0, Message::encoded_len) as i64;
    let is_weighed = bytes >= WEIGHED_BYTES_MIN && format.has(Rule::EntryBudget);
    let weight = if is_weighed { Shape::BUFFERED_EVENT.weigh(&row.encode_to_vec()) } else { 0 };
    bytes.max(weight as i64 * BYTES_PER_WEIGHT)
}

/// Returns whether a run has buffered more events than the limits allow.
pub fn is_over_limit(ctx: &Context<'_, '_>, run: &Run) -> bool {
    run.row.buffered_events > ctx.limits.buffered_events || run.row.buffered_bytes > ctx.limits.buffered_bytes
}

/// Returns whether events arrived while a worker had the task: the workflow must see them before it may close. Events
/// that the task's own commands caused don't count.
pub fn has_unseen_events(ctx: &Context<'_, '_>, run: &Run) -> bool {
    let caused_events = if ctx.has(Rule::OwnEventsDoNotPreventClosing) { run.caused_events } else { 0 };
    run.row.buffered_events > caused_events
}

/// Drops the remaining buffered events of a closed run, since nothing may follow its last event.
pub fn drop_all(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    if run.row.buffered_events == 0 {
        return Ok(());
    }
    for (number, _) in tables::buffered(ctx.txn, run.key, run.row.first_buffered)? {
        tables::delete_buffered(ctx.txn, run.key, number);
    }
    run.row.buffered_events = 0;
    run.row.buffered_bytes = 0;
    Ok(())
}

/// Moves all buffered events into the history in order of arrival, except that the closing events of activities and
/// children come last. A closing event whose Started event was buffered too gets that event's id. Returns whether any
/// events were buffered.
pub fn flush(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<bool> {
    if run.row.buffered_events == 0 {
        return Ok(false);
    }
    let mut first = Vec::new();
    let mut last = Vec::new();
    for (number, row) in tables::buffered(ctx.txn, run.key, run.row.first_buffered)? {
        tables::delete_buffered(ctx.txn, run.key, number);
        let Some(event) = row.event else { continue };
        match &event.attributes {
            Some(attributes) if events::moves_to_the_end(attributes) => last.push(event),
            _ => first.push(event),
        }
    }
    run.row.buffered_events = 0;
    run.row.buffered_bytes = 0;
    let mut started = BTreeMap::new();
    for mut event in first.into_iter().chain(last) {
        event.event_id = run.row.next_event_id;
        link(&mut event, &mut started);
        place_request_id(run, &event);
        signal::place(ctx, run, &mut event);
        place_child_start(ctx, run, &event)?;
        run.push(event);
    }
    Ok(true)
}

/// Records the final event id for a request id that a buffered OptionsUpdated event attached to the run.
fn place_request_id(run: &mut Run, event: &HistoryEvent) {
    let Some(Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(updated)) = &event.attributes else { return };
    if let Some(info) = run.row.request_ids.get_mut(&updated.attached_request_id) {
        info.event_id = event.event_id;
        info.buffered = false;
    }
}

/// Sets the started event id of a child whose Started event was buffered.
fn place_child_start(ctx: &mut Context<'_, '_>, run: &Run, event: &HistoryEvent) -> Decided<()> {
    let Some(Attributes::ChildWorkflowExecutionStartedEventAttributes(started)) = &event.attributes else {
        return Ok(());
    };
    if let Some(mut child) = tables::child(ctx.txn, run.key, started.initiated_event_id)? {
        child.started_event_id = event.event_id;
        tables::put_child(ctx.txn, run.key, &child);
    }
    Ok(())
}

/// Sets `started_event_id` of a closing event whose Started event was buffered too.
fn link(event: &mut HistoryEvent, started: &mut BTreeMap<i64, i64>) {
    use Attributes as A;
    let id = event.event_id;
    let fill = |scheduled: i64, target: &mut i64| {
        if let (0, Some(found)) = (*target, started.get(&scheduled)) {
            *target = *found;
        }
    };
    match &mut event.attributes {
        Some(A::ActivityTaskStartedEventAttributes(a)) => {
            started.insert(a.scheduled_event_id, id);
        }
        Some(A::ActivityTaskCompletedEventAttributes(a)) => fill(a.scheduled_event_id, &mut a.started_event_id),
        Some(A::ActivityTaskFailedEventAttributes(a)) => fill(a.scheduled_event_id, &mut a.started_event_id),
        Some(A::ActivityTaskTimedOutEventAttributes(a)) => fill(a.scheduled_event_id, &mut a.started_event_id),
        Some(A::ActivityTaskCanceledEventAttributes(a)) => fill(a.scheduled_event_id, &mut a.started_event_id),
        Some(A::ChildWorkflowExecutionStartedEventAttributes(a)) => {
            started.insert(a.initiated_event_id, id);
        }
        Some(A::ChildWorkflowExecutionCompletedEventAttributes(a)) => {
            fill(a.initiated_event_id, &mut a.started_event_id)
        }
        Some(A::ChildWorkflowExecutionFailedEventAttributes(a)) => fill(a.initiated_event_id, &mut a.started_event_id),
        Some(A::ChildWorkflowExecutionCanceledEventAttributes(a)) => {
            fill(a.initiated_event_id, &mut a.started_event_id)
        }
        Some(A::ChildWorkflowExecutionTimedOutEventAttributes(a)) => {
            fill(a.initiated_event_id, &mut a.started_event_id)
        }
        Some(A::ChildWorkflowExecutionTerminatedEventAttributes(a)) => {
            fill(a.initiated_event_id, &mut a.started_event_id)
        }
        _ => {}
    }
}

/// Removes the buffered TimerFired event of a timer, because canceling the timer wins. Returns its started event id.
pub fn take_timer_fired(ctx: &mut Context<'_, '_>, run: &mut Run, timer_id: &str) -> Decided<Option<i64>> {
    for (number, row) in tables::buffered(ctx.txn, run.key, run.row.first_buffered)? {
        let Some(event) = row.event else { continue };
        if let Some(Attributes::TimerFiredEventAttributes(fired)) = &event.attributes
            && fired.timer_id == timer_id
        {
            tables::delete_buffered(ctx.txn, run.key, number);
            run.row.buffered_events -= 1;
            run.row.buffered_bytes -= event.encoded_len() as i64;
            return Ok(Some(fired.started_event_id));
        }
    }
    Ok(None)
}
