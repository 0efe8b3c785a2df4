//! Wakes a namespace's imported schedules, activities and runs, page by page: arms their deadlines, queues their tasks,
//! and repeats the messages that may have been under way at the source.
//!
//! From the first page on, messages from runs that are awake may change runs that are still dormant. So waking works on
//! whatever state a run has, and doing it twice is harmless.

use proto::everstep::migration::v1::Wake;
use proto::temporal::api::enums::v1::TimeoutType;

use super::activities;
use crate::op::{SweepAnswer, answer};
use crate::quarantine::{self, Swept};
use crate::reject::Decided;
use crate::state::NamespaceHere;
use crate::tables::{self, DeadlineKey, DeadlineKind, List, Table, VisibleKey};
use crate::workflow::{Run, cleanup, close, start, task};
use crate::{Context, checked, nexus, paging, schedule, standalone, timer};

/// Maximum number of runs that one op wakes.
const PAGE_MAX: u32 = 1024;

pub(super) fn page(ctx: &mut Context<'_, '_>, op: checked::Migration<'_>, page: &Wake) -> Decided<answer::Kind> {
    let answer = |next: Vec<u8>, changed| Ok(answer::Kind::Sweep(SweepAnswer { next: next.into(), changed }));
    let is_first = super::is_first(ctx, op)?;
    if is_first {
        let swept = crate::namespace::drop_older(ctx, &op.namespace.id, op.epoch, &page.from)?;
        if !swept.next.is_empty() {
            return Ok(answer::Kind::Sweep(swept));
        }
    }
    let Some(here) = super::enter(ctx, op)? else { return answer(Vec::new(), 0) };
    if !here.import_finished {
        // A child that the import lacks has run at the source, and must not be created again.
        let here = NamespaceHere { import_finished: true, latest_deleted_child: ctx.now, ..here };
        tables::put_namespace_here(ctx.txn, &op.namespace.id, &here);
    }
    if page.max == 0 || is_first {
        return answer(Vec::new(), 0);
    }
    let (keys, is_cut) = next_keys(ctx, &op.namespace.id, page)?;
    let mut finished = 0;
    let mut is_unfinished = false;
    paging::each_item(ctx, &keys, |ctx, key| {
        let mut is_done = true;
        let work = |ctx: &mut Context<'_, '_>| wake(ctx, key).map(|done| is_done = done);
        if !is_unfinished {
            let swept = quarantine::guard_sweep(ctx, key, work)?;
            ctx.txn.budget.check()?;
            is_unfinished = !is_done && swept == Swept::Yes;
            finished += usize::from(!is_unfinished);
        }
        Ok(())
    })?;
    let next = match keys.get(finished.wrapping_sub(1)) {
        _ if finished == keys.len() && !is_cut => Vec::new(),
        Some(last) => last.encode(),
        // A cursor that is no key stands for the beginning.
        None if page.from.is_empty() => vec![0],
        None => page.from.to_vec(),
    };
    answer(next, finished as u32)
}

/// Returns the next schedules, standalone activities and runs that are open or have closed lately, and whether there may be
/// more.
fn next_keys(ctx: &Context<'_, '_>, namespace_id: &str, page: &Wake) -> Decided<(Vec<VisibleKey>, bool)> {
    let max = ctx.items_max(page.max.min(PAGE_MAX) as usize);
    let mut keys = Vec::new();
    for (list, after) in
        paging::lists_from(&[List::Schedules, List::Activities, List::Workflows], namespace_id, &page.from)
    {
        let is_cut = paging::list_keys(ctx, &list, after, max, &mut keys)?;
        // Closed runs follow the open ones, newest first.
        let listed = keys.len();
        keys.retain(|key| !key.closed || key.time >= page.closed_since);
        if is_cut && keys.len() == listed {
            return Ok((keys, true));
        }
    }
    Ok((keys, false))
}

/// Returns false if the budget has run low before the run was awake.
fn wake(ctx: &mut Context<'_, '_>, key: &VisibleKey) -> Decided<bool> {
    match List::of(&key.list) {
        List::Schedules => return schedule::import::wake(ctx, key.run).map(|()| true),
        List::Activities => return standalone::import::wake(ctx, key.run).map(|()| true),
        List::Workflows | List::Batches | List::Operations => {}
    }
    let Some(mut run) = tables::run(ctx.txn, key.run)?.map(|row| Run::new(key.run, row)).filter(Run::is_dormant) else {
        return Ok(true);
    };
    let mut imported = run.row.imported.clone().unwrap_or_default();
    let from = if run.is_open() { arm_entities(ctx, &mut run, &imported.wake_from)? } else { None };
    (imported.dormant, imported.wake_from) = (from.is_some(), from.unwrap_or_default().into());
    // A copy without its state may have a task that has no events.
    let (is_awake, needs_task) = (!imported.dormant, imported.has_workflow_task || imported.digest == 0);
    run.row.imported = Some(imported);
    if is_awake && run.is_open() {
        return go_on(ctx, run, needs_task).map(|()| true);
    }
    // The children of a run that was reset belong to the new run.
    if is_awake && run.row.reset_run_id.is_empty() {
        cleanup::end_children(ctx, &run)?;
    }
    tables::put_run(ctx.txn, run.key, &run.row);
    Ok(is_awake)
}

/// Arms activities and timers, from the row `from` on. Returns the row to continue from if the budget runs low.
fn arm_entities(ctx: &mut Context<'_, '_>, run: &mut Run, from: &[u8]) -> Decided<Option<Vec<u8>>> {
    if from.is_empty() && run.row.run_deadline == 0 {
        start::arm_run_timeout(ctx, run);
    }
    let [of_activities, of_timers] = [Table::Activity, Table::Timer].map(|table| run.key.in_table(table).done());
    if run.row.pending_activities > 0 && !from.starts_with(&of_timers) {
        let arm = |ctx: &mut Context<'_, '_>, _, row: Vec<u8>| {
            activities::wake(ctx, run, tables::decode("activity row", &row)?)
        };
        if let Some(next) = paging::each_row(ctx, &of_activities, from, arm)? {
            return Ok(Some(next));
        }
    }
    if run.row.pending_timers == 0 {
        return Ok(None);
    }
    paging::each_row(ctx, &of_timers, from, |ctx, _, row| {
        timer::arm(ctx, run, &tables::decode("timer row", &row)?);
        Ok(())
    })
}

/// Gives an open run its workflow task, and has it ask for the results of its children and messages.
fn go_on(ctx: &mut Context<'_, '_>, mut run: Run, needs_task: bool) -> Decided<()> {
    nexus::reset::arm_all(ctx, &run)?;
    let latest = tables::current(ctx.txn, &run.row.namespace_id, &run.row.workflow_id)?;
    match latest.filter(|latest| latest.run_id != run.row.run_id) {
        Some(other) if other.close_time == 0 => {
            close::terminate_by_server(ctx, &mut run, "another open run has this workflow id")?;
            close::end_chain(ctx, &mut run)?;
            run.current_changed = false;
            return run.finish(ctx);
        }
        _ => run.current_changed = true,
    }
    // A task without a deadline was started at the source.
    let was_started = run.task_started() && run.row.task.as_ref().is_some_and(|task| task.deadline == 0);
    if was_started {
        task::time_out(ctx, &mut run, TimeoutType::StartToClose)?;
    }
    if run.row.first_task_deadline != 0 {
        task::first_task_deadline(&run).put(ctx.txn, "");
    } else if was_started || needs_task {
        task::schedule(ctx, &mut run, 0)?;
    }
    let row = &run.row;
    if row.first_task_withheld || row.pending_children + row.pending_signals + row.pending_cancels > 0 {
        DeadlineKey::new(ctx.now, DeadlineKind::ResyncRun, run.key).put(ctx.txn, "");
    }
    run.finish(ctx)
}
