//! Tells from a cluster's status whether its voters are where the survival goal wants them.

use proto::everstep::admin::v1::ClusterStatusResponse;
use statemachine::state::MemberState;

use super::Rows;
use super::pacing::Disks;
use super::plan::{PlanInput, plan};
use crate::health::liveness::{is_up, up};
use crate::member_state;

/// Returns true if no change of voters is under way, and the planner would begin none.
pub fn has_planned_voters(status: &ClusterStatusResponse) -> bool {
    let input = input_of(status);
    status.shards.iter().all(|shard| shard.settled) && plan(&input) == input.voters_now
}

/// Returns true if a node has all the votes that are meant for it. While a node is down, the planner's further moves may have to wait.
pub fn has_its_share(status: &ClusterStatusResponse, node: u64) -> bool {
    let planned = if status.nodes.iter().all(is_up) { plan(&input_of(status)) } else { Default::default() };
    status.shards.iter().all(|shard| {
        let is_planned = planned.get(&shard.shard).is_some_and(|voters| voters.contains(&node));
        shard.voters.contains(&node) || !(is_planned || shard.target.contains(&node))
    })
}

fn input_of(status: &ClusterStatusResponse) -> PlanInput {
    let (nodes, shards) = (|| status.nodes.iter(), || status.shards.iter());
    PlanInput {
        eligible: nodes()
            .filter(|node| member_state(&node.member) != MemberState::Leaving)
            .map(|node| node.node_id)
            .collect(),
        up: up(status),
        drained: nodes().filter(|node| node.kept_drained).map(|node| node.node_id).collect(),
        pinned: shards().map(|shard| (shard.shard, shard.preferred_leader)).collect(),
        locations: nodes().map(|node| (node.node_id, node.location.clone())).collect(),
        survival: status.survival.clone().unwrap_or_default(),
        voters_now: shards().map(|shard| (shard.shard, shard.voters.iter().copied().collect())).collect(),
        slots: shards().filter(|shard| shard.slots > 0).map(|shard| (shard.shard, shard.slots)).collect(),
        disks: Disks::of(&Rows { replicas_on_voters: status.replicas_on_voters, ..Rows::default() }, status),
        ..PlanInput::default()
    }
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::{NodeStatus, ShardStatus};
    use statemachine::state::{Loss, Survival};

    use super::*;

    #[test]
    fn a_node_lacks_its_share_until_the_planned_moves_have_ended() {
        let has_share = |last: [u64; 3], target: [u64; 3]| {
            let shard = |(shard, voters, target): (u32, [u64; 3], [u64; 3])| ShardStatus {
                shard,
                slots: 100,
                voters: voters.into(),
                target: target.into(),
                ..Default::default()
            };
            let shards = [(1, [1, 2, 3], [1, 2, 3]), (2, last, target)].map(shard).into();
            let nodes = [1, 2, 3, 4].map(|node_id| NodeStatus { node_id, up: true, ..Default::default() }).into();
            has_its_share(&ClusterStatusResponse { nodes, shards, replicas_on_voters: true, ..Default::default() }, 4)
        };
        assert!(!has_share([1, 2, 3], [1, 2, 3]) && !has_share([1, 2, 3], [1, 2, 4]));
        assert!(has_share([1, 2, 4], [1, 2, 4]));
    }

    fn is_planned(goal: Loss, voters: &[u64]) -> bool {
        let node = |(node_id, zone): (u64, &str)| NodeStatus {
            node_id,
            up: true,
            location: zone.into(),
            ..Default::default()
        };
        has_planned_voters(&ClusterStatusResponse {
            nodes: (1..).zip(["a", "a", "b", "c", "d"]).map(node).collect(),
            shards: vec![ShardStatus { shard: 1, voters: voters.to_vec(), settled: true, ..Default::default() }],
            survival: Some(Survival { goal: goal.into(), ..Default::default() }),
            ..Default::default()
        })
    }

    #[test]
    fn voters_that_survive_the_goal_may_still_be_about_to_change() {
        assert!(is_planned(Loss::TwoNodes, &[1, 2, 3, 4, 5]) && is_planned(Loss::Node, &[1, 3, 4]));
        assert!(!is_planned(Loss::Node, &[1, 2, 3, 4, 5]), "three voters are enough");
        assert!(!is_planned(Loss::Node, &[1, 2, 3]), "two voters share a zone");
    }

    #[test]
    fn pinned_leaders_and_drained_nodes_count_as_they_do_for_the_planner() {
        let is_planned = |voters: &[[u64; 3]], preferred_leader, last_drained| {
            let node =
                |node_id| NodeStatus { node_id, up: true, kept_drained: node_id <= last_drained, ..Default::default() };
            let shard = |(shard, voters): (u32, &[u64; 3])| ShardStatus {
                shard,
                voters: voters.to_vec(),
                preferred_leader,
                settled: true,
                ..Default::default()
            };
            let (nodes, shards) = ((1..=5).map(node).collect(), (1..).zip(voters).map(shard).collect());
            has_planned_voters(&ClusterStatusResponse { nodes, shards, ..Default::default() })
        };
        let uneven = [[1, 2, 3], [1, 4, 5], [1, 2, 4]];
        assert!(is_planned(&uneven, 1, 0) && !is_planned(&uneven, 0, 0));
        assert!(is_planned(&[[1, 2, 3]], 0, 2) && !is_planned(&[[1, 2, 3]], 0, 3));
    }
}
