//! A node starts with a data directory other than its newest one. Its member file must stop it, or else a call from a member.

use everstep_backup::RestoreOptions;

use super::growth::{add_nodes, come_to_rest};
use super::mishaps::backup_catches_up;
use super::recoveries::{recover_all, recover_alone};
use super::{failover, last_replicas};
use crate::faults::{self, Fault};
use crate::load;
use crate::machines::{self, data_dir, exit_of, image_of, take_image};
use crate::operator::{bring_up, eventually, seconds, status};
use crate::site::Site;
use crate::workers::client;
use crate::world::{self, pick, require};

pub(super) const OLDER_IMAGE: &str = "the node has run with a later one";
pub(super) const CALLED: &str = "calls this node as a member";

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

pub(super) async fn power_off(site: &Site) {
    faults::inject(site.running().into_iter().map(Fault::PoweredOff)).await;
    faults::heal();
}

async fn recover_first_node(site: &Site) {
    power_off(site).await;
    recover_alone(site, 1);
}

pub(super) fn recover(site: &Site) {
    if let [node] = site.nodes[..] {
        recover_alone(site, node);
    } else {
        recover_all(site);
    }
}

pub(super) async fn start_order(node: u64, id: &str) -> Result<(), String> {
    load::start_order(client(node), id, "nobody").await.map(drop).map_err(|error| error.to_string())
}

async fn acknowledges_nothing(node: u64) {
    for _ in 0..10 {
        let started = start_order(node, "again").await;
        require(started.is_err(), "safety", || format!("n{node} accepts writes"));
        seconds(1).await;
    }
}

/// Starts the nodes, and requires that each stops for this reason before it has acknowledged a start.
pub(super) async fn are_refused(site: &Site, nodes: &[u64], why: &str) {
    for &node in nodes {
        world::with(|world| world.machine(node).exit.take());
        site.start(node).await;
    }
    acknowledges_nothing(nodes[0]).await;
    for &node in nodes {
        let exit = exit_of(node).unwrap_or_default();
        require(exit.contains(why), "safety", || format!("n{node} is not refused as it should be: {exit}"));
    }
}

pub(super) fn put_back_directory(node: u64) {
    machines::copy(&image_of(node), &data_dir(node));
}

async fn image_is_refused(site: &Site, node: u64) {
    power_off(site).await;
    put_back_directory(node);
    are_refused(site, &[node], OLDER_IMAGE).await;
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

/// A founder's image, which was taken while it ran, would form a majority with a node that has been down since.
pub async fn beside_a_stale_node() {
    let site = Site::new(1..=3, None).with_one_shard();
    bring_up(&site).await;
    faults::inject([Fault::PoweredOff(3)]).await;
    seconds(10).await;
    take_image(2);
    start_order(1, "again").await.expect("two nodes work");
    seconds(5).await;
    power_off(&site).await;
    put_back_directory(2);
    site.start(3).await;
    are_refused(&site, &[2], OLDER_IMAGE).await;
}

/// All founders of a cluster that has grown lose their disks, or their whole machines, while the later nodes run.
pub async fn founders_are_emptied(have_member_files: bool) {
    let mut site = Site::new(1..=3, None).with_one_shard();
    bring_up(&site).await;
    add_nodes(&mut site, 2).await;
    come_to_rest(&site).await;
    faults::inject([1, 2, 3].map(Fault::PoweredOff)).await;
    faults::heal();
    (1..=3).for_each(|node| machines::remove(&data_dir(node)));
    if !have_member_files {
        (1..=3).for_each(machines::forget_member_file);
    }
    seconds(pick(&[0, 20, 90])).await;
    site.start_all().await;
    acknowledges_nothing(1).await;
    world::count("empty starts");
}

/// A recovered cluster grows, and is abandoned for the old one. Its first node's directory is then put back, beside a later node.
pub async fn of_an_abandoned_cluster() {
    let (site, old) = (Site::new(1..=3, None).with_one_shard(), data_dir(1).with_extension("old"));
    bring_up(&site).await;
    power_off(&site).await;
    machines::copy(&data_dir(1), &old);
    recover_first_node(&site).await;
    let mut recovered = Site::new(1..=1, None).with_one_shard();
    recovered.nodes.push(4);
    until_all_vote(&recovered).await;
    power_off(&recovered).await;
    take_image(1);
    machines::copy(&old, &data_dir(1));
    are_refused(&site, &[1], "the nodes 4 never run again").await;
    machines::forget_member_file(1);
    world::with(|world| world.machine(1).exit.take());
    until_all_vote(&site).await;
    faults::inject([Fault::PoweredOff(1)]).await;
    faults::heal();
    put_back_directory(1);
    recovered.start(4).await;
    are_refused(&recovered, &[1], OLDER_IMAGE).await;
}
