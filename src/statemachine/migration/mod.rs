//! Moves namespaces into and out of this cluster ([ADR 14](../../../docs/internals/adr/0014-migration.md)).
//!
//! ```text
//!   system shard   BeginImport ─► COPYING ── FinishImport ─► WAKING ── the sweep ends ─► open ◄─ Seal, Unseal ─► SEALED
//!                                    │  └─ UndoImport ─► deleted  │
//!   data shards            PutRun, PutSchedule, …: dormant      Wake: deadlines, ready tasks, messages
//! ```
//!
//! An imported run has the rows that its history folds to, but is *dormant*: it has no deadline, ready task or outbox
//! message, so nothing happens to it, and the next copy can extend it. Only the retention of closed runs is armed.
//!
//! Imported events come from outside, so each is checked before it is folded (`check`). A bad one is a Reject.

pub(crate) mod activities;
mod callbacks;
pub(crate) mod check;
mod namespace;
mod run;
pub mod standalone;
mod wake;

use proto::everstep::migration::v1::Op;
use proto::everstep::migration::v1::op::Kind;

pub use self::callbacks::waiting_callbacks;
pub use self::check::fill_in;
pub use self::run::{copied, signal_request_ids, update_of};
use crate::limits::Limits;
use crate::op::{Done, Proposal, TimeAndSeed, answer};
use crate::op_metadata::Purpose;
use crate::reject::{Decided, Stop, code};
use crate::state::migration::Stage;
use crate::state::{Namespace, NamespaceHere};
use crate::system::calls::once;
use crate::{Context, Format, MemoryKv, Reject, Rule, Txn, checked, schedule, tables};

/// Parents that closed this shortly before the last pass apply their close policies again, because the source may not have.
pub const MESSAGE_TIME: i64 = 15 * crate::time::SECOND;
/// The claim of every `undo`. That of a `finish` is random.
pub const UNDO_CLAIM: u64 = u64::MAX;

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::Migration<'_>) -> Decided<answer::Kind> {
    let done = |()| answer::Kind::Done(Done {});
    let metadata = op.namespace;
    match op.kind.as_ref().ok_or_else(|| Reject::invalid_argument("unknown step of a migration"))? {
        Kind::BeginImport(begin) => once(ctx, |ctx| namespace::begin(ctx, begin)),
        Kind::RecordCopy(record) => namespace::record_copy(ctx, op, record),
        Kind::FinishImport(finish) => namespace::finish(ctx, op, finish),
        Kind::UndoImport(_) => once(ctx, |ctx| namespace::undo(ctx, op)),
        Kind::Seal(seal) => once(ctx, |ctx| namespace::seal(ctx, op, seal)),
        Kind::Unseal(unseal) => once(ctx, |ctx| namespace::unseal(ctx, op, unseal)),
        Kind::Claim(claim) => once(ctx, |ctx| namespace::claim(ctx, op, claim)),
        Kind::PutRun(put) => admit_copy(ctx, op).and_then(|()| run::put(ctx, metadata, put)).map(done),
        Kind::RemoveRun(remove) => admit_copy(ctx, op).and_then(|()| run::remove(ctx, metadata, remove)).map(done),
        Kind::PutSchedule(put) => {
            admit_copy(ctx, op).and_then(|()| schedule::import::put(ctx, metadata, put)).map(done)
        }
        Kind::RemoveSchedule(remove) => {
            admit_copy(ctx, op).and_then(|()| schedule::import::remove(ctx, metadata, remove)).map(done)
        }
        Kind::PutStandalone(put) => admit_copy(ctx, op).and_then(|()| standalone::put(ctx, metadata, put)).map(done),
        Kind::RemoveStandalone(named) => {
            admit_copy(ctx, op).and_then(|()| standalone::remove(ctx, &metadata.id, named)).map(done)
        }
        Kind::Wake(page) => wake::page(ctx, op, page),
    }
}

pub fn purpose(op: &Op) -> Purpose {
    match op.kind {
        Some(Kind::BeginImport(_) | Kind::PutRun(_) | Kind::PutSchedule(_) | Kind::PutStandalone(_)) => Purpose::New,
        Some(Kind::RecordCopy(_) | Kind::FinishImport(_) | Kind::Wake(_)) | None => Purpose::Running,
        Some(Kind::Claim(_) | Kind::UndoImport(_) | Kind::Seal(_) | Kind::Unseal(_)) => Purpose::Upkeep,
        Some(Kind::RemoveRun(_) | Kind::RemoveSchedule(_) | Kind::RemoveStandalone(_)) => Purpose::Upkeep,
    }
}

/// Returns whether the op is the first of its import in this shard, and must mind the executions of an earlier namespace with
/// the same id. They would have the ids of the copies, and do their work again.
fn is_first(ctx: &Context<'_, '_>, op: checked::Migration<'_>) -> Decided<bool> {
    Ok(ctx.has(Rule::SweepsRepeated) && op.epoch > tables::namespace_here(ctx.txn, &op.namespace.id)?.import_epoch)
}

/// Returns the shard's row for the op's import. The first op of a new import replaces what an earlier namespace with the
/// same id has left. Returns `None` if the import was undone or its namespace deleted.
fn enter(ctx: &mut Context<'_, '_>, op: checked::Migration<'_>) -> Decided<Option<NamespaceHere>> {
    let here = tables::namespace_here(ctx.txn, &op.namespace.id)?;
    if op.epoch > here.import_epoch {
        let new = NamespaceHere { import_epoch: op.epoch, ..Default::default() };
        tables::put_namespace_here(ctx.txn, &op.namespace.id, &new);
        return Ok(Some(new));
    }
    Ok((op.epoch != 0 && op.epoch == here.import_epoch && !here.dropped).then_some(here))
}

/// Refuses a copy that arrives after its import has ended, or before the shard's leader has deleted older executions.
fn admit_copy(ctx: &mut Context<'_, '_>, op: checked::Migration<'_>) -> Decided<()> {
    if is_first(ctx, op)? && crate::namespace::has_older(ctx, &op.namespace.id, op.epoch)? {
        let text = "a shard has missed the deletion of an earlier namespace with this id; if that lasts, run `everstep cluster resync`";
        return Err(Reject::new(code::UNAVAILABLE, text).into());
    }
    match enter(ctx, op)? {
        Some(here) if !here.import_finished => Ok(()),
        _ => Err(not_importing(&op.namespace.name).into()),
    }
}

pub fn is_sealed(namespace: &Namespace) -> bool {
    namespace.migration.is_some_and(|migration| migration.stage() == Stage::Sealed)
}

pub fn not_importing(namespace: &str) -> Reject {
    Reject::failed_precondition(format!("no import into the namespace {namespace:?} is in progress"))
}

/// Applies ops to an empty shard in memory, so that an importer finds out what a cluster would refuse without writing to
/// its log. Returns the shard's rows.
pub fn dry_run(ops: impl IntoIterator<Item = Op>, limits: &Limits, now: i64) -> Decided<MemoryKv> {
    let mut kv = MemoryKv::default();
    for op in ops {
        let op = crate::op::Op { kind: Some(crate::op::op::Kind::Migration(op)) };
        crate::budget::check_weight(&op, &prost::Message::encode_to_vec(&op), limits.entry_steps)?;
        let proposal = Proposal {
            time_and_seed: Some(TimeAndSeed { now, ..Default::default() }),
            op: Some(op),
            limits: Some(limits.to_proposal()),
            format: Format::NEWEST.number(),
            ..Default::default()
        };
        let mut txn = Txn::new(&kv);
        if let Some(answer::Kind::Reject(reject)) = crate::apply(&mut txn, &proposal)?.answer.kind {
            return Err(Stop::Reject(reject.into()));
        }
        let writes = txn.into_writes();
        kv.write(writes);
    }
    Ok(kv)
}

#[cfg(test)]
mod tests;
