//! When the retention of a closed execution ends.

use crate::reject::Decided;
use crate::time::SECOND;
use crate::{Context, Rule, tables};

/// A shard that has lost entries may have missed a longer retention or an archive. The repeated sweeps have this long to tell it.
pub const SPARED_AFTER_LOSS: i64 = 3600 * SECOND;

/// Returns until when an execution is kept whatever its retention, because it closed before the shard lost entries.
pub fn spared_until(ctx: &Context<'_, '_>, close_time: i64) -> Option<i64> {
    let lost_at = ctx.shard.lost_at;
    (ctx.has(Rule::SweepsRepeated) && close_time < lost_at).then(|| lost_at.saturating_add(SPARED_AFTER_LOSS))
}

/// Returns when a closed standalone activity or operation is deleted, or `None` without a retention. The latest retention that the
/// shard knows for the namespace overrides the execution's `own`.
pub fn end(ctx: &Context<'_, '_>, namespace_id: &str, own: i64, close_time: i64) -> Decided<Option<i64>> {
    let latest = tables::namespace_here(ctx.txn, namespace_id)?.retention;
    let retention = if latest > 0 { latest } else { own };
    let due = close_time.saturating_add(retention);
    Ok((retention > 0).then(|| spared_until(ctx, close_time).map_or(due, |until| until.max(due))))
}
