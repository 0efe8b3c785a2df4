//! Clusters gain and lose nodes, move their replicas and split their shards.

use std::os::unix::fs::FileExt;
use std::time::Duration;

use everstep_backup::RestoreOptions;
use everstep_base::simulation::DiskAccess;
use everstep_cluster::{has_planned_voters, problems, splits, Recovery, RecoveryPlan};
use everstep_storage::{LogStore, ReplicaDirectory, Resources, FIRST_ENTRY};
use proto::everstep::admin::v1::{
    ClusterStatusResponse, RemoveNodeRequest, ReplicaStatus, SetReplicasRequest, ShardStatus, SplitShardsRequest,
    Survey,
};
use proto::temporal::api::common::v1::{Payload, Payloads};
use proto::temporal::api::workflowservice::v1::{DescribeTaskQueueRequest, StartWorkflowExecutionRequest};
use statemachine::state::Replicas;
use statemachine::testing::harness::START;
use tokio::time::sleep;

use super::failover::{self, CLOCK_ERROR};
use super::mishaps::{backup_catches_up, episode};
use crate::faults::{self, DiskFault, Fault, LinkFault};
use crate::load::{self, Load};
use crate::machines::Order;
use crate::operator::{admin, bring_up, eventually, seconds, serving, status, within};
use crate::site::{address, Site, PEER_PORT};
use crate::workers::{client, queue, NAMESPACE};
use crate::world::{self, percent, pick, require};
use crate::{checks, machines};

pub(super) async fn add_nodes(site: &mut Site, count: u64) {
    let first = (1..).find(|node| !machines::data_dir(*node).exists()).expect("there is a free id");
    site.nodes.extend(first..first + count);
    world::note(format!("the nodes are {:?}", site.nodes));
    world::count("additions");
    site.start_all().await;
}

async fn remove_a_node(site: &mut Site) {
    let request = RemoveNodeRequest { node_id: pick(&site.nodes), ..Default::default() };
    if within(20, admin(site.nodes[0]).remove_node(request)).await.is_ok() {
        world::count("removals");
        site.nodes.retain(|node| *node != request.node_id);
    }
}

pub(super) async fn begin_splits(site: &Site) {
    ask_for_shards(site, checks::shards(site).await.len() as u32 + pick(&[0, 1, 3])).await;
}

pub(super) async fn ask_for_shards(site: &Site, shards: u32) {
    world::note(format!("the operator wants {shards} shards"));
    world::count("requests for splits");
    let ask = async || {
        within(20, admin(pick(&site.nodes)).split_shards(SplitShardsRequest { shards: Some(shards), dry_run: false }))
            .await
    };
    eventually(90, "progress", async || ask().await.map_err(|error| error.message().to_owned())).await;
}

pub(super) async fn set_replicas(at: &[u64], replicas: Replicas) {
    world::note(format!("the operator wants replicas on {replicas:?}"));
    let ask = async || within(20, admin(pick(at)).set_replicas(SetReplicasRequest { replicas: replicas.into() })).await;
    eventually(60, "progress", async || ask().await.map_err(|error| error.message().to_owned())).await;
}

/// Waits until no move or split is left, and every node stores exactly the shards that it should.
pub(super) async fn come_to_rest(site: &Site) -> ClusterStatusResponse {
    bring_up(site).await;
    eventually(180, "progress", async || {
        checks::no_node_has_exited(site);
        let status = status(pick(&site.nodes)).await?;
        splits::progress(&status).map_or(Ok(()), Err)?;
        for node in status.nodes.iter().map(|node| node.node_id) {
            let own = status
                .shards
                .iter()
                .filter(|shard| shard.shard == 0 || !status.replicas_on_voters || shard.voters.contains(&node));
            let stored = ReplicaDirectory::list(&machines::data_dir(node).join("state"));
            if !site.nodes.contains(&node) || stored != own.map(|shard| shard.shard).collect() {
                return Err(format!("n{node} stores {stored:?}"));
            }
        }
        has_planned_voters(&status).then_some(status).ok_or_else(|| "replicas have yet to move".to_owned())
    })
    .await
}

/// A leader whose disk hangs leaves its streams open. Its former followers must still drop their replicas, and create them again.
pub async fn replicas_move_past_a_hung_leader() {
    let site = Site::new(1..=5, None).with_one_shard();
    bring_up(&site).await;
    set_replicas(&site.running(), Replicas::All).await;
    let leader = come_to_rest(&site).await.shards[1].leader;
    let _load = Load::start(&site.nodes, 100);
    seconds(2).await;
    faults::inject([Fault::Disk(leader, DiskFault::Hangs(None))]).await;
    let others = Vec::from_iter(site.nodes.iter().copied().filter(|node| *node != leader));
    for replicas in [Replicas::Voters, Replicas::All] {
        set_replicas(&others[..1], replicas).await;
        eventually(90, "progress", async || {
            let voters = status(others[0]).await?.shards.swap_remove(1).voters;
            let is_stored =
                |node: &&u64| ReplicaDirectory::list(&machines::data_dir(**node).join("state")).contains(&1);
            let wrong =
                others.iter().find(|node| is_stored(node) != (replicas == Replicas::All || voters.contains(node)));
            wrong.map_or(Ok(()), |node| Err(format!("n{node} does not follow {replicas:?}")))
        })
        .await;
    }
    faults::heal();
    come_to_rest(&site).await;
}

async fn replicas_of(node: u64) -> Vec<ReplicaStatus> {
    let nodes = status(node).await.unwrap_or_default().nodes;
    nodes.into_iter().filter(|other| other.node_id == node).flat_map(|own| own.replicas).collect()
}

/// Each change meets faults that last for one of these numbers of seconds.
pub async fn under_faults(lengths: &[u64]) {
    let log_every = percent(30).then_some(20);
    change_under_faults(Site::new(1..=pick(&[3, 3, 4, 5]), log_every), lengths).await;
}

pub async fn for_hours() {
    let site = Site::new(1..=pick(&[3, 4]), percent(30).then_some(20));
    change_under_faults(site.with_round_trip(Duration::from_millis(500)), &[1800, 3600]).await;
}

/// A cluster of one data shard gains a node, loses one and splits, in any order. With so few replicas, an hour is cheap.
pub async fn small_for_hours() {
    let mut site =
        Site::new(1..=3, percent(30).then_some(20)).with_one_shard().with_round_trip(Duration::from_millis(500));
    bring_up(&site).await;
    let load = Load::start(&site.nodes, 300);
    let split_in = pick(&[0, 1, 2]);
    for round in 0..3 {
        load.pause.set(pick(&[100, 500]));
        seconds(2).await;
        match site.nodes.len() {
            _ if round == split_in => ask_for_shards(&site, 2).await,
            3 => add_nodes(&mut site, 1).await,
            _ => remove_a_node(&mut site).await,
        }
        finish_under_faults(&site, &load, &[1800, 3600]).await;
    }
    checks::safety(&site, &load).await;
}

/// Lets faults meet a change that has just begun, and waits for its end.
async fn finish_under_faults(site: &Site, load: &Load, lengths: &[u64]) {
    load.use_nodes(&site.nodes);
    sleep(world::up_to(300)).await;
    load.pause.set(1000);
    episode(site, load, pick(lengths)).await;
    faults::heal();
    come_to_rest(site).await;
}

async fn change_under_faults(mut site: Site, lengths: &[u64]) {
    bring_up(&site).await;
    let load = Load::start(&site.nodes, 300);
    for round in 0..pick(&[2, 3]) {
        load.pause.set(pick(&[100, 500]));
        seconds(2).await;
        let change = world::random(|random| random.below(4));
        if round == 0 || change == 0 {
            begin_splits(&site).await;
        }
        match change {
            1 => set_replicas(&site.running(), pick(&[Replicas::All, Replicas::Voters])).await,
            2 if site.nodes.len() > 3 => remove_a_node(&mut site).await,
            2 | 3 if site.nodes.len() < 6 => add_nodes(&mut site, pick(&[1, 2])).await,
            _ => {}
        }
        finish_under_faults(&site, &load, lengths).await;
    }
    checks::safety(&site, &load).await;
    if site.config(site.nodes[0]).backup.storage.is_some() {
        backup_catches_up().await;
    }
}

pub async fn restored_within_a_split() {
    let (site, restored) =
        (Site::new(1..=pick(&[3, 5]), Some(pick(&[1, 20]))), Site::new(101..=pick(&[101, 104]), None));
    bring_up(&site).await;
    backup_catches_up().await;
    let load = Load::start(&site.nodes, 60);
    seconds(3).await;
    begin_splits(&site).await;
    seconds(1).await;
    load.pause.set(1000);
    let split = pick(&come_to_rest(&site).await.splits);
    load.pause.set(0);
    seconds(2).await;
    backup_catches_up().await;
    faults::inject(site.nodes.iter().map(|&node| Fault::Killed(node))).await;
    let stored = everstep_backup::select(&failover::storage(), None).await.expect("the bucket works");
    let moment = split.time + pick(&[-5_000_000, -1, 0, 5_000_000, 300_000_000, 2_000_000_000]);
    require(stored.gaps().is_empty() && stored.problems().is_empty(), "safety", || {
        format!("the backup has {:?} {:?}", stored.gaps(), stored.problems())
    });
    let keep = Duration::from_nanos((everstep_base::clock::now() - moment).unsigned_abs()) + Duration::from_millis(1);
    everstep_backup::prune(&failover::storage(), stored, keep, false, &std::env::temp_dir())
        .await
        .expect("the bucket works");
    failover::restore_with(
        &restored,
        RestoreOptions { moment: Some(moment), spread: percent(60), ..Default::default() },
    )
    .await;
    load.use_nodes(&restored.nodes);
    begin_splits(&restored).await;
    come_to_rest(&restored).await;
    checks::nothing_is_lost(&restored, &load, Duration::from_nanos((moment - START).unsigned_abs()) - CLOCK_ERROR)
        .await;
}

/// A node without room for a replica joins a restored node.
pub async fn restored_node_is_joined_without_room() {
    let (site, mut restored) = (Site::new(1..=1, Some(1)).with_one_shard(), Site::new(101..=101, None));
    bring_up(&site).await;
    backup_catches_up().await;
    faults::inject([Fault::Killed(1)]).await;
    failover::restore_with(&restored, RestoreOptions::default()).await;
    faults::inject([102, 103].map(|node| Fault::Disk(node, DiskFault::Full { percent_of_reserve: 100 }))).await;
    restored.nodes.extend([102, 103]);
    restored.start_all().await;
    seconds(10).await;
    require(failover::writes(&restored).await, "progress", || "the join has stopped the cluster".into());
    let said = problems(&status(101).await.unwrap_or_default());
    require(said.iter().any(|it| it.contains("of free disk")), "truth", || format!("the problems are {said:?}"));
    faults::heal();
    come_to_rest(&restored).await;
}

/// New nodes relieve a cluster whose disks are all full.
pub async fn full_cluster_grows() {
    let mut site = Site::new(1..=3, None).with_one_shard();
    bring_up(&site).await;
    faults::inject([1, 2, 3].map(|node| Fault::Disk(node, DiskFault::Full { percent_of_reserve: 90 }))).await;
    add_nodes(&mut site, 3).await;
    // So long a full voter keeps its vote.
    seconds(30).await;
    eventually(30, "progress", async || {
        // The old leader carries out the change, and leads for a moment longer.
        let ShardStatus { voters, leader, .. } = status(4).await?.shards.pop().unwrap_or_default();
        let has_moved = voters == [4, 5, 6] && voters.contains(&leader);
        has_moved.then_some(()).ok_or_else(|| format!("n{leader} leads the voters {voters:?}"))
    })
    .await;
    require(failover::writes(&site).await, "progress", || "the grown cluster takes no start".into());
}

/// A backlog is whole or an error, also while a shard has no quorum.
pub async fn backlog_without_a_shard() {
    let site = Site::new(1..=5, None).with_one_shard();
    let ShardStatus { voters, leader, .. } = come_to_rest(&site).await.shards.pop().expect("there are shards");
    let node = site.nodes.iter().copied().find(|node| !voters.contains(node)).expect("three of five are voters");
    load::start_order(client(node), "order", "nobody").await.expect("all works");
    let backlog = async || {
        let (namespace, task_queue) = (NAMESPACE.into(), queue("nobody"));
        let request = DescribeTaskQueueRequest { namespace, task_queue, report_stats: true, ..Default::default() };
        within(10, client(node).describe_task_queue(request)).await.ok()?.stats.map(|it| it.approximate_backlog_count)
    };
    require(backlog().await == Some(1), "truth", || "the backlog is wrong".into());
    faults::inject([Fault::Disk(leader, DiskFault::Hangs(Some(DiskAccess::LogSync)))]).await;
    seconds(12).await;
    require(backlog().await == Some(1), "truth", || "a stalled leader spoils the backlog".into());
    faults::inject(voters[..2].iter().copied().map(faults::crash)).await;
    seconds(5).await;
    require(backlog().await.is_none_or(|tasks| tasks == 1), "truth", || "the backlog lacks a shard".into());
}

pub async fn with_a_standby() {
    let (primary, standby) = (Site::new(1..=3, Some(1)).with_lease(false), Site::new(101..=pick(&[101, 105]), None));
    bring_up(&primary).await;
    let load = Load::start(&primary.nodes, 500);
    failover::restore_with(&standby, RestoreOptions { standby: true, spread: percent(50), ..Default::default() }).await;
    begin_splits(&primary).await;
    sleep(world::up_to(pick(&[300, 3000, 10_000]))).await;
    if percent(30) {
        faults::inject([faults::crash(pick(&standby.nodes))]).await;
        sleep(world::up_to(10_000)).await;
        faults::heal();
        standby.start_all().await;
    }
    load.pause.set(2000);
    let until = match percent(50) {
        true => failover::planned(&primary, &standby).await,
        false => failover::after_a_disaster(&primary, &standby).await,
    };
    faults::heal();
    load.use_nodes(&standby.nodes);
    come_to_rest(&standby).await;
    checks::workflows_finish(&standby, &load, "progress").await;
    checks::nothing_is_lost(&standby, &load, until.unwrap_or(Duration::MAX)).await;
}

fn open_for_recovery(site: &Site, node: u64) -> Recovery {
    Recovery::open(&machines::data_dir(node), node, &site.config(node).cluster_id).expect("it is stopped")
}

fn survey_all(site: &Site) -> Vec<Survey> {
    site.nodes.iter().map(|&node| open_for_recovery(site, node).survey().clone()).collect()
}

fn plan_of_all(site: &Site) -> RecoveryPlan {
    let surveys = survey_all(site);
    open_for_recovery(site, site.nodes[0]).plan(surveys).expect("each slot has a replica left")
}

/// Recovers a cluster from all its nodes, and returns their surveys.
fn recover_all(site: &Site) -> Vec<Survey> {
    let surveys = survey_all(site);
    for recovery in site.nodes.iter().map(|&node| open_for_recovery(site, node)) {
        let plan = recovery.plan(surveys.clone()).expect("each slot has a replica left");
        recovery.run(plan).expect("it is written");
    }
    surveys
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

/// The replica that a recovery would keep has a damaged payload in this folder, and another survivor has a whole one.
pub async fn survivor_is_damaged(folder: &str) {
    let mut site = Site::new(1..=3, None).with_one_shard();
    bring_up(&site).await;
    let data = Vec::from_iter((0..8192).map(|_| world::random(|random| random.below(256)) as u8)).into();
    let request = StartWorkflowExecutionRequest {
        input: Some(Payloads { payloads: vec![Payload { data, ..Default::default() }] }),
        ..load::order("large", "nobody")
    };
    within(5, client(1).start_workflow_execution(request)).await.expect("all nodes work");
    // A replica does not open without its last entry.
    load::start_order(client(1), "later", "nobody").await.expect("all nodes work");
    seconds(1).await;
    faults::inject([1, 2, 3].map(Fault::Killed)).await;
    faults::heal();
    site.nodes.pop();
    site.forget_founders();
    let chosen = plan_of_all(&site).kept[&1].node;
    let files = fs_err::read_dir(machines::data_dir(chosen).join(folder)).expect("it exists").flatten();
    let blob = files.map(|file| file.path()).find(|path| path.extension().is_some_and(|it| it == "blob"));
    let file = fs_err::File::options().write(true).open(blob.expect("the payload has a file"));
    file.and_then(|file| file.file().write_all_at(b"damage", 4000)).expect("it is writable");
    require(plan_of_all(&site).kept[&1].node != chosen, "safety", || "the damaged replica is kept".into());
    recover_all(&site);
    site.start_all().await;
    add_nodes(&mut site, 1).await;
    come_to_rest(&site).await;
    checks::replicas_are_equal(&site.nodes).await;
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
    let (old, image) = (voters[0], machines::data_dir(voters[0]).with_extension("image"));
    machines::copy_at_rest(&machines::data_dir(old), &image);
    ask_for_shards(&site, 2).await;
    come_to_rest(&site).await;
    faults::inject(site.nodes.iter().map(|&node| Fault::PoweredOff(node))).await;
    faults::heal();
    machines::copy(&image, &machines::data_dir(old));
    let other = site.nodes.iter().copied().find(|node| *node != old).expect("there are five");
    for shard in [2, 3] {
        let directory = ReplicaDirectory::new(&machines::data_dir(other).join("state"), shard);
        directory.begin_drop().and_then(|()| directory.finish_drop()).expect("it is written");
    }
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

/// Gives a stopped node a tombstone and an empty replica of the next shards, as a split does whose children are lost.
pub(super) fn leave_traces_of_children(node: u64, last_shard: u32) {
    let directory = machines::data_dir(node);
    let log =
        LogStore::open_offline(&directory.join("log"), &Resources::new(Default::default())).expect("it is stopped");
    log.shard(last_shard + 1).and_then(|log| log.erase(FIRST_ENTRY, Box::new(|| {}))).expect("it is written");
    log.close();
    ReplicaDirectory::new(&directory.join("state"), last_shard + 2).create().expect("it is written");
}

/// A voter that was away can reach only a former fellow voter, whose replica was dropped and is now empty.
pub async fn stale_voter_meets_a_new_replica() {
    let site = Site::new(1..=5, None);
    bring_up(&site).await;
    let load = Load::start(&site.nodes, 5000);
    begin_splits(&site).await;
    // The log of a child begins with a snapshot, which a node with a full disk refuses.
    let shard = come_to_rest(&site).await.shards.pop().expect("there are shards");
    let [emptied, stale] = Vec::from_iter(shard.voters.iter().copied().filter(|node| *node != shard.leader))[..] else {
        unreachable!("it has three voters")
    };
    faults::inject([Fault::Killed(stale)]).await;
    sleep(site.replace_after() + Duration::from_secs(10)).await;
    let full = Fault::Disk(emptied, DiskFault::Full { percent_of_reserve: 90 });
    faults::inject([full]).await;
    let has_it = async |wanted: bool| {
        let is_so = replicas_of(emptied).await.iter().any(|replica| replica.shard == shard.shard) == wanted;
        is_so.then_some(()).ok_or_else(|| format!("it is not {wanted} that n{emptied} has shard {}", shard.shard))
    };
    eventually(400, "progress", async || has_it(false).await).await;
    seconds(3).await;
    // The disk has room just long enough for the request's check.
    faults::heal();
    set_replicas(&site.running(), Replicas::All).await;
    faults::inject([full]).await;
    eventually(30, "progress", async || has_it(true).await).await;
    faults::heal();
    faults::inject(cut_off(&site, &[emptied, stale])).await;
    site.start(stale).await;
    never_leads(stale, |replica| replica.shard == shard.shard).await;
    faults::heal();
    set_replicas(&site.running(), Replicas::Voters).await;
    come_to_rest(&site).await;
    checks::safety(&site, &load).await;
}

/// The node from which a cluster has grown starts alone, with its first configuration.
pub async fn founder_without_its_shards() {
    let mut site = Site::new(1..=1, None);
    bring_up(&site).await;
    let load = Load::start(&site.nodes, 1000);
    add_nodes(&mut site, 4).await;
    come_to_rest(&site).await;
    begin_splits(&site).await;
    come_to_rest(&site).await;
    faults::inject([Fault::Killed(1)]).await;
    faults::heal();
    faults::inject(cut_off(&site, &[1])).await;
    site.start(1).await;
    never_leads(1, |_| true).await;
    faults::heal();
    come_to_rest(&site).await;
    checks::safety(&site, &load).await;
}

pub(super) fn cut_off(site: &Site, side: &[u64]) -> Vec<Fault> {
    let links = site.nodes.iter().flat_map(|&from| site.nodes.iter().map(move |&to| (from, to)));
    links
        .filter(|(from, to)| side.contains(from) != side.contains(to))
        .map(|(from, to)| Fault::Link(from, to, LinkFault::LosesPackets))
        .collect()
}

async fn never_leads(node: u64, is_meant: impl Fn(&ReplicaStatus) -> bool) {
    for _ in 0..15 {
        seconds(1).await;
        let led = replicas_of(node)
            .await
            .into_iter()
            .find(|replica| is_meant(replica) && replica.leader == node)
            .map(|replica| replica.shard);
        require(led.is_none(), "safety", || format!("n{node} is a second leader of shard {led:?}"));
    }
}
