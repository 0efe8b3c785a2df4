//! The slot map: which shard owns each slot. A workflow's slot is a hash of its namespace id and workflow id.

use statemachine::{SLOTS, state};

/// Shard of each slot, read from the slot ranges in the system shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotMap {
    shards: Vec<u32>,
}

impl SlotMap {
    /// Builds the slot map from its stored ranges. Returns `None` if a slot has no owner or is out of range.
    pub fn from_ranges(ranges: &[state::SlotRange]) -> Option<Self> {
        let mut shards = vec![0; usize::from(SLOTS)];
        for range in ranges {
            let slots = shards.get_mut(range.first_slot as usize..=range.last_slot as usize)?;
            slots.fill(range.shard);
        }
        shards.iter().all(|&shard| shard > 0).then_some(Self { shards })
    }

    pub fn owner_of(&self, slot: u16) -> u32 {
        self.shards[usize::from(slot % SLOTS)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn even_ranges_cover_every_slot_once() {
        for data_shards in [1, 2, 3, 5, 16, 64] {
            let ranges = statemachine::split::layout::ranges(data_shards, []);
            let covered: u32 = ranges.iter().map(|range| range.last_slot - range.first_slot + 1).sum();
            assert_eq!(covered, u32::from(SLOTS));
            let map = SlotMap::from_ranges(&ranges).expect("no slot is without an owner");
            let least = u32::from(SLOTS) / data_shards;
            for shard in 1..=data_shards {
                let owned = map.shards.iter().filter(|&&owner| owner == shard).count() as u32;
                assert!((least..=least + 1).contains(&owned), "shard {shard} of {data_shards} owns {owned}");
            }
        }
    }

    #[test]
    fn a_hole_or_a_slot_out_of_range_makes_no_map() {
        let mut ranges = statemachine::split::layout::ranges(3, []);
        ranges.remove(1);
        assert_eq!(SlotMap::from_ranges(&ranges), None);
        let beyond = state::SlotRange { first_slot: 0, last_slot: u32::from(SLOTS), shard: 1 };
        assert_eq!(SlotMap::from_ranges(&[beyond]), None);
    }
}
