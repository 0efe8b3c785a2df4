//! Tells from a cluster's status whether the placement of its voters has followed a change of the survival goal.

use proto::everstep::admin::v1::{ClusterStatusResponse, ShardStatus};

use super::plan::{voter_count, PlanInput};

/// Returns whether every shard has as many voters as the goal asks for, and no change is under way.
pub fn has_planned_voters(status: &ClusterStatusResponse) -> bool {
    let nodes = || status.nodes.iter();
    let input = PlanInput {
        eligible: nodes().filter(|node| node.member != "leaving").map(|node| node.node_id).collect(),
        up: nodes().filter(|node| node.up).map(|node| node.node_id).collect(),
        locations: nodes().map(|node| (node.node_id, node.location.clone())).collect(),
        survival: status.survival.clone().unwrap_or_default(),
        ..PlanInput::default()
    };
    let is_planned = |shard: &ShardStatus| {
        let voters = shard.voters.iter().copied().collect();
        shard.settled && shard.voters.len() == voter_count(&input, shard.shard, &voters)
    };
    status.shards.iter().all(is_planned)
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::NodeStatus;
    use statemachine::state::{Loss, Survival};

    use super::*;

    #[test]
    fn a_lower_goal_is_reached_only_with_fewer_voters() {
        let is_planned = |goal: Loss, voters: u64| {
            has_planned_voters(&ClusterStatusResponse {
                nodes: (1..=5).map(|node_id| NodeStatus { node_id, up: true, ..Default::default() }).collect(),
                shards: vec![ShardStatus {
                    shard: 1,
                    voters: (1..=voters).collect(),
                    settled: true,
                    ..Default::default()
                }],
                survival: Some(Survival { goal: goal.into(), ..Default::default() }),
                ..Default::default()
            })
        };
        assert!(is_planned(Loss::TwoNodes, 5) && is_planned(Loss::Node, 3));
        assert!(!is_planned(Loss::TwoNodes, 3) && !is_planned(Loss::Node, 5));
    }
}
