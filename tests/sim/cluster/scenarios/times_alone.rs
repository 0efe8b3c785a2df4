//! A node's data directory returns to a time when it knew of no other member, and all other nodes are down. Only its member file
//! can stop it.

use everstep_backup::RestoreOptions;

use super::growth::add_nodes;
use super::mishaps::backup_catches_up;
use super::recoveries::open_for_recovery;
use super::{failover, last_replicas};
use crate::faults::{self, Fault};
use crate::machines::{self, data_dir, exit_of, image_of};
use crate::operator::{bring_up, eventually, seconds, status};
use crate::site::Site;
use crate::world::{self, require};

fn take_image(node: u64) {
    machines::copy_at_rest(&data_dir(node), &image_of(node));
}

/// Starts all nodes, and waits until they are the voters of every shard. The status of two nodes always has a problem.
async fn until_all_vote(site: &Site) {
    site.start_all().await;
    eventually(90, "progress", async || {
        let shards = status(site.nodes[0]).await?.shards;
        let is_done = shards.len() == 2 && shards.iter().all(|shard| shard.settled && shard.voters == site.nodes);
        is_done.then_some(()).ok_or_else(|| format!("the shards are {shards:?}"))
    })
    .await;
    seconds(2).await;
}

async fn power_off(site: &Site) {
    faults::inject(site.running().into_iter().map(Fault::PoweredOff)).await;
    faults::heal();
}

async fn recover_first_node(site: &Site) {
    power_off(site).await;
    let recovery = open_for_recovery(site, 1);
    recovery.plan(Vec::new()).and_then(|plan| recovery.run(plan)).expect("it has all shards");
}

async fn image_is_refused(site: &Site, node: u64) {
    power_off(site).await;
    machines::copy(&image_of(node), &data_dir(node));
    world::with(|world| world.machine(node).exit.take());
    site.start(node).await;
    seconds(10).await;
    let exit = exit_of(node).unwrap_or_default();
    require(exit.contains("empty or an older image"), "safety", || format!("n{node} runs on its image: {exit}"));
}

/// The node names others in `peers`, and never restarts.
pub async fn after_a_shrink() {
    let mut site = Site::new(1..=2, None).with_one_shard();
    until_all_vote(&site).await;
    last_replicas::remove(2, site.nodes.remove(0)).await;
    until_all_vote(&site).await;
    take_image(2);
    add_nodes(&mut site, 1).await;
    until_all_vote(&site).await;
    image_is_refused(&site, 2).await;
}

/// The node has had a member file before, and names others in `join`.
pub async fn after_a_recovery() {
    let mut site = Site::new(1..=1, None).with_one_shard();
    bring_up(&site).await;
    add_nodes(&mut site, 1).await;
    until_all_vote(&site).await;
    recover_first_node(&site).await;
    take_image(1);
    site.forget_founders();
    site.nodes = vec![1, 3];
    until_all_vote(&site).await;
    image_is_refused(&site, 1).await;
}

/// The cluster of the image has grown, and was then recovered. With `is_recovered`, the image is from before its first start after an
/// earlier recovery.
pub async fn before_a_recovery(is_recovered: bool) {
    let mut site = Site::new(1..=1, None).with_one_shard();
    bring_up(&site).await;
    if is_recovered {
        recover_first_node(&site).await;
    }
    power_off(&site).await;
    take_image(1);
    add_nodes(&mut site, 1).await;
    until_all_vote(&site).await;
    recover_first_node(&site).await;
    site.nodes.pop();
    until_all_vote(&site).await;
    if is_recovered {
        add_nodes(&mut site, 1).await;
        until_all_vote(&site).await;
    }
    image_is_refused(&site, 1).await;
}

/// The image is from before a node joined its cluster, which was recovered later. It has other voters, who may be as old.
pub async fn before_a_join_and_a_recovery() {
    let mut site = Site::new(1..=1, None).with_one_shard();
    bring_up(&site).await;
    for _ in 0..2 {
        take_image(1);
        add_nodes(&mut site, 1).await;
        until_all_vote(&site).await;
    }
    recover_first_node(&site).await;
    site.nodes.truncate(1);
    until_all_vote(&site).await;
    image_is_refused(&site, 1).await;
}

/// The image was recovered but never started, and the old cluster has gone on.
pub async fn of_an_abandoned_recovery() {
    let (mut site, old) = (Site::new(1..=1, None).with_one_shard(), data_dir(1).with_extension("old"));
    bring_up(&site).await;
    add_nodes(&mut site, 1).await;
    until_all_vote(&site).await;
    power_off(&site).await;
    machines::copy(&data_dir(1), &old);
    recover_first_node(&site).await;
    take_image(1);
    machines::copy(&old, &data_dir(1));
    seconds(1).await;
    until_all_vote(&site).await;
    image_is_refused(&site, 1).await;
}

/// The image is from before the restored node's first start.
pub async fn after_a_restore() {
    let site = Site::new(1..=1, Some(1)).with_one_shard();
    bring_up(&site).await;
    backup_catches_up().await;
    power_off(&site).await;
    let restored = Site::new(101..=102, None);
    let (storage, config) = (failover::storage(), restored.config(101));
    everstep_backup::restore(&storage, RestoreOptions::default(), &config).await.expect("the bucket works");
    take_image(101);
    until_all_vote(&restored).await;
    image_is_refused(&restored, 101).await;
}

/// A second node has joined the first one, and one of them was removed.
pub async fn after_a_removal(removed: u64) {
    let mut site = Site::new(1..=1, None).with_one_shard();
    bring_up(&site).await;
    power_off(&site).await;
    take_image(1);
    add_nodes(&mut site, 1).await;
    until_all_vote(&site).await;
    last_replicas::remove(3 - removed, removed).await;
    seconds(10).await;
    image_is_refused(&site, 1).await;
}
