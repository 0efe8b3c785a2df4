//! What the system shard says about members, shards and their placements.

use std::collections::{BTreeMap, BTreeSet};

use statemachine::split::layout;
use statemachine::state::{Member, MemberState, Placement, SlotRange, Split, Survival};
use statemachine::system::placement::has_replicas_on_voters;
use statemachine::{Fault, Kv, tables};

use super::plan::PlanInput;
use crate::SYSTEM_SHARD;
use crate::survival::Locations;

/// Rows of the system shard about members and placements.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rows {
    pub(crate) nodes: BTreeSet<u64>,
    pub(crate) members: BTreeMap<u64, Member>,
    pub(crate) placements: BTreeMap<u32, Placement>,
    pub(crate) ranges: Vec<SlotRange>,
    pub(crate) splits: Vec<Split>,
    pub(crate) planned_split: Option<Split>,
    pub(crate) wanted_shards: u32,
    pub(crate) replicas_on_voters: bool,
    pub(crate) locations: Locations,
    pub(crate) survival: Survival,
}

impl Rows {
    pub(crate) fn read(rows: &dyn Kv) -> Result<Self, Fault> {
        let (nodes, cluster) = (tables::nodes(rows)?, tables::cluster(rows)?.unwrap_or_default());
        Ok(Self {
            nodes: nodes.iter().map(|node| node.node_id).collect(),
            locations: nodes.into_iter().map(|node| (node.node_id, node.location)).collect(),
            members: tables::members(rows)?.into_iter().map(|member| (member.node_id, member)).collect(),
            placements: tables::placements(rows)?.into_iter().map(|place| (place.shard, place)).collect(),
            ranges: tables::slot_ranges(rows)?,
            replicas_on_voters: has_replicas_on_voters(&cluster),
            splits: cluster.splits,
            planned_split: cluster.planned_split,
            wanted_shards: cluster.wanted_shards,
            survival: cluster.survival.unwrap_or_default(),
        })
    }

    pub(crate) fn state(&self, node: u64) -> MemberState {
        self.members.get(&node).map_or(MemberState::Active, Member::state)
    }

    /// Returns the nodes that must not lead: those that are drained or leaving.
    pub(crate) fn avoided(&self) -> BTreeSet<u64> {
        let avoided = |member: &&Member| member.draining || member.state() == MemberState::Leaving;
        self.members.values().filter(avoided).map(|member| member.node_id).collect()
    }

    /// Returns the position of the node's region among those that leaders prefer. All other regions come last.
    pub(crate) fn leader_rank(&self, node: u64) -> usize {
        let regions = &self.survival.leader_regions;
        regions.iter().position(|region| self.locations.region(node) == Some(region)).unwrap_or(regions.len())
    }

    /// Returns the system shard and the shards of the slot map, by number.
    pub(crate) fn shards(&self) -> BTreeSet<u32> {
        self.ranges.iter().map(|range| range.shard).chain([SYSTEM_SHARD]).collect()
    }

    pub(crate) fn is_split(&self, shard: u32) -> bool {
        layout::end_of(&self.splits, shard).is_some()
    }

    /// Returns the splits whose parents are not dropped yet.
    pub(super) fn unfinished_splits(&self) -> impl Iterator<Item = &Split> {
        self.splits.iter().filter(|split| self.placements.contains_key(&split.parent))
    }

    /// Returns whether a shard's first voters have yet to get its rows from its parent or from a backup.
    pub(super) fn is_unfounded(&self, shard: u32) -> bool {
        self.placements
            .get(&shard)
            .is_some_and(|place| place.from_backup || (place.settled == 0 && !place.founders.is_empty()))
    }

    /// Returns whether every node has a replica of the shard.
    pub(super) fn is_everywhere(&self, shard: u32) -> bool {
        shard == SYSTEM_SHARD || !self.replicas_on_voters
    }

    /// Returns whether a node should have a replica of the shard.
    pub(crate) fn needs_replica(&self, node: u64, shard: u32) -> bool {
        match self.placements.get(&shard) {
            Some(place) => self.is_everywhere(shard) || place.voters.contains(&node) || place.previous.contains(&node),
            None => self.shards().contains(&shard),
        }
    }

    /// Returns whether the shard's group has let the node go, or has ended.
    pub(super) fn may_drop(&self, node: u64, shard: u32) -> bool {
        let has_ended = || !self.placements.contains_key(&shard) && self.is_split(shard);
        !self.needs_replica(node, shard) && (self.is_settled(shard) || has_ended())
    }

    /// Returns whether a node's replica, if it has one, is neither arriving nor leaving.
    pub(crate) fn has_steady_replica(&self, node: u64, shard: u32) -> bool {
        let stays = |place: &Placement| {
            place.voters.contains(&node) && (place.settled == place.version || place.previous.contains(&node))
        };
        self.is_everywhere(shard) || self.placements.get(&shard).is_none_or(stays)
    }

    pub(super) fn is_settled(&self, shard: u32) -> bool {
        self.placements.get(&shard).is_some_and(|place| place.settled == place.version)
    }

    pub(super) fn plan_input(&self, leaders: BTreeMap<u32, u64>, up: BTreeSet<u64>) -> PlanInput {
        let leaving = self.members.values().filter(|member| member.state() == MemberState::Leaving);
        PlanInput {
            eligible: self.nodes.iter().copied().filter(|&node| self.state(node) != MemberState::Leaving).collect(),
            voters_now: self.placements.iter().map(|(&shard, place)| (shard, reachable(place, &up))).collect(),
            up,
            slots: self.ranges.iter().map(|range| (range.shard, layout::slots(range))).collect(),
            drained: self.avoided(),
            locations: self.locations.clone(),
            survival: self.survival.clone(),
            replaced_by: leaving.map(|member| (member.node_id, member.replaced_by)).collect(),
            leaders,
            pinned: self.placements.iter().map(|(&shard, place)| (shard, place.preferred_leader)).collect(),
            ..PlanInput::default()
        }
    }
}

pub(super) fn voters_of(place: &Placement) -> BTreeSet<u64> {
    place.voters.iter().copied().collect()
}

/// Returns a placement's voters, leaving out planned new voters that are down, because the shard would wait for them to
/// catch up.
pub(super) fn reachable(place: &Placement, up: &BTreeSet<u64>) -> BTreeSet<u64> {
    let settled = place.settled == place.version;
    let stays = |node: &u64| settled || place.previous.contains(node) || up.contains(node);
    place.voters.iter().copied().filter(stays).collect()
}
