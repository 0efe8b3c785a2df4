//! Live settings (docs/internals/adr/0018-live-settings.md). The system shard stores them, and each data shard has a copy of
//! the limits among them. An entry's limits are its proposal's, overridden by the cluster's and then by the namespace's.

pub use proto::everstep::settings::v1::*;

use crate::context::Context;
use crate::limits::Limits;
use crate::op::{Done, answer};
use crate::reject::{Decided, code};
use crate::tables::{self, Table};
use crate::{Effect, Fault, Reject, Rule};

/// The name and the id that stand for the whole cluster instead of a namespace.
pub const CLUSTER: &str = "";
/// Maximum number of stored values, of all namespaces together.
pub const VALUES_MAX: usize = 2000;

const DONE: Decided<answer::Kind> = Ok(answer::Kind::Done(Done {}));

/// Returns the error for a change that was planned for other settings than the stored ones.
pub fn changed_meanwhile() -> Reject {
    Reject::new(code::ABORTED, "the settings have changed meanwhile; try again")
}

pub(crate) fn put(ctx: &mut Context<'_, '_>, op: &PutSettings) -> Decided<answer::Kind> {
    if tables::settings(ctx.txn)?.version != op.replaces {
        return Err(changed_meanwhile().into());
    }
    let mut scopes = op.scopes.clone();
    for (name, scope) in scopes.iter_mut().filter(|(name, scope)| *name != CLUSTER && scope.namespace_id.is_empty()) {
        scope.namespace_id = tables::namespace_by_name(ctx.txn, name)?.unwrap_or_default().id;
    }
    store(ctx, Settings { version: op.replaces, scopes });
    DONE
}

fn store(ctx: &mut Context<'_, '_>, mut row: Settings) {
    row.version = ctx.now.max(row.version.saturating_add(1));
    tables::put_settings(ctx.txn, &row);
    ctx.txn.effect(Effect::SettingsChanged);
}

/// Gives a new namespace the settings that were stored for its name.
pub(crate) fn adopt(ctx: &mut Context<'_, '_>, name: &str, id: &str) -> Decided<()> {
    change_scope(ctx, name, |scope| Some(Scope { namespace_id: id.into(), ..scope }))
}

/// Removes the settings of a deleted namespace.
pub(crate) fn remove(ctx: &mut Context<'_, '_>, name: &str) -> Decided<()> {
    change_scope(ctx, name, |_| None)
}

fn change_scope(ctx: &mut Context<'_, '_>, name: &str, change: impl FnOnce(Scope) -> Option<Scope>) -> Decided<()> {
    if !ctx.has(Rule::LiveSettings) || name == CLUSTER {
        return Ok(());
    }
    let mut row = tables::settings(ctx.txn)?;
    if let Some(scope) = row.scopes.remove(name) {
        row.scopes.extend(change(scope).map(|scope| (name.into(), scope)));
        store(ctx, row);
    }
    Ok(())
}

/// Returns the op that gives a data shard with the version `replaces` the limits of these settings.
pub fn copy_of(settings: Settings, replaces: i64) -> CopyLimits {
    let exists = |(name, scope): &(String, Scope)| name == CLUSTER || !scope.namespace_id.is_empty();
    let scopes =
        settings.scopes.into_iter().filter(exists).map(|(_, scope)| scope).filter(|scope| !scope.limits.is_empty());
    let rows = scopes.map(|scope| (scope.namespace_id, Overrides { limits: scope.limits, ..Default::default() }));
    CopyLimits { replaces, version: settings.version, by_namespace_id: rows.collect() }
}

pub(crate) fn copy(ctx: &mut Context<'_, '_>, op: &CopyLimits) -> Decided<answer::Kind> {
    if tables::overrides(ctx.txn, CLUSTER)?.version != op.replaces {
        return DONE;
    }
    tables::clear(ctx.txn, Table::Overrides)?;
    let mut of_cluster = Overrides { version: op.version, ..Default::default() };
    for (id, row) in &op.by_namespace_id {
        if id == CLUSTER {
            of_cluster.limits.clone_from(&row.limits);
        } else {
            of_cluster.has_namespaces = true;
            tables::put_overrides(ctx.txn, id, row);
        }
    }
    tables::put_overrides(ctx.txn, CLUSTER, &of_cluster);
    DONE
}

/// What an entry remembers if some namespace has limits of its own.
pub(crate) struct NamespaceLimits {
    of_cluster: Limits,
    /// The namespace whose limits are in force.
    namespace_id: String,
}

impl Context<'_, '_> {
    /// Overrides the proposal's limits with the cluster's. The budget only grows, because it must also suffice for the limits
    /// of the leader's file.
    pub(crate) fn use_limits_of_cluster(&mut self) -> Result<(), Fault> {
        let (row, Limits { entry_steps, entry_bytes, .. }) = (tables::overrides(self.txn, CLUSTER)?, &self.limits);
        let limits = self.limits.clone().with(&row.limits);
        self.limits = Limits {
            entry_steps: limits.entry_steps.max(*entry_steps),
            entry_bytes: limits.entry_bytes.max(*entry_bytes),
            ..limits
        };
        self.namespace_limits = row
            .has_namespaces
            .then(|| NamespaceLimits { of_cluster: self.limits.clone(), namespace_id: CLUSTER.into() });
        Ok(())
    }

    /// Puts a namespace's limits in force. One entry may work for several namespaces in turn.
    pub(crate) fn use_limits_of(&mut self, namespace_id: &str) -> Result<(), Fault> {
        if let Some(current) = self.namespace_limits.as_mut().filter(|current| current.namespace_id != namespace_id) {
            self.limits = current.of_cluster.clone().with(&tables::overrides(self.txn, namespace_id)?.limits);
            namespace_id.clone_into(&mut current.namespace_id);
        }
        Ok(())
    }
}
