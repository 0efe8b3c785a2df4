//! Splits a copy of a shard, whose rows are of all kinds. The cluster simulation splits running shards.

use std::collections::BTreeSet;

use statemachine::op::change_shards::Step;
use statemachine::op::op::Kind;
use statemachine::op::{AssignSlots, ChangeShards, Op, Proposal};
use statemachine::slot::SLOTS;
use statemachine::split::{self, layout};
use statemachine::testing::harness::apply_to;
use statemachine::{Format, tables};

use super::StepKind;
use crate::ops::OpName;
use crate::world::SYSTEM;
use crate::{Checked, Random, World, require, sound};

pub fn split_a_copy(world: &mut World, random: &mut Random) -> Checked {
    let ranges = sound(tables::slot_ranges(&world.shards[SYSTEM].kv))?;
    let Some(&parent) = random.pick(&ranges) else { return Ok(()) };
    let split = layout::splits_towards(vec![parent], 3).next().expect("it has many slots");
    let step = random.pick(&[Step::Want(u32::MAX), Step::Plan(split.clone()), Step::Drop(parent.shard)]).cloned();
    world.call(random, SYSTEM, Kind::ChangeShards(ChangeShards { step, ..Default::default() }))?;

    let mut rows = world.shards[parent.shard as usize].kv.clone();
    let format = world.format().max(Format::V4);
    let proposal = |kind| Proposal { op: Some(Op { kind: Some(kind) }), format: format.number(), ..Default::default() };
    for kind in [
        Kind::AssignSlots(AssignSlots { first_slot: parent.first_slot, last_slot: parent.last_slot }),
        Kind::RetireShard(split),
    ] {
        sound(apply_to(&mut rows, &proposal(kind)))?;
    }
    if sound(split::retirement(&rows))?.is_none() {
        return Ok(());
    }
    world.coverage.accepted(OpName::RetireShard, format, Some(StepKind::Split));
    let frozen = rows.clone();
    let is_refused = sound(apply_to(&mut rows, &proposal(Kind::Resync(Default::default()))))?.answer.moved;
    require(is_refused && rows == frozen, "splits", || "a retired shard has changed".into())?;

    // Without knowing any table's layout, find the slot that a key begins with, or that stands before a run's id.
    let slot = |bytes: &[u8]| Some(u16::from_be_bytes([bytes[0], bytes[1]])).filter(|slot| *slot < SLOTS);
    let runs = BTreeSet::from_iter(
        rows.rows
            .keys()
            .filter(|key| slot(key).is_some() && key.len() >= 19)
            .map(|key| [&key[..2], &key[3..19]].concat()),
    );
    rows.rows.keys().try_for_each(|key| {
        let (found, given) = (
            slot(key).or_else(|| key[3..].windows(18).rfind(|part| runs.contains(*part)).and_then(slot)),
            tables::slot_of_key(key),
        );
        let is_own = given.is_none_or(|slot| (parent.first_slot..=parent.last_slot).contains(&slot.into()));
        require(is_own && (found.is_none() || found == given), "splits", || {
            format!("{key:?} goes to slot {given:?}, not to {found:?}")
        })
    })
}
