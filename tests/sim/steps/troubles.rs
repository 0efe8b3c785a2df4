//! Leaders judge workers, note long waits, and settle the notices of hooks, which operators change.

use statemachine::op::judge_worker::Verdict;
use statemachine::op::op::Kind;
use statemachine::op::{JudgeWorker, NoteWait, WatchedTask};
use statemachine::state::Worker;
use statemachine::tables::{self, ReadyKey, Table};
use statemachine::time::SECOND;
use statemachine::trouble::hook::Target;
use statemachine::trouble::op::Step;
use statemachine::trouble::settle::Outcome;
use statemachine::trouble::{self, CopyHooks, Hook, Notice, Settle, hooks};
use statemachine::{Kv, Rule, TaskType};

use crate::world::SYSTEM;
use crate::{Checked, Random, World, sound};

/// Returns the worker behind a poll or a response. Old SDKs do not name theirs.
pub fn worker(world: &World, random: &mut Random) -> Option<Worker> {
    (world.format().has(Rule::Troubles) && random.percent(80)).then(|| Worker {
        id: random.below(3),
        reports: random.percent(70),
        report_interval: random.one_of([0, SECOND, 30 * SECOND]),
    })
}

/// Returns the first rows of one of a table's groups.
fn some_rows<M: proto::Message + Default>(
    kv: &dyn Kv,
    random: &mut Random,
    table: Table,
) -> Checked<Vec<(Vec<u8>, M)>> {
    let groups = sound(tables::groups::<M>(kv, table))?;
    let Some((group, _)) = random.pick(&groups) else { return Ok(Vec::new()) };
    sound(tables::rows_of_group(kv, group, i64::MAX, 20))
}

/// Any verdict may be wrong, so it is drawn without regard to the worker.
pub fn judge(world: &mut World, random: &mut Random) -> Checked {
    for shard in world.data_shards() {
        for (_, row) in some_rows::<WatchedTask>(&world.shards[shard].kv, random, Table::Watched)? {
            let verdict = random.one_of([Verdict::Dead, Verdict::Dead, Verdict::Alive, Verdict::LeftAlone]);
            if verdict == Verdict::Dead {
                world.workers.given_up.extend(row.task.clone().filter(|it| it.task_type == TaskType::Activity as i32));
            }
            world.call(
                random,
                shard,
                Kind::JudgeWorker(JudgeWorker { watched: Some(row), verdict: verdict.into() }),
            )?;
        }
    }
    Ok(())
}

pub fn note_wait(world: &mut World, random: &mut Random) -> Checked {
    let shard = world.data_shard(random);
    let Some((key, row)) = sound(ReadyKey::first_of_shard(&world.shards[shard].kv, None))? else { return Ok(()) };
    let kind = random.one_of(trouble::KINDS).into();
    world
        .call(random, shard, Kind::NoteWait(NoteWait { task: Some(key.to_task(&row)), lane: key.lane, kind }))
        .map(drop)
}

/// Changes a hook, and copies the namespace's hooks to most shards. Then a leader delivers notices, or fails to.
pub fn use_hooks(world: &mut World, random: &mut Random) -> Checked {
    let Some(id) = random.pick(&world.namespaces.used).map(|namespace| namespace.id.clone()) else { return Ok(()) };
    let name = random.one_of(["a", "b", "c", "no name"]).to_owned();
    let hook = Hook {
        name: name.clone(),
        statuses: hooks::ENDS.into_iter().filter(|_| random.percent(60)).map(i32::from).collect(),
        troubles: trouble::KINDS.into_iter().filter(|_| random.percent(60)).map(i32::from).collect(),
        lasts: random.one_of([0, SECOND]),
        per_second: 1,
        target: Some(Target::Url("http://localhost/".into())),
        ..Default::default()
    };
    let change = if random.percent(75) { Step::Put(hook) } else { Step::Remove(name) };
    world.call(random, SYSTEM, hooks::to_op(&id, change))?;
    let all = sound(tables::namespace(&world.shards[SYSTEM].kv, &id))?.and_then(|row| row.hooks).map(hooks::copy_of);
    for shard in world.data_shards() {
        let copied = sound(tables::namespace_here(&world.shards[shard].kv, &id))?.hooks.unwrap_or_default().version;
        let copy = CopyHooks { replaces: copied + random.one_of([0, 0, 0, -1]), hooks: all.clone() };
        world.call(random, shard, hooks::to_op(&id, Step::Copy(copy)))?;
    }
    let shard = world.data_shard(random);
    settle(world, random, shard).map(drop)
}

/// Settles some notices of one hook. Returns false if the shard has none.
pub fn settle(world: &mut World, random: &mut Random, shard: usize) -> Checked<bool> {
    let notices = some_rows::<Notice>(&world.shards[shard].kv, random, Table::Notice)?;
    let Some((_, Notice { namespace_id, hook, .. })) = notices.first().cloned() else { return Ok(false) };
    let outcome = |(key, _): (Vec<u8>, Notice)| {
        let error = if !world.winding_down && random.percent(30) { "503" } else { "" };
        Outcome { key: key.into(), error: error.into() }
    };
    let settled = Settle { hook, outcomes: notices.into_iter().map(outcome).collect() };
    world.call(random, shard, hooks::to_op(&namespace_id, Step::Settle(settled))).map(|_| true)
}
