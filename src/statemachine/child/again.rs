//! Runs on the child's shard: handles a `StartChild` message that the parent has resent, because the parent was reset
//! or one of the two shards has lost log entries.
//!
//! The child must not run twice, and the parent must not wait forever. If the child exists, its start or close is
//! reported again. If this shard has lost a child that the parent has recorded as started, the child is created again
//! with the same run id. If the child may have run and been deleted instead, it is reported as terminated.

use super::{ask, end, start};
use crate::op::{ChildRef, ScheduleFirstTask, Sender, StartChild};
use crate::reject::Decided;
use crate::state::NamespaceHere;
use crate::workflow::{Run, run};
use crate::{Context, Rule, tables};

/// Handles a resent `StartChild` and returns `true`, or returns `false` if the caller must treat the message as a first
/// start. The run ids in `child` are still empty.
pub(super) fn handle(
    ctx: &mut Context<'_, '_>,
    message: &StartChild,
    parent: &Sender,
    (child, request_id): (&ChildRef, &str),
) -> Decided<bool> {
    if !message.run_id.is_empty() {
        let child = ChildRef { run_id: message.run_id.clone(), first_run_id: message.run_id.clone(), ..child.clone() };
        answer_about_started(ctx, message, parent, (child, request_id))?;
        return Ok(true);
    }
    let is_this_child =
        |run: &Run| run.row.create_request_id == request_id || end::parent_of(run).as_ref() == Some(parent);
    let Some(last) = run::find(ctx.txn, &child.namespace_id, &child.workflow_id, "")?.filter(is_this_child) else {
        return Ok(false);
    };
    let was_ended_as_orphan = end::was_ended_as_orphan(ctx, &last)?;
    let run_id = if was_ended_as_orphan { ctx.new_id() } else { last.row.first_run_id.clone() };
    if was_ended_as_orphan && start::is_namespace_deleted(ctx, child)? {
        return Ok(false);
    }
    let child = ChildRef { first_run_id: run_id.clone(), run_id: run_id.clone(), ..child.clone() };
    start::report(ctx, parent, child, 0)?;
    match was_ended_as_orphan {
        true => start::create_run(ctx, message, parent, request_id.into(), &run_id)?,
        false => ask::report_if_closed(ctx, &last, parent.clone())?,
    }
    Ok(true)
}

/// Replies to a parent that has already recorded the child's start. If this shard has lost the child, the child starts
/// over with the run id that the parent knows.
fn answer_about_started(
    ctx: &mut Context<'_, '_>,
    message: &StartChild,
    parent: &Sender,
    (child, request_id): (ChildRef, &str),
) -> Decided<()> {
    if let Some(last) = ask::last_of_chain(ctx, &child)? {
        ask::report_if_closed(ctx, &last, parent.clone())?;
    } else if is_lost(ctx, message, &child)? && is_free(ctx, &child)? {
        start::create_run(ctx, message, parent, request_id.into(), &child.run_id)?;
    } else {
        return ask::report_gone(ctx, parent, child);
    }
    start::schedule_first_task(ctx, &ScheduleFirstTask { child: Some(child) })
}

/// Returns whether a child that has no rows was certainly lost, and not deleted on request or by retention. A deleted
/// child has already run, and must not run again.
fn is_lost(ctx: &Context<'_, '_>, message: &StartChild, child: &ChildRef) -> Decided<bool> {
    let created = tables::id_time(&child.run_id);
    let retention = message.namespace.as_ref().map_or(0, |namespace| namespace.retention);
    let may_have_expired = retention > 0 && ctx.now.saturating_sub(created) >= retention;
    Ok(!may_have_expired && created > tables::namespace_here(ctx.txn, &child.namespace_id)?.latest_deleted_child)
}

/// When a child run is deleted, raises the namespace's `latest_deleted_child` watermark to the child's creation time.
/// The watermark distinguishes children that may have been deleted from children that the shard has lost.
pub fn note_deleted(ctx: &mut Context<'_, '_>, run: &Run) -> Decided<()> {
    if run.row.parent.is_none() || !ctx.has(Rule::Resync) {
        return Ok(());
    }
    let (here, created) =
        (tables::namespace_here(ctx.txn, &run.row.namespace_id)?, tables::id_time(&run.row.first_run_id));
    if created > here.latest_deleted_child {
        tables::put_namespace_here(
            ctx.txn,
            &run.row.namespace_id,
            &NamespaceHere { latest_deleted_child: created, ..here },
        );
    }
    Ok(())
}

/// Returns whether a run with the child's ids can be created.
fn is_free(ctx: &Context<'_, '_>, child: &ChildRef) -> Decided<bool> {
    let find = |run_id| run::find(ctx.txn, &child.namespace_id, &child.workflow_id, run_id);
    let is_being_deleted = match tables::RunKey::new(&child.namespace_id, &child.workflow_id, &child.run_id) {
        Some(key) => tables::cleanup(ctx.txn, key)?.is_some(),
        None => true,
    };
    let is_in_use = find(&child.run_id)?.is_some() || find("")?.is_some_and(|latest| latest.is_open());
    Ok(!is_in_use && !is_being_deleted && !start::is_namespace_deleted(ctx, child)?)
}
