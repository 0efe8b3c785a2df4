//! Retention: closed runs are kept for the retention of their namespace, and until they are archived, and then deleted.

use super::{Run, delete};
use crate::op::{ChangeRetention, SweepAnswer, answer};
use crate::reject::{Decided, code};
use crate::retention::{self, spared_until};
use crate::state::NamespaceHere;
use crate::tables::{self, DeadlineKey, DeadlineKind, List};
use crate::{Context, Reject, Rule, archive, paging, quarantine};

/// Maximum number of runs that one op examines.
const PAGE_MAX: u32 = 1024;

/// Arms the deletion of a run that has just closed, using the latest retention that the shard knows for its namespace.
pub fn arm(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    let here = tables::namespace_here(ctx.txn, &run.row.namespace_id)?;
    run.row.retention = retention::at(&here, run.row.close_time).unwrap_or(run.row.retention);
    set(ctx, run);
    archive::waiting::begin(ctx, &here, run);
    Ok(())
}

fn set(ctx: &mut Context<'_, '_>, run: &mut Run) {
    if run.row.retention <= 0 {
        return;
    }
    run.row.retention_deadline = run.row.close_time.saturating_add(run.row.retention);
    deadline(run).put(ctx.txn, "");
}

pub fn deadline(run: &Run) -> DeadlineKey {
    DeadlineKey { due: run.row.retention_deadline, kind: DeadlineKind::Retention, run: run.key, entity: 0, stamp: 0 }
}

/// Deletes a run whose retention has ended.
pub fn expire(ctx: &mut Context<'_, '_>, key: &DeadlineKey) -> Decided<()> {
    let Some(row) = tables::run(ctx.txn, key.run)? else { return Ok(()) };
    let mut run = Run::new(key.run, row);
    if run.is_open() || run.row.retention_deadline != key.due {
        return Ok(());
    }
    if archive::waiting::holds_back(ctx, &mut run)? {
        return Ok(());
    }
    let closed = run.row.close_time;
    match spared_until(ctx, closed).filter(|until| ctx.now < *until) {
        Some(until) => change_one(ctx, run, until.saturating_sub(closed)),
        None => delete::remove(ctx, run),
    }
}

/// Applies a changed retention or archival to a page of closed runs. Open runs get them when they close.
pub fn change(ctx: &mut Context<'_, '_>, op: &ChangeRetention) -> Decided<answer::Kind> {
    let spares = ctx.has(Rule::RetentionSparesClosedRuns);
    if op.past.is_some() && !spares {
        // The shard's leader has not heard of the switch yet, and the old rule would shorten the retention of all runs.
        return Err(Reject::new(code::UNAVAILABLE, "the shard is still in an older data format").into());
    }
    let (before, past) = (tables::namespace_here(ctx.txn, &op.namespace_id)?, op.past.clone().unwrap_or_default());
    let here = NamespaceHere { retention: op.retention, longer_retentions: past.longer, ..before.clone() };
    if here != before {
        tables::put_namespace_here(ctx.txn, &op.namespace_id, &here);
    }
    let mut keys = Vec::new();
    let from = (!op.from.is_empty()).then_some(op.from.as_ref());
    let max = ctx.items_max(op.max.clamp(1, PAGE_MAX) as usize);
    let is_cut = paging::list_keys(ctx, &List::Workflows.id(&op.namespace_id), from, max, &mut keys)?;
    let mut changed = 0;
    let handled = paging::each_item(ctx, &keys, |ctx, key| {
        let work = |ctx: &mut Context<'_, '_>| {
            let Some(row) = tables::run(ctx.txn, key.run)? else { return Ok(()) };
            let mut run = Run::new(key.run, row);
            let (own, closed) = (run.row.retention, run.row.close_time);
            let wanted = retention::at(&here, closed).unwrap_or(op.retention);
            let may_shorten = !spares || past.shortens_from.is_some_and(|from| from <= closed);
            let wanted = if may_shorten { wanted } else { wanted.max(own) };
            if key.closed && (archive::waiting::begin(ctx, &here, &mut run) || own != wanted) {
                change_one(ctx, run, wanted)?;
                ctx.txn.budget.check()?;
                changed += 1;
            }
            Ok(())
        };
        quarantine::guard_sweep(ctx, key, work).map(drop)
    })?;
    Ok(answer::Kind::Sweep(SweepAnswer { next: paging::next_page(&keys, handled, is_cut).into(), changed }))
}

/// Has a closed run deleted after `time` at the latest.
pub fn shorten(ctx: &mut Context<'_, '_>, run: Run, time: i64) -> Decided<()> {
    let due = ctx.now.saturating_add(time);
    if !(1..=due).contains(&run.row.retention_deadline) {
        let retention = due.saturating_sub(run.row.close_time).max(1);
        change_one(ctx, run, retention)?;
    }
    Ok(())
}

fn change_one(ctx: &mut Context<'_, '_>, mut run: Run, retention: i64) -> Decided<()> {
    archive::waiting::forget_deadline(ctx, &run)?;
    if run.row.retention_deadline != 0 {
        deadline(&run).delete(ctx.txn);
    }
    run.row.retention = retention;
    set(ctx, &mut run);
    tables::put_run(ctx.txn, run.key, &run.row);
    Ok(())
}
