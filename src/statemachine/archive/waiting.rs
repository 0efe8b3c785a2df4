//! The wait of a closed run for the archive.

use super::{File, Settle, Settled, Stub, Waiting};
use crate::op::{SweepAnswer, answer};
use crate::reject::Decided;
use crate::state::NamespaceHere;
use crate::tables::{self, DeadlineKey, DeadlineKind, RunKey, StubKey, VisibleKey, WaitingKey};
use crate::workflow::Run;
use crate::{Context, Reject, Rule, paging, quarantine};

pub(super) fn key(run: &Run) -> WaitingKey {
    WaitingKey::new(&run.row.namespace_id, run.row.close_time, run.key)
}

/// Makes a closed run wait, if its namespace archives and the run has not been handed to the archive before. Returns
/// whether that has changed the run's row, which the caller must store.
pub(crate) fn begin(ctx: &mut Context<'_, '_>, here: &NamespaceHere, run: &mut Run) -> bool {
    let is_copy = run.is_dormant() && !here.import_finished;
    let begins = here.archives && !run.row.is_for_archive && !is_copy;
    if begins {
        run.row.is_for_archive = true;
        key(run).put(ctx.txn, &Waiting::default());
    }
    begins
}

/// Returns whether a run whose retention has ended must stay. Its waiting row then keeps the deadline.
pub(crate) fn holds_back(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<bool> {
    if !run.row.is_for_archive {
        // The sweep that follows the enabling of archival may not have reached the run.
        if !ctx.has(Rule::Archival) || !begin(ctx, &tables::namespace_here(ctx.txn, &run.row.namespace_id)?, run) {
            return Ok(false);
        }
        tables::put_run(ctx.txn, run.key, &run.row);
    }
    let waits = key(run).get(ctx.txn)?.is_some_and(|row| !row.is_deleted);
    if waits {
        key(run).put(ctx.txn, &Waiting { retention_deadline: run.row.retention_deadline, is_deleted: false });
    }
    Ok(waits)
}

/// Drops the deadline that a run's waiting row keeps, before the run gets another one.
pub(crate) fn forget_deadline(ctx: &mut Context<'_, '_>, run: &Run) -> Decided<()> {
    if run.row.is_for_archive && key(run).get(ctx.txn)?.is_some_and(|row| row.retention_deadline != 0) {
        key(run).put(ctx.txn, &Waiting::default());
    }
    Ok(())
}

pub(super) fn restore_deadline(ctx: &mut Context<'_, '_>, key: WaitingKey, row: &Waiting) {
    if row.retention_deadline != 0 {
        DeadlineKey::new(row.retention_deadline, DeadlineKind::Retention, key.run).put(ctx.txn, "");
    }
}

/// Ends the wait of as many runs as the budget allows, or moves their stubs to the file. The answer has their number.
pub(super) fn settle(ctx: &mut Context<'_, '_>, namespace_id: &str, op: &Settle) -> Decided<answer::Kind> {
    let here = tables::namespace_here(ctx.txn, namespace_id)?;
    let file = op.file.as_ref().filter(|_| here.archival_version != 0 && !here.dropped);
    let is_summarized = ctx.has(Rule::ArchiveFileSummaries);
    if let Some(file) = file.filter(|_| !is_summarized) {
        tables::put_archive_file(ctx.txn, namespace_id, &File { first_start_time: 0, stubs: 0, ..file.clone() });
    }
    let first = op.from.first_chunk().copied().map_or(0, u32::from_be_bytes);
    let runs = op.runs.get(first as usize..).unwrap_or_default();
    let mut has_stub = Vec::new();
    let handled = paging::each_item(ctx, runs, |ctx, settled| {
        has_stub.push(settle_one(ctx, (namespace_id, &here), settled, file.is_some())?);
        Ok(())
    })?;
    if let Some(file) = file.filter(|_| is_summarized) {
        let mut row = tables::archive_file(ctx.txn, namespace_id, file)?.unwrap_or_else(|| file.clone());
        row.stubs = row.stubs.saturating_add(has_stub.iter().take(handled).filter(|has| **has).count() as u32);
        tables::put_archive_file(ctx.txn, namespace_id, &row);
    }
    let next = if handled < runs.len() { (first + handled as u32).to_be_bytes().to_vec() } else { Vec::new() };
    Ok(answer::Kind::Sweep(SweepAnswer { next: next.into(), changed: handled as u32 }))
}

/// Returns whether the run has got a stub for the file.
fn settle_one(
    ctx: &mut Context<'_, '_>,
    (namespace_id, here): (&str, &NamespaceHere),
    settled: &Settled,
    has_file: bool,
) -> Decided<bool> {
    let (run, stub) = parts(settled).ok_or_else(|| Reject::invalid_argument("this is no run of an archive"))?;
    let key = WaitingKey::new(namespace_id, stub.close_time, run);
    let stored = StubKey { namespace_id, workflow: settled.workflow_hash.as_ref().try_into().unwrap_or_default(), run };
    let Some(row) = key.get(ctx.txn)? else {
        // A repair has copied the run's record out of a damaged file.
        let is_moved = |old: &Stub| has_file && old.close_time == stub.close_time && old.file != stub.file;
        let Some(old) = stored.get(ctx.txn)?.filter(is_moved) else { return Ok(false) };
        stored.put(ctx.txn, &Stub { is_deleted: old.is_deleted, ..stub.clone() });
        return Ok(true);
    };
    if has_file {
        stored.put(ctx.txn, &Stub { is_deleted: row.is_deleted, ..stub.clone() });
    } else if !row.is_deleted {
        if here.archives {
            return Ok(false);
        }
        take_back(ctx, key)?;
    }
    key.delete(ctx.txn);
    restore_deadline(ctx, key, &row);
    Ok(has_file)
}

fn parts(settled: &Settled) -> Option<(RunKey, &Stub)> {
    let run = RunKey { slot: settled.slot.try_into().ok()?, run: settled.run.as_ref().try_into().ok()? };
    Some((run, settled.stub.as_ref()?))
}

/// Marks a run as not archived, so that it waits again if archival is enabled again.
fn take_back(ctx: &mut Context<'_, '_>, key: WaitingKey) -> Decided<()> {
    let listed = VisibleKey { list: key.namespace, closed: true, time: key.close_time, run: key.run };
    let work = |ctx: &mut Context<'_, '_>| {
        if let Some(mut row) = tables::run(ctx.txn, key.run)? {
            row.is_for_archive = false;
            tables::put_run(ctx.txn, key.run, &row);
        }
        Ok(ctx.txn.budget.check()?)
    };
    quarantine::guard_sweep(ctx, &listed, work)?;
    // What fails later in the entry is not this run's fault.
    ctx.txn.suspect.clear();
    Ok(())
}
