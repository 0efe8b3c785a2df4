//! When the retention of a closed execution ends.
//!
//! An execution keeps the longest retention that its namespace has had since it closed. So a mistyped retention deletes no history
//! that had closed before, and a correction saves those that closed meanwhile. Only an operator's request shortens the past.

use crate::archive::{LongerRetention, PastRetention};
use crate::reject::Decided;
use crate::state::{Namespace, NamespaceHere};
use crate::time::SECOND;
use crate::{Context, Rule, system, tables};

/// A shard that has lost entries may have missed a longer retention or an archive. The repeated sweeps have this long to tell it.
pub const SPARED_AFTER_LOSS: i64 = 3600 * SECOND;
/// Maximum number of earlier retentions in a namespace's row. Beyond it, some executions are kept for longer than they need be.
const LONGER_MAX: usize = 16;

/// Returns until when an execution is kept whatever its retention, because it closed before the shard lost entries.
pub fn spared_until(ctx: &Context<'_, '_>, close_time: i64) -> Option<i64> {
    let lost_at = ctx.shard.lost_at;
    (ctx.has(Rule::SweepsRepeated) && close_time < lost_at).then(|| lost_at.saturating_add(SPARED_AFTER_LOSS))
}

/// Returns the retention for a close time, as the latest sweep has told it to the shard, or `None` if there has been no sweep.
pub fn at(here: &NamespaceHere, close_time: i64) -> Option<i64> {
    let longer = here.longer_retentions.iter().filter(|longer| close_time <= longer.closed_until);
    (here.retention > 0).then(|| longer.map(|longer| longer.retention).fold(here.retention, i64::max))
}

/// Returns when a closed standalone activity or operation is deleted, or `None` without a retention. What the shard knows of the
/// namespace overrides the execution's `own`.
pub fn end(ctx: &Context<'_, '_>, namespace_id: &str, own: i64, close_time: i64) -> Decided<Option<i64>> {
    let retention = at(&tables::namespace_here(ctx.txn, namespace_id)?, close_time).unwrap_or(own);
    let due = close_time.saturating_add(retention);
    Ok((retention > 0).then(|| spared_until(ctx, close_time).map_or(due, |until| until.max(due))))
}

/// Records that a namespace has had the retention `before` until now. The row keeps it, because the sweep for a longer retention
/// may be replaced by that for a shorter one before it has reached every run.
pub(crate) fn note_change(ctx: &Context<'_, '_>, row: &mut Namespace, before: i64) {
    let retention = system::namespace::retention(row);
    if !ctx.has(Rule::RetentionSparesClosedRuns) || retention == before {
        return;
    }
    let past = row.past_retention.get_or_insert_default();
    past.longer.push(LongerRetention { closed_until: ctx.now, retention: before });
    past.longer.retain(|it| it.retention > retention && it.closed_until.saturating_add(it.retention) > ctx.now);
    if past.longer.len() > LONGER_MAX {
        let oldest = past.longer.remove(0);
        past.longer.first_mut().into_iter().for_each(|next| next.retention = next.retention.max(oldest.retention));
    }
    if retention < before {
        // Runs that close before their shard has heard of the change get the old retention, which the sweep corrects.
        past.shortens_from.get_or_insert(ctx.now);
    }
}

/// Makes the next sweep give the present retention to all closed runs.
pub(crate) fn forget_past(row: &mut Namespace) {
    row.past_retention = Some(PastRetention { longer: Vec::new(), shortens_from: Some(0) });
}

/// Keeps later sweeps from shortening any run's retention. One that is repeated after a loss of entries may have an outdated one.
pub(crate) fn end_shortening(row: &mut Namespace) {
    row.past_retention.iter_mut().for_each(|past| past.shortens_from = None);
}
