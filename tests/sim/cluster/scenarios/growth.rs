//! Clusters gain and lose nodes, move their replicas and split their shards.

use std::time::Duration;

use everstep_backup::RestoreOptions;
use everstep_cluster::{has_planned_voters, problems, splits};
use everstep_storage::ReplicaDirectory;
use futures::future::join_all;
use proto::everstep::admin::v1::{
    ClusterStatusResponse, RemoveNodeRequest, ReplicaStatus, ResyncRequest, SetReplicasRequest, ShardStatus,
    SplitShardsRequest,
};
use statemachine::state::Replicas;
use statemachine::testing::harness::START;
use tokio::time::sleep;

use super::failover::{self, CLOCK_ERROR};
use super::mishaps::{backup_catches_up, episode};
use crate::faults::{self, DiskFault, Fault, LinkFault};
use crate::load::Load;
use crate::operator::{admin, bring_up, eventually, seconds, status, within};
use crate::site::Site;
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
    let mut answer = within(20, admin(site.nodes[0]).remove_node(request)).await;
    // A node can be gone before it has learnt the outcome of its own removal.
    if let Some(error) = answer.as_ref().err().filter(|_| request.node_id == site.nodes[0]) {
        world::note(format!("the operator is told {:?}", error.message()));
        if status(site.nodes[1]).await.is_ok_and(|status| status.removed_nodes.contains(&request.node_id)) {
            answer = Ok(Default::default());
        }
    }
    if answer.is_ok() {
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

/// A command that commits in every shard does not fail while they are split.
pub async fn resynced_during_splits() {
    let site = Site::new(1..=4, None).with_one_shard();
    come_to_rest(&site).await;
    ask_for_shards(&site, 12).await;
    let resyncs = site.nodes.iter().map(async |&node| {
        loop {
            let answer = within(30, admin(node).resync(ResyncRequest::default())).await;
            require(answer.is_ok(), "progress", || format!("a resync has failed without a fault: {answer:?}"));
        }
    });
    tokio::select! {
        biased;
        _ = come_to_rest(&site) => {}
        _ = join_all(resyncs) => {}
    }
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
