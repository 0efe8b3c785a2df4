//! The leader of the system shard, which applies a namespace's new retention or its deletion to every data shard, page by page.

use bytes::Bytes;
use statemachine::archive::PastRetention;
use statemachine::op::{ChangeRetention, DropNamespace, EndSweep, answer, op::Kind};
use statemachine::state::Sweep;
use statemachine::tables;

use crate::coverage::Situation;
use crate::invariants::swept;
use crate::world::SYSTEM;
use crate::{Checked, Random, World, sound};

/// The position of a sweep's next page. The sweep continues to the end of its shard even if a later sweep has replaced
/// it.
#[derive(Debug, Clone)]
pub struct Cursor {
    namespace_id: String,
    sweep: Sweep,
    past: Option<PastRetention>,
    shard: usize,
    from: Bytes,
}

pub fn sweep(world: &mut World, random: &mut Random) -> Checked {
    page(world, random).map(drop)
}

/// Applies one page, and reports the end of a shard. Returns false if no sweep is in progress.
pub fn page(world: &mut World, random: &mut Random) -> Checked<bool> {
    let Some(Cursor { namespace_id, sweep, past, shard, from }) = world.sweeping.take().or(begin(world, random)?)
    else {
        return Ok(false);
    };
    let max = random.one_of([0, 3, 16, 256, u32::MAX]);
    let kind = match sweep.drop {
        true => Kind::DropNamespace(DropNamespace { namespace_id: namespace_id.clone(), max, import_epoch: 0 }),
        false => {
            let (namespace_id, retention) = (namespace_id.clone(), sweep.retention);
            Kind::ChangeRetention(ChangeRetention { namespace_id, retention, from, max, past: past.clone() })
        }
    };
    let Some(answer::Kind::Sweep(page)) = world.call_in_turn(random, shard, kind)?.kind else { return Ok(true) };
    if !page.next.is_empty() {
        world.sweeping = Some(Cursor { namespace_id, sweep, past, shard, from: page.next });
        return Ok(true);
    }
    swept::check(&world.shards[shard].kv, &namespace_id, &sweep, past.as_ref())?;
    let end = EndSweep { namespace_id: namespace_id.clone(), number: sweep.number, shard: shard as u32 };
    world.call(random, SYSTEM, Kind::EndSweep(end))?;
    let is_gone = sound(tables::namespace(&world.shards[SYSTEM].kv, &namespace_id))?.is_none();
    world.coverage.note(Situation::NamespaceRemoved, is_gone && !world.winding_down);
    Ok(true)
}

/// Returns a cursor at the start of a shard that a sweep has not finished.
fn begin(world: &World, random: &mut Random) -> Checked<Option<Cursor>> {
    let rows = sound(tables::namespaces(&world.shards[SYSTEM].kv, None, usize::MAX))?;
    let pending: Vec<_> = rows.into_iter().filter_map(|row| Some((row.id, row.sweep?, row.past_retention))).collect();
    let Some((namespace_id, sweep, past)) = random.pick(&pending).cloned() else { return Ok(None) };
    let shard = world.data_shards().find(|shard| !sweep.shards_done.contains(&(*shard as u32)));
    Ok(shard.map(|shard| Cursor { namespace_id, sweep, past, shard, from: Bytes::new() }))
}
