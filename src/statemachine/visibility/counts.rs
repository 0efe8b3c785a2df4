//! Counts the visibility rows by type and status, so that the most common counts read no execution.
//!
//! A shard may have rows that it has not counted: those from before format 5, and all rows after a split. Its leader then proposes ops
//! that count them in the order of their keys. Until the last one, counts use the postings.

use crate::op::SweepAnswer;
use crate::quarantine::{self, Swept};
use crate::reject::Decided;
use crate::state::{CountsMade, Visible};
use crate::tables::{self, VisibleKey};
use crate::{Context, Fault, Txn};

/// Returns the type and the status under which a row counts.
pub fn group_of(row: &Visible) -> (&str, i32) {
    let info = row.info.as_ref();
    (info.and_then(|info| info.r#type.as_ref()).map_or("", |kind| &kind.name), info.map_or(0, |info| info.status))
}

pub fn is_counted(made: &CountsMade, key: &VisibleKey) -> bool {
    made.all || key.encode() <= made.last
}

/// Updates the counts after a row has changed.
pub(super) fn change(
    txn: &mut Txn<'_>,
    old: Option<&(VisibleKey, Visible)>,
    new: Option<&(VisibleKey, Visible)>,
) -> Result<(), Fault> {
    let [old, new] = [old, new].map(|row| row.map(|(key, row)| (key, group_of(row))));
    if old == new {
        return Ok(());
    }
    let made = tables::counts_made(txn)?;
    for (row, change) in [(old, -1), (new, 1)] {
        if let Some((key, group)) = row.filter(|(key, _)| is_counted(&made, key)) {
            tables::add_to_count(txn, &key.list, group, change)?;
        }
    }
    Ok(())
}

/// Makes the child of a split count its rows anew.
pub(crate) fn start_over(txn: &mut Txn<'_>) -> Result<(), Fault> {
    if tables::counts_made(txn)? != CountsMade::default() {
        tables::put_counts_made(txn, &CountsMade::default());
    }
    Ok(())
}

/// Counts the next `max` rows. The answer's `next` is empty once all are counted.
pub(super) fn make(ctx: &mut Context<'_, '_>, max: usize) -> Decided<SweepAnswer> {
    let mut made = tables::counts_made(ctx.txn)?;
    if made.all {
        return Ok(SweepAnswer::default());
    }
    made.is_cleared = made.is_cleared || tables::clear_counts(ctx.txn, max)?;
    let mut counted = 0;
    while made.is_cleared && counted < max && !(counted > 0 && ctx.txn.budget.is_low()) {
        let Some(key) = VisibleKey::first_from(ctx.txn, &[&made.last, [0].as_slice()].concat())? else {
            made = CountsMade { is_cleared: true, all: true, ..Default::default() };
            break;
        };
        let count = |ctx: &mut Context<'_, '_>| match key.get(ctx.txn)? {
            Some(row) => Ok(tables::add_to_count(ctx.txn, &key.list, group_of(&row), 1)?),
            None => Ok(()),
        };
        // An execution that other sweeps leave out is still listed.
        if quarantine::guard_sweep(ctx, &key, count)? == Swept::LeftOut {
            count(ctx)?;
        }
        counted += 1;
        made.last = key.encode().into();
    }
    tables::put_counts_made(ctx.txn, &made);
    Ok(SweepAnswer { next: if made.all { Default::default() } else { vec![1].into() }, changed: counted as u32 })
}
