//! Operators change live settings, and leaders copy them to their shards.

use statemachine::op::op::Kind;
use statemachine::settings::{CLUSTER, PutSettings, Scope, copy_of};
use statemachine::tables;
use statemachine::time::SECOND;

use crate::world::SYSTEM;
use crate::{Checked, Random, World, sound};

pub fn put(world: &mut World, random: &mut Random) -> Checked {
    let mut stored = sound(tables::settings(&world.shards[SYSTEM].kv))?;
    let namespaces = sound(tables::namespaces(&world.shards[SYSTEM].kv, None, 10))?;
    let names = namespaces.into_iter().filter_map(|row| row.info).map(|info| info.name);
    for name in names.chain([CLUSTER.into(), "later".into()]) {
        let (limit, value) = random.one_of([
            ("history_events", 40),
            ("pending_activities", 2),
            ("signals", 3),
            ("buffered_events", 1),
            ("workflow_task_timeout", 3 * SECOND),
            ("activity_retry_maximum_attempts", 2),
            ("unknown", 1),
        ]);
        match random.below(3) {
            0 => stored.scopes.insert(name, Scope { limits: [(limit.into(), value)].into(), ..Default::default() }),
            _ => stored.scopes.remove(&name),
        };
    }
    let replaces = stored.version + random.one_of([0, 0, 0, -1]);
    world.call(random, SYSTEM, Kind::PutSettings(PutSettings { replaces, scopes: stored.scopes })).map(drop)
}

pub fn copy(world: &mut World, random: &mut Random) -> Checked {
    let shard = world.data_shard(random);
    let replaces = sound(tables::overrides(&world.shards[shard].kv, CLUSTER))?.version + random.one_of([0, 0, 0, -1]);
    let op = copy_of(sound(tables::settings(&world.shards[SYSTEM].kv))?, replaces);
    world.call(random, shard, Kind::CopyLimits(op)).map(drop)
}
