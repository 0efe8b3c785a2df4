//! Applies the primary's log entries exactly as the primary did: with its time, format, seeds and limits.

use proto::Message;

use super::{Replay, Standby, refuse};
use crate::apply::{Source, apply_from};
use crate::budget::{Budget, Cost};
use crate::op::Proposal;
use crate::reject::Decided;
use crate::tables::{self, ShardRow};
use crate::{Context, Effect, op_metadata, shard_row_for};

/// Applies entries until they have cost as much as one entry may, and returns the row after them. Entries that the shard
/// has already are skipped.
pub(super) fn replay(ctx: &mut Context<'_, '_>, op: &Replay, mut row: Standby) -> Decided<Standby> {
    let Some(known) = row.next.checked_sub(op.first) else {
        return refuse(&format!("the shard lacks entry {} of the primary", row.next));
    };
    let entries = op.entries.iter().skip(usize::try_from(known).unwrap_or(usize::MAX));
    let most = std::mem::take(&mut ctx.txn.budget).size();
    let (mut spent, mut effects, begin) = (Cost::default(), Vec::new(), row.next);
    tables::put_shard_row(ctx.txn, ShardRow::decode(&row.shard_row)?);
    for entry in entries {
        // Every replica of the primary has rejected an entry that cannot be decoded.
        let proposal = Proposal::decode(entry.clone()).unwrap_or_default();
        if proposal.format > ctx.format.number() || proposal.promise.is_some() {
            // Applied entries cannot be rolled back.
            match row.next == begin {
                true => return refuse(&format!("entry {begin} of the primary needs a newer data format")),
                false => break,
            }
        }
        spent = spent.plus(Cost { steps: 1, bytes: entry.len() as u64 });
        match proposal.op.as_ref().and_then(|op| op.kind.as_ref()) {
            None => {}
            // The standby has its own members. Only the time and the format of such an entry matter to later ones.
            Some(kind) if op_metadata::is_about_members(kind) => {
                let after = shard_row_for(&proposal, tables::shard_row(ctx.txn)?)?;
                tables::put_shard_row(ctx.txn, after);
            }
            Some(_) => {
                let outcome = apply_from(ctx.txn, &proposal, Source::Primary)?;
                spent = spent.plus(outcome.spent);
                effects.extend(outcome.effects.into_iter().filter(concerns_readers));
            }
        }
        row.next = row.next.saturating_add(1);
        if spent.exceeds(most) {
            break;
        }
    }
    let after = tables::shard_row(ctx.txn)?;
    if after.access.is_retired {
        ctx.shard.access.is_retired = true;
        effects.push(Effect::ClusterChanged);
    }
    (row.shard_row, ctx.now) = (after.encode().into(), ctx.now.max(after.time));
    ctx.txn.suspect.clear();
    ctx.txn.budget = Budget::default();
    ctx.txn.budget.spend(spent);
    effects.into_iter().for_each(|effect| ctx.txn.effect(effect));
    Ok(row)
}

/// A standby does no work, and its leaders find all of it in the tables after the promotion.
fn concerns_readers(effect: &Effect) -> bool {
    matches!(
        effect,
        Effect::RunChanged { .. }
            | Effect::NamespaceChanged { .. }
            | Effect::QueueConfigChanged { .. }
            | Effect::SettingsChanged
    )
}
