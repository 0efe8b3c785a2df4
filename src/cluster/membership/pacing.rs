//! Decides when a planned move of a replica may begin: repairs first, a few for each node, and only onto nodes with room.

use std::collections::{BTreeMap, BTreeSet};

use proto::everstep::admin::v1::{ClusterStatusResponse, NodeStatus, ShardStatus};
use statemachine::split::layout;
use statemachine::state::{Loss, MemberState};

use super::plan::{PlanInput, voter_count};
use super::{Rows, member_state};
use crate::{SYSTEM_SHARD, VOTERS_MIN, survival};

/// How many snapshots a node sends or receives at a time.
const MOVES_PER_NODE_MAX: usize = 2;

/// The room on the nodes, and the sizes of the shards that a move would copy. Unknown ones hinder no move.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Disks {
    free: BTreeMap<u64, u64>,
    /// For how many further replicas each node has memory and open files.
    further: BTreeMap<u64, usize>,
    sizes: BTreeMap<u32, u64>,
}

impl Disks {
    pub(super) fn of(rows: &Rows, status: &ClusterStatusResponse) -> Self {
        let mut disks = Self::now(status, |shard| !rows.is_everywhere(shard));
        arrivals(rows).for_each(|(shard, node)| disks.take(node, shard));
        disks
    }

    /// Leaves out what is still to arrive.
    fn now(status: &ClusterStatusResponse, is_copied: impl Fn(u32) -> bool) -> Self {
        let known = status.nodes.iter().filter(|node| node.disk_free_bytes > 0);
        let copied = status.shards.iter().filter(|shard| is_copied(shard.shard));
        Self {
            free: known.map(|node| (node.node_id, usable(node))).collect(),
            further: status.nodes.iter().map(|node| (node.node_id, further_replicas(node))).collect(),
            sizes: copied.map(|shard| (shard.shard, shard.bytes)).collect(),
        }
    }

    pub(super) fn has_room(&self, node: u64, shard: u32) -> bool {
        self.lack(node, shard).is_none()
    }

    /// Says why a node's disk cannot take a replica of a shard.
    fn lack(&self, node: u64, shard: u32) -> Option<String> {
        let (free, bytes) = self.free.get(&node).zip(self.sizes.get(&shard))?;
        (*free < room_for(*bytes)).then(|| no_room(node, shard, *bytes))
    }

    /// Returns whether a node has as many replicas as its memory and open files are meant for. The limit has a wide margin, and
    /// does not hold up a repair or a replacement.
    pub(super) fn is_crowded(&self, node: u64, shard: u32) -> bool {
        self.sizes.contains_key(&shard) && self.further.get(&node) == Some(&0)
    }

    /// Returns the planned replicas that no longer fit onto their nodes.
    pub(super) fn overflowing<'r>(&'r self, rows: &'r Rows) -> impl Iterator<Item = (u32, u64)> + 'r {
        arrivals(rows).filter(|(_, node)| self.free.get(node) == Some(&0))
    }

    fn take(&mut self, node: u64, shard: u32) {
        let Some(bytes) = self.sizes.get(&shard) else { return };
        self.free.entry(node).and_modify(|free| *free = free.saturating_sub(*bytes));
        self.further.entry(node).and_modify(|count| *count = count.saturating_sub(1));
    }

    /// Fails with the reason unless all these replicas fit onto their nodes.
    pub(super) fn check(
        mut self,
        replicas: impl IntoIterator<Item = (u32, u64)>,
        may_crowd: bool,
    ) -> Result<(), String> {
        replicas.into_iter().try_for_each(|(shard, node)| {
            let crowded = || (!may_crowd && self.is_crowded(node, shard)).then(|| too_many_replicas(node));
            self.lack(node, shard).or_else(crowded).map_or(Ok(()), Err)?;
            self.take(node, shard);
            Ok(())
        })
    }
}

/// Returns for how many further replicas a node has memory and open files.
pub(super) fn further_replicas(node: &NodeStatus) -> usize {
    match node.replicas_max {
        0 => usize::MAX,
        max => (max as usize).saturating_sub(node.replicas.len()),
    }
}

pub(super) fn too_many_replicas(node: u64) -> String {
    format!(
        "node {node} lacks the memory or the open files for so many replicas: give it 8 MiB and 72 files (`LimitNOFILE=`) for each"
    )
}

/// Returns a node's free disk space beyond its reserve.
pub(super) fn usable(node: &NodeStatus) -> u64 {
    node.disk_free_bytes.saturating_sub(node.disk_reserve_bytes)
}

/// Returns the free space that new files of this size need. Compactions write them a second time.
pub(super) fn room_for(bytes: u64) -> u64 {
    bytes.saturating_mul(2).max(1)
}

pub(super) fn no_room(node: u64, shard: u32, bytes: u64) -> String {
    format!("node {node} lacks the {} MB of free disk that shard {shard} needs", room_for(bytes).div_ceil(1_000_000))
}

/// Says why a shard lacks a voter, if that is because no other node has room for it.
pub fn lack_of_room(status: &ClusterStatusResponse) -> Option<String> {
    let disks = Disks::now(status, |shard| shard != SYSTEM_SHARD && status.replicas_on_voters);
    status.shards.iter().filter(|shard| shard.settled && shard.voters.len() < VOTERS_MIN).find_map(|shard| {
        let others = status.nodes.iter().filter(|node| node.up && !shard.voters.contains(&node.node_id));
        others.map(|node| disks.lack(node.node_id, shard.shard)).collect::<Option<Vec<_>>>()?.pop()
    })
}

/// Says why a leaving node that is up still votes, if that may be because another node is down.
pub fn wait_for_successor(status: &ClusterStatusResponse) -> Option<String> {
    let leaving =
        status.nodes.iter().find(|node| node.up && member_state(&node.member) == MemberState::Leaving)?.node_id;
    let is_any_spare_enough = !matches!(survival::goal(status), Some(Loss::Zone | Loss::Region));
    let has_spare = |shard: &ShardStatus| {
        is_any_spare_enough && status.nodes.iter().any(|node| node.up && !shard.voters.contains(&node.node_id))
    };
    let mut waiting = status.shards.iter().filter(|shard| shard.voters.contains(&leaving) && !has_spare(shard));
    let down = waiting.find_map(|shard| {
        let is_awaited = |node: u64| !shard.voters.contains(&node) && (shard.settled || shard.target.contains(&node));
        status.nodes.iter().find(|node| !node.up && is_awaited(node.node_id))
    })?;
    let down = down.node_id;
    Some(format!(
        "node {leaving} keeps the votes that only node {down} could take: start node {down}, or add another node. To go on with \
         fewer voters, stop node {leaving}"
    ))
}

/// Fails with the reason unless every node has room for every shard.
pub(crate) fn room_for_all(rows: &Rows, status: &ClusterStatusResponse) -> Result<(), String> {
    let all = rows.shards().into_iter().flat_map(|shard| rows.nodes.iter().map(move |&node| (shard, node)));
    Disks::of(rows, status).check(all.filter(|&(shard, node)| !rows.needs_replica(node, shard)), false)
}

/// Returns the replicas that are being copied, each with its new node.
fn arrivals(rows: &Rows) -> impl Iterator<Item = (u32, u64)> + '_ {
    let changing =
        rows.placements.values().filter(|place| !place.previous.is_empty() && !rows.is_everywhere(place.shard));
    changing.flat_map(|place| {
        place.voters.iter().filter(|node| !place.previous.contains(node)).map(|&node| (place.shard, node))
    })
}

/// Returns the most urgent of these changes of voters that may begin now.
pub(super) fn next_change(
    rows: &Rows,
    input: &PlanInput,
    mut changes: Vec<(u32, BTreeSet<u64>)>,
) -> Option<(u32, BTreeSet<u64>)> {
    // Only the first voters of a new shard can get its rows, from their replicas of its parent.
    let is_founding = |shard: u32| {
        let mut children = layout::end_of(&rows.splits, shard).into_iter().flat_map(|split| &split.children);
        rows.is_unfounded(shard) || children.any(|child| rows.is_unfounded(child.shard))
    };
    let lacks_room = |shard: u32, voters: &BTreeSet<u64>| {
        let staying = rows.placements[&shard].voters.iter().filter(|node| input.up.contains(node)).count();
        voters.len() < voter_count(input, shard, voters).min(staying)
    };
    let lacks_successor = |shard: u32, voters: &BTreeSet<u64>| {
        let place = &rows.placements[&shard];
        let before = if place.previous.is_empty() { &place.voters } else { &place.previous };
        input.lacks_successor(&before.iter().copied().collect(), voters)
    };
    changes.retain(|(shard, voters)| {
        !is_founding(*shard) && !lacks_room(*shard, voters) && !lacks_successor(*shard, voters)
    });
    changes.retain(|(shard, voters)| {
        rows.is_everywhere(*shard) || input.log_holders.get(shard).is_none_or(|holders| !holders.is_disjoint(voters))
    });
    let missing = |(shard, voters): &(u32, BTreeSet<u64>)| {
        voters.len().saturating_sub(input.voters_now[shard].intersection(&input.up).count())
    };
    changes.sort_by_key(|change| std::cmp::Reverse(missing(change)));
    // A shard without a quorum copies nothing, and must not hold up the others.
    let has_quorum = |shard: &u32| {
        everstep_base::quorum::has_quorum(&rows.placements[shard].previous.iter().copied().collect(), &input.up)
    };
    let under_way = Vec::from_iter(arrivals(rows).filter(|(shard, node)| has_quorum(shard) && input.up.contains(node)));
    changes.into_iter().find(|(shard, voters)| {
        let is_free = |node: &u64| {
            let others = under_way
                .iter()
                .filter(|(other, to)| other != shard && (to == node || input.leaders.get(other) == Some(node)));
            others.count() < MOVES_PER_NODE_MAX
        };
        let mut new = voters.iter().filter(|node| !rows.needs_replica(**node, *shard)).peekable();
        new.peek().is_none() || new.chain(input.leaders.get(shard)).all(is_free)
    })
}
