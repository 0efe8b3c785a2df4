//! The stages of a namespace's migration, on the system shard.

use proto::everstep::migration::v1::{BeginImport, Claim, FinishImport, RecordCopy, Seal, Unseal};
use proto::temporal::api::enums::v1::NamespaceState;
use proto::temporal::api::namespace::v1::{NamespaceConfig, NamespaceInfo};

use super::{UNDO_CLAIM, not_importing};
use crate::op::{DeleteNamespace, NamespaceAnswer, answer};
use crate::reject::{Decided, code};
use crate::state::migration::Stage;
use crate::state::{Migration, Namespace, Sweep};
use crate::system::{namespace, sweep};
use crate::time::{DAY, duration};
use crate::{Context, Reject, Rule, archive, checked, tables};

fn stage(row: &Namespace) -> Option<Stage> {
    row.migration.map(|migration| migration.stage())
}

fn store(ctx: &mut Context<'_, '_>, row: Namespace) -> answer::Kind {
    namespace::put(ctx, &row);
    answer::Kind::Namespace(NamespaceAnswer { namespace: Some(row) })
}

fn find(ctx: &Context<'_, '_>, op: checked::Migration<'_>) -> Decided<Namespace> {
    let row = tables::namespace(ctx.txn, &op.namespace.id)?
        .filter(|row| row.import_epoch == op.epoch && !namespace::is_deleted(row));
    Ok(row.ok_or_else(|| Reject::namespace_not_found(&op.namespace.name))?)
}

fn copying<'r>(row: &'r mut Namespace, op: checked::Migration<'_>) -> Result<&'r mut Migration, Reject> {
    let migration = row.migration.as_mut().filter(|migration| migration.stage() == Stage::Copying);
    migration.ok_or_else(|| not_importing(&op.namespace.name))
}

pub(super) fn begin(ctx: &mut Context<'_, '_>, op: &BeginImport) -> Decided<answer::Kind> {
    let sent = op.info.clone().unwrap_or_default();
    let wanted = if op.history_files { Stage::HistoryFiles } else { Stage::Copying };
    let mut row = match tables::namespace_by_name(ctx.txn, &sent.name)? {
        Some(row) if stage(&row) == Some(wanted) && (op.history_files || row.id == sent.id) => row,
        Some(_) => {
            let text =
                format!("the namespace {:?} exists already, and is no unfinished import from this source", sent.name);
            return Err(Reject::new(code::ALREADY_EXISTS, text).into());
        }
        None => new(ctx, &sent, wanted)?,
    };
    let config = op.config.clone().unwrap_or_default();
    let (is_new, retention_before) = (row.config.is_none(), namespace::retention(&row));
    let state = match sent.state() {
        NamespaceState::Deprecated => NamespaceState::Deprecated,
        _ => NamespaceState::Registered,
    };
    let NamespaceInfo { name, description, owner_email, data, .. } = sent;
    let (id, state) = (row.id.clone(), state as i32);
    row.info = Some(NamespaceInfo { name, state, description, owner_email, data, id, ..Default::default() });
    row.config = Some(NamespaceConfig {
        bad_binaries: Some(config.bad_binaries.clone().unwrap_or_default()),
        ..namespace::config(config.workflow_execution_retention_ttl.unwrap_or_else(|| duration(DAY)))
    });
    archive::settings::import(ctx, &mut row, &config, &op.archive_root)?;
    let retention = namespace::retention(&row);
    if !is_new && !op.history_files && retention != retention_before {
        if let Some(migration) = row.migration.as_mut().filter(|_| retention > retention_before) {
            // The copies of some closed runs may have expired.
            migration.copied_until = 0;
        }
        crate::retention::note_change(ctx, &mut row, retention_before);
        sweep::begin_retention(ctx, &mut row)?;
    }
    Ok(store(ctx, row))
}

/// Returns the row of a new namespace. It has the source's id, because histories and task tokens contain that id.
fn new(ctx: &mut Context<'_, '_>, sent: &NamespaceInfo, stage: Stage) -> Decided<Namespace> {
    let id = if stage == Stage::HistoryFiles { ctx.new_id() } else { sent.id.clone() };
    if tables::id_bytes(&id).is_none_or(|bytes| tables::id_text(&bytes) != id) {
        return Err(Reject::invalid_argument("the namespace's id is not a UUID").into());
    }
    if let Some(other) = tables::namespace(ctx.txn, &id)? {
        let (is_deleted, name) = (namespace::is_deleted(&other), other.info.unwrap_or_default().name);
        return Err(match is_deleted {
            true => Reject::new(code::UNAVAILABLE, format!("the namespace {name:?} has this id, and is being deleted")),
            false => Reject::new(code::ALREADY_EXISTS, format!("the namespace {name:?} has this id")),
        }
        .into());
    }
    crate::settings::adopt(ctx, &sent.name, &id)?;
    let migration = Some(Migration { stage: stage as i32, ..Default::default() });
    Ok(Namespace { id, created: ctx.now, import_epoch: ctx.now, migration, ..Default::default() })
}

pub(super) fn record_copy(
    ctx: &mut Context<'_, '_>,
    op: checked::Migration<'_>,
    record: &RecordCopy,
) -> Decided<answer::Kind> {
    let mut row = find(ctx, op)?;
    let migration = copying(&mut row, op)?;
    migration.copied_until = migration.copied_until.max(record.copied_until);
    Ok(store(ctx, row))
}

pub(super) fn claim(ctx: &mut Context<'_, '_>, op: checked::Migration<'_>, claim: &Claim) -> Decided<answer::Kind> {
    let mut row = find(ctx, op)?;
    let migration = copying(&mut row, op)?;
    if claim.only_from != 0 && ![claim.only_from, claim.claim].contains(&migration.claim) {
        return Err(overtaken().into());
    }
    if ctx.has(Rule::FinalUndo) && migration.claim == UNDO_CLAIM && claim.claim != UNDO_CLAIM {
        return Err(Reject::failed_precondition("an `undo` has begun: run it to its end, and then copy again").into());
    }
    migration.claim = claim.claim;
    Ok(store(ctx, row))
}

fn overtaken() -> Reject {
    Reject::failed_precondition("another `finish` or an `undo` has begun meanwhile")
}

pub(super) fn finish(
    ctx: &mut Context<'_, '_>,
    op: checked::Migration<'_>,
    finish: &FinishImport,
) -> Decided<answer::Kind> {
    let mut row = find(ctx, op)?;
    match stage(&row) {
        Some(Stage::Copying) if row.migration.is_some_and(|it| it.claim != finish.claim) => {
            return Err(overtaken().into());
        }
        Some(Stage::Copying) if row.sweep.is_some() => {
            return Err(Reject::new(code::UNAVAILABLE, "the namespace's new retention is being applied").into());
        }
        Some(Stage::Copying) => {
            row.import_cut = finish.began;
            row.migration = Some(Migration { stage: Stage::Waking as i32, ..Default::default() });
            sweep::begin(ctx, &mut row, Sweep { wake: Some(finish.closed_since), ..Default::default() })?;
        }
        Some(Stage::Waking) | None if row.import_epoch != 0 => {}
        _ => return Err(not_importing(&op.namespace.name).into()),
    }
    Ok(store(ctx, row))
}

pub(super) fn undo(ctx: &mut Context<'_, '_>, op: checked::Migration<'_>) -> Decided<answer::Kind> {
    let row = find(ctx, op)?;
    if !matches!(stage(&row), Some(Stage::Copying | Stage::HistoryFiles)) {
        return Err(not_importing(&op.namespace.name).into());
    }
    namespace::delete(ctx, &DeleteNamespace { namespace_id: row.id, ..Default::default() })
}

pub(super) fn seal(ctx: &mut Context<'_, '_>, op: checked::Migration<'_>, seal: &Seal) -> Decided<answer::Kind> {
    let mut row = find(ctx, op)?;
    let migration = row.migration.get_or_insert(Migration {
        stage: Stage::Sealed as i32,
        successor: seal.successor,
        ..Default::default()
    });
    if migration.stage() != Stage::Sealed {
        return Err(Reject::failed_precondition("a namespace whose import is not finished cannot be exported").into());
    }
    if migration.successor != seal.successor {
        return Err(Reject::failed_precondition("the namespace is sealed for an export to another server").into());
    }
    if seal.cut && migration.cut_time == 0 {
        migration.cut_time = ctx.now;
    }
    Ok(store(ctx, row))
}

pub(super) fn unseal(ctx: &mut Context<'_, '_>, op: checked::Migration<'_>, unseal: &Unseal) -> Decided<answer::Kind> {
    let mut row = find(ctx, op)?;
    let may_open =
        |sealed: &Migration| unseal.successor == 0 || (sealed.successor, sealed.cut_time) == (unseal.successor, 0);
    row.migration.take_if(|migration| migration.stage() == Stage::Sealed && may_open(migration));
    Ok(store(ctx, row))
}
