//! A recovered cluster meets another one with the same past, because its lost nodes were not kept off.

use everstep_backup::later_members;
use everstep_base::tls::Connector;
use everstep_cluster::lifecycle::Neighbours;
use proto::everstep::admin::v1::RemoveNodeRequest;

use super::growth::come_to_rest;
use super::member_files::{CALLED, OLDER_IMAGE, are_refused, power_off, put_back_directory, recover, start_order};
use super::recoveries::open_for_recovery;
use crate::bucket;
use crate::faults::{self, Fault};
use crate::machines::{self, Order, exit_of, take_image};
use crate::operator::{admin, bring_up, eventually, seconds, status, within};
use crate::site::{PEER_PORT, Site};
use crate::world::require;

/// Recovers a node of a stopped cluster by itself.
fn recovered_alone(node: u64) -> Site {
    let site = Site::new(node..=node, None).with_one_shard();
    recover(&site);
    site
}

async fn serves(node: u64, id: &str) {
    eventually(60, "progress", async || start_order(node, id).await).await;
}

async fn stops_within(time: u64, node: u64, why: &str) {
    seconds(time).await;
    let exit = exit_of(node).unwrap_or_default();
    require(exit.contains(why), "safety", || format!("n{node} does not stop as it should: {exit}"));
}

/// These survivors are recovered, and three nodes join them. They are then recovered again from copies, while the later nodes run.
pub async fn recovered_twice(survivors: u64, has_member_file: bool) {
    let mut site = Site::new(1..=3, None).with_one_shard();
    bring_up(&site).await;
    power_off(&site).await;
    let survivors = Vec::from_iter(1..=survivors);
    survivors.iter().copied().for_each(take_image);
    site.forget_founders();
    site.nodes.clone_from(&survivors);
    recover(&site);
    site.nodes.extend([6, 7, 8]);
    come_to_rest(&site).await;
    faults::inject(survivors.iter().copied().map(Fault::PoweredOff)).await;
    faults::heal();
    seconds(10).await;
    survivors.iter().copied().for_each(if has_member_file { put_back_directory } else { machines::set_back });
    site.nodes.clone_from(&survivors);
    recover(&site);
    if has_member_file {
        faults::inject([6, 7, 8].map(Fault::Paused)).await;
    }
    are_refused(&site, &survivors, if has_member_file { OLDER_IMAGE } else { CALLED }).await;
}

/// The two halves of a cluster are recovered apart. The second one starts while the first serves, or together with it.
pub async fn recovered_apart(half: u64, is_together: bool) {
    let site = Site::new(1..=2 * half, None).with_one_shard();
    site.start_all().await;
    eventually(60, "progress", async || start_order(1, "first").await).await;
    seconds(5).await;
    power_off(&site).await;
    let [first, second] = [0, 1].map(|parity| {
        let mut part = Site::new(1..=1, None).with_one_shard();
        part.forget_founders();
        part.nodes = site.nodes.iter().copied().filter(|node| node % 2 == parity).collect();
        recover(&part);
        part
    });
    first.start_all().await;
    if is_together {
        second.start_all().await;
        seconds(20).await;
        let (one, other) = (start_order(first.nodes[0], "again").await, start_order(second.nodes[0], "again").await);
        return require(one.is_err() || other.is_err(), "safety", || "both halves accept writes".into());
    }
    eventually(60, "progress", async || start_order(first.nodes[0], "again").await).await;
    are_refused(&second, &second.nodes, "runs as another recovery").await;
    require(start_order(first.nodes[0], "later").await.is_ok(), "progress", || "the first half has stopped".into());
}

/// A recovered cluster grows, and stops. Another lost node is recovered, and only the nodes that had joined the first one return.
pub async fn later_nodes_meet_another_recovery() {
    let site = Site::new(1..=3, None).with_one_shard();
    bring_up(&site).await;
    power_off(&site).await;
    let mut first = recovered_alone(1);
    first.nodes.extend([4, 5]);
    come_to_rest(&first).await;
    power_off(&first).await;
    recovered_alone(2).start(2).await;
    serves(2, "again").await;
    are_refused(&first, &[4, 5], "runs as another recovery").await;
}

/// A node was removed while it was down, and is recovered while its cluster is down. Either of them starts first.
pub async fn removed_node_is_recovered(is_first: bool) {
    let mut site = Site::new(1..=3, None).with_one_shard();
    bring_up(&site).await;
    faults::inject([Fault::Terminated(3)]).await;
    seconds(10).await;
    faults::heal();
    site.forget_founders();
    site.nodes = vec![1, 2];
    let request = RemoveNodeRequest { node_id: 3, force: true, ..Default::default() };
    within(20, admin(1).remove_node(request)).await.expect("two nodes work");
    seconds(20).await;
    power_off(&site).await;
    let recovered = recovered_alone(3);
    if is_first {
        recovered.start(3).await;
        serves(3, "first").await;
    }
    site.start_all().await;
    serves(1, "again").await;
    match is_first {
        true => stops_within(5, 3, "has removed this node").await,
        false => are_refused(&recovered, &[3], "has removed this node").await,
    }
    serves(1, "later").await;
}

/// Node 3 is down while the nodes 4, 5 and 6 take the place of the others, and of this one if it `is_removed`. Their `join` names it.
async fn cluster_leaves_a_node_behind(log_every: Option<u64>, is_removed: bool) -> Site {
    let mut site = Site::new(1..=3, log_every).with_one_shard();
    bring_up(&site).await;
    faults::inject([Fault::Terminated(3)]).await;
    seconds(10).await;
    faults::heal();
    site.forget_founders();
    site.nodes.extend([4, 5, 6]);
    for node in [4, 5, 6] {
        site.start(node).await;
    }
    for node_id in [3, 2, 1].into_iter().filter(|node| *node != 3 || is_removed) {
        let request = RemoveNodeRequest { node_id, force: true, ..Default::default() };
        eventually(90, "progress", async || {
            let is_member = status(4).await?.nodes.iter().any(|node| node.node_id == node_id);
            let asked = within(20, admin(4).remove_node(request)).await;
            (!is_member).then_some(()).ok_or_else(|| format!("n{node_id} is not removed: {asked:?}"))
        })
        .await;
    }
    seconds(10).await;
    site
}

/// A removed node is recovered beside its cluster, of which it knows no address. A member meets it at a restart, or through its
/// `peers` while it misses another member.
pub async fn running_cluster_meets_a_removed_node(is_restarted: bool) {
    let site = cluster_leaves_a_node_behind(None, true).await;
    if !is_restarted {
        faults::inject([Fault::Killed(5)]).await;
        faults::heal();
        Site::new(3..=6, None).start(5).await;
        serves(5, "restarted").await;
    }
    recovered_alone(3).start(3).await;
    serves(3, "first").await;
    faults::inject([Fault::Killed(4)]).await;
    faults::heal();
    if is_restarted {
        site.start(4).await;
    }
    stops_within(20, 3, "has removed this node").await;
    for node in [5, 6].into_iter().chain(is_restarted.then_some(4)) {
        serves(node, &format!("later-{node}")).await;
    }
}

/// Only the backup can tell a node that its cluster has other members by now. Its next regular copy is an hour away.
pub async fn backup_names_later_members(is_removed: bool) {
    let site = cluster_leaves_a_node_behind(Some(3600), is_removed).await;
    let recovery = open_for_recovery(&site, 3);
    let mut plan = recovery.plan(Vec::new()).expect("it has all shards");
    let later = later_members(bucket::LOCATION, recovery.survey(), &plan).await.expect("the bucket works");
    let joined = plan.add_later_members(later);
    let is_right = if is_removed { joined.is_err() } else { joined == Ok(vec![4, 5, 6]) };
    require(is_right, "safety", || format!("the recovery would seal a healthy cluster: {joined:?}"));
    if !is_removed {
        let mut config = site.config(3);
        config.join.clear();
        let silent = recovery.require_lost(&plan, &Neighbours::new(&config, Connector::new(None))).await;
        let is_refused = silent.is_err_and(|why| why.to_string().contains("is not lost, but running"));
        require(is_refused, "safety", || "later members that answer are taken for lost".into());
    }
}

/// The lost nodes return one by one, and cannot find the survivor, which has moved.
pub async fn lost_nodes_miss_a_moved_survivor() {
    let mut site = Site::new(1..=3, None).with_one_shard();
    bring_up(&site).await;
    power_off(&site).await;
    let mut config = recovered_alone(1).config(1);
    config.listen.peer.set_port(PEER_PORT + 1);
    config.peers.clear();
    machines::order(1, Order::Start(config.into())).await;
    serves(1, "first").await;
    site.nodes = vec![2];
    site.start_all().await;
    seconds(40).await;
    require(exit_of(1).is_none(), "progress", || format!("a node without a quorum has stopped n1: {:?}", exit_of(1)));
    site.nodes = vec![3];
    site.start_all().await;
    serves(2, "again").await;
    stops_within(25, 1, "goes on accepting writes").await;
}
