//! Clusters are recovered from several survivors.

use std::os::unix::fs::FileExt;
use std::path::Path;

use everstep_cluster::{Recovery, RecoveryPlan};
use everstep_storage::identity::Note;
use everstep_storage::{FIRST_ENTRY, LogStore, ReplicaDirectory, Resources};
use proto::everstep::admin::v1::Survey;
use proto::temporal::api::common::v1::{Payload, Payloads};
use proto::temporal::api::workflowservice::v1::StartWorkflowExecutionRequest;

use super::failover;
use super::growth::{add_nodes, ask_for_shards, begin_splits, come_to_rest};
use super::mishaps::backup_catches_up;
use crate::checks;
use crate::faults::{self, Fault};
use crate::load::{self, Load};
use crate::machines::{self, Order};
use crate::operator::{bring_up, eventually, seconds, serving, within};
use crate::site::{PEER_PORT, Site, address};
use crate::workers::client;
use crate::world::{self, pick, require};

pub(super) fn open_for_recovery(site: &Site, node: u64) -> Recovery {
    Recovery::open(&machines::data_dir(node), node, &site.config(node).cluster_id).expect("it is stopped")
}

fn survey_all(site: &Site) -> Vec<Survey> {
    site.nodes.iter().map(|&node| open_for_recovery(site, node).survey().clone()).collect()
}

pub(super) fn plan_of_all(site: &Site) -> RecoveryPlan {
    let surveys = survey_all(site);
    open_for_recovery(site, site.nodes[0]).plan(surveys).expect("each slot has a replica left")
}

pub(super) fn recover_alone(site: &Site, node: u64) {
    let recovery = open_for_recovery(site, node);
    recovery.plan(Vec::new()).and_then(|plan| recovery.run(plan)).expect("it has all shards");
}

/// Recovers a cluster from all its nodes, and returns their surveys.
pub(super) fn recover_all(site: &Site) -> Vec<Survey> {
    let surveys = survey_all(site);
    for recovery in site.nodes.iter().map(|&node| open_for_recovery(site, node)) {
        let plan = recovery.plan(surveys.clone()).expect("each slot has a replica left");
        recovery.run(plan).expect("it is written");
    }
    surveys
}

/// Recovers a cluster of three from its last two nodes, with the last one's replica of the only data shard.
pub(super) async fn recover_with_the_last_replica(site: &mut Site) {
    site.nodes.remove(0);
    machines::remove(&machines::data_dir(site.nodes[0]).join("state/1"));
    site.forget_founders();
    recover_all(site);
    site.start_all().await;
}

/// All survivors start at other peer addresses than their rows have.
pub async fn survivors_move() {
    let mut site = Site::new(1..=3, None);
    come_to_rest(&site).await;
    faults::inject([1, 2, 3].map(faults::crash)).await;
    faults::heal();
    site.nodes.pop();
    site.forget_founders();
    let is_new = plan_of_all(&site).uuid != plan_of_all(&site).uuid;
    require(is_new, "safety", || "two recoveries from the same data get the same UUID".into());
    recover_all(&site);
    for (node, other) in pick(&[[(1, 2), (2, 1)], [(2, 1), (1, 2)]]) {
        let mut config = site.config(node);
        config.listen.peer.set_port(PEER_PORT + 1);
        config.join = vec![address(other, PEER_PORT + 1)];
        machines::order(node, Order::Start(config.into())).await;
        seconds(1).await;
    }
    eventually(30, "progress", async || {
        let serving = serving(&site.nodes).await;
        (serving == site.nodes).then_some(()).ok_or_else(|| format!("only {serving:?} serve"))
    })
    .await;
    require(failover::writes(&site).await, "progress", || "the recovered cluster takes no start".into());
}

/// Stores a large payload on three nodes, stops them, and loses the last one. Leaves images of the others from before the payload.
pub(super) async fn two_survivors(stop: fn(u64) -> Fault) -> Site {
    let mut site = Site::new(1..=3, None).with_one_shard();
    bring_up(&site).await;
    (1..=2).for_each(machines::take_image);
    let data = Vec::from_iter((0..8192).map(|_| world::random(|random| random.below(256)) as u8)).into();
    let request = StartWorkflowExecutionRequest {
        input: Some(Payloads { payloads: vec![Payload { data, ..Default::default() }] }),
        ..load::order("large", "nobody")
    };
    within(5, client(1).start_workflow_execution(request)).await.expect("all nodes work");
    // A replica does not open without its last entry.
    load::start_order(client(1), "later", "nobody").await.expect("all nodes work");
    seconds(1).await;
    faults::inject([1, 2, 3].map(stop)).await;
    faults::heal();
    site.nodes.pop();
    site.forget_founders();
    site
}

fn damage_payload(folder: &Path) {
    let files = fs_err::read_dir(folder).expect("it exists").flatten();
    let blob = files.map(|file| file.path()).find(|path| path.extension().is_some_and(|it| it == "blob"));
    let file = fs_err::File::options().write(true).open(blob.expect("the payload has a file"));
    file.and_then(|file| file.file().write_all_at(b"damage", 4000)).expect("it is writable");
}

async fn grow_again(mut site: Site) {
    site.start_all().await;
    add_nodes(&mut site, 1).await;
    come_to_rest(&site).await;
    checks::replicas_are_equal(&site.nodes).await;
}

/// The replica that a recovery would keep has a damaged payload in this folder, and another survivor has a whole one.
pub async fn survivor_is_damaged(folder: &str) {
    let site = two_survivors(Fault::Killed).await;
    let chosen = plan_of_all(&site).kept[&1].node;
    damage_payload(&machines::data_dir(chosen).join(folder));
    require(plan_of_all(&site).kept[&1].node != chosen, "safety", || "the damaged replica is kept".into());
    recover_all(&site);
    grow_again(site).await;
}

/// After the plan was stored, the replica that it keeps is set back, lost or damaged.
pub async fn kept_replica_changes() {
    let site = two_survivors(Fault::PoweredOff).await;
    let chosen = plan_of_all(&site).kept[&1].node;
    recover_all(&site);
    let (directory, planned) = (machines::data_dir(chosen), machines::data_dir(chosen).with_extension("planned"));
    machines::copy(&directory, &planned);
    let set_back = || {
        machines::set_back(chosen);
        fs_err::copy(planned.join("recovery"), directory.join("recovery")).expect("the plan is stored");
    };
    let (lose, damage) = (|| machines::remove(&directory.join("state/1")), || damage_payload(&directory.join("log")));
    site.start(3 - chosen).await;
    for change in [&set_back as &dyn Fn(), &lose, &damage] {
        change();
        site.start(chosen).await;
        seconds(3).await;
        let exit = world::with(|world| world.machine(chosen).exit.take()).unwrap_or_default();
        let has_begun = Note::Recovery
            .read(&machines::data_dir(3 - chosen))
            .expect("it is read")
            .is_none_or(|plan| plan.is_empty());
        require(exit.contains("cannot keep") && !has_begun, "safety", || format!("n{chosen} has agreed: {exit}"));
        machines::copy(&planned, &directory);
    }
    grow_again(site).await;
}

/// A survivor that has carried out the plan returns to its image from before that.
pub async fn plan_is_repeated() {
    let site = two_survivors(Fault::Killed).await;
    let chosen = plan_of_all(&site).kept[&1].node;
    recover_all(&site);
    machines::take_image(chosen);
    site.start_all().await;
    let start = async || load::start_order(client(chosen), "once", "nobody").await.map_err(|error| error.to_string());
    eventually(60, "progress", start).await;
    seconds(10).await;
    faults::inject([1, 2].map(Fault::PoweredOff)).await;
    faults::heal();
    machines::set_back(chosen);
    site.start_all().await;
    seconds(5).await;
    let exit = machines::exit_of(chosen).unwrap_or_default();
    require(exit.contains("since its survey"), "safety", || format!("n{chosen} has recovered again: {exit}"));
}

pub async fn recovered_from_several_nodes(are_pods: bool) {
    let mut site = Site::new(1..=pick(&[5, 6]), None);
    if are_pods {
        site.install_as_pods().await;
    }
    bring_up(&site).await;
    let load = Load::start(&site.nodes, 300);
    begin_splits(&site).await;
    let last_shard = come_to_rest(&site).await.shards.pop().expect("there are shards").shard;
    let until = world::now();
    seconds(2).await;
    faults::inject(site.nodes.iter().map(|&node| Fault::Killed(node))).await;
    faults::heal();
    let lost = [pick(&site.nodes), pick(&site.nodes)];
    site.nodes.retain(|node| !lost.contains(node));
    site.forget_founders();
    site.nodes.iter().for_each(|node| leave_traces_of_children(*node, last_shard));
    let surveys = recover_all(&site);
    let first = site.nodes[0];
    let replan = |surveys: &[Survey]| {
        let recovery = open_for_recovery(&site, first);
        recovery.plan(surveys.to_vec()).and_then(|plan| recovery.run(plan))
    };
    if replan(&surveys[..surveys.len() - 1]).is_ok() {
        world::count("forgotten surveys");
        site.start_all().await;
        seconds(5).await;
        faults::inject([Fault::Killed(first)]).await;
        faults::heal();
        replan(&surveys).expect("nothing has changed");
    }
    load.use_nodes(&site.nodes);
    bring_up(&site).await;
    begin_splits(&site).await;
    come_to_rest(&site).await;
    checks::nothing_is_lost(&site, &load, until).await;
}

/// One survivor has a shard from before its split. The other knows of the split, and has no child.
pub async fn recovery_undoes_a_split() {
    let mut site = Site::new(1..=5, None).with_one_shard();
    let voters = come_to_rest(&site).await.shards.swap_remove(1).voters;
    let old = voters[0];
    machines::take_image(old);
    ask_for_shards(&site, 2).await;
    come_to_rest(&site).await;
    faults::inject(site.nodes.iter().map(|&node| Fault::PoweredOff(node))).await;
    faults::heal();
    machines::set_back(old);
    let other = site.nodes.iter().copied().find(|node| *node != old).expect("there are five");
    drop_replicas(other, [2, 3]);
    site.nodes = vec![old, other];
    site.forget_founders();
    recover_all(&site);
    site.start_all().await;
    for node in [old, other] {
        let id = format!("at {node}");
        let start = async || load::start_order(client(node), &id, "nobody").await.map_err(|error| error.to_string());
        eventually(60, "progress", start).await;
    }
    add_nodes(&mut site, 1).await;
    ask_for_shards(&site, 2).await;
    come_to_rest(&site).await;
}

/// A recovery undoes the first of two splits, so that some shard numbers are never used. The cluster is then split, and restored.
pub async fn recovery_leaves_unused_numbers() {
    let site = Site::new(1..=3, None).with_shards(2);
    come_to_rest(&site).await;
    machines::take_image(1);
    ask_for_shards(&site, 4).await;
    come_to_rest(&site).await;
    faults::inject([1, 2, 3].map(Fault::PoweredOff)).await;
    faults::heal();
    machines::set_back(1);
    drop_replicas(2, [3, 4]);
    let mut site = Site::new(1..=2, Some(1));
    site.forget_founders();
    let kept = Vec::from_iter(plan_of_all(&site).kept.into_keys());
    require(kept == [0, 1, 5, 6], "truth", || format!("the plan keeps {kept:?}"));
    recover_all(&site);
    site.start_all().await;
    let load = Load::start(&site.nodes, 500);
    add_nodes(&mut site, 1).await;
    come_to_rest(&site).await;
    backup_catches_up().await;
    ask_for_shards(&site, 4).await;
    come_to_rest(&site).await;
    let until = world::now();
    seconds(2).await;
    backup_catches_up().await;
    faults::inject(site.nodes.iter().map(|&node| Fault::Killed(node))).await;
    let restored = Site::new(101..=101, None);
    failover::restore_with(&restored, Default::default()).await;
    load.use_nodes(&restored.nodes);
    checks::nothing_is_lost(&restored, &load, until).await;
}

fn drop_replicas(node: u64, shards: [u32; 2]) {
    for shard in shards {
        let directory = ReplicaDirectory::new(&machines::data_dir(node).join("state"), shard);
        directory.begin_drop().and_then(|()| directory.finish_drop()).expect("it is written");
    }
}

/// Gives a stopped node a tombstone and an empty replica of the next shards, as a split does whose children are lost.
pub(super) fn leave_traces_of_children(node: u64, last_shard: u32) {
    let directory = machines::data_dir(node);
    let log =
        LogStore::open_offline(&directory.join("log"), &Resources::new(Default::default())).expect("it is stopped");
    log.shard(last_shard + 1).and_then(|log| log.erase(FIRST_ENTRY, Box::new(|| {}))).expect("it is written");
    log.close();
    ReplicaDirectory::new(&directory.join("state"), last_shard + 2).create().expect("it is written");
}
