//! Computes which shard has which slots, and the splits that lead to more shards.

use std::cmp::Reverse;

use crate::slot::SLOTS;
use crate::state::{SlotRange, Split};

pub const SHARDS_MAX: u32 = 1024;
/// A shard pauses until all its children have started, so a finer division takes several splits.
const CHILDREN_MAX: u32 = 4;

/// Returns the slot map of a cluster that was created with so many data shards, after these splits.
pub fn ranges<'s>(first_shards: u32, splits: impl IntoIterator<Item = &'s Split>) -> Vec<SlotRange> {
    let count = first_shards.min(SLOTS.into());
    let first = |shard: u32| (shard - 1) * u32::from(SLOTS) / count;
    let mut ranges = Vec::from_iter((1..=count).map(|shard| SlotRange {
        first_slot: first(shard),
        last_slot: first(shard + 1) - 1,
        shard,
    }));
    splits.into_iter().for_each(|split| apply(&mut ranges, split));
    ranges
}

fn apply(ranges: &mut Vec<SlotRange>, split: &Split) {
    if let Some(at) = ranges.iter().position(|range| divides(split, *range)) {
        ranges.splice(at..=at, split.children.iter().copied());
    }
}

pub fn slots(range: &SlotRange) -> u32 {
    range.last_slot.saturating_sub(range.first_slot).saturating_add(1)
}

/// Returns whether a split gives each of the parent's slots to exactly one child. Numbers must rise, so that no shard is its
/// own ancestor.
pub fn divides(split: &Split, parent: SlotRange) -> bool {
    let follow = |(slot, shard): (u32, u32), child: &SlotRange| {
        let fits =
            child.first_slot == slot && (slot..u32::from(SLOTS)).contains(&child.last_slot) && child.shard > shard;
        fits.then(|| (child.last_slot + 1, child.shard))
    };
    split.parent == parent.shard
        && (2..=CHILDREN_MAX as usize).contains(&split.children.len())
        && split
            .children
            .iter()
            .try_fold((parent.first_slot, parent.shard), follow)
            .is_some_and(|(end, _)| end - 1 == parent.last_slot)
}

/// Returns the split that has ended a shard.
pub fn end_of(splits: &[Split], shard: u32) -> Option<&Split> {
    splits.iter().find(|split| split.parent == shard)
}

/// Returns the split that has made a shard.
pub fn origin_of(splits: &[Split], shard: u32) -> Option<&Split> {
    splits.iter().find(|split| split.children.iter().any(|child| child.shard == shard))
}

/// Returns the splits that lead to `wanted` shards, with the largest of them as small as possible.
pub fn splits_towards(mut ranges: Vec<SlotRange>, wanted: u32) -> impl Iterator<Item = Split> {
    std::iter::from_fn(move || next_split(&ranges, wanted.min(SHARDS_MAX)).inspect(|split| apply(&mut ranges, split)))
}

fn next_split(ranges: &[SlotRange], wanted: u32) -> Option<Split> {
    let size = |at: usize, parts: u32| Some((slots(ranges.get(at)?).div_ceil(parts), Reverse(at), parts));
    let mut largest = std::collections::BinaryHeap::from_iter((0..ranges.len()).filter_map(|at| size(at, 1)));
    for _ in ranges.len()..wanted as usize {
        let (_, Reverse(at), parts) = largest.pop()?;
        largest.extend(size(at, parts + 1));
    }
    let (parts, Reverse(at)) =
        largest.into_iter().map(|(_, at, parts)| (parts, at)).max().filter(|(parts, _)| *parts > 1)?;
    let (parent, count, highest) =
        (ranges.get(at)?, parts.min(CHILDREN_MAX), ranges.iter().map(|range| range.shard).max()?);
    let first = |child: u32| parent.first_slot + slots(parent) * (parts * child / count) / parts;
    let child =
        |child| SlotRange { first_slot: first(child), last_slot: first(child + 1) - 1, shard: highest + child + 1 };
    Some(Split { parent: parent.shard, children: (0..count).map(child).collect(), ..Split::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_give_every_slot_one_owner_and_multiples_give_equal_shards() {
        for (first, wanted) in [(1, 2), (3, 3), (3, 4), (3, 12), (3, 18), (7, 20), (3, 300), (1, SHARDS_MAX)] {
            let after = ranges(first, &Vec::from_iter(splits_towards(ranges(first, []), wanted)));
            assert!(after.iter().flat_map(|range| range.first_slot..=range.last_slot).eq(0..SLOTS.into()));
            assert_eq!(
                std::collections::BTreeSet::from_iter(after.iter().map(|range| range.shard)).len(),
                wanted as usize
            );
            let is_even = after.iter().all(|range| slots(range).abs_diff(u32::from(SLOTS) / wanted) <= 1);
            assert_eq!(is_even, wanted % first == 0, "from {first} to {wanted}");
        }
    }

    #[test]
    fn children_must_cover_their_parent_exactly() {
        let fits = |children: &[(u32, u32, u32)]| {
            let children = children
                .iter()
                .map(|&(first_slot, last_slot, shard)| SlotRange { first_slot, last_slot, shard })
                .collect();
            divides(
                &Split { parent: 2, children, ..Split::default() },
                SlotRange { first_slot: 4, last_slot: 9, shard: 2 },
            )
        };
        assert!(fits(&[(4, 4, 5), (5, 9, 6)]));
        for wrong in [(6, 9, 6), (4, 9, 6), (5, 8, 6), (5, u32::MAX, 6), (5, 9, 5)] {
            assert!(!fits(&[(4, 4, 5), wrong]), "{wrong:?}");
        }
        assert!(!fits(&[(4, 9, 5)]) && !fits(&[]));
    }
}
