//! Splits a data shard: the parent retires, and each child starts from a copy of its last rows
//! (docs/internals/adr/0017-capacity.md).
//!
//! A shard's slots never change, and its number is used once. A child's first rows are a pure function of its parent's last
//! rows, so a replica, a standby and a restore can each compute them, at any later time.

pub mod layout;

use std::ops::RangeInclusive;

use crate::op::{Done, answer};
use crate::reject::{Decided, Reject};
use crate::state::{SlotRange, Split};
use crate::tables::{self, Access, ShardRow, Table};
use crate::{Context, Effect, Fault, Kv, Txn};

/// The log index that stands for a child's first rows. Its own entries follow.
pub const FIRST_INDEX: u64 = 1;

/// Freezes the shard's rows for good.
pub(crate) fn retire(ctx: &mut Context<'_, '_>, op: &Split) -> Decided<answer::Kind> {
    let own = ctx.shard.access.slots.map(|(first, last)| SlotRange {
        first_slot: first.into(),
        last_slot: last.into(),
        shard: op.parent,
    });
    if !own.is_some_and(|own| layout::divides(op, own)) {
        return Err(Reject::failed_precondition("the children do not divide the shard's slots").into());
    }
    if tables::quarantine_totals(ctx.txn)?.quarantined > 0 {
        return Err(Reject::failed_precondition("something in the shard is quarantined").into());
    }
    let mut lineage = tables::lineage(ctx.txn)?;
    lineage.push(Split { time: ctx.now, last_message: tables::last_outbox_id(ctx.txn)?, ..op.clone() });
    tables::put_lineage(ctx.txn, lineage);
    ctx.shard.access.is_retired = true;
    ctx.txn.effect(Effect::ClusterChanged);
    Ok(answer::Kind::Done(Done {}))
}

/// Returns the split for which a shard has retired, if it has.
pub fn retirement(kv: &dyn Kv) -> Result<Option<Split>, Fault> {
    match tables::shard_row(kv)?.access.is_retired {
        true => Ok(tables::lineage(kv)?.pop()),
        false => Ok(None),
    }
}

/// Turns a retired shard's rows into those of a child. Returns the child's slots; the caller removes the rows of others.
pub fn inherit(txn: &mut Txn<'_>, child: u32) -> Result<RangeInclusive<u16>, Fault> {
    let children = retirement(txn)?.unwrap_or_default().children;
    let own = children.iter().find(|range| range.shard == child);
    let own = own.ok_or_else(|| Fault::corrupt("parent shard", "it has not retired for this child"))?;
    let (first, last) = (own.first_slot as u16, own.last_slot as u16);
    let of_child = |row: ShardRow| ShardRow {
        access: Access { slots: Some((first, last)), is_retired: false, ..row.access },
        ..row
    };
    let row = of_child(tables::shard_row(txn)?);
    tables::put_shard_row(txn, row);
    if let Some(mut standby) = tables::standby(txn)? {
        standby.next = FIRST_INDEX + 1;
        standby.shard_row = of_child(ShardRow::decode(&standby.shard_row)?).encode().into();
        tables::put_standby(txn, &standby);
    }
    if children.first() != Some(own) {
        tables::clear(txn, Table::RunningTasks)?;
    }
    tables::uncount_foreign_holders(txn, &(first..=last))?;
    crate::visibility::counts::start_over(txn)?;
    // Refusals name entries of the parent's log.
    tables::clear(txn, Table::RefusedEntry)?;
    let mut totals = tables::quarantine_totals(txn)?;
    (totals.refused_entries, totals.last_refused) = (0, 0);
    tables::put_quarantine_totals(txn, &totals);
    Ok(first..=last)
}

/// Returns whether a row belongs to another shard than the one with these slots.
pub fn is_foreign(slots: &RangeInclusive<u16>, key: &[u8]) -> bool {
    tables::slot_of_key(key).is_some_and(|slot| !slots.contains(&slot))
}

/// Returns the shard in whose name a message of this shard's outbox is delivered.
///
/// Every child inherits the whole outbox, and delivers it before its own messages, which keeps their order. All name the
/// parent as the sender, so the target applies each message once.
pub fn sender_of(lineage: &[Split], shard: u32, message: u64) -> u32 {
    lineage.iter().find(|split| message <= split.last_message).map_or(shard, |split| split.parent)
}
