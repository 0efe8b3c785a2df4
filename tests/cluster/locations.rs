//! Tests survival goals, the replacement of dead voters, and the regions that leaders prefer.

use std::time::Duration;

use everstep::cluster::survival::survived;
use everstep::node::Node;
use futures::future::{join_all, try_join_all};
use proto::everstep::admin::v1::{ClusterStatusResponse, RemoveNodeRequest, SetSurvivalRequest};
use statemachine::state::{Loss, Survival};

use crate::in_process::configs_of;
use crate::members::{admin, until};

fn goal(goal: Loss, regions: &[&str]) -> SetSurvivalRequest {
    let leader_regions = regions.iter().map(|region| (*region).into()).collect();
    SetSurvivalRequest { survival: Some(Survival { goal: goal.into(), leader_regions }), keep_leader_regions: false }
}

fn leads_all(status: &ClusterStatusResponse, node: u64) -> bool {
    status.shards.iter().all(|shard| shard.settled && shard.leader == node)
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_and_leaders_leave_a_dead_region_and_return() {
    let directory = testkit::tempdir();
    let mut configs = configs_of(4, directory.path());
    for (config, location) in configs.iter_mut().zip(["eu.a", "eu.a", "us.a", "ap.a"]) {
        config.location = Some(location.into());
        config.placement.replace_after = Duration::from_secs(5);
        config.placement.return_after = Duration::from_secs(1);
    }
    let mut nodes = try_join_all(configs.clone().into_iter().map(Node::start)).await.expect("four nodes start");
    until(&nodes[0], "voters are spread without a goal", |status| survived(status).contains(&Loss::Zone)).await;
    let mut client = admin(configs[0].listen.peer).await;
    for (refused, why) in
        [(goal(Loss::TwoNodes, &[]), "5 nodes, not 4"), (goal(Loss::Zone, &["mars"]), "no node is in")]
    {
        assert!(client.set_survival(refused).await.is_err_and(|status| status.message().contains(why)), "{why}");
    }
    client.set_survival(goal(Loss::Region, &["ap", "us"])).await.expect("there are three regions");
    let removal = client.remove_node(RemoveNodeRequest { node_id: 3, ..Default::default() }).await;
    assert!(removal.is_err_and(|status| status.message().contains("the survival goal needs node 3")));
    until(&nodes[0], "the first region leads", |status| leads_all(status, 4)).await;

    nodes.pop().expect("node 4").shutdown().await;
    let replaced = |status: &ClusterStatusResponse| survived(status) == [Loss::Node] && leads_all(status, 3);
    let status = until(&nodes[0], "a spare replica votes", replaced).await;
    assert!(everstep::cluster::problems(&status).iter().any(|problem| problem.contains("misses its goal")));

    nodes.push(Node::start(configs[3].clone()).await.expect("it may come back"));
    until(&nodes[0], "the region is back", |status| survived(status).contains(&Loss::Region) && leads_all(status, 4))
        .await;
    join_all(nodes.into_iter().map(Node::shutdown)).await;
}
