//! Leaders, which deliver messages between shards: in order or not, once or twice, and some again much later.

use statemachine::Rule;
use statemachine::op::deliver::Later;
use statemachine::op::{AckOutbox, Deliver, op::Kind};
use statemachine::tables;

use crate::coverage::Situation;
use crate::invariants::delivered_once;
use crate::world::{Call, is_reject};
use crate::{Checked, Random, World, sound};

/// Maximum deliveries that are kept to be repeated.
const STRAGGLERS_MAX: usize = 64;

pub fn deliver(world: &mut World, random: &mut Random) -> Checked {
    let shard = world.data_shard(random);
    deliver_from(world, random, shard).map(drop)
}

/// Maximum further messages delivered in the same batch if they have the same target. The leader learns only of the
/// first delivery, as if the batch's answer were lost.
const BATCH_MAX: usize = 4;

/// Delivers one message of a shard to its target. Returns true if it was applied there, or no longer needs to be.
pub fn deliver_from(world: &mut World, random: &mut Random, shard: usize) -> Checked<bool> {
    let known = &world.leaders[shard].outbox;
    let at = if random.percent(70) { 0 } else { random.index(known.len()) };
    let Some(id) = known.iter().nth(at).copied() else { return Ok(false) };
    let Some(call) = delivery(world, shard, id)? else {
        world.leaders[shard].outbox.remove(&id);
        return Ok(true);
    };
    let answer = delivered_once::attempt(world, random, &call, (shard as u32, id))?;
    let answer_lost = !world.winding_down && random.percent(10);
    let taken = !is_reject(&answer);
    let formats_differ = world.shards[shard].format() != world.shards[call.shard].format();
    world.coverage.note(Situation::MessageBetweenFormats, taken && formats_differ);
    if taken && !answer_lost {
        world.leaders[shard].outbox.remove(&id);
        world.leaders[shard].applied.push(id);
    }
    world.stragglers.push_back(call);
    if world.stragglers.len() > STRAGGLERS_MAX {
        world.stragglers.pop_front();
    }
    Ok(taken)
}

/// Returns the op that delivers a message; `None` if its row is gone.
fn delivery(world: &World, shard: usize, id: u64) -> Checked<Option<Call>> {
    let kv = &world.shards[shard].kv;
    let Some(row) = sound(tables::outbox(kv, id))? else { return Ok(None) };
    let floor = sound(tables::outbox_floor(kv))?;
    let target = world.shard_of(&row.namespace_id, &row.workflow_id);
    let sent = sound(tables::shard_time(kv))?;
    let mut later = sound(tables::outbox_after(kv, id, BATCH_MAX))?;
    let has_batches = world.shards[target].format().has(Rule::DeliveryInBatches);
    later.retain(|other| {
        has_batches && (&other.namespace_id, &other.workflow_id) == (&row.namespace_id, &row.workflow_id)
    });
    let later = later.into_iter().map(|other| Later { id: other.id, op: other.op }).collect();
    let kind = Kind::Deliver(Deliver { from_shard: shard as u32, id, floor, op: row.op, sent, later });
    Ok(Some(Call { shard: target, op_id: Default::default(), kind }))
}

/// Removes applied messages from the outbox.
pub fn acknowledge(world: &mut World, random: &mut Random) -> Checked {
    let shard = world.data_shard(random);
    let ids = std::mem::take(&mut world.leaders[shard].applied);
    if ids.is_empty() {
        return Ok(());
    }
    world.call(random, shard, Kind::AckOutbox(AckOutbox { ids })).map(drop)
}

/// Repeats an old delivery.
pub fn straggle(world: &mut World, random: &mut Random) -> Checked {
    let at = random.index(world.stragglers.len());
    let Some(call) = world.stragglers.get(at).cloned() else { return Ok(()) };
    let Kind::Deliver(deliver) = &call.kind else { return Ok(()) };
    let id = (deliver.from_shard, deliver.id);
    delivered_once::attempt(world, random, &call, id).map(drop)
}
