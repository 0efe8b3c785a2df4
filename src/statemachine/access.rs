//! Restricts the ops that a shard accepts: to its own slots, and to none on users' data while the cluster is sealed or a
//! standby. The shard's own log decides, so a node with an outdated view of the cluster cannot get around it.

use crate::op::op::Kind;
use crate::op::{Answer, AssignSlots, Done, SealShard, answer};
use crate::reject::{Decided, code};
use crate::tables::{self, Access};
use crate::{Context, Effect, Reject, SLOTS, op_metadata};

const SUCCESSOR_CHARS_MAX: usize = 64;

/// Returns the answer to an op that the shard does not accept.
pub(crate) fn refusal(access: Access, kind: &Kind, slot: Option<u32>) -> Option<Answer> {
    let refused = |why: &str| Answer { kind: Some(Reject::new(code::UNAVAILABLE, why).into()), ..Default::default() };
    if !access.is_retired && !accepts(access, kind) {
        return Some(Answer { read_only: true, ..refused("the shard is read-only") });
    }
    let is_foreign = !access.serves(slot);
    is_foreign.then(|| Answer { moved: true, ..refused("the shard does not own this slot") })
}

/// Returns whether a seal or a standby lets the op pass.
pub fn accepts(access: Access, kind: &Kind) -> bool {
    match kind {
        _ if !access.is_read_only() => true,
        _ if op_metadata::is_about_members(kind) => true,
        // A standby gets these from its primary. A backup needs Ticks, which fire nothing in a sealed shard.
        Kind::SealShard(_) | Kind::AssignSlots(_) | Kind::Resync(_) | Kind::Tick(_) => !access.is_standby,
        _ => false,
    }
}

/// The successor of nodes that a recovery has given up.
pub const RECOVERED: &str = "recovered";

pub(crate) fn seal(ctx: &mut Context<'_, '_>, op: &SealShard) -> Decided<answer::Kind> {
    let current = ctx.shard.access.seal_number;
    if op.number > current || (op.number == current && !op.successor.is_empty()) {
        ctx.shard.access.seal_number = op.number;
        if let Some(mut cluster) = tables::cluster(ctx.txn)? {
            cluster.successor = op.successor.chars().take(SUCCESSOR_CHARS_MAX).collect();
            tables::put_cluster(ctx.txn, &cluster);
        }
        ctx.txn.effect(Effect::ClusterChanged);
    }
    Ok(answer::Kind::Done(Done {}))
}

pub(crate) fn assign_slots(ctx: &mut Context<'_, '_>, op: &AssignSlots) -> Decided<answer::Kind> {
    let slot = |slot: u32| u16::try_from(slot).ok().filter(|slot| *slot < SLOTS);
    let slots = slot(op.first_slot).zip(slot(op.last_slot)).filter(|(first, last)| first <= last);
    ctx.shard.access.slots = Some(slots.ok_or_else(|| Reject::invalid_argument("this is no range of slots"))?);
    Ok(answer::Kind::Done(Done {}))
}
