//! Validates operators' membership requests before they are committed. The planner and the driver would silently wait
//! forever on an impossible request; a refusal gives the operator the reason at once.

use std::collections::{BTreeMap, BTreeSet};

use everstep_base::quorum::has_quorum;
use proto::everstep::admin::v1::{ClusterStatusResponse, NodeStatus};
use statemachine::state::{MemberState, Survival};

use super::Rows;
use super::pacing::Disks;
use super::plan::{PlanInput, plan};
use crate::health::liveness::{connected, full, reaches, takes_entries, up};
use crate::health::problems::shard_name as name;

/// Reason why a request is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Objection {
    /// The request is impossible no matter which nodes are up.
    Always(String),
    /// The request is impossible only because nodes seem to be down or the cluster is new. A retry may succeed, since
    /// the nodes may only be slow or starting.
    WhileDown(String),
}

impl Objection {
    pub(crate) fn why(self) -> String {
        match self {
            Self::Always(why) | Self::WhileDown(why) => why,
        }
    }
}

/// Refuses a removal that would leave a shard without a quorum. Otherwise returns a note for the operator, which may be
/// empty.
pub(crate) fn removal(
    rows: &Rows,
    status: &ClusterStatusResponse,
    node: u64,
    replaced_by: Option<u64>,
) -> Result<String, Objection> {
    check_known(rows, node)?;
    let up = up(status);
    if let Some(new) = replaced_by {
        if !rows.nodes.contains(&new) {
            return Err(Objection::Always(format!(
                "node {new} has not joined: start it with `join` in its configuration, then replace node {node}"
            )));
        }
        if !up.contains(&new) {
            let state = if full(status).contains(&new) { "has a full disk" } else { "is down" };
            return Err(Objection::WhileDown(format!("node {new} {state}: it cannot take the place of node {node}")));
        }
    }
    let mut plan_input = rows.plan_input(BTreeMap::new(), up.clone());
    plan_input.eligible.remove(&node);
    plan_input.replaced_by.extend(replaced_by.map(|new| (node, new)));
    if plan_input.eligible.is_empty() {
        return Err(Objection::Always(format!("node {node} is the only one")));
    }
    let needs_no_relay = |from: &NodeStatus, to| {
        reaches(from, to) && !from.broken_links.iter().any(|link| link.node_id == to && link.via.contains(&node))
    };
    let staying =
        connected(status.nodes.iter().filter(|other| other.node_id != node && takes_entries(other)), needs_no_relay);
    // A node whose disk is short of space still votes for its replacement.
    let voting = status.nodes.iter().filter(|node| takes_entries(node)).map(|node| node.node_id).collect();
    let planned = plan(&plan_input);
    for (&shard, after) in &planned {
        let before = &plan_input.voters_now[&shard];
        // The placement may name successors that a shard without a quorum cannot elect.
        let reported = status.shards.iter().find(|it| it.shard == shard && !it.voters.is_empty());
        let reported = reported.map(|it| BTreeSet::from_iter(it.voters.iter().copied()));
        if let Some(voters) = reported.iter().chain([before]).find(|voters| !has_quorum(voters, &voting)) {
            let voters = describe_voters(voters, &voting);
            return Err(Objection::WhileDown(format!("{} has no quorum now: of its voters {voters}", name(shard))));
        }
        let up = if has_quorum(before, &up) { &staying & &up } else { staying.clone() };
        if !has_quorum(after, &up) {
            return Err(Objection::WhileDown(format!(
                "without node {node} {} would have the voters {}: no quorum; bring a node back or replace one first",
                name(shard),
                describe_voters(after, &up)
            )));
        }
    }
    room_without(rows, status, &plan_input, node)
        .map_err(|why| Objection::Always(format!("{why}; add a node first")))?;
    let weakened =
        planned.iter().find(|(shard, after)| plan_input.lacks_successor(&plan_input.voters_now[shard], after));
    if let Some((&shard, _)) = weakened {
        return Err(Objection::WhileDown(format!(
            "{} needs node {node} while these nodes are down: {}; bring them back, or remove or replace them first",
            name(shard),
            list(&Vec::from_iter(&plan_input.eligible - &plan_input.up))
        )));
    }
    let left = plan_input.eligible.len();
    Ok(match left {
        1 => "one node is left: the cluster does not survive its loss".into(),
        2 => "two nodes are left: the cluster does not survive the loss of one".into(),
        _ => String::new(),
    })
}

/// Fails unless the other nodes have the disk space for a node's replicas.
fn room_without(rows: &Rows, status: &ClusterStatusResponse, input: &PlanInput, node: u64) -> Result<(), String> {
    let (disks, up) = (Disks::of(rows, status), &input.up | &full(status));
    let input = PlanInput { defers_balance: true, up, ..input.clone() };
    let within_room = plan(&PlanInput { disks: disks.clone(), ..input.clone() });
    let own = plan(&input).into_iter().filter(|(shard, _)| input.voters_now[shard].contains(&node));
    let replicas = own.flat_map(|(shard, anywhere)| {
        let voters = if within_room[&shard].len() < anywhere.len() { anywhere } else { within_room[&shard].clone() };
        voters.into_iter().map(move |voter| (shard, voter))
    });
    disks.check(
        replicas.filter(|&(shard, voter)| !rows.needs_replica(voter, shard)),
        input.replaced_by.contains_key(&node),
    )
}

/// Refuses to remove a node that the survival goal needs, for good or while other nodes are down.
pub(crate) fn goal_without(rows: &Rows, status: &ClusterStatusResponse, node: u64) -> Result<(), Objection> {
    let (mut staying, up) = (rows.plan_input(BTreeMap::new(), BTreeSet::new()).eligible, up(status));
    if !staying.remove(&node) {
        return Ok(());
    }
    let shortage = |nodes: &BTreeSet<u64>| rows.locations.shortage(rows.survival.goal(), nodes);
    let lower = "or lower the goal with `everstep cluster survive`";
    if let Some(why) = shortage(&staying) {
        return Err(Objection::Always(format!(
            "the survival goal needs node {node}: {why}; add a node first, {lower}"
        )));
    }
    match shortage(&(&staying & &up)).filter(|_| up.contains(&node)) {
        Some(why) => Err(Objection::WhileDown(format!(
            "the survival goal needs node {node} while these nodes are down: {}; {why}; bring them back or replace them first, {lower}",
            list(&Vec::from_iter(&staying - &up))
        ))),
        None => Ok(()),
    }
}

/// Refuses a goal that the nodes cannot reach, and newly preferred regions that have no node.
pub(crate) fn survival(rows: &Rows, wanted: &Survival) -> Result<(), Objection> {
    let nodes = rows.plan_input(BTreeMap::new(), BTreeSet::new()).eligible;
    if let Some(why) = rows.locations.shortage(wanted.goal(), &nodes) {
        return Err(Objection::Always(why));
    }
    let regions: BTreeSet<&str> = nodes.iter().filter_map(|&node| rows.locations.region(node)).collect();
    for (at, region) in wanted.leader_regions.iter().enumerate() {
        if wanted.leader_regions[..at].contains(region) {
            return Err(Objection::Always(format!("the region {region:?} is named twice")));
        }
        if !regions.contains(region.as_str()) && !rows.survival.leader_regions.contains(region) {
            let known = if regions.is_empty() { "none".into() } else { Vec::from_iter(regions).join(", ") };
            return Err(Objection::Always(format!(
                "no node is in the region {region:?}; the nodes' regions are: {known}"
            )));
        }
    }
    Ok(())
}

/// Refuses to drain a node if no other node could lead one of its shards.
pub(crate) fn draining(rows: &Rows, status: &ClusterStatusResponse, node: u64) -> Result<(), Objection> {
    check_known(rows, node)?;
    let up = up(status);
    let avoided = rows.avoided();
    for place in rows.placements.values().filter(|place| place.voters.contains(&node)) {
        let mut others = place.voters.iter().filter(|voter| **voter != node && !avoided.contains(voter)).peekable();
        let why = || format!("no other node could lead {}", name(place.shard));
        if others.peek().is_none() {
            return Err(Objection::Always(why()));
        }
        if !others.any(|voter| up.contains(voter)) {
            return Err(Objection::WhileDown(why()));
        }
    }
    Ok(())
}

pub(crate) fn transfer(rows: &Rows, status: &ClusterStatusResponse, shard: u32, node: u64) -> Result<(), Objection> {
    check_known(rows, node)?;
    let always = |why: String| Err(Objection::Always(why));
    let Some(place) = rows.placements.get(&shard) else {
        return match status.shards.iter().any(|known| known.shard == shard) {
            true => Err(Objection::WhileDown(format!("the voters of {} are not recorded yet", name(shard)))),
            false => always(format!("there is no shard {shard}")),
        };
    };
    if !place.voters.contains(&node) {
        return always(format!("node {node} is no voter of {}: those are {}", name(shard), list(&place.voters)));
    }
    if rows.avoided().contains(&node) {
        return always(format!("node {node} is drained or leaves: leaderships are kept away from it"));
    }
    if !up(status).contains(&node) {
        return Err(Objection::WhileDown(format!("node {node} is down")));
    }
    Ok(())
}

fn check_known(rows: &Rows, node: u64) -> Result<(), Objection> {
    match rows.state(node) {
        MemberState::Removed => Err(Objection::Always(format!("node {node} was removed"))),
        _ if rows.nodes.contains(&node) => Ok(()),
        _ => Err(Objection::Always(format!("node {node} is not a member"))),
    }
}

fn describe_voters(voters: &BTreeSet<u64>, up: &BTreeSet<u64>) -> String {
    let one = |voter: &u64| if up.contains(voter) { voter.to_string() } else { format!("{voter} (down)") };
    voters.iter().map(one).collect::<Vec<_>>().join(", ")
}

fn list(nodes: &[u64]) -> String {
    nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::{BrokenLink, ShardStatus};
    use statemachine::state::{Member, Placement};

    use super::*;

    fn rows(nodes: u64) -> Rows {
        let nodes: BTreeSet<u64> = (1..=nodes).collect();
        let voters: Vec<u64> = nodes.iter().copied().take(3).collect();
        let place =
            |shard| (shard, Placement { shard, voters: voters.clone(), version: 1, settled: 1, ..Default::default() });
        Rows {
            nodes,
            ranges: statemachine::split::layout::ranges(1, []),
            placements: (0..2).map(place).collect(),
            ..Rows::default()
        }
    }

    fn status(up: &[u64]) -> ClusterStatusResponse {
        let node = |&node_id| NodeStatus { node_id, up: true, ..Default::default() };
        ClusterStatusResponse { nodes: up.iter().map(node).collect(), ..Default::default() }
    }

    fn always(why: &str) -> Objection {
        Objection::Always(why.into())
    }

    fn while_down(why: &str) -> Objection {
        Objection::WhileDown(why.into())
    }

    #[test]
    fn a_removal_that_costs_the_quorum_is_refused() {
        assert_eq!(removal(&rows(4), &status(&[1, 2, 3, 4]), 3, None), Ok(String::new()));
        assert_eq!(removal(&rows(4), &status(&[1, 2, 4]), 3, Some(4)), Ok(String::new()));
        let two_left = removal(&rows(3), &status(&[1, 2]), 3, None).expect("the dead one may go");
        assert!(two_left.starts_with("two nodes are left"), "{two_left}");
        let refused = |nodes, up: &[u64], node, by| removal(&rows(nodes), &status(up), node, by).expect_err("refused");
        assert_eq!(
            refused(3, &[1, 2], 2, None),
            while_down(
                "without node 2 the system shard would have the voters 1, 3 (down): no quorum; bring a node back or \
                 replace one first"
            )
        );
        assert_eq!(
            refused(4, &[1, 4], 2, None),
            while_down("the system shard has no quorum now: of its voters 1, 2 (down), 3 (down)")
        );
        assert_eq!(refused(3, &[1, 2, 3], 9, None), always("node 9 is not a member"));
        assert!(
            matches!(refused(3, &[1, 2], 3, Some(4)), Objection::Always(why) if why.starts_with("node 4 has not joined"))
        );
        assert_eq!(refused(4, &[1, 2], 3, Some(4)), while_down("node 4 is down: it cannot take the place of node 3"));
        assert_eq!(refused(1, &[1], 1, None), always("node 1 is the only one"));
    }

    #[test]
    fn successors_that_are_only_planned_make_no_quorum() {
        let mut status = status(&[1, 2, 3]);
        status.shards.push(ShardStatus { shard: 1, voters: vec![2, 4, 5], ..Default::default() });
        assert_eq!(
            removal(&rows(5), &status, 4, None),
            Err(while_down("shard 1 has no quorum now: of its voters 2, 4 (down), 5 (down)"))
        );
    }

    #[test]
    fn a_removal_leaves_no_quorum_that_needs_a_full_disk_or_the_removed_relay() {
        let may_go = |change: fn(&mut NodeStatus)| {
            let mut status = status(&[1, 2, 3]);
            change(&mut status.nodes[0]);
            [1, 2, 3].map(|node| removal(&rows(3), &status, node, None).is_ok())
        };
        assert_eq!(may_go(|first| first.disk_full = true), [true, false, false]);
        assert_eq!(
            may_go(|first| first.broken_links.push(BrokenLink { node_id: 2, via: vec![3] })),
            [true, true, false]
        );
    }

    #[test]
    fn a_removal_needs_room_although_the_only_spare_is_full() {
        let mut status = status(&[1, 2, 3, 4]);
        (status.nodes[3].disk_full, status.nodes[3].disk_free_bytes, status.nodes[3].disk_reserve_bytes) = (true, 1, 2);
        status.shards.push(ShardStatus { shard: 1, ..Default::default() });
        let rows = Rows { replicas_on_voters: true, ..rows(4) };
        let refused = |by| removal(&rows, &status, 1, by).expect_err("two copies would be left").why();
        assert!(refused(None).starts_with("node 4 lacks"), "{}", refused(None));
        assert!(refused(Some(4)).starts_with("node 4 has a full disk"));
    }

    #[test]
    fn goals_and_removals_must_fit_the_locations() {
        use statemachine::state::Loss;
        let goal = |goal: Loss, regions: &[&str]| Survival {
            goal: goal.into(),
            leader_regions: regions.iter().map(|region| (*region).into()).collect(),
        };
        let locations = (1..).zip(["eu.a", "eu.b", "us.a", "us.a"].map(String::from)).collect();
        let rows = Rows { locations, survival: goal(Loss::Zone, &[]), ..rows(4) };
        let may_go = |up: &[u64]| [1, 2, 3, 4].map(|node| goal_without(&rows, &status(up), node).is_ok());
        assert_eq!(may_go(&[1, 2, 3, 4]), [false, false, true, true]);
        assert_eq!(may_go(&[1, 2, 4]), [false, false, true, false]);
        assert_eq!(survival(&rows, &goal(Loss::Zone, &["us", "eu"])), Ok(()));
        for refused in [goal(Loss::Region, &[]), goal(Loss::Node, &["eu.a"]), goal(Loss::Node, &["eu", "eu"])] {
            assert!(survival(&rows, &refused).is_err(), "{refused:?}");
        }
    }

    #[test]
    fn drains_and_transfers_need_an_eligible_new_leader() {
        let all = status(&[1, 2, 3, 4]);
        assert_eq!(draining(&rows(3), &all, 1), Ok(()));
        let nobody = "no other node could lead the system shard";
        assert_eq!(draining(&rows(3), &status(&[1]), 1), Err(while_down(nobody)));
        let mut others_drained = rows(3);
        let drained = |node_id| (node_id, Member { node_id, draining: true, ..Default::default() });
        others_drained.members.extend([drained(2), drained(3)]);
        assert_eq!(draining(&others_drained, &all, 1), Err(always(nobody)));
        assert_eq!(transfer(&rows(4), &all, 1, 2), Ok(()));
        let refused =
            |rows: &Rows, up: &[u64], shard, node| transfer(rows, &status(up), shard, node).expect_err("refused");
        assert_eq!(refused(&rows(4), &[1, 4], 1, 4), always("node 4 is no voter of shard 1: those are 1, 2, 3"));
        assert_eq!(refused(&rows(3), &[1], 7, 1), always("there is no shard 7"));
        let new = ClusterStatusResponse { shards: vec![Default::default()], ..all.clone() };
        let unplaced = Rows { placements: BTreeMap::new(), ..rows(3) };
        assert_eq!(
            transfer(&unplaced, &new, 0, 1),
            Err(while_down("the voters of the system shard are not recorded yet"))
        );
        assert_eq!(refused(&rows(3), &[1], 1, 2), while_down("node 2 is down"));
        assert!(refused(&others_drained, &[1, 2, 3], 1, 2).why().starts_with("node 2 is drained"));
    }
}
