//! A replica that is about to be dropped has something that no other has.

use everstep_cluster::{problems, wait_for_backup};
use proto::everstep::admin::v1::{RemoveNodeRequest, TransferLeaderRequest};

use super::failover;
use super::growth::{add_nodes, ask_for_shards, come_to_rest, cut_off};
use super::mishaps::backup_catches_up;
use crate::faults::{self, BucketFault, Fault};
use crate::load::{self, Load};
use crate::machines::{self, data_dir, exit_of};
use crate::operator::{admin, bring_up, eventually, seconds, status, within};
use crate::site::Site;
use crate::workers::client;
use crate::world::{self, pick, require};

async fn remove(at: u64, node_id: u64) {
    let ask = async || within(20, admin(at).remove_node(RemoveNodeRequest { node_id, ..Default::default() })).await;
    eventually(60, "progress", async || ask().await.map_err(|error| error.message().to_owned())).await;
}

/// How the nodes that have revived a shard meet their cluster again.
#[derive(Clone, Copy, PartialEq)]
pub enum Ending {
    Return,
    /// Neither may know that its last write is committed.
    Crash,
    /// The cluster has removed both since the split.
    AreRemoved,
}

/// Two voters return from images of the time before a split, and acknowledge a write in the parent. `elections` lie between the
/// images and the split.
pub async fn revived_parent(ending: Ending, elections: usize) {
    let site = Site::new(1..=5, None).with_one_shard();
    let voters = come_to_rest(&site).await.shards.pop().expect("there are shards").voters;
    let (old, image) = ([voters[0], voters[1]], |node| data_dir(node).with_extension("image"));
    for node in old {
        machines::copy_at_rest(&data_dir(node), &image(node));
    }
    for &node_id in voters.iter().cycle().take(elections) {
        within(20, admin(1).transfer_leader(TransferLeaderRequest { shard: 1, node_id }))
            .await
            .expect("all nodes work");
        seconds(1).await;
    }
    ask_for_shards(&site, 2).await;
    come_to_rest(&site).await;
    if ending == Ending::AreRemoved {
        for node in old {
            remove(voters[2], node).await;
        }
        seconds(30).await;
    }
    faults::inject(old.map(Fault::PoweredOff)).await;
    faults::heal();
    faults::inject(cut_off(&site, &old)).await;
    for node in old {
        machines::copy(&image(node), &data_dir(node));
        world::with(|world| world.machine(node).exit = None);
        site.start(node).await;
    }
    let start =
        async || load::start_order(client(pick(&old)), "late", "nobody").await.map_err(|error| error.to_string());
    eventually(60, "progress", start).await;
    if ending == Ending::Crash {
        faults::inject(old.map(Fault::PoweredOff)).await;
    }
    faults::heal();
    site.start_all().await;
    seconds(30).await;
    let mut said = Vec::from_iter(old.into_iter().filter_map(exit_of));
    said.extend(status(voters[2]).await.iter().flat_map(problems));
    let report = if ending == Ending::AreRemoved { "its cluster lacks entry" } else { "has gone on" };
    let is_reported = said.iter().any(|line| line.contains(report) || line.contains("replaced entries"));
    require(is_reported, "safety", || format!("the late write is lost in silence: {said:?}"));
}

/// New nodes replace the old ones while the bucket is down. The last old node restarts as the bucket returns, or is removed too.
pub async fn uncopied_log(restarts: bool) {
    let mut site = Site::new(1..=3, Some(1)).with_one_shard().with_short_log();
    bring_up(&site).await;
    let load = Load::start(&site.nodes, 100);
    seconds(5).await;
    backup_catches_up().await;
    faults::inject((1..=6).map(|node| Fault::Bucket(node, BucketFault::Refuses))).await;
    seconds(10).await;
    load.pause.set(0);
    add_nodes(&mut site, 3).await;
    for node_id in 1..=if restarts { 2 } else { 3 } {
        remove(4, node_id).await;
        site.nodes.retain(|node| *node != node_id);
    }
    seconds(20).await;
    if restarts {
        faults::inject([Fault::Killed(3)]).await;
        faults::heal();
        eventually(9, "truth", async || {
            let said = Vec::from_iter(status(4).await?.nodes.into_iter().filter_map(|node| Some(node.backup?.error)));
            said.concat().contains("does not answer").then_some(()).ok_or_else(|| format!("the backup says {said:?}"))
        })
        .await;
    } else {
        let said = status(4).await.map(|status| wait_for_backup(&status));
        require(matches!(said, Ok(Some(_))), "safety", || format!("n3 does not wait for the backup: {said:?}"));
        faults::heal();
    }
    come_to_rest(&site).await;
    backup_catches_up().await;
    let gaps = everstep_backup::select(&failover::storage(), None).await.expect("the bucket works").gaps();
    require(gaps.is_empty(), "safety", || format!("the backup has {gaps:?}"));
}
