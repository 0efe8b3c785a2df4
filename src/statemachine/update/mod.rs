//! Workflow updates: requests that a worker accepts and completes, or rejects.
//!
//! ```text
//!   admitted ──sent with a workflow task──► accepted (event 41) ──► completed (event 43)
//!       │                                       └─ run closes: a failure is the outcome
//!       ├─ rejected by the worker: no event
//!       └─ aborted: its workflow task failed over a bad message; or the run closes
//! ```
//!
//! An admitted update has no event, but it has a row, so it survives a change of leader. The row of a rejected or
//! aborted update is kept for a while, so that the client that sent the update can read the result. For all other
//! clients the update does not exist.

pub mod admit;
pub mod evolve;
pub mod messages;
pub mod outcome;
pub mod with_start;

use crate::callback::of_update;
use crate::reject::Decided;
use crate::state::Update;
use crate::state::update::Stage;
use crate::workflow::{Run, task};
use crate::{Context, Fault, Kv, Rule, tables};

/// Number of rejected and aborted updates whose rows a run keeps.
const REFUSED_MAX: usize = 16;

/// Returns the admitted and accepted updates of a run in the order of admission.
fn in_flight(kv: &dyn Kv, run: &Run) -> Result<Vec<Update>, Fault> {
    let rows = run.row.updates_in_flight.iter().map(|id| tables::update(kv, run.key, id));
    Ok(rows.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
}

/// Returns whether a message must deliver the update to a worker. Updates with an Admitted event are in the history.
fn is_unsent(row: &Update) -> bool {
    row.stage() == Stage::Admitted && row.sent_with == 0 && row.admitted_event_id == 0
}

/// Returns whether any update must still be delivered to a worker.
pub fn any_unsent(ctx: &Context<'_, '_>, run: &Run) -> Decided<bool> {
    Ok(in_flight(ctx.txn, run)?.iter().any(is_unsent))
}

/// Schedules a task at once for updates that were admitted before the run's first task was due.
pub fn schedule_admitted(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    if ctx.has(Rule::UpdatesSkipStartDelay) && any_unsent(ctx, run)? {
        task::schedule_speculative(ctx, run)?;
    }
    Ok(())
}

/// Marks the waiting updates as sent with the task that has just started.
pub fn mark_sent(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    let stamp = run.row.task.as_ref().map(|task| task.stamp).unwrap_or_default();
    for mut row in in_flight(ctx.txn, run)? {
        if is_unsent(&row) {
            row.sent_with = stamp;
            tables::put_update(ctx.txn, run.key, &row);
            if run.row.sends_updates_singly {
                break;
            }
        }
    }
    Ok(())
}

/// Makes each later task deliver one update, after a completion was too large. Returns false if several updates cannot have
/// been the cause.
pub fn send_singly(ctx: &Context<'_, '_>, run: &mut Run) -> bool {
    let are_several = ctx.has(Rule::UpdatesSentSingly) && run.row.updates_in_flight.len() > 1;
    run.row.sends_updates_singly |= are_several;
    are_several
}

/// Marks the updates of a lost task as unsent, so that the next task delivers them again.
pub fn mark_unsent(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    for mut row in in_flight(ctx.txn, run)? {
        if row.stage() == Stage::Admitted && row.sent_with != 0 {
            row.sent_with = 0;
            tables::put_update(ctx.txn, run.key, &row);
        }
    }
    Ok(())
}

/// Removes the updates of a closed run that no worker has accepted.
pub fn close_all(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    for row in in_flight(ctx.txn, run)? {
        if row.stage() == Stage::Admitted {
            tables::delete_update(ctx.txn, run.key, &row.update_id);
        }
        run.updates_changed = true;
    }
    run.row.updates_in_flight.clear();
    Ok(())
}

/// Ends an update as rejected or aborted, which writes no event. The run keeps the rows of the latest `REFUSED_MAX`
/// such updates.
fn refuse(ctx: &mut Context<'_, '_>, run: &mut Run, row: Update) -> Decided<()> {
    of_update::schedule_completed(ctx, run, &row)?;
    run.row.updates_in_flight.retain(|id| *id != row.update_id);
    run.row.updates_refused.push(row.update_id.clone());
    tables::put_update(ctx.txn, run.key, &Update { request: None, sent_with: 0, ..row });
    if run.row.updates_refused.len() > REFUSED_MAX {
        let oldest = run.row.updates_refused.remove(0);
        tables::delete_update(ctx.txn, run.key, &oldest);
    }
    run.updates_changed = true;
    Ok(())
}

/// Aborts the updates that were sent with a task that failed because of an invalid message. Their callers get an error.
pub fn abort_sent(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    for row in in_flight(ctx.txn, run)? {
        if row.stage() == Stage::Admitted && row.sent_with != 0 {
            refuse(ctx, run, Update { stage: Stage::Aborted as i32, ..row })?;
        }
    }
    Ok(())
}
