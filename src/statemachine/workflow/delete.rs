//! Deletes runs. An open run is terminated first.

use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use proto::temporal::api::history::v1::WorkflowExecutionTerminatedEventAttributes;

use super::run::Extras;
use super::{Run, cleanup, close, retention, task};
use crate::op::{Done, answer};
use crate::reject::Decided;
use crate::time::SECOND;
use crate::{Context, Effect, Rule};
use crate::{archive, callback, checked, child, quarantine, tables, visibility};

const REASON: &str = "Delete workflow execution";
/// Time for which a deleted run is kept, if the caller of a Nexus operation is waiting for its outcome.
const COMPLETION_TIME: i64 = 30 * SECOND;

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::DeleteWorkflow<'_>) -> Decided<answer::Kind> {
    let namespace = op.namespace;
    let run = Run::load(ctx, &namespace.id, &op.workflow_id, &op.run_id)?;
    let waits = ctx.has(Rule::Nexus) && run.row.callbacks > 0 && !quarantine::is_quarantined(ctx)?;
    if let Some(run) = terminate(ctx, run)? {
        archive::note_deletion(ctx, &run)?;
        match waits && callback::owes_completion(ctx, &run)? {
            true => retention::shorten(ctx, run, COMPLETION_TIME)?,
            false => remove(ctx, run)?,
        }
    }
    Ok(answer::Kind::Done(Done {}))
}

/// Deletes a run, which is terminated first if it is open.
pub fn delete(ctx: &mut Context<'_, '_>, run: Run) -> Decided<()> {
    let Some(run) = terminate(ctx, run)? else { return Ok(()) };
    archive::note_deletion(ctx, &run)?;
    remove(ctx, run)
}

/// Terminates a run that is about to be deleted, unless it has closed.
fn terminate(ctx: &mut Context<'_, '_>, mut run: Run) -> Decided<Option<Run>> {
    if run.is_copy(ctx.txn)? {
        // Nothing is armed, and the run goes on at its source, so nobody is notified.
        return Ok(Some(run));
    }
    if run.is_open() && quarantine::is_quarantined(ctx)? {
        // The run is quarantined, and writing its closing events may be exactly what fails. Nobody would read them, so
        // they are skipped.
        task::disarm(ctx, &mut run);
        run.row.status = Status::Terminated as i32;
        close::end_chain(ctx, &mut run)?;
    } else if run.is_open() {
        let terminated = WorkflowExecutionTerminatedEventAttributes {
            reason: REASON.into(),
            identity: close::SERVER_IDENTITY.into(),
            ..Default::default()
        };
        close::terminate(ctx, &mut run, terminated, Extras::default())?;
        let key = run.key;
        close::finish(ctx, run)?;
        return Ok(tables::run(ctx.txn, key)?.map(|row| Run::new(key, row)));
    }
    Ok(Some(run))
}

/// Deletes all rows of a closed run.
pub fn remove(ctx: &mut Context<'_, '_>, mut run: Run) -> Decided<()> {
    visibility::remove(ctx, &mut run)?;
    if run.row.retention_deadline != 0 {
        retention::deadline(&run).delete(ctx.txn);
    }
    callback::cancel_all(ctx, run.key, run.row.callbacks)?;
    child::again::note_deleted(ctx, &run)?;
    tables::delete_run(ctx.txn, run.key);
    cleanup::delete_rows(ctx, &run)?;
    let (namespace_id, workflow_id) = (&run.row.namespace_id, &run.row.workflow_id);
    let current = tables::current(ctx.txn, namespace_id, workflow_id)?;
    if current.is_some_and(|current| current.run_id == run.row.run_id) {
        tables::delete_current(ctx.txn, namespace_id, workflow_id);
    }
    ctx.txn.effect(Effect::RunChanged {
        namespace_id: run.row.namespace_id.clone(),
        workflow_id: run.row.workflow_id.clone(),
        run_id: run.row.run_id.clone(),
        next_event_id: run.row.next_event_id,
        closed: true,
    });
    Ok(())
}
