//! Removes standalone operations: after their retention, on request, or with their namespace.

use proto::everstep::nexus::v1::Execution as Row;

use super::{Execution, list_entry};
use crate::reject::Decided;
use crate::tables::{self, DeadlineKey, DeadlineKind, RunKey};
use crate::time::SECOND;
use crate::{Context, retention};

/// How long a deleted execution's ids are kept to recognise retries. No node retries a request for this long.
const CALLS_KEPT: i64 = 120 * SECOND;

fn deadline(execution: &Execution) -> DeadlineKey {
    DeadlineKey::new(execution.row.removal_due, DeadlineKind::StandaloneOperation, execution.key)
}

fn end_of_retention(ctx: &Context<'_, '_>, row: &Row) -> Decided<Option<i64>> {
    Ok(retention::end(ctx, &row.namespace_id, row.retention, row.close_time)?.filter(|_| !row.deleted))
}

pub(super) fn arm(ctx: &mut Context<'_, '_>, execution: &mut Execution) -> Decided<()> {
    if let Some(due) = end_of_retention(ctx, &execution.row)? {
        execution.row.removal_due = due;
        deadline(execution).put(ctx.txn, "");
    }
    Ok(())
}

/// Removes a closed execution, unless its retention has become longer.
pub(super) fn expire(ctx: &mut Context<'_, '_>, mut execution: Execution, due: i64) -> Decided<()> {
    if execution.row.removal_due != due {
        return Ok(());
    }
    if end_of_retention(ctx, &execution.row)?.is_none_or(|end| end <= ctx.now) {
        return remove(ctx, execution.key);
    }
    arm(ctx, &mut execution)?;
    tables::put_operation_execution(ctx.txn, execution.key, &execution.row);
    Ok(())
}

/// Deletes an execution, open or closed. Its ids stay for a while.
pub(super) fn delete(ctx: &mut Context<'_, '_>, mut execution: Execution) -> Decided<()> {
    clear(ctx, &mut execution)?;
    let Row { namespace_id, operation_id, run_id, writes, .. } = execution.row;
    let removal_due = ctx.now.saturating_add(CALLS_KEPT);
    execution.row =
        Row { namespace_id, operation_id, run_id, writes, removal_due, deleted: true, ..Default::default() };
    deadline(&execution).put(ctx.txn, "");
    execution.store(ctx);
    Ok(())
}

fn clear(ctx: &mut Context<'_, '_>, execution: &mut Execution) -> Decided<()> {
    if execution.row.removal_due != 0 {
        deadline(execution).delete(ctx.txn);
    }
    if !execution.row.deleted {
        execution.disarm(ctx);
        tables::delete_operation_request(ctx.txn, execution.key);
        list_entry::remove(ctx, execution)?;
    }
    Ok(())
}

/// Deletes all rows of an execution.
pub fn remove(ctx: &mut Context<'_, '_>, key: RunKey) -> Decided<()> {
    let Some(mut execution) = Execution::stored(ctx.txn, key)? else { return Ok(()) };
    clear(ctx, &mut execution)?;
    tables::delete_operation_execution(ctx.txn, key);
    let Row { namespace_id, operation_id, run_id, .. } = &execution.row;
    if tables::latest_operation(ctx.txn, namespace_id, operation_id)?.is_some_and(|latest| latest.run_id == *run_id) {
        tables::delete_latest_operation(ctx.txn, namespace_id, operation_id);
    }
    execution.announce(ctx);
    Ok(())
}
