//! Removes a deleted namespace's executions from a data shard, page by page.
//!
//! An import can bring the namespace back, with the same ids. A shard that has lost entries may have missed the deletion in
//! between, and then removes only the executions that began before the import.

use crate::op::{DropNamespace, SweepAnswer, answer};
use crate::quarantine::{SubjectKind, Swept};
use crate::reject::Decided;
use crate::state::NamespaceHere;
use crate::tables::{DeadlineKey, List, RunKey, VisibleKey};
use crate::time::nanos_of_timestamp;
use crate::workflow::{Run, delete};
use crate::{Context, Rule, archive, batch, nexus, paging, quarantine, schedule, standalone, tables, visibility};

/// Maximum number of executions that one op deletes, since each may have a long history.
const PAGE_MAX: u32 = 64;
/// Schedules and batch operations come first, as they create work for workflows.
const LISTS: [List; 5] = [List::Schedules, List::Batches, List::Activities, List::Operations, List::Workflows];

/// Deletes one page of a deleted namespace's schedules, batch operations, standalone activities and workflows, and
/// prevents new executions. If cron or a retry starts a run between two pages, a later page deletes that run.
pub fn drop(ctx: &mut Context<'_, '_>, op: &DropNamespace) -> Decided<answer::Kind> {
    let here = tables::namespace_here(ctx.txn, &op.namespace_id)?;
    if op.import_epoch < here.import_epoch {
        return Ok(answer::Kind::Sweep(SweepAnswer::default()));
    }
    let import_epoch = if ctx.has(Rule::Migration) { op.import_epoch } else { 0 };
    if !here.dropped || import_epoch > here.import_epoch {
        tables::put_namespace_here(
            ctx.txn,
            &op.namespace_id,
            &NamespaceHere { dropped: true, import_epoch, archives: false, ..here },
        );
    }
    // The messages of terminated runs would wait at the copies of a later import, and reach them when they wake.
    ctx.dropped_namespace = ctx.has(Rule::SweepsRepeated).then(|| op.namespace_id.clone());
    let (keys, is_cut) = next_keys(ctx, &op.namespace_id, &[], op.max)?;
    let removed = paging::each_item(ctx, &keys, remove_listed)?;
    ctx.dropped_namespace = None;
    let mut next = paging::next_page(&keys, removed, is_cut);
    if next.is_empty()
        && (quarantine::remove_ids_with_namespace(ctx, &op.namespace_id)?
            || here.archival_version != 0 && archive::remove::with_namespace(ctx, &op.namespace_id)?)
    {
        // Every page scans from the start of the lists, so any non-empty cursor will do to ask for another page.
        next = vec![0];
    }
    Ok(answer::Kind::Sweep(SweepAnswer { next: next.into(), changed: removed as u32 }))
}

/// Deletes the executions that began before `time`, among one page from the cursor `from` on. Their parents and children are
/// notified, as if a client had deleted them.
pub(crate) fn drop_older(
    ctx: &mut Context<'_, '_>,
    namespace_id: &str,
    time: i64,
    from: &[u8],
) -> Decided<SweepAnswer> {
    let (keys, is_cut) = next_keys(ctx, namespace_id, from, PAGE_MAX)?;
    let handled = paging::each_item(ctx, &keys, |ctx, key| match began_before(ctx, key, time)? {
        true => remove_listed(ctx, key),
        false => Ok(()),
    })?;
    Ok(SweepAnswer { next: paging::next_page(&keys, handled, is_cut).into(), changed: handled as u32 })
}

/// Returns whether the first page has an execution that began before `time`.
pub(crate) fn has_older(ctx: &Context<'_, '_>, namespace_id: &str, time: i64) -> Decided<bool> {
    for key in next_keys(ctx, namespace_id, &[], PAGE_MAX)?.0 {
        if began_before(ctx, &key, time)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn began_before(ctx: &Context<'_, '_>, key: &VisibleKey, time: i64) -> Decided<bool> {
    if key.time < time || !key.closed {
        return Ok(key.time < time);
    }
    let start_time = key.get(ctx.txn)?.and_then(|row| row.info?.start_time);
    Ok(start_time.is_some_and(|start| nanos_of_timestamp(&start) < time))
}

fn next_keys(ctx: &Context<'_, '_>, namespace_id: &str, from: &[u8], max: u32) -> Decided<(Vec<VisibleKey>, bool)> {
    let max = ctx.items_max(max.clamp(1, PAGE_MAX) as usize);
    let mut keys = Vec::new();
    for (list, after) in paging::lists_from(&LISTS, namespace_id, from) {
        if paging::list_keys(ctx, &list, after, max, &mut keys)? {
            return Ok((keys, true));
        }
    }
    Ok((keys, false))
}

/// If deleting an execution keeps failing, the sweep skips it and removes only its visibility row.
fn remove_listed(ctx: &mut Context<'_, '_>, key: &VisibleKey) -> Decided<()> {
    match quarantine::remove_with_namespace(ctx, key, |ctx| remove(ctx, *key))? {
        Swept::Yes => {}
        Swept::LeftOut => visibility::set(ctx, Some(*key), None)?,
        Swept::Unreadable => key.delete(ctx.txn),
    }
    Ok(())
}

fn remove(ctx: &mut Context<'_, '_>, key: VisibleKey) -> Decided<()> {
    let kind = match List::of(&key.list) {
        List::Schedules => SubjectKind::Schedule,
        List::Batches => SubjectKind::Batch,
        List::Activities => SubjectKind::Activity,
        List::Operations => SubjectKind::Operation,
        List::Workflows => SubjectKind::Workflow,
    };
    if !remove_subject(ctx, kind, key.run)? {
        visibility::set(ctx, Some(key), None)?;
    }
    Ok(())
}

/// Deletes an execution that [`drop()`] skipped because deleting it kept failing. Its visibility row is already gone.
pub fn remove_left_out(ctx: &mut Context<'_, '_>, key: &DeadlineKey) -> Decided<()> {
    remove_subject(ctx, SubjectKind::try_from(key.entity as i32).unwrap_or_default(), key.run).map(|_| ())
}

/// Deletes a schedule, batch operation, standalone activity or workflow run. Returns `false` if the workflow run does
/// not exist.
fn remove_subject(ctx: &mut Context<'_, '_>, kind: SubjectKind, key: RunKey) -> Decided<bool> {
    match kind {
        SubjectKind::Schedule => schedule::remove(ctx, key)?,
        SubjectKind::Batch => batch::remove(ctx, key)?,
        SubjectKind::Activity => standalone::remove(ctx, key)?,
        SubjectKind::Operation => nexus::standalone::removal::remove(ctx, key)?,
        SubjectKind::Workflow => match tables::run(ctx.txn, key)? {
            Some(row) => delete::delete(ctx, Run::new(key, row))?,
            None => return Ok(false),
        },
    }
    Ok(true)
}
