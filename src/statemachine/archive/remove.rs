//! Deletes stubs and the rows of files: after an erasure, for old days, and with their namespace.
//!
//! The shard remembers what was erased and pruned, because the storage may be replaced by an older copy.

use super::{File, Remove, Stub, day_of};
use crate::op::{SweepAnswer, answer};
use crate::reject::Decided;
use crate::state::NamespaceHere;
use crate::tables::{self, RunKey, StubKey, Table, archive_prefix, prefix_end};
use crate::{Context, paging};

pub(super) fn page(ctx: &mut Context<'_, '_>, namespace_id: &str, op: &Remove) -> Decided<answer::Kind> {
    let here = tables::namespace_here(ctx.txn, namespace_id)?;
    if here.dropped || here.archival_version == 0 {
        return Ok(answer::Kind::Sweep(SweepAnswer::default()));
    }
    if let Some((day, run)) = op.found_on.zip(RunKey::new(namespace_id, &op.workflow_id, &op.run_id)) {
        tables::put_erased(ctx.txn, namespace_id, day, run);
    }
    if op.workflow_id.is_empty() && op.closed_until > here.archive_pruned_until {
        tables::put_namespace_here(
            ctx.txn,
            namespace_id,
            &NamespaceHere { archive_pruned_until: op.closed_until, ..here },
        );
    }
    let of_namespace = |table| (table, archive_prefix(table, namespace_id).done());
    let prefixes = match op.workflow_id.as_str() {
        "" => vec![of_namespace(Table::ArchiveStub), of_namespace(Table::ArchiveFile)],
        workflow_id => vec![(Table::ArchiveStub, StubKey::prefix(namespace_id, workflow_id, &op.run_id))],
    };
    let mut next = None;
    for (table, prefix) in prefixes.into_iter().filter(|(_, prefix)| op.from < prefix_end(prefix)) {
        next = paging::each_row(ctx, &prefix, &op.from, |ctx, key, value| {
            let close_time = match table {
                Table::ArchiveStub => tables::decode::<Stub>("stub", &value)?.close_time,
                _ => tables::decode::<File>("archive file row", &value)?.last_close_time,
            };
            if (op.closed_from..=op.closed_until).contains(&close_time) {
                if !op.workflow_id.is_empty() {
                    tables::put_erased(ctx.txn, namespace_id, day_of(close_time), tables::archived_run(&key));
                }
                ctx.txn.delete(key);
            }
            Ok(())
        })?;
        if next.is_some() {
            break;
        }
    }
    Ok(answer::Kind::Sweep(SweepAnswer { next: next.unwrap_or_default().into(), changed: 0 }))
}

/// Deletes a deleted namespace's rows while the budget lasts. Returns whether another entry must continue.
pub(crate) fn with_namespace(ctx: &mut Context<'_, '_>, namespace_id: &str) -> Decided<bool> {
    for table in [Table::ArchiveWaiting, Table::ArchiveStub, Table::ArchiveFile, Table::ArchiveErased] {
        let delete = |ctx: &mut Context<'_, '_>, key, _| {
            ctx.txn.delete(key);
            Ok(())
        };
        if ctx.txn.budget.is_half_spent()
            || paging::each_row(ctx, &archive_prefix(table, namespace_id).done(), &[], delete)?.is_some()
        {
            return Ok(true);
        }
    }
    Ok(false)
}
