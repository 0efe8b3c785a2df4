//! Operators enable and disable archival, leaders report their uploads, files get lost, and erasures remove stubs.

use proto::temporal::api::enums::v1::ArchivalState;
use proto::temporal::api::namespace::v1::NamespaceConfig;
use proto::temporal::api::workflowservice::v1::UpdateNamespaceRequest;
use statemachine::archive::{Flush, Remove, Requeue, Root, op, settings};
use statemachine::op::op::Kind;
use statemachine::op::{UpdateNamespace, answer};
use statemachine::tables::{self, Table, WaitingKey};
use statemachine::testing::archive::{kind, settle};

use crate::world::SYSTEM;
use crate::{Checked, Random, World, sound};

pub fn any(world: &mut World, random: &mut Random) -> Checked {
    let (namespace, shard) = (world.namespace(random), world.data_shard(random));
    let op = match random.below(11) {
        0..=2 => return switch(world, random, namespace.name),
        3 => kind(&namespace.id, op::Kind::Flush(Flush {})),
        4 => {
            let workflow_id = if random.percent(70) { world.workflow_id(random) } else { String::new() };
            kind(&namespace.id, op::Kind::Remove(Remove { closed_until: world.now, workflow_id, ..Remove::default() }))
        }
        5 => {
            let files = sound(tables::archive_files(&world.shards[shard].kv, &namespace.id, u32::MAX))?;
            kind(&namespace.id, op::Kind::Requeue(Requeue { file: random.pick(&files).cloned(), ..Requeue::default() }))
        }
        _ => {
            let kv = &world.shards[shard].kv;
            let Some(&first) = random.pick(&sound(WaitingKey::oldest(kv))?) else { return Ok(()) };
            settle(kv, first, random.one_of([1, 3, 256]), random.percent(60).then(|| random.word()))
        }
    };
    world.call(random, shard, op).map(drop)
}

fn switch(world: &mut World, random: &mut Random, namespace: String) -> Checked {
    let state = if random.percent(75) { ArchivalState::Enabled } else { ArchivalState::Disabled };
    let config = NamespaceConfig {
        history_archival_state: state.into(),
        history_archival_uri: random.one_of(["", "", "", "s3://archive/a", "s3://other"]).into(),
        ..Default::default()
    };
    let request = Some(UpdateNamespaceRequest { namespace, config: Some(config), ..Default::default() });
    let archive_root = Some(Root { uri: "s3://archive".into(), id: world.fresh("root") });
    let answer = world.call(
        random,
        SYSTEM,
        Kind::UpdateNamespace(UpdateNamespace { request, archive_root, applied_retention: 0 }),
    )?;
    let Some(answer::Kind::Namespace(changed)) = answer.kind else { return Ok(()) };
    let Some(op) = settings::for_shards(&changed.namespace.unwrap_or_default()).and_then(|op| op.kind) else {
        return Ok(());
    };
    world.data_shards().try_for_each(|shard| world.call(random, shard, op.clone()).map(drop))
}

/// Archives some of a shard's waiting runs. Returns false if none waits.
pub fn upload(world: &mut World, random: &mut Random, shard: usize) -> Checked<bool> {
    let Some(first) = sound(WaitingKey::oldest(&world.shards[shard].kv))?.pop() else { return Ok(false) };
    let op = settle(&world.shards[shard].kv, first, 256, Some(random.word()));
    world.call(random, shard, op).map(|_| true)
}

/// Prunes a page of some archive. Returns false if the shard has no stub and no file left.
pub fn prune(world: &mut World, random: &mut Random, shard: usize) -> Checked<bool> {
    let is_archived = |key: &&Vec<u8>| [Table::ArchiveStub as u8, Table::ArchiveFile as u8].contains(&key[2]);
    let Some(key) = world.shards[shard].kv.rows.keys().find(is_archived) else { return Ok(false) };
    let namespace_id = tables::id_text(&key[3..19].try_into().unwrap_or_default());
    let op = kind(&namespace_id, op::Kind::Remove(Remove { closed_until: i64::MAX, ..Remove::default() }));
    world.call(random, shard, op).map(|_| true)
}
