//! The membership planner, which runs on the system shard's leader. It turns operators' requests into placements (the
//! voters that each shard should have), one op at a time. Once the `driver` has settled all placements, the planner
//! marks joins and removals as finished.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::periodic;
use proto::everstep::admin::v1::ClusterStatusResponse;
use statemachine::op::op::Kind;
use statemachine::op::{FinishNode, Op, PlaceShard, answer};
use statemachine::state::{Member, MemberState};
use tokio::time::{Instant, sleep, timeout_at};

use super::plan::{PlanInput, plan};
use super::rows::{Rows, voters_of};
use super::{log_holders, pacing, splits};
use crate::health::{liveness, only_copy};
use crate::{SYSTEM_SHARD, Server, Target};

/// Interval at which the planner checks whether this node has become the leader. Row changes also wake the planner.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A disk that stays full for longer than a compaction does not heal by waiting, as a node that restarts does.
const REPLACE_FULL_AFTER: Duration = Duration::from_secs(30);
/// A leaving node that has been down for so long counts as stopped by the operator.
const STOPPED_AFTER: Duration = Duration::from_secs(30);
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(200);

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
    if !server.directory.leads(SYSTEM_SHARD) {
        return Ok(false);
    }
    let Some(suggested) = next(server, &server.directory.rows(), &server.latest_status()) else { return Ok(false) };
    // The local rows suggest an op, but they may be stale. Check again with a linearizable read, which costs a round
    // trip.
    let deadline = Instant::now() + READ_TIMEOUT;
    let rows = server.router.read(Target::System, deadline).await.map_err(|error| error.to_string())?;
    let rows = Rows::read(&rows).map_err(|fault| fault.to_string())?;
    // The end of a removal cannot be undone, so all nodes are asked again.
    let is_final = |kind: &Kind| matches!(kind, Kind::FinishNode(op) if rows.state(op.node_id) == MemberState::Leaving);
    let status = if is_final(&suggested) { server.status().await } else { server.latest_status() };
    let Some(kind) = next(server, &rows, &status).filter(|kind| is_final(&suggested) || !is_final(kind)) else {
        return Ok(false);
    };
    if let (Kind::FinishNode(op), true) = (&kind, is_final(&kind)) {
        server.note_checked_removal(op.node_id);
    }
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
        Kind::ChangeShards(change) => tracing::info!(step = ?change.step, "a split goes on"),
        Kind::FinishNode(finish) => tracing::info!(node = finish.node_id, "a node has joined or left the cluster"),
        _ => {}
    }
}

fn next(server: &Server, rows: &Rows, status: &ClusterStatusResponse) -> Option<Kind> {
    let voters = |shard: u32| match server.directory.replica(shard) {
        Some(group) => Some(group.status().voters),
        None => status.shards.iter().find(|seen| seen.shard == shard).map(|seen| seen.voters.iter().copied().collect()),
    };
    let leaders = rows.shards().into_iter().filter_map(|shard| Some((shard, server.directory.leader_of(shard)?)));
    let down_for = |time| server.alarms.borrow().down_for(time);
    let full = &down_for(REPLACE_FULL_AFTER) & &liveness::full(status);
    let (up, down) = (server.up_nodes(), &down_for(server.metadata.placement.replace_after) | &full);
    let input = PlanInput {
        just_down: &(&rows.nodes - &up) - &(&down | &down_for(STOPPED_AFTER)),
        dead: &down - &up,
        disks: pacing::Disks::of(rows, status),
        log_holders: log_holders::steady(rows, status),
        keeps_leaving_node: only_copy::wait_for_only_copy(status).is_some(),
        defers_balance: splits::is_under_way(status),
        ..rows.plan_input(leaders.collect(), up)
    };
    splits::next_op(server, rows, status).or_else(|| next_op(rows, &input, &voters))
}

/// Returns the next op towards the state that operators requested.
fn next_op(rows: &Rows, plan_input: &PlanInput, voters: &dyn Fn(u32) -> Option<BTreeSet<u64>>) -> Option<Kind> {
    if rows.ranges.is_empty() {
        return None;
    }
    for shard in rows.shards() {
        if !rows.placements.contains_key(&shard) {
            // The shard has no placement yet, as in a cluster from before placements were stored. Record its current
            // voters.
            let voters = voters(shard).filter(|voters| !voters.is_empty())?;
            return Some(place(shard, &voters, 0));
        }
    }
    // A planned voter that has its vote already keeps it while it is down.
    let mut plan_input = plan_input.clone();
    let overflowing = BTreeSet::from_iter(plan_input.disks.overflowing(rows));
    for (shard, kept) in &mut plan_input.voters_now {
        kept.retain(|node| !overflowing.contains(&(*shard, *node)));
        let (planned, actual) = (voters_of(&rows.placements[shard]), voters(*shard).unwrap_or_default());
        kept.extend(&planned & &actual);
        if !rows.is_settled(*shard) {
            plan_input.outgoing.insert(*shard, &actual - &planned);
        }
    }
    let mut changes = Vec::from_iter(plan(&plan_input));
    changes.retain(|(shard, voters)| {
        let before = voters_of(&rows.placements[shard]);
        // A change under way is completed first, unless a voter is leaving or dead, or a planned new voter is down.
        let possible = before.is_subset(&plan_input.eligible)
            && before.is_disjoint(&plan_input.dead)
            && plan_input.voters_now[shard] == before;
        *voters != before && (rows.is_settled(*shard) || !possible)
    });
    if let Some((shard, voters)) = pacing::next_change(rows, &plan_input, changes) {
        return Some(place(shard, &voters, rows.placements[&shard].version));
    }
    if !rows.placements.keys().all(|shard| rows.is_settled(*shard)) {
        return None;
    }
    // A shard that found no room on the new node has no second voter, for which a restored cluster with two members would wait.
    let are_all_copied = rows.placements.values().all(|place| place.voters.len() >= plan_input.eligible.len().min(2));
    let done = |member: &&Member| match member.state() {
        MemberState::Joining => are_all_copied && plan_input.up.contains(&member.node_id),
        MemberState::Leaving => {
            rows.placements.values().all(|place| !place.voters.contains(&member.node_id))
                && log_holders::only_on(&plan_input.log_holders, member.node_id).is_none()
                && !plan_input.keeps_leaving_node
        }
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
    use std::collections::BTreeMap;

    use statemachine::state::{Loss, Placement};

    use super::super::rows::reachable;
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

    /// Begins every change that the planner allows, and then lets all settle. Returns the number of copied replicas.
    fn move_in_waves(rows: &mut Rows) -> usize {
        let mut copied = 0;
        loop {
            let leaders = BTreeMap::from_iter(
                rows.placements.values().map(|place| (place.shard, place.voters[place.shard as usize % 3])),
            );
            let mut arriving = BTreeMap::<u64, usize>::new();
            while let Some(Kind::PlaceShard(op)) =
                next_op(rows, &rows.plan_input(leaders.clone(), rows.nodes.clone()), &|_| None)
            {
                let zones = rows.locations.counts(Loss::Zone, &op.voters.iter().copied().collect());
                assert!(zones.iter().all(|count| 2 * count < op.voters.len()), "{op:?} does not survive a zone");
                let place = rows.placements.get_mut(&op.shard).expect("it is placed");
                op.voters
                    .iter()
                    .filter(|node| op.shard != 0 && !place.voters.contains(node))
                    .for_each(|node| *arriving.entry(*node).or_default() += 1);
                (place.previous, place.version) = (std::mem::replace(&mut place.voters, op.voters), op.version + 1);
            }
            assert!(arriving.values().all(|count| *count <= 2), "{arriving:?}");
            copied += arriving.values().sum::<usize>();
            if rows.placements.values().all(|place| place.settled == place.version) {
                return copied;
            }
            rows.placements
                .values_mut()
                .for_each(|place| (place.previous, place.settled) = (Vec::new(), place.version));
        }
    }

    #[test]
    fn a_hundred_nodes_keep_their_goal_while_they_take_their_shares_of_300_shards() {
        let voters = |shard: u32| Vec::from_iter((0..3).map(|at| u64::from(3 * shard + at) % 96 + 1));
        let mut rows = Rows {
            nodes: (1..=100).collect(),
            locations: (1..=100).map(|node| (node, format!("eu.z{}", node % 5))).collect(),
            ranges: statemachine::split::layout::ranges(300, []),
            placements: (0..=300)
                .map(|shard| (shard, Placement { shard, voters: voters(shard), ..Placement::default() }))
                .collect(),
            replicas_on_voters: true,
            ..Rows::default()
        };
        rows.survival.set_goal(Loss::Zone);
        let copied = move_in_waves(&mut rows);
        assert!(copied <= 43, "{copied} replicas were copied, and 36 are enough");
        let share = |rows: &Rows, node| (1..=300).filter(|shard| rows.needs_replica(node, *shard)).count();
        assert!(rows.nodes.iter().all(|node| (8..=10).contains(&share(&rows, *node))));
        rows.members.extend([member(7, MemberState::Leaving, 0)]);
        assert!(move_in_waves(&mut rows) <= 12 && share(&rows, 7) == 0);
    }

    #[test]
    fn a_node_without_free_disk_gets_no_replica_and_the_leaving_one_stays() {
        use proto::everstep::admin::v1::{NodeStatus, ShardStatus};
        let placed = |shard, voters| (shard, Placement { shard, voters, ..Placement::default() });
        let rows = Rows {
            nodes: (1..=4).collect(),
            members: [member(1, MemberState::Leaving, 0)].into(),
            ranges: statemachine::split::layout::ranges(1, []),
            placements: [placed(0, vec![2, 3, 4]), placed(1, vec![1, 2, 3])].into(),
            replicas_on_voters: true,
            ..Rows::default()
        };
        let next_with = |disk_free_bytes| {
            let (nodes, shards) = (
                vec![NodeStatus { node_id: 4, disk_free_bytes, ..Default::default() }],
                vec![ShardStatus { shard: 1, bytes: 50, ..Default::default() }],
            );
            let disks = pacing::Disks::of(&rows, &ClusterStatusResponse { nodes, shards, ..Default::default() });
            next_op(&rows, &PlanInput { disks, ..rows.plan_input(BTreeMap::new(), rows.nodes.clone()) }, &|_| None)
        };
        assert_eq!([99, 100].map(next_with), [None, Some(place(1, &[2, 3, 4].into(), 0))]);
    }

    #[test]
    fn a_leaving_node_that_is_up_keeps_its_vote_while_its_successor_is_down() {
        let (voters, previous) = (vec![1, 2, 4], vec![1, 2, 3]);
        let moving = Placement { voters, previous, version: 1, ..Placement::default() };
        let mut rows = Rows {
            nodes: (1..=5).collect(),
            members: [member(3, MemberState::Leaving, 4)].into(),
            ranges: statemachine::split::layout::ranges(1, []),
            placements: [0, 1].map(|shard| (shard, Placement { shard, ..moving.clone() })).into(),
            locations: (1..).zip(["r.a", "r.b", "r.c", "r.c", "r.a"].map(String::from)).collect(),
            ..Rows::default()
        };
        let next = |rows: &Rows, up: &[u64]| {
            next_op(rows, &rows.plan_input(BTreeMap::new(), up.iter().copied().collect()), &|_| None)
        };
        assert_eq!(next(&rows, &[1, 2, 3]), None);
        assert_eq!(next(&rows, &[1, 2]), Some(place(0, &[1, 2].into(), 1)));
        let paused = PlanInput { just_down: [3].into(), ..rows.plan_input(BTreeMap::new(), [1, 2].into()) };
        assert_eq!(next_op(&rows, &paused, &|_| None), None);
        assert_eq!(next(&rows, &[1, 2, 3, 5]), Some(place(0, &[1, 2, 5].into(), 1)));
        rows.survival.set_goal(Loss::Zone);
        assert_eq!(next(&rows, &[1, 2, 3, 5]), None);
    }

    #[test]
    fn a_move_whose_two_nodes_are_down_goes_back_to_the_old_voters() {
        for (goal, count) in [(Loss::Node, 3), (Loss::TwoNodes, 5)] {
            let (previous, voters) = (Vec::from_iter(1..=count), Vec::from_iter(2..=count + 1));
            let moving = Placement { voters, previous, version: 1, ..Placement::default() };
            let mut rows = Rows {
                nodes: (1..=count + 1).collect(),
                ranges: statemachine::split::layout::ranges(1, []),
                placements: [0, 1].map(|shard| (shard, Placement { shard, ..moving.clone() })).into(),
                ..Rows::default()
            };
            rows.survival.set_goal(goal);
            let (old, input) =
                (BTreeSet::from_iter(1..=count), rows.plan_input(BTreeMap::new(), (2..=count).collect()));
            for dead in [BTreeSet::new(), [1].into()] {
                let next = next_op(&rows, &PlanInput { dead, ..input.clone() }, &|_| Some(old.clone()));
                assert_eq!(next, Some(place(0, &old, 1)));
            }
        }
    }

    #[test]
    fn a_joining_node_that_replaces_the_only_other_becomes_active() {
        let mut rows = Rows {
            nodes: [1, 2].into(),
            members: [member(1, MemberState::Leaving, 2), member(2, MemberState::Joining, 0)].into(),
            ranges: statemachine::split::layout::ranges(1, []),
            placements: [0, 1]
                .map(|shard| (shard, Placement { shard, voters: vec![2], ..Placement::default() }))
                .into(),
            ..Rows::default()
        };
        assert_eq!(settle(&mut rows), ["1 left", "2 joined"]);
    }

    fn member(node_id: u64, state: MemberState, replaced_by: u64) -> (u64, Member) {
        (node_id, Member { node_id, state: state as i32, replaced_by, ..Default::default() })
    }

    #[test]
    fn placements_are_recorded_and_follow_a_join_and_a_replacement() {
        let mut rows = Rows {
            nodes: BTreeSet::from([1, 2, 3]),
            ranges: statemachine::split::layout::ranges(2, []),
            ..Rows::default()
        };
        assert_eq!(settle(&mut rows), ["0 [1, 2, 3]", "1 [1, 2, 3]", "2 [1, 2, 3]"]);
        rows.nodes.insert(4);
        rows.members.extend([member(4, MemberState::Joining, 0)]);
        assert_eq!(settle(&mut rows), ["1 [2, 3, 4]", "4 joined"]);
        rows.members.extend([member(2, MemberState::Leaving, 4)]);
        assert_eq!(settle(&mut rows), ["0 [1, 3, 4]", "1 [1, 3, 4]", "2 [1, 3, 4]", "2 left"]);
    }

    #[test]
    fn a_founder_that_is_down_before_the_first_placement_has_settled_keeps_its_vote() {
        let mut rows = Rows {
            nodes: BTreeSet::from([1, 2, 3]),
            ranges: statemachine::split::layout::ranges(2, []),
            ..Rows::default()
        };
        settle(&mut rows);
        rows.placements.values_mut().for_each(|place| place.settled = 0);
        let three_is_down = rows.plan_input(BTreeMap::new(), BTreeSet::from([1, 2]));
        assert_eq!(next_op(&rows, &three_is_down, &|_| Some(rows.nodes.clone())), None);
    }

    #[test]
    fn a_node_that_never_came_up_does_not_hold_up_another() {
        let mut rows = Rows {
            nodes: BTreeSet::from([1, 2, 3]),
            ranges: statemachine::split::layout::ranges(2, []),
            ..Rows::default()
        };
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
        let mut rows = Rows {
            nodes: BTreeSet::from([1, 2, 3]),
            ranges: statemachine::split::layout::ranges(2, []),
            ..Rows::default()
        };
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
