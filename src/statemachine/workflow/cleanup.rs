//! Cleans up after a run that closes or is deleted: applies parent close policies, disarms activities and timers, and
//! deletes the history and other rows.
//!
//! A run can have more rows than one entry's budget covers. The remaining steps are then stored in a cleanup row, and a
//! deadline continues them in later entries.
//!
//! No request waits for the cleanup, and a half-finished cleanup is harmless: every reader starts from the run's own
//! row, and a closed run's deadlines and tasks do nothing.

use super::Run;
use crate::reject::Decided;
use crate::state::{self, Cleanup, cleanup::Step};
use crate::tables::{self, DeadlineKey, DeadlineKind, KeyWriter, Table};
use crate::{Context, Fault, activity, child, nexus, paging, timer};

/// Applies the parent close policies to the children of a closed run.
pub fn end_children(ctx: &mut Context<'_, '_>, run: &Run) -> Decided<()> {
    end(ctx, run, Table::Child, run.row.pending_children)
}

/// Removes the deadlines and ready rows of a closed run's activities, timers and Nexus operations. Their own rows stay
/// for Describe.
pub fn disarm_all(ctx: &mut Context<'_, '_>, run: &Run) -> Decided<()> {
    end(ctx, run, Table::Activity, run.row.pending_activities)?;
    end(ctx, run, Table::Timer, run.row.pending_timers)?;
    end(ctx, run, Table::NexusOperation, run.row.pending_nexus_operations)
}

fn end(ctx: &mut Context<'_, '_>, run: &Run, table: Table, pending: i32) -> Decided<()> {
    if pending == 0 {
        return Ok(());
    }
    let left = carry_out(ctx, run, vec![Step { table: table as u32, ..Default::default() }])?;
    if left.is_empty() {
        return Ok(());
    }
    let mut row = tables::cleanup(ctx.txn, run.key)?.unwrap_or_default();
    row.steps.extend(left);
    store(ctx, run, row);
    Ok(())
}

/// Deletes a run's history and all its other rows. The run's own row must already be gone.
pub fn delete_rows(ctx: &mut Context<'_, '_>, run: &Run) -> Decided<()> {
    let of_run = Table::ALL.iter().filter(|table| table.role() == tables::Role::OfRun);
    let deletions = of_run.map(|table| Step { table: *table as u32, deletes: true, ..Default::default() });
    let mut row = tables::cleanup(ctx.txn, run.key)?.unwrap_or_default();
    if row.steps.is_empty() {
        row.steps = carry_out(ctx, run, deletions.collect())?;
    } else {
        // Unfinished cleanup steps still need the rows, so the deletions are queued behind those steps.
        row.steps.extend(deletions);
    }
    if !row.steps.is_empty() {
        row.deleted = Some(state::Run {
            namespace_id: run.row.namespace_id.clone(),
            namespace: run.row.namespace.clone(),
            workflow_id: run.row.workflow_id.clone(),
            run_id: run.row.run_id.clone(),
            priority: run.row.priority.clone(),
            ..Default::default()
        });
        store(ctx, run, row);
    }
    Ok(())
}

/// Continues a run's unfinished cleanup when its deadline fires.
pub fn resume(ctx: &mut Context<'_, '_>, key: &DeadlineKey) -> Decided<()> {
    let Some(mut row) = tables::cleanup(ctx.txn, key.run)? else { return Ok(()) };
    let run = match &row.deleted {
        Some(deleted) => Run::new(key.run, Box::new(deleted.clone())),
        None => super::run::stored(ctx, key.run)?,
    };
    row.steps = carry_out(ctx, &run, row.steps)?;
    row.due = 0;
    match row.steps.is_empty() {
        true => tables::delete_cleanup(ctx.txn, key.run),
        false => store(ctx, &run, row),
    }
    Ok(())
}

fn store(ctx: &mut Context<'_, '_>, run: &Run, mut row: Cleanup) {
    if row.due == 0 {
        row.due = ctx.now;
        DeadlineKey::new(row.due, DeadlineKind::Cleanup, run.key).put(ctx.txn, "");
    }
    tables::put_cleanup(ctx.txn, run.key, &row);
}

/// Carries out cleanup steps in order while the budget lasts. Returns the unfinished steps.
fn carry_out(ctx: &mut Context<'_, '_>, run: &Run, steps: Vec<Step>) -> Decided<Vec<Step>> {
    let mut steps = steps.into_iter();
    while let Some(step) = steps.next() {
        let prefix = KeyWriter::resume(run.key.slot.to_be_bytes().into()).u8(step.table as u8).raw(&run.key.run).done();
        let next = paging::each_row(ctx, &prefix, &step.from, |ctx, key, value| handle(ctx, run, &step, key, &value))?;
        if let Some(from) = next {
            return Ok(std::iter::once(Step { from: from.into(), ..step }).chain(steps).collect());
        }
    }
    Ok(Vec::new())
}

fn handle(ctx: &mut Context<'_, '_>, run: &Run, step: &Step, key: Vec<u8>, value: &[u8]) -> Decided<()> {
    let is_in = |table: Table| step.table == table as u32;
    if step.deletes {
        ctx.txn.delete(key);
    } else if is_in(Table::Child) {
        child::end::apply_policy(ctx, run, tables::decode("child row", value)?)?;
    } else if is_in(Table::Activity) {
        activity::close(ctx, run, tables::decode("activity row", value)?);
    } else if is_in(Table::Timer) {
        timer::disarm(ctx, run, &tables::decode("timer row", value)?);
    } else if is_in(Table::NexusOperation) {
        let row = tables::decode("Nexus operation row", value)?;
        nexus::operation::disarm(ctx.txn, run.key, &run.row.namespace_id, &row);
    } else {
        return Err(Fault::corrupt("cleanup row", "unknown step").into());
    }
    Ok(())
}
