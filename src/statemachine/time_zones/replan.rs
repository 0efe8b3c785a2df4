//! Makes a shard's schedules compute their next time again, because the rules of time zones have changed.
//!
//! A schedule sleeps until the time that it has planned, so it would miss an earlier time under the new rules. The scan
//! for schedules works like that of a resync: one page per entry, and a deadline for each schedule. It uses the same
//! kinds of deadlines, with its own entity.

use super::rows;
use crate::reject::Decided;
use crate::tables::{DeadlineKey, DeadlineKind, List, RunKey};
use crate::{Context, resync};

/// The entity of this scan's deadlines.
pub const ENTITY: i64 = 1;

/// Starts the scan. A scan that is in progress starts over.
pub fn begin(ctx: &mut Context<'_, '_>) {
    continue_from(ctx, Vec::new());
}

fn continue_from(ctx: &mut Context<'_, '_>, position: Vec<u8>) {
    rows::put_replan_position(ctx.txn, position);
    DeadlineKey { entity: ENTITY, ..DeadlineKey::new(ctx.now, DeadlineKind::Resync, RunKey::NONE) }.put(ctx.txn, "");
}

/// Scans the next page.
pub fn resume(ctx: &mut Context<'_, '_>) -> Decided<()> {
    let Some(position) = rows::replan_position(ctx.txn)? else { return Ok(()) };
    let kind_of = |list| (list == List::Schedules).then_some(DeadlineKind::ResyncSchedule);
    match resync::wake_page(ctx, position, ENTITY, kind_of)? {
        Some(position) => continue_from(ctx, position),
        None => rows::delete_replan_position(ctx.txn),
    }
    Ok(())
}
