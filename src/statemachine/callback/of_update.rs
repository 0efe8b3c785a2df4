//! Completion callbacks of updates. They are attached once the update is accepted, and are due when it completes or its
//! run closes. A rejected update has none, because its caller gets the rejection as the response. An update that a reset
//! has reapplied has its callbacks from the start, because its caller has had a response.

use proto::Message;
use proto::temporal::api::common::v1::Callback;
use proto::temporal::api::common::v1::callback::Variant;
use proto::temporal::api::enums::v1::CallbackState;
use proto::temporal::api::history::v1::WorkflowExecutionOptionsUpdatedEventAttributes;
use proto::temporal::api::history::v1::workflow_execution_options_updated_event_attributes::WorkflowUpdateOptionsUpdate;
use proto::temporal::api::update::v1::Request;

use super::{PER_RUN_MAX, schedule, standby};
use crate::reject::Decided;
use crate::state::update::Stage;
use crate::state::{self, Update};
use crate::workflow::run::Extras;
use crate::workflow::{Run, close, start};
use crate::{Context, Reject, Rule, Txn, tables};

/// Maximum number of callbacks of all updates of a run, which the entry that closes the run must read.
const OF_UPDATES_MAX: usize = 1000;
/// Maximum size and number of headers of an update's callback, for the same reason.
const BYTES_MAX: usize = 4096;
const HEADERS_MAX: usize = 8;

/// Adds callbacks to an update's row, while an event is applied.
pub fn attach(txn: &mut Txn<'_>, run: &mut Run, update: &mut Update, sent: &[Callback], request_id: &str, time: i64) {
    for callback in sent.iter().take(PER_RUN_MAX) {
        run.row.callbacks += 1;
        run.row.update_callbacks += 1;
        update.callbacks.push(run.row.callbacks as u64);
        let row = standby(run.row.callbacks, callback, request_id, time);
        tables::put_callback(txn, run.key, &state::Callback { update_id: update.update_id.clone(), ..row });
    }
}

/// Refuses `more` callbacks for an update that has `attached` already.
pub fn check_room(ctx: &Context<'_, '_>, run: &Run, attached: usize, more: &[Callback]) -> Result<(), Reject> {
    if !ctx.has(Rule::Nexus) {
        return Ok(());
    }
    let has_many_headers =
        |sent: &Callback| matches!(&sent.variant, Some(Variant::Nexus(nexus)) if nexus.header.len() > HEADERS_MAX);
    if more.iter().any(|sent| sent.encoded_len() > BYTES_MAX || has_many_headers(sent)) {
        let text = format!("the callback of an update may have at most {BYTES_MAX} bytes and {HEADERS_MAX} headers");
        return Err(Reject::invalid_argument(text));
    }
    let more = more.len();
    let (max, owner) = match (attached + more > PER_RUN_MAX, run.row.update_callbacks as usize + more > OF_UPDATES_MAX)
    {
        (true, _) => (PER_RUN_MAX, "an update"),
        (_, true) if more > 0 => (OF_UPDATES_MAX, "the updates of a run"),
        _ => return Ok(()),
    };
    Err(Reject::failed_precondition(format!("cannot attach more than {max} callbacks to {owner}")))
}

/// Attaches the callbacks of a request for an update that exists. Returns whether the run has changed.
pub fn attach_later(ctx: &mut Context<'_, '_>, run: &mut Run, mut known: Update, request: &Request) -> Decided<bool> {
    if request.completion_callbacks.is_empty() || !ctx.has(Rule::Nexus) || !run.is_open() {
        return Ok(false);
    }
    let is_unrecorded = known.stage() == Stage::Admitted && known.admitted_event_id == 0;
    let first = known.request.as_ref().filter(|_| is_unrecorded);
    let mut attached = first.map(|first| first.completion_callbacks.clone()).unwrap_or_default();
    for number in &known.callbacks {
        attached.extend(tables::callback(ctx.txn, run.key, *number)?.and_then(|row| row.callback));
    }
    let new: Vec<_> = request.completion_callbacks.iter().filter(|sent| !attached.contains(sent)).cloned().collect();
    if new.is_empty() || known.stage() == Stage::Completed {
        return Ok(false);
    }
    check_room(ctx, run, attached.len(), &new)?;
    if is_unrecorded {
        known.request.get_or_insert_default().completion_callbacks.extend(new);
        tables::put_update(ctx.txn, run.key, &known);
        return Ok(false);
    }
    let options = WorkflowUpdateOptionsUpdate {
        update_id: known.update_id,
        attached_request_id: request.request_id.clone(),
        attached_completion_callbacks: new,
    };
    let updated =
        WorkflowExecutionOptionsUpdatedEventAttributes { workflow_update_options: vec![options], ..Default::default() };
    start::attach(ctx, run, updated, Extras { links: request.links.clone(), ..Default::default() })?;
    close::enforce_buffer_limits(ctx, run)?;
    Ok(true)
}

/// Makes the callbacks of a completed or rejected update due.
pub fn schedule_completed(ctx: &mut Context<'_, '_>, run: &Run, update: &Update) -> Decided<()> {
    for number in &update.callbacks {
        let row = tables::callback(ctx.txn, run.key, *number)?;
        if let Some(row) = row.filter(|row| row.state() == CallbackState::Standby) {
            schedule(ctx, run.key, row);
        }
    }
    Ok(())
}

/// Makes the callbacks of a run's updates due that are still waiting: those of all updates if the run has closed, and
/// those of the completed updates if a reset has rebuilt the run. The old run may not have delivered them.
pub fn schedule_ended(ctx: &mut Context<'_, '_>, run: &Run) -> Decided<()> {
    if run.row.update_callbacks == 0 {
        return Ok(());
    }
    for row in tables::callbacks(ctx.txn, run.key)? {
        let has_ended = !run.is_open() || !run.row.updates_in_flight.contains(&row.update_id);
        if row.state() == CallbackState::Standby && !row.update_id.is_empty() && has_ended {
            schedule(ctx, run.key, row);
        }
    }
    Ok(())
}
