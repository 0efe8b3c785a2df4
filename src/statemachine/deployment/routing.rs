//! Stores a deployment's routing on a shard, and reads it by task queue.

use std::collections::BTreeMap;

use proto::everstep::deployment::v1::{CopyRouting, Op, Queue, QueueVersions, Routing, StoredRouting};
use proto::temporal::api::deployment::v1::RoutingConfig;

use super::fingerprint::fingerprint32;
use super::polled;
use super::version::{self, Version};
use crate::reject::Decided;
use crate::time::nanos_of_timestamp;
use crate::{Context, Effect, Fault, Kv, QueueKey, TaskType, tables};

/// Replaces a data shard's copy. A copy that has changed since the proposer read it is left alone, so a former
/// leader's late proposal cannot bring back an older routing.
pub(super) fn copy(ctx: &mut Context<'_, '_>, op: &Op, copy: &CopyRouting) -> Decided<()> {
    let serial = tables::routing(ctx.txn, &op.namespace_id, &op.name)?.map_or(0, |stored| stored.serial);
    if serial != copy.serial {
        return Ok(());
    }
    store(ctx, &op.namespace_id, &op.name, copy.routing.as_ref())
}

/// Stores a routing with its rows for each task queue, or deletes them all if `new` is `None`.
pub(super) fn store(ctx: &mut Context<'_, '_>, namespace_id: &str, name: &str, new: Option<&Routing>) -> Decided<()> {
    let old = tables::routing(ctx.txn, namespace_id, name)?.unwrap_or_default();
    if old.routing.as_ref() == new {
        return Ok(());
    }
    let (before, after) =
        (by_queue(namespace_id, old.routing.as_ref(), new), by_queue(namespace_id, new, old.routing.as_ref()));
    for queue in before.keys().filter(|queue| !after.contains_key(queue)) {
        tables::set_queue_versions(ctx.txn, queue, name, None);
    }
    for (queue, row) in after.iter().filter(|(queue, row)| before.get(queue) != Some(row)) {
        tables::set_queue_versions(ctx.txn, queue, name, Some(row));
    }
    let serial = old.serial.saturating_add(1).max(ctx.now as u64);
    let stored = new.map(|routing| StoredRouting { routing: Some(routing.clone()), serial });
    tables::set_routing(ctx.txn, namespace_id, name, stored.as_ref())?;
    ctx.txn.effect(Effect::RoutingChanged);
    Ok(())
}

/// Returns the rows of a routing's task queues. It may leave out those that are the same in the `other` routing.
fn by_queue(
    namespace_id: &str,
    routing: Option<&Routing>,
    other: Option<&Routing>,
) -> BTreeMap<QueueKey, QueueVersions> {
    let Some(Routing { name, config, queues, build_ids, .. }) = routing else { return BTreeMap::new() };
    let similar =
        other.filter(|other| !build_ids.is_empty() && other.build_ids == *build_ids && other.config == *config);
    let others = similar.map_or(&[][..], |other| &other.queues);
    let is_same = |queue: &Queue| {
        let at = others.binary_search_by_key(&(queue.task_type, &queue.name), |other| (other.task_type, &other.name));
        at.is_ok_and(|at| others.get(at) == Some(queue))
    };
    let hashes = Vec::from_iter(build_ids.iter().map(|build_id| polled::hash(build_id)));
    // Most queues have the same versions.
    let mut selections = BTreeMap::new();
    let rows = queues.iter().filter(|queue| !is_same(queue)).filter_map(|queue| {
        let task_type = TaskType::from_number(queue.task_type)?;
        let key = QueueKey { namespace_id: namespace_id.into(), task_type, name: queue.name.clone() };
        let selected = selections
            .entry(&queue.versions)
            .or_insert_with(|| Vec::from_iter(polled::selected(queue, &hashes).copied()));
        let (build_ids, build_hashes) = (queue.build_ids.clone(), selected.clone());
        Some((key, QueueVersions { deployment_name: name.clone(), build_ids, build_hashes, config: config.clone() }))
    });
    rows.collect()
}

/// Returns whether a version's workers have polled a task queue. Unlike [`QueueRouting::read`], this needs no scan.
pub fn is_registered(kv: &dyn Kv, queue: &QueueKey, version: &Version) -> Result<bool, Fault> {
    Ok(QueueRouting(Vec::from_iter(tables::queue_versions_of(kv, queue, &version.deployment_name)?)).has(version))
}

/// The version that a task queue sends a workflow's tasks to, unless the workflow is pinned.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Target {
    /// `None` stands for unversioned workers.
    pub version: Option<Version>,
    /// Revision of the routing that made the choice.
    pub revision: i64,
}

/// The versions of one task queue, which may belong to several deployments.
#[derive(Debug, Clone, Default)]
pub struct QueueRouting(Vec<QueueVersions>);

impl QueueRouting {
    pub fn read(kv: &dyn Kv, queue: &QueueKey) -> Result<Self, Fault> {
        tables::queue_versions(kv, queue).map(Self)
    }

    /// Returns the versions whose workers have polled the queue.
    pub fn versions(&self, kv: &dyn Kv, namespace_id: &str) -> Result<Vec<Version>, Fault> {
        let mut versions = Vec::new();
        for row in &self.0 {
            let routing = tables::routing(kv, namespace_id, &row.deployment_name)?
                .and_then(|stored| stored.routing)
                .unwrap_or_default();
            let all = row
                .build_ids
                .iter()
                .chain(&routing.build_ids)
                .map(|build_id| version::new(&row.deployment_name, build_id));
            versions.extend(all.filter(|version| self.has(version)));
        }
        Ok(versions)
    }

    /// Returns the number of versions in rows from before format 4.
    pub(super) fn listed(&self) -> usize {
        self.0.iter().map(|row| row.build_ids.len()).sum()
    }

    pub fn has(&self, Version { deployment_name, build_id }: &Version) -> bool {
        let mut rows = self.0.iter().filter(|row| row.deployment_name == *deployment_name);
        rows.any(|row| row.build_ids.contains(build_id) || row.build_hashes.contains(&polled::hash(build_id)))
    }

    /// Returns the configuration that decides the queue's current version.
    pub fn current(&self) -> Option<&RoutingConfig> {
        self.latest(|config| (&config.current_deployment_version, &config.current_version_changed_time))
    }

    /// Returns the configuration that decides the queue's ramp.
    pub fn ramping(&self) -> Option<&RoutingConfig> {
        self.latest(|config| (&config.ramping_deployment_version, &config.ramping_version_percentage_changed_time))
    }

    /// Chooses among the queue's deployments as Temporal does: a version that does not poll the queue is left out, any
    /// version goes before unversioned workers, and the latest change wins.
    fn latest(
        &self,
        choice: impl Fn(&RoutingConfig) -> (&Option<Version>, &Option<prost_types::Timestamp>),
    ) -> Option<&RoutingConfig> {
        let configs = self.0.iter().filter_map(|row| row.config.as_ref());
        configs.filter(|config| choice(config).0.as_ref().is_none_or(|version| self.has(version))).max_by_key(
            |config| {
                let (version, changed) = choice(config);
                (version.is_some(), changed.as_ref().map(nanos_of_timestamp))
            },
        )
    }

    /// Returns the version that gets an activity on this queue. A pinned workflow's activity stays on the workflow's
    /// version, unless that version does not poll the queue.
    pub fn for_activity(&self, workflow_id: &str, pinned: Option<&Version>) -> Option<Version> {
        pinned.filter(|version| self.has(version)).cloned().or_else(|| self.target(workflow_id, false).version)
    }

    /// Returns the target for a workflow id. With `prefers_ramping`, a ramping version is chosen whatever its share.
    pub fn target(&self, workflow_id: &str, prefers_ramping: bool) -> Target {
        let ramp = self.ramping().filter(|config| {
            let share = f64::from(config.ramping_version_percentage);
            (prefers_ramping && config.ramping_deployment_version.is_some())
                || (share > 0.0 && ramp_position(workflow_id) <= share)
        });
        let (version, config) = match (ramp, self.current()) {
            (Some(config), _) => (&config.ramping_deployment_version, config),
            (None, Some(config)) => (&config.current_deployment_version, config),
            (None, None) => return Target::default(),
        };
        Target { version: version.clone(), revision: config.revision_number }
    }
}

/// Returns the percentage from which a ramp includes a workflow id. It is Temporal's function, so a workflow stays on
/// its side of a ramp when it moves between the two servers.
fn ramp_position(workflow_id: &str) -> f64 {
    100.0 * (f64::from(fingerprint32(workflow_id.as_bytes())) / (f64::from(u32::MAX) + 1.0))
}
