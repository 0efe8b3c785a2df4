//! Checks that a split just before an op would not change what the op does.

use std::collections::BTreeSet;

use super::harness::apply_to;
use crate::kv::MemoryKv;
use crate::op::Proposal;
use crate::slot::SLOTS;
use crate::state::{SlotRange, Split};
use crate::tables::{self, Access, ShardRow, Table};
use crate::{Txn, split};

/// If an op has changed the rows of one slot, applies it again on a child that has no other slot. Panics unless the child
/// ends with the same rows of that slot.
pub fn check(before: &MemoryKv, proposal: &Proposal, after: &MemoryKv) {
    let changed =
        before.rows.keys().chain(after.rows.keys()).filter(|key| before.rows.get(*key) != after.rows.get(*key));
    let changed = Vec::from_iter(changed);
    let prefixes = changed.iter().filter_map(|key| key.first_chunk()).map(|slot| u16::from_be_bytes(*slot));
    let [slot] = Vec::from_iter(BTreeSet::from_iter(prefixes.filter(|slot| *slot < SLOTS)))[..] else { return };
    let own = |kv: &MemoryKv| {
        Vec::from_iter(kv.rows.clone().into_iter().filter(|(key, _)| tables::slot_of_key(key) == Some(slot)))
    };
    let runs = own(after).into_iter().filter(|(key, _)| key[2] == Table::Run as u8);
    let runs = Vec::from_iter(runs.map(|(key, _)| [&key[..2], &key[3..]].concat()));
    for key in changed.iter().filter(|key| after.rows.contains_key(**key)) {
        let has_run = runs.iter().any(|run| key.windows(run.len()).any(|part| part == run));
        let is_parked = key[2] == Table::Parked as u8;
        assert!(!has_run || is_parked || tables::slot_of_key(key) == Some(slot), "the slot of {key:?} is {slot}");
    }
    if tables::quarantine_totals(before).expect("no fault").quarantined == 0 {
        let mut child = child_with(before, slot);
        apply_to(&mut child, proposal).expect("no fault");
        assert_eq!(own(&child), own(after), "a child applies {proposal:?} like its parent");
    }
}

fn child_with(parent: &MemoryKv, slot: u16) -> MemoryKv {
    let (mut txn, mut child) = (Txn::new(parent), parent.clone());
    let row = tables::shard_row(parent).expect("no fault");
    tables::put_shard_row(
        &mut txn,
        ShardRow {
            access: Access { is_retired: true, ..row.access },
            format: row.format.max(crate::Format::V4),
            ..row
        },
    );
    let children = vec![SlotRange { first_slot: slot.into(), last_slot: slot.into(), shard: 2 }];
    tables::put_lineage(&mut txn, vec![Split { parent: 1, children, ..Split::default() }]);
    let slots = split::inherit(&mut txn, 2).expect("no fault");
    child.write(txn.into_writes());
    child.rows.retain(|key, _| !split::is_foreign(&slots, key));
    if !child.rows.keys().any(|key| key[2] == Table::RunningTasks as u8) {
        super::places::check(&child);
    }
    child
}
