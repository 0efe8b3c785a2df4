//! A message takes effect exactly once at its target, however often and late it arrives, and is never refused permanently.

use statemachine::op::op::Kind;
use statemachine::op::{Answer, answer};
use statemachine::reject::code;

use super::doubled;
use crate::ops::{self, OpName};
use crate::world::Call;
use crate::{Checked, Random, World, require};

const NAME: &str = "delivered_once";

/// Delivers the outbox message with the given source shard and id.
pub fn attempt(world: &mut World, random: &mut Random, call: &Call, id: (u32, u64)) -> Checked<Answer> {
    let later = match &call.kind {
        Kind::Deliver(deliver) => deliver.later.iter().map(|later| (id.0, later.id)).collect(),
        _ => Vec::new(),
    };
    if later.iter().chain([&id]).all(|id| world.ledger.delivered.contains(id)) {
        let mut proposal = world.proposal(random, call);
        // Without reservations, because waiting tasks would start even if the message has no effect.
        proposal.reservations.clear();
        let (_, writes) = world.shards[call.shard].apply(&proposal)?;
        let changed = doubled::changes(&world.shards[call.shard].kv, &writes);
        require(changed.is_empty(), NAME, || format!("message {id:?} took effect again: {changed:?}"))?;
    }
    let answer = world.attempt(random, call)?;
    match &answer.kind {
        Some(answer::Kind::Reject(reject)) => {
            // A shard that has not switched yet does not know the messages of a newer format.
            let format = world.shards[call.shard].format();
            let name = ops::message_of(&call.kind).as_ref().and_then(OpName::of);
            let is_early = reject.code == code::UNIMPLEMENTED && name.is_some_and(|name| !name.is_in(format));
            // The next delivery to a target that has been quarantined is parked.
            let has_failed = answer.entry_refused || reject.message.contains(" is quarantined ");
            require(reject.code == code::RESOURCE_EXHAUSTED || is_early || has_failed, NAME, || {
                format!("{id:?} is refused: {reject:?}")
            })?;
        }
        _ => {
            world.ledger.delivered.insert(id);
            world.ledger.delivered.extend(later.into_iter().filter(|_| !answer.repeat));
        }
    }
    Ok(answer)
}
