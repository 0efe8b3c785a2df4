//! A standby cluster: an ordinary cluster whose log entries carry those of another cluster, its *primary*
//! (docs/internals/adr/0015-standby.md).
//!
//! ```text
//!   Begin ─► Advance{aim} ─► Replay on each shard ─► Advance{reached} ─► Cut ─► End on each shard
//!                 ▲──────────────────────────────────────────┘
//! ```
//!
//! The shards fit together when all have the primary's entries up to the same moment. That moment is recorded as `aim`
//! before any shard replays towards it, so the system shard always knows whether they may differ.

mod replay;
#[cfg(test)]
mod tests;

pub use proto::everstep::standby::v1::{
    Advance, Begin, Cut, End, Fenced, Op, Primary, Replay, Stage, Standby, op::Kind,
};

use crate::op::{Done, answer};
use crate::reject::Decided;
use crate::tables::{self, Access, ShardRow};
use crate::{Context, Effect, Reject, Rule, resync};

pub(crate) fn decide(ctx: &mut Context<'_, '_>, op: &Op) -> Decided<answer::Kind> {
    let stored = tables::standby(ctx.txn)?;
    let row = match (&op.kind, stored) {
        (None, _) => return Err(Reject::invalid_argument("the op has no kind").into()),
        (Some(Kind::Begin(op)), _) if !ctx.shard.access.is_standby => Some(begin(ctx, op)),
        (Some(Kind::Begin(_)), row) | (Some(Kind::End(_)), row @ None) => row,
        (Some(Kind::End(op)), Some(row)) => end(ctx, *op, row)?,
        (Some(Kind::Fenced(_)), Some(row)) => Some(Standby { is_fenced: true, ..row }),
        (Some(Kind::Cut(_)), Some(row)) if row.stage() != Stage::Following => Some(row),
        (_, None) => return refuse("the cluster is no standby"),
        (_, Some(row)) if row.stage() != Stage::Following => return refuse("the standby is promoted"),
        (Some(Kind::Replay(op)), Some(row)) => Some(replay::replay(ctx, op, row)?),
        (Some(Kind::Advance(op)), Some(row)) => {
            Some(Standby { aim: row.aim.max(op.aim).max(op.reached), reached: row.reached.max(op.reached), ..row })
        }
        (Some(Kind::Cut(op)), Some(row)) if op.force || row.aim == row.reached => {
            let Cut { is_fenced, may_lack_entries, .. } = *op;
            Some(Standby { stage: Stage::Cut.into(), is_fenced, may_lack_entries, ..row })
        }
        (Some(Kind::Cut(_)), Some(_)) => return refuse("the standby's shards are at different moments"),
    };
    match row {
        Some(row) => tables::put_standby(ctx.txn, &row),
        None => tables::delete_standby(ctx.txn),
    }
    Ok(answer::Kind::Done(Done {}))
}

fn refuse<T>(why: &str) -> Decided<T> {
    Err(Reject::failed_precondition(why).into())
}

fn begin(ctx: &mut Context<'_, '_>, op: &Begin) -> Standby {
    let shard_row = ctx.shard.encode().into();
    ctx.shard.access = Access { is_standby: true, ..Access::default() };
    ctx.txn.effect(Effect::ClusterChanged);
    let primary = op.primary.clone();
    Standby { next: op.next, shard_row, primary, aim: op.moment, reached: op.moment, ..Standby::default() }
}

/// Opens the shard for its own writes. Returns the row that the system shard keeps.
fn end(ctx: &mut Context<'_, '_>, op: End, row: Standby) -> Decided<Option<Standby>> {
    let is_system = row.primary.is_some();
    match row.stage() {
        Stage::Promoted => return Ok(Some(row)),
        Stage::Following if is_system => return refuse("the standby is not cut"),
        Stage::Following | Stage::Cut => {}
    }
    if ctx.has(Rule::PromotionKeepsTime) {
        ctx.now = ctx.now.max(op.moment);
    }
    let primary = ShardRow::decode(&row.shard_row)?;
    ctx.shard.access = Access { slots: primary.access.slots, ..Access::default() };
    ctx.shard.lost_at = if op.may_lack_entries { ctx.now } else { primary.lost_at };
    if op.resync && !is_system {
        resync::begin(ctx);
    }
    ctx.txn.effect(Effect::ClusterChanged);
    Ok(is_system.then(|| Standby { stage: Stage::Promoted.into(), promoted: ctx.now, ..row }))
}
