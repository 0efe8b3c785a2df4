//! Operators, which register, change and delete namespaces, set the limits of queues, and manage API keys.

use proto::everstep::key::v1 as key;
use proto::temporal::api::enums::v1::{IndexedValueType, NamespaceState};
use proto::temporal::api::namespace::v1::{BadBinaries, BadBinaryInfo, NamespaceConfig, UpdateNamespaceInfo};
use proto::temporal::api::taskqueue::v1::RateLimit;
use proto::temporal::api::workflowservice::v1::{
    RegisterNamespaceRequest, UpdateNamespaceRequest, UpdateTaskQueueConfigRequest,
    update_task_queue_config_request::RateLimitUpdate,
};
use statemachine::op::{self, op::Kind};
use statemachine::system::namespace::SYSTEM_NAME;
use statemachine::time::{HOUR, MINUTE, SECOND, duration, nanos_of, nanos_or_zero};
use statemachine::{TaskType, tables};

use crate::values::{CUSTOM_ATTRIBUTES, Draw};
use crate::world::SYSTEM;
use crate::{Checked, Random, World, sound};

/// Names of namespaces that no client uses.
const SPARE_NAMES: [&str; 3] = ["spare", "réserve 語", SYSTEM_NAME];

/// Makes a request to the system shard.
fn call(world: &mut World, random: &mut Random, make: impl FnOnce(&mut Draw<'_>) -> Kind) -> Checked {
    let namespace = world.namespace(random);
    let kind = make(&mut Draw::new(world, random, &namespace, ""));
    world.call(random, SYSTEM, kind).map(drop)
}

/// Returns a namespace name. In `chance` percent of the cases, it is a namespace that clients use.
fn name(draw: &mut Draw<'_>, chance: u64) -> String {
    match draw.percent(chance) {
        true => draw.namespace.name.clone(),
        false => draw.random.one_of(SPARE_NAMES).into(),
    }
}

pub fn registration(world: &World, name: &str) -> RegisterNamespaceRequest {
    let workflow_execution_retention_period = Some(duration(world.settings.retention));
    RegisterNamespaceRequest { namespace: name.into(), workflow_execution_retention_period, ..Default::default() }
}

/// Refreshes the API's cache of the clients' namespaces, and registers any deleted namespace again.
pub fn refresh(world: &mut World, random: &mut Random) -> Checked {
    for name in world.settings.namespaces.clone() {
        let row = sound(tables::namespace_by_name(&world.shards[SYSTEM].kv, &name))?;
        if row.is_none() {
            let request = Some(registration(world, &name));
            world.call_in_turn(
                random,
                SYSTEM,
                Kind::RegisterNamespace(op::RegisterNamespace { request, archive_root: None }),
            )?;
        }
        if row.is_none_or(|row| row.search_attributes.len() < CUSTOM_ATTRIBUTES.len()) {
            let add = CUSTOM_ATTRIBUTES.map(|(name, kind)| (name.to_owned(), kind as i32)).into();
            let op = op::ChangeSearchAttributes { namespace: name.clone(), add, remove: Vec::new() };
            world.call_in_turn(random, SYSTEM, Kind::ChangeSearchAttributes(op))?;
        }
        if let Some(row) = sound(tables::namespace_by_name(&world.shards[SYSTEM].kv, &name))? {
            world.namespaces.learn(&row);
        }
    }
    Ok(())
}

pub fn register(world: &mut World, random: &mut Random) -> Checked {
    let make = |draw: &mut Draw<'_>| {
        let request = RegisterNamespaceRequest {
            description: draw.text("about"),
            owner_email: draw.text("owner"),
            data: draw.rarely(|draw| (draw.text("key"), draw.text("value"))).into_iter().collect(),
            ..registration(draw.world, &name(draw, 10))
        };
        Kind::RegisterNamespace(op::RegisterNamespace { request: Some(request), archive_root: None })
    };
    call(world, random, make)
}

pub fn update(world: &mut World, random: &mut Random) -> Checked {
    let mut retention = None;
    let make = |draw: &mut Draw<'_>| {
        retention = draw.maybe(70, |draw| draw.duration_of([20 * SECOND, 5 * MINUTE, HOUR]));
        let binary = |draw: &mut Draw<'_>| (draw.name("bad"), BadBinaryInfo::default());
        let alias = |draw: &mut Draw<'_>| (draw.short_text("Keyword01"), draw.short_text("Alias"));
        let config = NamespaceConfig {
            workflow_execution_retention_ttl: retention,
            bad_binaries: draw.maybe(20, |draw| BadBinaries { binaries: draw.several(2, binary) }),
            custom_search_attribute_aliases: draw.maybe(20, alias).into_iter().collect(),
            ..Default::default()
        };
        let request = UpdateNamespaceRequest {
            namespace: name(draw, 80),
            update_info: draw.maybe(30, |draw| UpdateNamespaceInfo {
                description: draw.text("about"),
                owner_email: draw.text("owner"),
                data: [(draw.short_text("key"), draw.text("value"))].into(),
                state: draw.variant::<NamespaceState>(),
            }),
            config: Some(config),
            delete_bad_binary: draw.maybe(10, |draw| draw.name("bad")).unwrap_or_default(),
            ..Default::default()
        };
        let present = retention.as_ref().map_or(draw.namespace.retention, nanos_of);
        let applied_retention = if draw.percent(25) { present } else { 0 };
        Kind::UpdateNamespace(op::UpdateNamespace { request: Some(request), archive_root: None, applied_retention })
    };
    // Even a refused request counts, because a later retry may be accepted.
    call(world, random, make)?;
    world.ledger.retention_max = world.ledger.retention_max.max(nanos_or_zero(retention.as_ref()));
    Ok(())
}

pub fn deprecate(world: &mut World, random: &mut Random) -> Checked {
    call(world, random, |draw| Kind::DeprecateNamespace(op::DeprecateNamespace { namespace: name(draw, 30) }))
}

pub fn delete(world: &mut World, random: &mut Random) -> Checked {
    let make = |draw: &mut Draw<'_>| {
        let (namespace, keep_for) = (name(draw, 20), draw.count(MINUTE));
        Kind::DeleteNamespace(match namespace == draw.namespace.name && draw.percent(50) {
            true => op::DeleteNamespace { namespace_id: draw.namespace.id.clone(), keep_for, ..Default::default() },
            false => op::DeleteNamespace { namespace, keep_for, ..Default::default() },
        })
    };
    call(world, random, make)
}

/// Removes an attribute that runs may have, or adds one again with any type.
pub fn change_attributes(world: &mut World, random: &mut Random) -> Checked {
    let attribute = |draw: &mut Draw<'_>| match draw.is_odd() {
        true => draw.random.one_of(["", "Temporalé", "WorkflowId", "BuildIds"]).to_owned(),
        false => draw.random.one_of(CUSTOM_ATTRIBUTES).0.to_owned(),
    };
    let make = |draw: &mut Draw<'_>| {
        Kind::ChangeSearchAttributes(op::ChangeSearchAttributes {
            namespace: name(draw, 80),
            add: draw.several(2, |draw| (attribute(draw), draw.variant::<IndexedValueType>())),
            remove: draw.maybe(30, attribute).into_iter().collect(),
        })
    };
    call(world, random, make)
}

pub fn set_limits(world: &mut World, random: &mut Random) -> Checked {
    let make = |draw: &mut Draw<'_>| {
        Kind::SetNamespaceLimits(op::SetNamespaceLimits {
            namespace: name(draw, 80),
            requests_per_second: draw.maybe(50, |draw| draw.count(2) as u32),
            pollers: draw.maybe(50, |draw| draw.count(2) as u32),
            open_workflows: draw.maybe(50, |draw| draw.count(2)),
            stored_bytes: draw.maybe(50, |draw| draw.count(2)),
            request_bytes: draw.maybe(50, |draw| draw.count(2) as u64),
        })
    };
    call(world, random, make)
}

pub fn configure_queue(world: &mut World, random: &mut Random) -> Checked {
    let rate = |draw: &mut Draw<'_>| RateLimitUpdate {
        rate_limit: draw
            .maybe(80, |draw| RateLimit { requests_per_second: draw.random.one_of([0.0, 0.5, f32::INFINITY]) }),
        reason: draw.short_text("why"),
    };
    let make = |draw: &mut Draw<'_>| {
        let request = UpdateTaskQueueConfigRequest {
            update_queue_concurrency_limit: None,
            namespace: draw.namespace.name.clone(),
            identity: draw.identity(),
            task_queue: draw.queue().name,
            task_queue_type: draw.random.one_of([TaskType::Workflow, TaskType::Activity]) as i32,
            update_queue_rate_limit: draw.maybe(50, rate),
            update_fairness_key_rate_limit_default: draw.maybe(50, rate),
            set_fairness_weight_overrides: draw.maybe(50, |draw| (draw.fairness_key(), 2.0)).into_iter().collect(),
            unset_fairness_weight_overrides: draw.maybe(30, Draw::fairness_key).into_iter().collect(),
        };
        let namespace_id = draw.namespace.id.clone();
        Kind::UpdateQueueConfig(op::UpdateQueueConfig { namespace_id, request: Some(request) })
    };
    call(world, random, make)
}

fn key_op(kind: key::op::Kind) -> Kind {
    Kind::Key(key::Op { kind: Some(kind) })
}

pub fn create_key(world: &mut World, random: &mut Random) -> Checked {
    let make = |draw: &mut Draw<'_>| {
        let row = key::Key {
            id: draw.inner_id(),
            name: draw.text("robot"),
            hash: vec![7; 32].into(),
            permissions: vec![format!("{}:write", draw.namespace.name)],
            created: 0,
            expires: draw.count(9),
        };
        key_op(key::op::Kind::Create(key::Create { key: Some(row) }))
    };
    call(world, random, make)
}

pub fn revoke_key(world: &mut World, random: &mut Random) -> Checked {
    call(world, random, |draw| key_op(key::op::Kind::Revoke(key::Revoke { id: draw.inner_id() })))
}
