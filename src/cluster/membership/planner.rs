//! The membership planner, which runs on the system shard's leader. It turns operators' requests into placements (the
//! voters that each shard should have), one op at a time. Once the `driver` has settled all placements, the planner
//! marks joins and removals as finished.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use everstep_base::periodic;
use statemachine::op::op::Kind;
use statemachine::op::{answer, FinishNode, Op, PlaceShard};
use statemachine::state::{Member, MemberState, Placement, Survival};
use statemachine::{tables, Fault, Kv};
use tokio::time::{sleep, timeout_at, Instant};

use super::plan::{plan, PlanInput};
use crate::health::survival::Locations;
use crate::{Server, Target, SYSTEM_SHARD};

/// Interval at which the planner checks whether this node has become the leader. Row changes also wake the planner.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Rows of the system shard about members and placements.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rows {
    pub(crate) nodes: BTreeSet<u64>,
    pub(crate) members: BTreeMap<u64, Member>,
    pub(crate) placements: BTreeMap<u32, Placement>,
    pub(crate) data_shards: u32,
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
            data_shards: cluster.data_shards,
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

    fn is_settled(&self, shard: u32) -> bool {
        self.placements.get(&shard).is_some_and(|place| place.settled == place.version)
    }

    pub(super) fn plan_input(&self, leaders: BTreeMap<u32, u64>, up: BTreeSet<u64>) -> PlanInput {
        let leaving = self.members.values().filter(|member| member.state() == MemberState::Leaving);
        PlanInput {
            eligible: self.nodes.iter().copied().filter(|&node| self.state(node) != MemberState::Leaving).collect(),
            voters_now: self.placements.iter().map(|(&shard, place)| (shard, reachable(place, &up))).collect(),
            up,
            dead: BTreeSet::new(),
            locations: self.locations.clone(),
            survival: self.survival.clone(),
            replaced_by: leaving.map(|member| (member.node_id, member.replaced_by)).collect(),
            leaders,
        }
    }
}

fn voters_of(place: &Placement) -> BTreeSet<u64> {
    place.voters.iter().copied().collect()
}

/// Returns a placement's voters, leaving out planned new voters that are down, because the shard would wait for them to
/// catch up.
fn reachable(place: &Placement, up: &BTreeSet<u64>) -> BTreeSet<u64> {
    let settled = place.settled == place.version;
    let stays = |node: &u64| settled || place.previous.contains(node) || up.contains(node);
    place.voters.iter().copied().filter(stays).collect()
}

/// Plans membership changes while this node leads the system shard. Runs until dropped.
pub(crate) async fn plan_members(server: Arc<Server>) {
    let mut changed = server.directory.row_versions.watch_cluster();
    loop {
        changed.mark_unchanged();
        match step(&server).await {
            Ok(true) => continue,
            Ok(false) => {}
            Err(why) => {
                tracing::debug!(why, "planning of membership failed; retrying");
                sleep(RETRY_DELAY).await;
            }
        }
        // The rows are checked again after a change or a timeout.
        let _ = timeout_at(periodic::next(CHECK_INTERVAL), changed.changed()).await;
    }
}

/// Commits the next op, if there is one. Returns `true` if more may follow.
async fn step(server: &Arc<Server>) -> Result<bool, String> {
    if !server.directory.leads(SYSTEM_SHARD) || next(server, &server.directory.rows()).is_none() {
        return Ok(false);
    }
    // The local rows suggest an op, but they may be stale. Check again with a linearizable read, which costs a round
    // trip.
    let deadline = Instant::now() + READ_TIMEOUT;
    let rows = server.router.read(Target::System, deadline).await.map_err(|error| error.to_string())?;
    let rows = Rows::read(&rows).map_err(|fault| fault.to_string())?;
    let Some(kind) = next(server, &rows) else { return Ok(false) };
    let op = Op { kind: Some(kind) };
    let committed = server.router.propose_locally(SYSTEM_SHARD, &op).await.map_err(|error| error.to_string())?;
    match committed.answer.kind {
        Some(answer::Kind::Reject(reject)) => Err(reject.message),
        _ => {
            op.kind.iter().for_each(log_op);
            Ok(true)
        }
    }
}

fn log_op(kind: &Kind) {
    match kind {
        Kind::PlaceShard(place) => tracing::info!(shard = place.shard, voters = ?place.voters, "new voters planned"),
        Kind::FinishNode(finish) => tracing::info!(node = finish.node_id, "a node has joined or left the cluster"),
        _ => {}
    }
}

fn next(server: &Server, rows: &Rows) -> Option<Kind> {
    let voters = |shard: u32| server.groups.group(shard).map(|group| group.status().voters);
    let leaders = (0..=rows.data_shards).filter_map(|shard| Some((shard, server.directory.leader_of(shard)?)));
    let (up, down) = (server.up_nodes(), server.alarms.borrow().down_for(server.metadata.placement.replace_after));
    next_op(rows, &PlanInput { dead: &down - &up, ..rows.plan_input(leaders.collect(), up) }, &voters)
}

/// Returns the next op towards the state that operators requested.
fn next_op(rows: &Rows, plan_input: &PlanInput, voters: &dyn Fn(u32) -> Option<BTreeSet<u64>>) -> Option<Kind> {
    if rows.data_shards == 0 {
        return None;
    }
    for shard in 0..=rows.data_shards {
        if !rows.placements.contains_key(&shard) {
            // The shard has no placement yet, as in a cluster from before placements were stored. Record its current
            // voters.
            let voters = voters(shard).filter(|voters| !voters.is_empty())?;
            return Some(place(shard, &voters, 0));
        }
    }
    // A planned voter that has its vote already keeps it while it is down.
    let mut plan_input = plan_input.clone();
    for (shard, kept) in &mut plan_input.voters_now {
        kept.extend(&voters_of(&rows.placements[shard]) & &voters(*shard).unwrap_or_default());
    }
    let planned = plan(&plan_input);
    for (&shard, voters) in &planned {
        let placement = &rows.placements[&shard];
        let before = voters_of(placement);
        // A change under way is completed first, unless a voter is leaving or dead, or a planned new voter is down.
        let possible = before.is_subset(&plan_input.eligible)
            && before.is_disjoint(&plan_input.dead)
            && plan_input.voters_now[&shard] == before;
        let under_way = !rows.is_settled(shard) && possible;
        if *voters != before && !under_way {
            return Some(place(shard, voters, placement.version));
        }
    }
    if !(0..=rows.data_shards).all(|shard| rows.is_settled(shard)) {
        return None;
    }
    let done = |member: &&Member| match member.state() {
        MemberState::Joining => plan_input.up.contains(&member.node_id),
        MemberState::Leaving => true,
        MemberState::Unspecified | MemberState::Active | MemberState::Removed => false,
    };
    let node_id = rows.members.values().find(done)?.node_id;
    Some(Kind::FinishNode(FinishNode { node_id }))
}

fn place(shard: u32, voters: &BTreeSet<u64>, version: u64) -> Kind {
    Kind::PlaceShard(PlaceShard { shard, voters: voters.iter().copied().collect(), version })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies the planner's ops as the state machine would, assuming that Raft groups change instantly.
    fn settle(rows: &mut Rows) -> Vec<String> {
        let mut story = Vec::new();
        while let Some(kind) =
            next_op(rows, &rows.plan_input(BTreeMap::new(), rows.nodes.clone()), &|_| Some(BTreeSet::from([1, 2, 3])))
        {
            assert!(story.len() < 50, "{story:?}");
            match kind {
                Kind::PlaceShard(op) => {
                    story.push(format!("{} {:?}", op.shard, op.voters));
                    let version = op.version + 1;
                    let place = Placement {
                        shard: op.shard,
                        voters: op.voters,
                        version,
                        settled: version,
                        ..Default::default()
                    };
                    rows.placements.insert(op.shard, place);
                }
                Kind::FinishNode(op) => {
                    let member = rows.members.get_mut(&op.node_id).expect("it is there");
                    let leaves = member.state() == MemberState::Leaving;
                    story.push(format!("{} {}", op.node_id, if leaves { "left" } else { "joined" }));
                    member.set_state(if leaves { MemberState::Removed } else { MemberState::Active });
                    if leaves {
                        rows.nodes.remove(&op.node_id);
                    }
                }
                other => panic!("{other:?}"),
            }
        }
        story
    }

    fn member(node_id: u64, state: MemberState, replaced_by: u64) -> (u64, Member) {
        (node_id, Member { node_id, state: state as i32, replaced_by, ..Default::default() })
    }

    #[test]
    fn placements_are_recorded_and_follow_a_join_and_a_replacement() {
        let mut rows = Rows { nodes: BTreeSet::from([1, 2, 3]), data_shards: 2, ..Rows::default() };
        assert_eq!(settle(&mut rows), ["0 [1, 2, 3]", "1 [1, 2, 3]", "2 [1, 2, 3]"]);
        rows.nodes.insert(4);
        rows.members.extend([member(4, MemberState::Joining, 0)]);
        assert_eq!(settle(&mut rows), ["1 [2, 3, 4]", "4 joined"]);
        rows.members.extend([member(2, MemberState::Leaving, 4)]);
        assert_eq!(settle(&mut rows), ["0 [1, 3, 4]", "1 [1, 3, 4]", "2 [1, 3, 4]", "2 left"]);
    }

    #[test]
    fn a_founder_that_is_down_before_the_first_placement_has_settled_keeps_its_vote() {
        let mut rows = Rows { nodes: BTreeSet::from([1, 2, 3]), data_shards: 2, ..Rows::default() };
        settle(&mut rows);
        rows.placements.values_mut().for_each(|place| place.settled = 0);
        let three_is_down = rows.plan_input(BTreeMap::new(), BTreeSet::from([1, 2]));
        assert_eq!(next_op(&rows, &three_is_down, &|_| Some(rows.nodes.clone())), None);
    }

    #[test]
    fn a_node_that_never_came_up_does_not_hold_up_another() {
        let mut rows = Rows { nodes: BTreeSet::from([1, 2, 3]), data_shards: 2, ..Rows::default() };
        settle(&mut rows);
        rows.nodes.extend([4, 5]);
        rows.members.extend([member(4, MemberState::Joining, 0), member(5, MemberState::Joining, 0)]);
        let up = BTreeSet::from([1, 2, 3, 5]);
        while let Some(kind) = next_op(&rows, &rows.plan_input(BTreeMap::new(), up.clone()), &|_| None) {
            match kind {
                Kind::PlaceShard(op) => {
                    assert!(!op.voters.contains(&4), "{op:?}");
                    let version = op.version + 1;
                    let place = Placement { voters: op.voters, version, settled: version, ..Default::default() };
                    rows.placements.insert(op.shard, place);
                }
                Kind::FinishNode(op) => {
                    assert_eq!(op.node_id, 5);
                    rows.members.extend([member(5, MemberState::Active, 0)]);
                }
                other => panic!("{other:?}"),
            }
        }
        assert_eq!((rows.state(4), rows.state(5)), (MemberState::Joining, MemberState::Active));
    }

    #[test]
    fn an_unsettled_shard_is_replanned_only_for_a_leaving_or_dead_node() {
        let mut rows = Rows { nodes: BTreeSet::from([1, 2, 3]), data_shards: 2, ..Rows::default() };
        settle(&mut rows);
        for place in rows.placements.values_mut() {
            place.settled = 0;
        }
        assert!(rows.placements.values().all(|place| reachable(place, &BTreeSet::from([1])).len() == 1));
        rows.nodes.insert(4);
        rows.members.extend([member(4, MemberState::Joining, 0)]);
        let next = |rows: &Rows| next_op(rows, &rows.plan_input(BTreeMap::new(), rows.nodes.clone()), &|_| None);
        assert_eq!(next(&rows), None);
        rows.placements.values_mut().for_each(|place| place.previous = vec![1, 2, 3]);
        let two_is_down = rows.plan_input(BTreeMap::new(), BTreeSet::from([1, 3, 4]));
        assert_eq!(next_op(&rows, &two_is_down, &|_| None), None);
        let replanned = next_op(&rows, &PlanInput { dead: BTreeSet::from([2]), ..two_is_down }, &|_| None);
        assert!(matches!(&replanned, Some(Kind::PlaceShard(op)) if op.voters == [1, 3, 4]), "{replanned:?}");
        rows.members.extend([member(3, MemberState::Leaving, 0)]);
        assert!(matches!(next(&rows), Some(Kind::PlaceShard(PlaceShard { shard: 0, .. }))));
    }
}
