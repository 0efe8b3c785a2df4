//! Changing majorities of the nodes run, and between two of them one node's disk forgets.

use std::time::Duration;

use everstep_cluster::problems;
use everstep_storage::truncated;
use futures::future::join_all;
use proto::everstep::admin::v1::RemoveNodeRequest;
use statemachine::state::Replicas;
use tokio::time::{sleep, timeout};

use super::mishaps::backup_catches_up;
use super::{growth, recoveries};
use crate::faults::{BucketFault, Fault};
use crate::load::{self, Load};
use crate::machines::{self, Order, data_dir, exit_of};
use crate::operator::{self, bring_up, seconds, serving};
use crate::site::Site;
use crate::workers::client;
use crate::world::{self, percent, pick, require};
use crate::{checks, faults};

/// Runs a random majority, or sometimes all nodes, for a while. Then all crash.
async fn run_some(site: &Site, load: &Load) {
    let (mut nodes, count) =
        (site.nodes.clone(), if percent(20) { site.nodes.len() } else { site.nodes.len() / 2 + 1 });
    nodes.sort_by_cached_key(|_| world::random(sim::Random::word));
    load.pause.set(300);
    for &node in &nodes[..count] {
        site.start(node).await;
    }
    sleep(world::up_to(pick(&[1500, 15_000, 15_000]))).await;
    load.pause.set(0);
    faults::inject(site.running().into_iter().map(faults::crash)).await;
    faults::heal();
}

/// One disk is emptied, perhaps while the cluster is being founded. Nothing may be lost.
pub async fn emptied() {
    let site = Site::new(1..=pick(&[3, 3, 3, 5]), None);
    let (load, victim) = (Load::start(&site.nodes, 0), pick(&site.nodes));
    if percent(40) {
        site.start_all().await;
        sleep(world::up_to(2000)).await;
        faults::inject([faults::crash(pick(&site.nodes))]).await;
    }
    for _ in 0..pick(&[1, 2]) {
        run_some(&site, &load).await;
    }
    world::note(format!("the disk of n{victim} is emptied"));
    machines::remove(&data_dir(victim));
    run_some(&site, &load).await;
    load.pause.set(1000);
    site.start_all().await;
    seconds(20).await;
    bring_up(&site).await;
    checks::safety(&site, &load).await;
}

/// The node from which the cluster has grown loses its disk, or gets an early image. Its configuration names no other node.
pub async fn emptied_first_node() {
    let mut site = Site::new(1..=1, None);
    bring_up(&site).await;
    machines::take_image(1);
    site.nodes.extend([2, 3]);
    if percent(50) {
        world::count("images of the first join");
        machines::order(2, machines::Order::Start(site.config(2).into())).await;
        while !machines::member_file(1).exists() {
            sleep(Duration::from_millis(1)).await;
        }
        machines::take_image(1);
    }
    bring_up(&site).await;
    let load = Load::start(&site.nodes, 300);
    let are_all_down = percent(50);
    seconds(2).await;
    faults::inject((1..=if are_all_down { 3 } else { 1 }).map(faults::crash)).await;
    faults::heal();
    sleep(world::up_to(30_000)).await;
    machines::remove(&data_dir(1));
    if !are_all_down {
        machines::forget_member_file(1);
    } else if percent(50) {
        machines::copy(&machines::image_of(1), &data_dir(1));
        if percent(50) {
            site.forget_founders();
        }
    }
    site.start(1).await;
    seconds(10).await;
    require(serving(&[1]).await.is_empty(), "safety", || "the emptied node has founded another cluster".into());
    if exit_of(1).is_some() {
        site.start_all().await;
        operator::replace(&mut site, 1).await;
    } else {
        machines::order(1, Order::Kill).await;
        site.forget_founders();
    }
    bring_up(&site).await;
    checks::safety(&site, &load).await;
}

/// The whole machine of the node from which a cluster has grown returns to the time when it was alone.
pub async fn first_machine_set_back(has_shrunk: bool) {
    let mut site = Site::new(1..=1, None);
    bring_up(&site).await;
    if has_shrunk {
        site.nodes.extend([4, 5]);
        bring_up(&site).await;
        for node_id in site.nodes.split_off(1) {
            let request = RemoveNodeRequest { node_id, ..Default::default() };
            operator::within(20, operator::admin(1).remove_node(request)).await.expect("all nodes work");
            seconds(10).await;
        }
        growth::come_to_rest(&site).await;
    }
    machines::take_image(1);
    site.nodes.extend([2, 3]);
    bring_up(&site).await;
    faults::inject([Fault::PoweredOff(1)]).await;
    faults::heal();
    seconds(10).await;
    // The node is called, remembers that, and finally has nothing but `join`.
    for (is_set_back, is_cut_off) in [(true, false), (false, true), (true, true)] {
        if is_set_back {
            machines::set_back(1);
        }
        if is_set_back && is_cut_off {
            site.forget_founders();
        }
        if is_cut_off {
            faults::inject([2, 3].map(Fault::Paused)).await;
        }
        machines::order(1, machines::Order::Start(site.config(1).into())).await;
        first_node_refuses_its_image().await;
    }
}

/// The volume of the pod from which a cluster has grown returns to the time when it was the only voter, while the other
/// pods are silent.
pub async fn first_volume_set_back(has_learner: bool) {
    let mut site = Site::new(1..=1, None);
    site.install_as_pods().await;
    bring_up(&site).await;
    machines::take_image(1);
    // New pods, which are empty, must not keep the first one from starting.
    faults::inject([Fault::PoweredOff(1)]).await;
    faults::heal();
    site.nodes.push(2);
    if has_learner {
        site.start_all().await;
        while !operator::status(1).await.is_ok_and(|status| status.nodes.len() == 2) {
            sleep(Duration::from_millis(10)).await;
        }
        machines::take_image(1);
        seconds(20).await;
    } else {
        site.nodes.push(3);
        growth::come_to_rest(&site).await;
    }
    faults::inject([Fault::PoweredOff(1)]).await;
    faults::heal();
    seconds(10).await;
    faults::inject([2, 3].map(Fault::Paused)).await;
    machines::set_back(1);
    site.start(1).await;
    first_node_refuses_its_image().await;
}

/// The last member must start beside pods whose nodes were removed, whether those idle or restart.
pub async fn pods_restart_after_a_shrink() {
    let mut site = Site::new(1..=3, None);
    site.install_as_pods().await;
    growth::come_to_rest(&site).await;
    for node_id in [3, 2] {
        let request = RemoveNodeRequest { node_id, ..Default::default() };
        operator::within(20, operator::admin(1).remove_node(request)).await.expect("all nodes work");
        world::count("removals");
        seconds(10).await;
    }
    faults::inject([Fault::Killed(1), Fault::Terminated(2)]).await;
    seconds(5).await;
    faults::heal();
    site.start_all().await;
    seconds(15).await;
    require(serving(&[1]).await == [1], "progress", || "the last member waits for removed pods".into());
}

/// One pod is recovered, and the others, which are a majority, start with it on their old volumes.
pub async fn old_pods_start_with_a_recovered_one() {
    let mut site = Site::new(1..=3, None);
    site.install_as_pods().await;
    growth::come_to_rest(&site).await;
    faults::inject([1, 2, 3].map(Fault::Killed)).await;
    faults::heal();
    recoveries::recover_alone(&site, 1);
    world::count("recoveries");
    for node in 1..=3 {
        site.start(node).await;
    }
    for _ in 0..50 {
        require(serving(&[2, 3]).await.is_empty(), "safety", || "pods that were given up serve".into());
        sleep(Duration::from_millis(200)).await;
    }
    require(serving(&site.nodes).await == [1], "progress", || "the recovered pod does not serve".into());
}

/// Checks that node 1 accepts no write during the faults, and has stopped soon after them.
async fn first_node_refuses_its_image() {
    let end = world::now() + Duration::from_secs(15);
    while world::now() < end {
        let started = load::start_order(client(1), "alone", "nobody").await;
        require(started.is_err(), "safety", || "the old image accepts writes".into());
        sleep(Duration::from_millis(100)).await;
    }
    faults::heal();
    seconds(5).await;
    require(exit_of(1).is_some_and(|why| why.contains("an image") || why.contains("an older image")), "safety", || {
        format!("n1 says {:?}", exit_of(1))
    });
    world::count("refused starts");
}

/// The node from which a cluster has grown is recovered alone. Its member file must not keep it from restarting.
pub async fn recovered_first_node() {
    let mut site = Site::new(1..=1, None);
    bring_up(&site).await;
    site.nodes.extend([2, 3]);
    bring_up(&site).await;
    faults::inject([1, 2, 3].map(faults::crash)).await;
    site.nodes.truncate(1);
    recoveries::leave_traces_of_children(1, site.config(1).data_shards);
    recoveries::recover_alone(&site, 1);
    world::count("recoveries");
    for _ in 0..3 {
        faults::heal();
        bring_up(&site).await;
        faults::inject([faults::crash(1)]).await;
    }
    faults::heal();
    bring_up(&site).await;
    growth::begin_splits(&site).await;
    growth::come_to_rest(&site).await;
}

/// The cluster is recovered from a node that no founder's configuration names. Then the founders start again.
pub async fn founders_start_beside_a_recovered_member() {
    let mut site = Site::new(1..=3, None).with_one_shard();
    bring_up(&site).await;
    growth::set_replicas(&site.nodes, Replicas::All).await;
    growth::add_nodes(&mut site, 1).await;
    growth::come_to_rest(&site).await;
    lost_nodes_give_way(site, 4).await;
}

/// The cluster is recovered from a founder that has never heard of the other members. Then these start again.
pub async fn unknown_members_start_beside_a_recovered_founder() {
    let mut site = Site::new(1..=3, None).with_one_shard();
    growth::come_to_rest(&site).await;
    faults::inject([Fault::Killed(1)]).await;
    site.nodes = vec![2, 3, 4, 5, 6];
    site.start_all().await;
    for node in [2, 3] {
        seconds(15).await;
        super::last_replicas::remove(4, node).await;
    }
    seconds(15).await;
    site.nodes = vec![1, 4, 5, 6];
    lost_nodes_give_way(site, 1).await;
}

/// Recovers the cluster from one node, and requires that the others do not serve when they return.
async fn lost_nodes_give_way(site: Site, survivor: u64) {
    let lost = Vec::from_iter(site.nodes.iter().copied().filter(|node| *node != survivor));
    let configs = Vec::from_iter(lost.iter().map(|node| site.config(*node)));
    faults::inject(site.running().into_iter().map(faults::crash)).await;
    faults::heal();
    let mut recovered = site;
    recovered.nodes = vec![survivor];
    recovered.forget_founders();
    recoveries::recover_alone(&recovered, survivor);
    world::count("recoveries");
    bring_up(&recovered).await;
    for config in configs {
        machines::order(config.node_id, Order::Start(config.into())).await;
    }
    for _ in 0..50 {
        let serving = serving(&lost).await;
        require(serving.is_empty(), "safety", || format!("{serving:?} serve beside their recovered cluster"));
        sleep(Duration::from_millis(200)).await;
    }
    let is_refused = lost.iter().any(|node| exit_of(*node).is_some_and(|why| why.contains("recovered cluster")));
    require(is_refused, "safety", || "no lost node says why it does not serve".into());
}

/// Two founders are removed, and their machines become another cluster. The members' configurations still name them.
pub async fn removed_machines_are_reused() {
    let mut site = Site::new(1..=3, None).with_one_shard();
    bring_up(&site).await;
    growth::add_nodes(&mut site, 2).await;
    let configs = [3, 4, 5].map(|node| site.config(node));
    for node in [1, 2] {
        growth::come_to_rest(&site).await;
        super::last_replicas::remove(3, node).await;
        site.nodes.retain(|other| *other != node);
    }
    growth::come_to_rest(&site).await;
    seconds(5).await;
    let other = Site::new(1..=2, None).with_one_shard();
    for node in [1, 2] {
        machines::remove(&data_dir(node));
        machines::forget_member_file(node);
    }
    for node in [1, 2] {
        world::with(|world| world.machine(node).exit.take());
        other.start(node).await;
    }
    for config in configs {
        faults::inject([Fault::Terminated(config.node_id)]).await;
        seconds(10).await;
        faults::heal();
        require(serving(&[1, 2]).await == [1, 2], "progress", || "the other cluster does not serve".into());
        machines::order(config.node_id, Order::Start(config.into())).await;
        bring_up(&site).await;
    }
}

/// All disks return to images that are older than the backup. Whatever hinders its bucket, the status must never be without a problem.
pub async fn older_than_the_backup(hindrance: BucketFault) {
    let site = Site::new(1..=3, Some(1)).with_one_shard();
    bring_up(&site).await;
    (1..=3).for_each(machines::take_image);
    load::start_order(client(1), "forgotten", "nobody").await.expect("all nodes work");
    backup_catches_up().await;
    faults::inject([1, 2, 3].map(Fault::PoweredOff)).await;
    faults::heal();
    (1..=3).for_each(machines::set_back);
    faults::inject([1, 2, 3].map(|node| Fault::Bucket(node, hindrance))).await;
    site.start_all().await;
    let says = async |problem: &str| {
        let said = problems(&operator::status(1).await?).concat();
        require(!said.is_empty(), "safety", || "the status has no problem, although writes are lost".into());
        said.contains(problem).then_some(()).ok_or(said)
    };
    if hindrance == BucketFault::RefusesLists {
        operator::eventually(90, "progress", async || says("compared with the cluster yet: ").await).await;
        faults::heal();
    }
    operator::eventually(90, "progress", async || says("the backup has writes").await).await;
}

/// A backup that cannot be written can still be compared, so it does not hold up an operator who restarts nodes.
pub async fn restart_with_a_full_bucket() {
    let site = Site::new(1..=3, Some(1)).with_one_shard();
    bring_up(&site).await;
    backup_catches_up().await;
    faults::inject([1, 2, 3].map(Fault::Killed)).await;
    faults::heal();
    faults::inject([1, 2, 3].map(|node| Fault::Bucket(node, BucketFault::Full))).await;
    bring_up(&site).await;
}

/// One disk returns to an older image, which Raft cannot survive. The nodes that go on must be equal, and writes may be
/// missing only if a node has stopped to keep them.
pub async fn set_back() {
    if percent(15) {
        return replaced_only_copy().await;
    }
    let site = Site::new(1..=pick(&[3, 3, 3, 5]), None);
    bring_up(&site).await;
    let (load, victim) = (Load::start(&site.nodes, 0), pick(&site.nodes));
    run_some(&site, &load).await;
    machines::take_image(victim);
    run_some(&site, &load).await;
    world::note(format!("the disk of n{victim} is set back"));
    machines::set_back(victim);
    run_some(&site, &load).await;
    site.start_all().await;
    seconds(checks::GRACE).await;
    let exits = Vec::from_iter(site.nodes.iter().filter_map(|&node| Some((node, exit_of(node)?))));
    for (node, why) in &exits {
        world::count("nodes that stopped");
        require(*node == victim || why.contains("only copy"), "no_exit", || format!("n{node} has ended: {why}"));
    }
    let nodes = serving(&site.nodes).await;
    require(!exits.is_empty() || nodes == site.nodes, "progress", || {
        format!("only {nodes:?} serve, and none has stopped")
    });
    if checks::working_majority(&site).await.is_some() {
        checks::replicas_are_equal(&site.running()).await;
        let lost = checks::lost_signals(site.running()[0], &load).await;
        require(lost.is_empty() || !exits.is_empty(), "safety", || format!("lost in silence: {lost:?}"));
    }
}

/// The node with the only copy of some writes is replaced before it returns.
async fn replaced_only_copy() {
    let mut site = Site::new(1..=3, None);
    bring_up(&site).await;
    let _load = Load::start(&site.nodes, 300);
    faults::inject([2, 3].map(faults::crash)).await;
    faults::heal();
    machines::take_image(3);
    site.start(3).await;
    seconds(15).await;
    faults::inject([1, 3].map(faults::crash)).await;
    faults::heal();
    machines::set_back(3);
    for node in [2, 3] {
        site.start(node).await;
    }
    seconds(10).await;
    stays_a_member(1, [2, 3]).await;
    operator::replace(&mut site, 1).await;
    bring_up(&site).await;
    site.start(1).await;
    seconds(10).await;
    world::count("replaced nodes that returned");
    require(exit_of(1).is_some_and(|why| why.contains("only copy")), "safety", || format!("n1 says {:?}", exit_of(1)));
}

/// Requires that the others refuse to remove a node that is down with the only copy of a write, if they can work without it.
async fn stays_a_member(node_id: u64, others: [u64; 2]) {
    if others.into_iter().all(machines::is_running) {
        let request = RemoveNodeRequest { node_id, ..Default::default() };
        let answer = operator::within(20, operator::admin(pick(&others)).remove_node(request)).await;
        let is_refused = answer.as_ref().is_err_and(|error| error.message().contains("only copy"));
        require(is_refused, "safety", || format!("the removal of n{node_id} is answered with {answer:?}"));
        world::count("refused removals");
    }
}

/// A leader loses power just after it has acknowledged a write, and the only follower with that write is set back.
pub async fn last_write_set_back() {
    let site = Site::new(1..=3, None);
    bring_up(&site).await;
    seconds(20).await;
    let status = operator::status(1).await.expect("the cluster is up");
    let shard = &status.shards[1];
    let (leader, follower, absent) = (shard.leader, shard.leader % 3 + 1, (shard.leader + 1) % 3 + 1);
    faults::inject([faults::crash(follower)]).await;
    machines::take_image(follower);
    faults::heal();
    bring_up(&site).await;
    seconds(20).await;
    faults::inject([Fault::PoweredOff(absent)]).await;
    let started = load::start_order(client(leader), "last", "nobody").await;
    faults::inject([leader, follower].map(Fault::PoweredOff)).await;
    faults::heal();
    machines::set_back(follower);
    for node in [follower, absent] {
        site.start(node).await;
    }
    seconds(10).await;
    let said = operator::status(absent).await.map(|status| everstep_cluster::problems(&status).concat());
    require(said.as_ref().is_ok_and(|said| said.contains("only copy")), "truth", || {
        format!("the status says {said:?}")
    });
    stays_a_member(leader, [follower, absent]).await;
    if percent(50) {
        faults::inject([faults::crash(follower)]).await;
    }
    site.start(leader).await;
    seconds(10).await;
    let exits = Vec::from_iter(site.nodes.iter().filter_map(|&node| exit_of(node)));
    let has_stopped = exits.iter().any(|why| why.contains("only copy"));
    require(started.is_err() || has_stopped, "safety", || {
        format!("the last write is lost in silence; exits: {exits:?}")
    });
}

/// Two nodes crash just after a write, and one disk forgets only that write, which looks like a crash. The other node
/// must keep its copy, and the status must say so until an operator has seen it. Without a power cut, nothing may be lost.
pub async fn last_write_forgotten(crash: fn(u64) -> Fault) {
    let site = Site::new(1..=3, None);
    bring_up(&site).await;
    let load = Load::start(&site.nodes, 0);
    seconds(10).await;
    let (keeper, forgetful, absent) = pick(&[(1, 2, 3), (2, 3, 1), (3, 1, 2)]);
    faults::inject([Fault::PoweredOff(absent)]).await;
    seconds(10).await;
    machines::take_image(forgetful);
    let started = load::start_order(client(keeper), "the-last-order", "nobody").await;
    require(started.is_ok(), "progress", || format!("two of three nodes answer {started:?}"));
    faults::inject([faults::crash(keeper), crash(forgetful)]).await;
    faults::heal();
    machines::set_back(forgetful);
    for node in [forgetful, absent] {
        site.start(node).await;
    }
    // With load, the returning node may need a snapshot.
    load.pause.set(pick(&[0, 200]));
    seconds(15).await;
    stays_a_member(keeper, [forgetful, absent]).await;
    site.start(keeper).await;
    seconds(10).await;
    if crash(forgetful) == Fault::Killed(forgetful) {
        world::count("refused starts");
        let is_refused = exit_of(forgetful).is_some_and(|why| why.contains("entries are lost"));
        require(is_refused && exit_of(keeper).is_none(), "safety", || "a node runs without its last sync".into());
        return checks::replicas_are_equal(&[keeper, absent]).await;
    }
    let files = truncated::files(&data_dir(keeper)).expect("the folder can be read");
    let mut entries = truncated::Entries::new();
    files.iter().for_each(|file| truncated::read(&file.path, &mut entries).expect("the file is whole"));
    let is_kept = entries.values().any(|entry| String::from_utf8_lossy(&entry.payload).contains("the-last-order"));
    world::count(if is_kept { "writes set aside" } else { "nodes that stopped" });
    let has_stopped = exit_of(keeper).is_some_and(|why| why.contains("only copy"));
    require(is_kept || has_stopped, "safety", || "the only copy of the last write is gone".into());
    if !has_stopped {
        faults::inject([faults::crash(keeper)]).await;
        seconds(10).await;
        stays_a_member(keeper, [forgetful, absent]).await;
        faults::inject([faults::crash(forgetful)]).await;
        faults::heal();
        site.start_all().await;
        seconds(10).await;
        require(entries_in_doubt(absent).await > 0, "truth", || "the last write is lost in silence".into());
        bring_up(&site).await;
    }
}

async fn entries_in_doubt(node: u64) -> u64 {
    let status = operator::eventually(10, "progress", async || operator::status(node).await).await;
    status.nodes.iter().map(|node| node.entries_in_doubt).sum()
}

/// A leader's last entries are replaced after all processes were killed. The disks are whole, so that is no alarm.
pub async fn killed_with_whole_disks() {
    let site = Site::new(1..=3, None);
    bring_up(&site).await;
    seconds(10).await;
    let leader = checks::shards(&site).await[1].leader;
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let start_many = async |round: &str| {
        let start = async |number| load::start_order(client(leader), &format!("{round}-{number}"), "nobody").await;
        timeout(Duration::from_millis(300), join_all((0..20).map(start))).await.ok();
    };
    start_many("kept").await;
    faults::inject(others.map(Fault::Killed)).await;
    start_many("replaced").await;
    faults::inject([Fault::Killed(leader)]).await;
    faults::heal();
    for nodes in [&others[..], &[leader]] {
        for node in nodes {
            site.start(*node).await;
        }
        seconds(10).await;
    }
    truncated::files(&data_dir(leader)).iter().flatten().for_each(|_| world::count("truncations"));
    require(entries_in_doubt(leader).await == 0, "truth", || "an alarm, although no disk can have forgotten".into());
    checks::replicas_are_equal(&site.nodes).await;
}
