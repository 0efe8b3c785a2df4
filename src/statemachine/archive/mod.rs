//! What the shards know of a namespace's archive (docs/internals/adr/0020-archive.md).
//!
//! ```text
//!   a run closes ─► waiting row ─► the leader uploads a file (`src/archive`) ─► Settle: a stub replaces the waiting row
//! ```
//!
//! Retention deletes no run that has a waiting row. The row stays if archival is disabled, and a namespace's deletion waits for it.

pub mod remove;
mod requeue;
pub mod settings;
pub mod waiting;

pub use proto::everstep::archive::v1::*;

use crate::op::{Done, answer};
use crate::reject::{Decided, Stop};
use crate::state::NamespaceHere;
use crate::tables::{self, StubKey};
use crate::time::DAY;
use crate::workflow::Run;
use crate::workflow::run::missing;
use crate::{Context, Effect, Fault, Kv, Reject, Rule};

pub fn to_op(namespace_id: &str, kind: op::Kind) -> crate::op::Op {
    crate::op::Op {
        kind: Some(crate::op::op::Kind::Archive(Op { namespace_id: namespace_id.into(), kind: Some(kind) })),
    }
}

/// Returns the day of a time.
pub fn day_of(time: i64) -> u32 {
    u32::try_from(time / DAY).unwrap_or_default()
}

pub fn start_of(day: u32) -> i64 {
    i64::from(day).saturating_mul(DAY)
}

/// Returns the file that has an archived run.
pub fn file_of(stub: &Stub) -> FileId {
    FileId { day: day_of(stub.close_time), number: stub.file }
}

/// Returns the stub of a run, or without a run id that of the workflow's latest archived run, with its run id.
pub fn find_stub(kv: &dyn Kv, namespace_id: &str, ids: (&str, &str)) -> Result<Option<(String, Stub)>, Fault> {
    let (workflow_id, run_id) = ids;
    Ok(match StubKey::new(namespace_id, workflow_id, run_id) {
        Some(key) => key.get(kv)?.map(|stub| (tables::id_text(&key.run.run), stub)),
        None if !run_id.is_empty() => None,
        None => tables::latest_stub(kv, namespace_id, workflow_id)?.filter(|(_, stub)| !stub.is_deleted),
    })
}

/// Returns the error for a run that retention has deleted, but that clients can still read. Its code is that for any closed run.
pub fn only_archived() -> Reject {
    Reject::not_found("the run is only in the archive, where it can be read, or erased with `everstep archive erase`")
}

/// Returns why a shard lacks a run. `ids` are the workflow id and the run id, which may be empty.
pub fn why_missing(kv: &dyn Kv, namespace_id: &str, ids: (&str, &str)) -> Stop {
    let has_archive = tables::namespace_here(kv, namespace_id).map(|here| here.archival_version != 0);
    match has_archive.and_then(|has_archive| Ok(has_archive && find_stub(kv, namespace_id, ids)?.is_some())) {
        Ok(true) => only_archived().into(),
        Ok(false) => missing(ids.0, ids.1).into(),
        Err(fault) => fault.into(),
    }
}

/// Like [`why_missing`], for an op.
pub(crate) fn refuse_missing(ctx: &Context<'_, '_>, namespace_id: &str, ids: (&str, &str)) -> Stop {
    match ctx.has(Rule::ArchivedRunsAreNamed) {
        true => why_missing(ctx.txn, namespace_id, ids),
        false => missing(ids.0, ids.1).into(),
    }
}

pub(crate) fn decide(ctx: &mut Context<'_, '_>, op: &Op) -> Decided<answer::Kind> {
    match op.kind.as_ref().ok_or_else(|| Reject::invalid_argument("unknown operation on an archive"))? {
        op::Kind::Settle(settle) => return waiting::settle(ctx, &op.namespace_id, settle),
        op::Kind::Remove(remove) => return remove::page(ctx, &op.namespace_id, remove),
        op::Kind::Requeue(requeue) => return requeue::page(ctx, &op.namespace_id, requeue),
        op::Kind::Configure(wanted) => configure(ctx, &op.namespace_id, wanted)?,
        op::Kind::Flush(_) => ctx.txn.effect(Effect::ArchiveFlushed),
    }
    Ok(answer::Kind::Done(Done {}))
}

fn configure(ctx: &mut Context<'_, '_>, namespace_id: &str, op: &Configure) -> Decided<()> {
    let here = tables::namespace_here(ctx.txn, namespace_id)?;
    if op.version <= here.archival_version || here.dropped {
        return Ok(());
    }
    if here.archives && !op.is_enabled {
        ctx.txn.effect(Effect::ArchiveFlushed);
    }
    let here = NamespaceHere { archival_version: op.version, archives: op.is_enabled, ..here };
    tables::put_namespace_here(ctx.txn, namespace_id, &here);
    Ok(())
}

fn stub_key(run: &Run) -> StubKey<'_> {
    StubKey { namespace_id: &run.row.namespace_id, workflow: tables::workflow_hash(&run.row.workflow_id), run: run.key }
}

/// Records that a client deletes a run. If it waits, it is not archived. If it is archived, it stays so.
pub(crate) fn note_deletion(ctx: &mut Context<'_, '_>, run: &Run) -> Decided<()> {
    if !run.row.is_for_archive {
        return Ok(());
    }
    let (waits, archived) = (waiting::key(run), stub_key(run));
    if let Some(row) = waits.get(ctx.txn)? {
        // The row stays, because the leader may be uploading the run: an erasure waits until no row is left.
        waits.put(ctx.txn, &Waiting { is_deleted: true, retention_deadline: 0 });
        waiting::restore_deadline(ctx, waits, &row);
    }
    if let Some(stub) = archived.get(ctx.txn)? {
        archived.put(ctx.txn, &Stub { is_deleted: true, ..stub });
    }
    Ok(())
}
