//! Runs on the child's shard: replies to a parent that was reset. The parent's new run knows that the child has started
//! and asks whether it has closed, because the child may have reported its close while the parent had no open run.

use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;

use super::end;
use crate::op::{AskChild, ChildRef, ReportChildClose, Sender, op::Kind};
use crate::reject::Decided;
use crate::workflow::{Run, run};
use crate::{Context, Rule, outbox, tables};

/// Maximum number of runs with the child's workflow id that are searched for the child's chain, newest first.
const RUNS_MAX: usize = 100;

/// Reports a closed child's result again. A running child needs no reply, because it reports when it closes.
pub fn decide(ctx: &mut Context<'_, '_>, message: &AskChild) -> Decided<()> {
    let child = message.child.clone().unwrap_or_default();
    let parent = message.parent.clone().unwrap_or_default();
    match last_of_chain(ctx, &child)? {
        Some(last) => report_if_closed(ctx, &last, parent),
        None if ctx.has(Rule::ResetFollowsChildren) => report_gone(ctx, &parent, child),
        None => Ok(()),
    }
}

/// Reports a child that no longer exists as terminated.
pub(super) fn report_gone(ctx: &mut Context<'_, '_>, parent: &Sender, child: ChildRef) -> Decided<()> {
    let (child, status) = (Some(child), Status::Terminated as i32);
    let report = ReportChildClose { parent: Some(parent.clone()), child, status, ..Default::default() };
    outbox::send(ctx, &parent.namespace_id, &parent.workflow_id, Kind::ReportChildClose(report))?;
    Ok(())
}

/// Reports a child's result to its parent again if `last`, the last run of the child's chain, has closed without a
/// successor.
pub(super) fn report_if_closed(ctx: &mut Context<'_, '_>, last: &Run, parent: Sender) -> Decided<()> {
    let has_successor = !last.row.successor_run_id.is_empty() || !last.row.reset_run_id.is_empty();
    if last.is_open() || has_successor {
        return Ok(());
    }
    let closing = tables::event(ctx.txn, last.key, last.row.next_event_id - 1)?.attributes;
    end::report(ctx, last, parent, closing.as_ref())
}

/// Returns the last run of a child's chain.
pub(super) fn last_of_chain(ctx: &Context<'_, '_>, child: &ChildRef) -> Decided<Option<Run>> {
    let mut run_id = String::new();
    for _ in 0..RUNS_MAX {
        let Some(run) = run::find(ctx.txn, &child.namespace_id, &child.workflow_id, &run_id)? else { break };
        if run.row.first_run_id == child.first_run_id {
            return Ok(Some(run));
        }
        run_id = run.row.replaced_run_id;
        if run_id.is_empty() {
            break;
        }
    }
    Ok(None)
}
