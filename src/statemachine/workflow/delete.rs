//! Deletes runs. An open run is terminated first.

use proto::temporal::api::history::v1::WorkflowExecutionTerminatedEventAttributes;

use super::run::Extras;
use super::{cleanup, close, retention, task, Run};
use crate::op::{answer, Done};
use crate::reject::Decided;
use crate::{callback, checked, child, quarantine, tables, visibility};
use crate::{Context, Effect};
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;

const REASON: &str = "Delete workflow execution";

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::DeleteWorkflow<'_>) -> Decided<answer::Kind> {
    let namespace = op.namespace;
    let run = Run::load(ctx, &namespace.id, &op.workflow_id, &op.run_id)?;
    delete(ctx, run)?;
    Ok(answer::Kind::Done(Done {}))
}

/// Deletes a run, which is terminated first if it is open.
pub fn delete(ctx: &mut Context<'_, '_>, mut run: Run) -> Decided<()> {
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
        let Some(row) = tables::run(ctx.txn, key)? else { return Ok(()) };
        run = Run::new(key, row);
    }
    remove(ctx, run)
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
