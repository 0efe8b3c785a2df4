//! A replica that is about to be dropped has something that no other has.

use std::time::Duration;

use everstep_base::simulation::Safeguard;
use everstep_cluster::{problems, wait_for_backup};
use futures::future::OptionFuture;
use proto::everstep::admin::v1::{DisarmRequest, RemoveNodeRequest, ReplaceNodeRequest, TransferLeaderRequest};
use tokio::time::sleep;

use super::failover;
use super::growth::{add_nodes, ask_for_shards, come_to_rest, cut_off};
use super::mishaps::backup_catches_up;
use crate::faults::{self, BucketFault, DiskFault, Fault};
use crate::load::{self, Load};
use crate::machines::{self, data_dir, exit_of};
use crate::operator::{admin, bring_up, eventually, seconds, status, within};
use crate::site::Site;
use crate::workers::client;
use crate::world::{self, pick, require};

pub(super) async fn remove(at: u64, node_id: u64) {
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

/// More elections than a replica remembers.
pub const MANY_ELECTIONS: usize = 800;

/// Passes the lead of a shard around among these nodes.
async fn elect(shard: u32, nodes: &[u64], elections: usize) {
    for &node_id in nodes.iter().cycle().take(elections) {
        let request = TransferLeaderRequest { shard, node_id };
        within(20, admin(node_id).transfer_leader(request)).await.expect("all nodes work");
        sleep(Duration::from_millis(if elections < MANY_ELECTIONS { 1000 } else { 50 })).await;
    }
}

/// Two voters return from images, and acknowledge a write. The shard has had `elections` since the images, and has then been split, if
/// it `splits`.
pub async fn revived_shard(ending: Ending, elections: usize, splits: bool) {
    let site = Site::new(1..=5, None).with_one_shard();
    let site = if splits { site } else { site.with_short_log() };
    let voters = come_to_rest(&site).await.shards.pop().expect("there are shards").voters;
    let old = [voters[0], voters[1]];
    for node in old {
        machines::take_image(node);
    }
    elect(1, &voters, elections).await;
    if splits {
        ask_for_shards(&site, 2).await;
    } else {
        fill_log(voters[2]).await;
    }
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
        machines::set_back(node);
        world::with(|world| world.machine(node).exit = None);
        site.start(node).await;
    }
    let start =
        async || load::start_order(client(pick(&old)), "late", "nobody").await.map_err(|error| error.to_string());
    seconds(5).await;
    require(start().await.is_err(), "safety", || "old images serve without the system shard".into());
    // A machine that is resumed with its old memory does not start, and so serves all the same.
    world::with(|world| world.without.push(Safeguard::CatchUp));
    eventually(60, "progress", start).await;
    if ending == Ending::Crash {
        faults::inject(old.map(Fault::PoweredOff)).await;
    }
    faults::heal();
    site.start_all().await;
    seconds(30).await;
    // Without a split, either side may win the next election.
    let mut said = Vec::from_iter(if splits { &old[..] } else { &voters }.iter().copied().filter_map(exit_of));
    said.extend(status(voters[2]).await.iter().flat_map(problems));
    let report = match ending {
        Ending::Return | Ending::Crash if !splits => "may have the only copy of acknowledged writes",
        _ if elections == MANY_ELECTIONS => "too many elections",
        Ending::AreRemoved => "its cluster lacks entry",
        Ending::Return | Ending::Crash => "has gone on",
    };
    let is_reported = said.iter().any(|line| line.contains(report) || line.contains("replaced entries"));
    require(is_reported, "safety", || format!("the late write is lost in silence: {said:?}"));
    if ending == Ending::AreRemoved {
        alarm_lasts_until_disarmed(&site, &old).await;
    }
}

/// Makes the leader of shard 1 purge its log.
async fn fill_log(at: u64) {
    let load = Load::start(&[at], 100);
    seconds(20).await;
    load.pause.set(0);
}

async fn alarm_lasts_until_disarmed(site: &Site, removed: &[u64]) {
    let members = Vec::from_iter(site.nodes.iter().copied().filter(|node| !removed.contains(node)));
    for is_armed in [true, false] {
        faults::inject(members.iter().copied().map(Fault::Killed)).await;
        faults::heal();
        site.start_all().await;
        seconds(10).await;
        let said = problems(&status(members[0]).await.expect("it runs")).concat();
        let is_named = |node| said.contains(&format!("the removed node {node} may have the only copy"));
        require(removed.iter().any(is_named) == is_armed, "truth", || format!("armed: {is_armed}, status: {said}"));
        for &member in &members {
            let request = DisarmRequest { entries: 0, removed_with_writes: removed.to_vec() };
            within(20, admin(member).disarm(request)).await.expect("it runs");
        }
    }
}

/// What happens to the only node with a forgotten write.
#[derive(Clone, Copy, PartialEq)]
pub enum Witness {
    LosesItsVote,
    IsRemoved,
    /// It is removed without force just as it starts.
    IsRemovedAtItsStart,
    /// It runs for a while without the shard's other voters, and is then removed without force.
    RunsAlone,
}

/// A leader returns from an image, and wins the same term again, while the voter with its first writes is away.
pub async fn term_won_twice(fate: Witness) {
    let site = Site::new(1..=5, None).with_one_shard();
    let shard = come_to_rest(&site).await.shards.swap_remove(1);
    let others = Vec::from_iter(shard.voters.iter().copied().filter(|node| *node != shard.leader));
    let (witness, old, behind) = (shard.leader, others[0], others[1]);
    let write = async |id| {
        let start = async || load::start_order(client(old), id, "nobody").await.map_err(|error| error.to_string());
        eventually(60, "progress", start).await;
    };
    faults::inject([Fault::Killed(behind)]).await;
    write("early").await;
    machines::take_image(old);
    elect(1, &[old], 1).await;
    write("forgotten").await;
    sleep(world::up_to(pick(&[0, 3000]))).await;
    faults::inject([witness, old].map(Fault::PoweredOff)).await;
    faults::heal();
    machines::set_back(old);
    if fate == Witness::RunsAlone {
        for (node, time) in [(old, 4), (witness, pick(&[5, 7, 12]))] {
            site.start(node).await;
            seconds(time).await;
            faults::inject([Fault::Killed(node)]).await;
            faults::heal();
        }
    }
    site.start(behind).await;
    site.start(old).await;
    for id in ["late", "later", "latest"] {
        write(id).await;
    }
    if matches!(fate, Witness::IsRemovedAtItsStart | Witness::RunsAlone) {
        let request = RemoveNodeRequest { node_id: witness, ..Default::default() };
        let remove = async { within(20, admin(old).remove_node(request)).await };
        let start = OptionFuture::from((fate == Witness::IsRemovedAtItsStart).then(|| site.start(witness)));
        let (removed, _) = tokio::join!(remove, start);
        let is_refused = removed.as_ref().is_err_and(|error| error.message().contains("only copy"));
        return require(is_refused, "safety", || format!("the removal of n{witness} is answered with {removed:?}"));
    }
    if fate == Witness::IsRemoved {
        let request = RemoveNodeRequest { node_id: witness, force: true, ..Default::default() };
        let ask = async || within(20, admin(old).remove_node(request)).await.map_err(|error| error.to_string());
        eventually(60, "progress", ask).await;
    } else {
        sleep(site.replace_after()).await;
    }
    seconds(30).await;
    site.start(witness).await;
    seconds(15).await;
    let exit = exit_of(witness).unwrap_or_default();
    let is_kept = exit.contains("only copy of acknowledged writes");
    require(is_kept, "safety", || format!("n{witness} has given up the forgotten write: {exit}"));
}

/// The nodes `witness` and `old` acknowledge a write and lose power, and the disk of `old` is set back to before the write.
async fn forget_a_write(witness: u64, old: u64) {
    machines::take_image(old);
    let start = async || load::start_order(client(old), "forgotten", "nobody").await.map_err(|error| error.to_string());
    eventually(60, "progress", start).await;
    faults::inject([witness, old].map(Fault::PoweredOff)).await;
    faults::heal();
    machines::set_back(old);
}

/// A node gets the only copy of a write after its removal has begun. It then `returns`, or is given up.
pub async fn leaving_with_the_only_copy(returns: bool) {
    let mut site = Site::new(1..=4, None).with_one_shard();
    let shard = come_to_rest(&site).await.shards.swap_remove(1);
    let (leaving, old) = (shard.leader, shard.voters.into_iter().find(|node| *node != shard.leader).expect("it has 3"));
    site.nodes.retain(|node| *node != leaving);
    remove(old, leaving).await;
    faults::inject(site.nodes.iter().copied().filter(|node| *node != old).map(Fault::Killed)).await;
    forget_a_write(leaving, old).await;
    site.start_all().await;
    seconds(30).await;
    let said = problems(&status(old).await.expect("it runs")).concat();
    let stays = said.contains(&format!("node {leaving} stays, because it may have the only copy"));
    require(stays, "safety", || format!("n{leaving} has left with the forgotten write: {said}"));
    if returns {
        site.start(leaving).await;
        seconds(30).await;
        let said = problems(&status(old).await.expect("it runs")).concat();
        return require(said.contains("only copy"), "safety", || format!("the write is lost in silence: {said}"));
    }
    let request = RemoveNodeRequest { node_id: leaving, force: true, ..Default::default() };
    within(20, admin(pick(&site.nodes)).remove_node(request)).await.expect("the others work");
    come_to_rest(&site).await;
}

/// A pod loses its volume with the only copy of a write. Then the other pods lose theirs, one after the other.
pub async fn volume_with_the_only_copy_is_lost() {
    let mut site = Site::new(1..=3, None).with_one_shard();
    site.install_as_pods().await;
    come_to_rest(&site).await;
    faults::inject([Fault::Killed(3)]).await;
    forget_a_write(1, 2).await;
    for pod in 1..=3 {
        faults::inject(machines::is_running(pod).then_some(Fault::PoweredOff(pod))).await;
        faults::heal();
        machines::remove(&data_dir(pod));
        site.start_all().await;
        seconds(20).await;
    }
    let said = problems(&status(2).await.expect("it runs"));
    let is_only_problem = matches!(&said[..], [line] if line.contains("the removed node 1 may have the only copy"));
    require(is_only_problem, "safety", || format!("the pod has not replaced its node with an alarm: {said:?}"));
}

/// While the node with the only copy of a write is down, new nodes take the places of all that have seen it.
pub async fn witnesses_are_replaced() {
    let mut site = Site::new(1..=3, None).with_one_shard();
    come_to_rest(&site).await;
    faults::inject([Fault::Killed(3)]).await;
    forget_a_write(1, 2).await;
    site.nodes = vec![2, 3, 4, 5, 6];
    site.start_all().await;
    for node in [2, 3] {
        seconds(15).await;
        remove(4, node).await;
    }
    seconds(15).await;
    let answer = within(20, admin(4).remove_node(RemoveNodeRequest { node_id: 1, ..Default::default() })).await;
    let is_refused = answer.as_ref().is_err_and(|error| error.message().contains("only copy"));
    require(is_refused, "safety", || format!("the removal of n1 is answered with {answer:?}"));
}

/// All founders go back to images from before a fourth node joined. If its id `is_reused`, an empty node joins before it returns.
pub async fn member_is_forgotten(is_reused: bool) {
    let mut site = Site::new(1..=3, None).with_one_shard();
    come_to_rest(&site).await;
    (1..=3).for_each(machines::take_image);
    add_nodes(&mut site, 1).await;
    come_to_rest(&site).await;
    faults::inject((1..=if is_reused { 4 } else { 3 }).map(Fault::PoweredOff)).await;
    faults::heal();
    (1..=3).for_each(machines::set_back);
    if is_reused {
        machines::take_image(4);
        machines::remove(&data_dir(4));
        come_to_rest(&site).await;
        faults::inject([Fault::PoweredOff(4)]).await;
        faults::heal();
        machines::set_back(4);
    }
    site.start_all().await;
    seconds(15).await;
    let said = problems(&status(1).await.expect("it runs")).concat();
    require(said.contains("the removed node 4 may have the only copy"), "safety", || {
        format!("n4 is forgotten in silence: {said}")
    });
}

/// A node that is replaced while it runs keeps its votes while its replacement is down, also across a pause.
pub async fn successor_fails() {
    let mut site = Site::new(1..=4, None).with_one_shard();
    let voters = come_to_rest(&site).await.shards.swap_remove(1).voters;
    let (old, new) = (voters[0], site.nodes.iter().copied().find(|node| !voters.contains(node)).expect("it has 4"));
    let request = ReplaceNodeRequest { node_id: old, replaced_by: new, force: false };
    within(20, admin(old).replace_node(request)).await.expect("all nodes work");
    faults::inject([Fault::Killed(new)]).await;
    seconds(10).await;
    faults::inject([Fault::Paused(old)]).await;
    seconds(4).await;
    faults::heal();
    seconds(6).await;
    let status = status(voters[1]).await.expect("it runs");
    let is_kept = status.shards[1].voters == voters && problems(&status).concat().contains("keeps the votes");
    require(is_kept, "safety", || format!("the voters are {:?}: {:?}", status.shards[1].voters, problems(&status)));
    faults::heal();
    site.nodes.retain(|node| *node != old);
    come_to_rest(&site).await;
}

/// A spare node fails while it takes the vote of a dead one. The shard must keep its three voters.
pub async fn repair_is_interrupted() {
    let mut site = Site::new(1..=3, None).with_one_shard();
    come_to_rest(&site).await;
    add_nodes(&mut site, 1).await;
    come_to_rest(&site).await;
    let shard = async || Ok::<_, String>(status(1).await?.shards.swap_remove(1));
    faults::inject([Fault::Killed(3), Fault::Disk(4, DiskFault::Slow(3000))]).await;
    eventually(330, "progress", async || {
        let shard = shard().await?;
        let is_moving = shard.target.contains(&4) && !shard.voters.contains(&4);
        is_moving.then_some(()).ok_or_else(|| "no move is under way".to_owned())
    })
    .await;
    faults::inject([Fault::Killed(4)]).await;
    seconds(10).await;
    let voters = shard().await.map(|shard| shard.voters);
    require(voters == Ok(vec![1, 2, 3]), "safety", || format!("the voters are {voters:?}"));
    faults::heal();
    come_to_rest(&site).await;
}

/// A voter misses more elections than its shard remembers, and so cannot tell whether a snapshot would replace acknowledged writes.
pub async fn voter_is_too_old() {
    let site = Site::new(1..=3, None).with_one_shard().with_short_log();
    come_to_rest(&site).await;
    faults::inject([Fault::Killed(3)]).await;
    seconds(5).await;
    elect(1, &[1, 2], MANY_ELECTIONS).await;
    fill_log(1).await;
    faults::heal();
    site.start(3).await;
    seconds(15).await;
    let exit = exit_of(3).unwrap_or_default();
    require(exit.contains("too many elections"), "safety", || format!("n3 has taken the snapshot: {exit}"));
}

/// A node is removed in good order, and starts again after more elections than its cluster remembers.
pub async fn removed_long_ago() {
    let site = Site::new(1..=4, None).with_one_shard();
    let gone = come_to_rest(&site).await.shards[0].voters[2];
    remove(1, gone).await;
    seconds(30).await;
    let members = Vec::from_iter(site.nodes.iter().copied().filter(|node| *node != gone));
    elect(0, &members, MANY_ELECTIONS).await;
    world::with(|world| world.machine(gone).exit = None);
    site.start(gone).await;
    seconds(10).await;
    let (exit, found) = (exit_of(gone).unwrap_or_default(), problems(&status(members[0]).await.expect("it runs")));
    let is_calm = exit.contains("was removed from the cluster") && found.is_empty();
    require(is_calm, "truth", || format!("a false alarm: {exit}; {found:?}"));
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
