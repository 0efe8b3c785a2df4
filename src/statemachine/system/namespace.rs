//! Registers, updates, deprecates and deletes namespaces.

use std::collections::BTreeMap;

use proto::temporal::api::enums::v1::{ArchivalState, IndexedValueType, NamespaceState};
use proto::temporal::api::errordetails::v1::NamespaceAlreadyExistsFailure;
use proto::temporal::api::namespace::v1::{BadBinaries, BadBinaryInfo, NamespaceConfig, NamespaceInfo};
use proto::temporal::api::workflowservice::v1::{RegisterNamespaceRequest, UpdateNamespaceRequest};

use crate::op::{ChangeSearchAttributes, DeleteNamespace, DeprecateNamespace, Done, NamespaceAnswer, answer};
use crate::reject::{Decided, code};
use crate::state::Sweep;
use crate::system::sweep;
use crate::time::{DAY, duration, nanos_or_zero, timestamp};
use crate::visibility::attributes;
use crate::{Context, Effect, Reject, Rule, archive, checked, state, tables};

pub const SYSTEM_NAME: &str = "temporal-system";
pub const SYSTEM_ID: &str = "32049b68-7872-4094-8e63-d0dd59896a83";
const BAD_BINARIES_MAX: usize = 10;

pub fn register(ctx: &mut Context<'_, '_>, op: checked::RegisterNamespace<'_>) -> Decided<answer::Kind> {
    let request = op.request;
    if tables::namespace_by_name(ctx.txn, &request.namespace)?.is_some() {
        return Err(Reject::with_detail(
            code::ALREADY_EXISTS,
            format!("Namespace \"{}\" already exists", request.namespace),
            &NamespaceAlreadyExistsFailure::default(),
        )
        .into());
    }
    let mut namespace = create(ctx, request);
    if archive::settings::change(ctx, &mut namespace, &archive::settings::of_registration(request), &op.archive_root)? {
        sweep::begin_retention(ctx, &mut namespace)?;
    }
    if namespace.archival.is_some() {
        put(ctx, &namespace);
    }
    crate::settings::adopt(ctx, &request.namespace, &namespace.id)?;
    Ok(answer::Kind::Namespace(NamespaceAnswer { namespace: Some(namespace) }))
}

/// Stores a new namespace. Its name must be free.
pub fn create(ctx: &mut Context<'_, '_>, request: &RegisterNamespaceRequest) -> state::Namespace {
    let id = ctx.new_id();
    let row = state::Namespace {
        id: id.clone(),
        info: Some(NamespaceInfo {
            name: request.namespace.clone(),
            state: NamespaceState::Registered as i32,
            description: request.description.clone(),
            owner_email: request.owner_email.clone(),
            data: request.data.clone(),
            id,
            ..Default::default()
        }),
        config: Some(config(request.workflow_execution_retention_period.unwrap_or_else(|| duration(DAY)))),
        is_global: false,
        created: ctx.now,
        ..Default::default()
    };
    put(ctx, &row);
    row
}

/// Stores the system namespace, which Temporal's tools expect to exist.
pub fn create_system(ctx: &mut Context<'_, '_>) {
    let row = state::Namespace {
        id: SYSTEM_ID.into(),
        info: Some(NamespaceInfo {
            name: SYSTEM_NAME.into(),
            state: NamespaceState::Registered as i32,
            description: "Temporal internal system namespace".into(),
            owner_email: "temporal-core@temporal.io".into(),
            id: SYSTEM_ID.into(),
            ..Default::default()
        }),
        config: Some(config(duration(7 * DAY))),
        created: ctx.now,
        ..Default::default()
    };
    put(ctx, &row);
}

pub(crate) fn config(retention: prost_types::Duration) -> NamespaceConfig {
    NamespaceConfig {
        workflow_execution_retention_ttl: Some(retention),
        bad_binaries: Some(BadBinaries::default()),
        history_archival_state: ArchivalState::Disabled as i32,
        visibility_archival_state: ArchivalState::Disabled as i32,
        ..Default::default()
    }
}

pub(crate) fn put(ctx: &mut Context<'_, '_>, row: &state::Namespace) {
    tables::put_namespace(ctx.txn, row);
    let name = row.info.as_ref().map(|info| info.name.clone()).unwrap_or_default();
    ctx.txn.effect(Effect::NamespaceChanged { id: row.id.clone(), name });
}

pub(super) fn find(ctx: &Context<'_, '_>, name: &str) -> Decided<state::Namespace> {
    Ok(tables::namespace_by_name(ctx.txn, name)?.ok_or_else(|| Reject::namespace_not_found(name))?)
}

pub fn update(ctx: &mut Context<'_, '_>, op: checked::UpdateNamespace<'_>) -> Decided<answer::Kind> {
    let request = op.request;
    let mut row = find(ctx, &request.namespace)?;
    if row.migration.is_some() {
        return Err(Reject::failed_precondition("a namespace that is imported or exported cannot be changed").into());
    }
    let retention_before = retention(&row);
    update_info(&mut row, request)?;
    update_config(ctx, &mut row, request)?;
    let wanted = request.config.clone().unwrap_or_default();
    let is_switched = archive::settings::change(ctx, &mut row, &wanted, &op.archive_root)?;
    crate::retention::note_change(ctx, &mut row, retention_before);
    let is_applied = op.applied_retention != 0 && ctx.has(Rule::RetentionSparesClosedRuns);
    if is_applied {
        if op.applied_retention != retention(&row) {
            return Err(
                Reject::failed_precondition("the namespace's retention has changed meanwhile: count again").into()
            );
        }
        crate::retention::forget_past(&mut row);
    }
    if is_switched || is_applied || retention(&row) != retention_before {
        sweep::begin_retention(ctx, &mut row)?;
    }
    put(ctx, &row);
    Ok(answer::Kind::Namespace(NamespaceAnswer { namespace: Some(row) }))
}

/// Returns what an op on a data shard needs to know of a namespace.
pub fn metadata(row: &state::Namespace) -> crate::op::NamespaceMetadata {
    crate::op::NamespaceMetadata {
        id: row.id.clone(),
        name: row.info.as_ref().map(|info| info.name.clone()).unwrap_or_default(),
        retention: retention(row),
        search_attributes: row.search_attributes.clone(),
    }
}

/// Returns the retention of closed runs in ns.
pub(crate) fn retention(row: &state::Namespace) -> i64 {
    nanos_or_zero(row.config.as_ref().and_then(|config| config.workflow_execution_retention_ttl.as_ref()))
}

fn update_info(row: &mut state::Namespace, request: &UpdateNamespaceRequest) -> Decided<()> {
    let Some(sent) = &request.update_info else { return Ok(()) };
    let info = row.info.get_or_insert_default();
    if !sent.description.is_empty() {
        info.description.clone_from(&sent.description);
    }
    if !sent.owner_email.is_empty() {
        info.owner_email.clone_from(&sent.owner_email);
    }
    info.data.extend(sent.data.clone());
    if sent.state != NamespaceState::Unspecified as i32 && sent.state != info.state {
        if !can_change_to(info.state(), NamespaceState::try_from(sent.state).ok()) {
            return Err(Reject::invalid_argument("Invalid namespace state update.").into());
        }
        info.state = sent.state;
    }
    Ok(())
}

/// Returns whether a state may change to another. A namespace can only move towards its deletion (Temporal:
/// namespace_handler.go, validateStateUpdate).
fn can_change_to(old: NamespaceState, new: Option<NamespaceState>) -> bool {
    use NamespaceState::{Deleted, Deprecated, Registered, SoftDeleted, Unspecified};
    match old {
        Registered => matches!(new, Some(Deprecated | Deleted)),
        Deprecated => new == Some(Deleted),
        Deleted | SoftDeleted | Unspecified => false,
    }
}

fn update_config(ctx: &Context<'_, '_>, row: &mut state::Namespace, request: &UpdateNamespaceRequest) -> Decided<()> {
    let config = row.config.get_or_insert_default();
    if let Some(sent) = &request.config {
        if let Some(retention) = &sent.workflow_execution_retention_ttl {
            config.workflow_execution_retention_ttl = Some(*retention);
        }
        if let Some(bad) = &sent.bad_binaries {
            let stored = config.bad_binaries.get_or_insert_default();
            for (checksum, info) in &bad.binaries {
                let info = BadBinaryInfo { create_time: Some(timestamp(ctx.now)), ..info.clone() };
                stored.binaries.insert(checksum.clone(), info);
            }
            if stored.binaries.len() > BAD_BINARIES_MAX {
                let why = format!("Total resetBinaries cannot exceed the max limit: {BAD_BINARIES_MAX}");
                return Err(Reject::invalid_argument(why).into());
            }
        }
        update_aliases(&mut config.custom_search_attribute_aliases, &sent.custom_search_attribute_aliases)?;
    }
    if !request.delete_bad_binary.is_empty() {
        let known = config.bad_binaries.as_mut().and_then(|bad| bad.binaries.remove(&request.delete_bad_binary));
        if known.is_none() {
            return Err(Reject::invalid_argument(format!(
                "Bad binary checksum {} doesn't exists.",
                request.delete_bad_binary
            ))
            .into());
        }
    }
    Ok(())
}

/// Updates search attribute aliases. An empty alias removes the field's alias; an alias already in use is ignored.
fn update_aliases(stored: &mut BTreeMap<String, String>, sent: &BTreeMap<String, String>) -> Decided<()> {
    let before = stored.clone();
    for (field, alias) in sent {
        if alias.is_empty() {
            stored.remove(field);
        } else if before.values().any(|known| known == alias) {
            continue;
        } else if before.contains_key(field) {
            return Err(Reject::invalid_argument("Custom search attribute field name already allocated.").into());
        } else {
            stored.insert(field.clone(), alias.clone());
        }
    }
    Ok(())
}

pub fn deprecate(ctx: &mut Context<'_, '_>, op: &DeprecateNamespace) -> Decided<answer::Kind> {
    let mut row = find(ctx, &op.namespace)?;
    row.info.get_or_insert_default().state = NamespaceState::Deprecated as i32;
    put(ctx, &row);
    Ok(answer::Kind::Done(Done {}))
}

pub fn is_deleted(row: &state::Namespace) -> bool {
    row.info.as_ref().is_some_and(|info| info.state() == NamespaceState::Deleted)
}

/// Marks a namespace as deleted and frees its name. A sweep then deletes its runs, once none waits for the archive, and
/// finally its row.
pub fn delete(ctx: &mut Context<'_, '_>, op: &DeleteNamespace) -> Decided<answer::Kind> {
    let mut row = if op.namespace.is_empty() {
        tables::namespace(ctx.txn, &op.namespace_id)?.ok_or_else(|| Reject::namespace_not_found(&op.namespace_id))?
    } else {
        find(ctx, &op.namespace)?
    };
    if row.id == SYSTEM_ID {
        return Err(Reject::failed_precondition("unable to delete system namespace").into());
    }
    crate::nexus::endpoint::check_not_a_target(ctx, &row.id)?;
    let info = row.info.get_or_insert_default();
    tables::delete_namespace_name(ctx.txn, &info.name);
    match row.migration.map(|migration| migration.stage()) {
        // The next attempt at the import needs the same settings.
        Some(state::migration::Stage::Copying) => crate::settings::adopt(ctx, &info.name, "")?,
        _ => crate::settings::remove(ctx, &info.name)?,
    }
    let mut length = 5;
    let mut name = format!("{}-deleted-{}", info.name, crate::text::truncate(&row.id, length));
    while length < row.id.len() && tables::namespace_by_name(ctx.txn, &name)?.is_some() {
        length += 1;
        name = format!("{}-deleted-{}", info.name, crate::text::truncate(&row.id, length));
    }
    let old_name = std::mem::replace(&mut info.name, name);
    info.state = NamespaceState::Deleted as i32;
    let keep_until = ctx.now.saturating_add(op.keep_for.max(0));
    let archives =
        ctx.has(Rule::WaitingRunsReachArchive) && row.config.as_ref().is_some_and(archive::settings::is_enabled);
    let retention = row.sweep.as_ref().filter(|_| archives).map_or(0, |replaced| replaced.retention);
    sweep::begin(ctx, &mut row, Sweep { drop: true, keep_until, retention, ..Default::default() })?;
    ctx.txn.effect(Effect::NamespaceChanged { id: row.id.clone(), name: old_name });
    put(ctx, &row);
    Ok(answer::Kind::Namespace(NamespaceAnswer { namespace: Some(row) }))
}

/// Adds and removes custom search attributes. Adding an existing attribute or removing a missing attribute does
/// nothing.
pub fn change_search_attributes(ctx: &mut Context<'_, '_>, op: &ChangeSearchAttributes) -> Decided<answer::Kind> {
    let mut row = find(ctx, &op.namespace)?;
    for (name, kind) in &op.add {
        let reserved = attributes::SYSTEM.iter().any(|(known, _)| known == name)
            || attributes::PREDEFINED.iter().any(|(known, ..)| known == name)
            || name.starts_with("Temporal");
        if reserved {
            return Err(Reject::invalid_argument(format!("Search attribute {name} is reserved by system.")).into());
        }
        if !matches!(IndexedValueType::try_from(*kind), Ok(known) if known != IndexedValueType::Unspecified) {
            return Err(Reject::invalid_argument(format!("Unknown search attribute type: {kind}.")).into());
        }
        row.search_attributes.entry(name.clone()).or_insert(*kind);
    }
    for name in &op.remove {
        if attributes::SYSTEM.iter().any(|(known, _)| known == name) {
            return Err(
                Reject::invalid_argument(format!("Unable to remove non-custom search attributes: {name}.")).into()
            );
        }
        row.search_attributes.remove(name);
    }
    put(ctx, &row);
    Ok(answer::Kind::Namespace(NamespaceAnswer { namespace: Some(row) }))
}
