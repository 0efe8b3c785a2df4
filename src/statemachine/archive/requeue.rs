//! Makes the runs of a lost file wait for the archive again. Each keeps its stub until the new upload replaces it.

use super::{File, Requeue, Waiting, file_of, stub_key, waiting};
use crate::op::{SweepAnswer, answer};
use crate::reject::Decided;
use crate::tables::{self, List, RunKey, VisibleKey};
use crate::workflow::Run;
use crate::{Context, Reject, paging, quarantine};

const PAGE_RUNS_MAX: usize = 1024;

/// The answer has the number of the page's runs that now wait. Stubs are in no useful order, so the runs are found in the
/// list of closed workflows, by the file's close times.
pub(super) fn page(ctx: &mut Context<'_, '_>, namespace_id: &str, op: &Requeue) -> Decided<answer::Kind> {
    let file = op.file.as_ref().ok_or_else(|| Reject::invalid_argument("no file is named"))?;
    let (list, time) = (List::Workflows.id(namespace_id), file.last_close_time.saturating_add(1));
    let newest = VisibleKey { list, closed: true, time, run: RunKey::NONE }.encode();
    let (mut keys, max) = (Vec::new(), ctx.items_max(PAGE_RUNS_MAX));
    let has_more = paging::list_keys(ctx, &list, Some(newest.as_slice().max(&op.from)), max, &mut keys)?;
    let is_in_period = |key: &VisibleKey| key.time >= file.first_close_time;
    let is_cut = has_more && keys.last().is_some_and(is_in_period);
    keys.retain(is_in_period);
    let mut changed = 0;
    let handled = paging::each_item(ctx, &keys, |ctx, key| {
        let work = |ctx: &mut Context<'_, '_>| {
            changed += u32::from(one(ctx, key.run, file)?);
            Ok(())
        };
        quarantine::guard_sweep(ctx, key, work).map(drop)
    })?;
    Ok(answer::Kind::Sweep(SweepAnswer { next: paging::next_page(&keys, handled, is_cut).into(), changed }))
}

/// Returns whether the run was in the file. An erased run has no stub, so it stays erased.
fn one(ctx: &mut Context<'_, '_>, key: RunKey, file: &File) -> Decided<bool> {
    let Some(run) = tables::run(ctx.txn, key)?.filter(|row| row.is_for_archive).map(|row| Run::new(key, row)) else {
        return Ok(false);
    };
    let is_lost = stub_key(&run).get(ctx.txn)?.is_some_and(|stub| !stub.is_deleted && Some(file_of(&stub)) == file.id);
    if is_lost && waiting::key(&run).get(ctx.txn)?.is_none() {
        waiting::key(&run).put(ctx.txn, &Waiting::default());
    }
    ctx.txn.budget.check()?;
    Ok(is_lost)
}
