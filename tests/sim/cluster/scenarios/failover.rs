//! A primary, its standby and a bucket that half works. The standby is promoted, and then only one cluster may write.

use std::time::Duration;

use everstep_backup::{RestoreOptions, Storage, claim_for_recovery};
use everstep_base::config::Config;
use everstep_base::tls::Connector;
use everstep_cluster::lifecycle::Neighbours;
use everstep_cluster::{Recovery, failover, problems};
use futures::future::join_all;
use proto::everstep::admin::v1::{PromoteStandbyRequest, PromoteStandbyResponse, SealClusterRequest};
use statemachine::testing::harness::START;
use tokio::time::{sleep, timeout};

use super::mishaps::backup_catches_up;
use super::recoveries::{open_for_recovery, recover_alone, recover_with_the_last_replica};
use crate::faults::{self, BucketFault, Fault, LinkFault};
use crate::load::{self, Load};
use crate::machines::Order;
use crate::operator::{admin, bring_up, eventually, seconds, status, within};
use crate::site::Site;
use crate::workers::client;
use crate::world::{self, OUTSIDE, percent, pick, require};
use crate::{bucket, checks, machines};

/// By this much a shard's time can be ahead of the clients'.
pub const CLOCK_ERROR: Duration = Duration::from_millis(100);

pub async fn run() {
    let (primary, standby) = (Site::new(1..=3, Some(pick(&[1, 1, 5]))), Site::new(101..=pick(&[101, 103]), None));
    let primary = primary.with_lease(percent(70));
    bring_up(&primary).await;
    let load = Load::start(&primary.nodes, 1500);
    restore(&standby, true).await;
    seconds(12).await;
    let until = match world::random(|random| random.below(6)) {
        0 if percent(40) => return beside_a_primary_that_sees_no_claim(&primary, &standby).await,
        0 => return beside_a_restored_primary(&primary, &standby).await,
        1 => planned(&primary, &standby).await,
        2 | 3 => beside_a_running_primary(&primary, &standby).await,
        4 if percent(50) => beside_a_paused_primary(&primary, &standby).await,
        _ => after_a_disaster(&primary, &standby).await,
    };
    faults::heal();
    bring_up(&primary).await;
    require(!writes(&primary).await, "safety", || "both clusters write, and their status has no problem".into());
    load.use_nodes(&standby.nodes);
    bring_up(&standby).await;
    checks::workflows_finish(&standby, &load, "progress").await;
    match until {
        Some(until) => checks::nothing_is_lost(&standby, &load, until).await,
        None => checks::safety(&standby, &load).await,
    }
}

/// The primary cannot reach the bucket, and its operator restarts it with settings that have no lease.
pub async fn lease_switched_off() {
    let (primary, standby) = (Site::new(1..=3, Some(1)), Site::new(101..=101, None));
    let restart = async |node: u64, change: fn(&mut Config)| {
        let mut config = primary.config(node);
        change(&mut config);
        machines::order(node, Order::Kill).await;
        machines::order(node, Order::Start(config.into())).await;
        seconds(7).await;
    };
    bring_up(&primary).await;
    restore(&standby, true).await;
    seconds(20).await;
    faults::inject([1, 2, 3, 4].map(|node| Fault::Bucket(node, BucketFault::Refuses))).await;
    // Node 4 is new. Neither a file without a storage nor one with another storage takes the lease away.
    restart(4, |config| config.backup.storage = None).await;
    for node in [1, 2, 3, 4] {
        restart(node, |config| config.backup.storage = Some("s3://backups/other".into())).await;
    }
    for node in [1, 2, 3, 4] {
        restart(node, |config| config.backup.lease = false).await;
    }
    checks::no_node_has_exited(&primary);
    seconds(10).await;
    require(!writes(&primary).await, "safety", || "the primary writes without the lease that it has promised".into());
    let is_promoted = percent(50);
    if is_promoted {
        let request = PromoteStandbyRequest { force: true, requires_fence: true, ..Default::default() };
        within(600, admin(101).promote_standby(request)).await.expect("the lease ends");
        world::count("promotions");
    }
    faults::heal();
    bring_up(&primary).await;
    seconds(5).await;
    faults::inject([1, 2, 3, 4].map(|node| Fault::Bucket(node, BucketFault::Refuses))).await;
    seconds(70).await;
    let writers = [writes(&primary).await, writes(&standby).await];
    require(writers == [!is_promoted, is_promoted], "safety", || format!("{writers:?} write"));
}

pub(super) async fn primary_uuid() -> String {
    everstep_backup::select(&storage(), None).await.expect("the bucket works for the operator").uuid
}

pub fn storage() -> Storage {
    let keys = everstep_backup::Keys::read(bucket::key_files()).expect("the file has a key");
    everstep_backup::open(bucket::LOCATION, keys).expect("it is simulated")
}

pub(super) async fn restore(site: &Site, standby: bool) {
    restore_with(site, RestoreOptions { standby, ..Default::default() }).await;
}

pub async fn restore_with(site: &Site, options: RestoreOptions<'_>) {
    let (config, options) = (site.config(site.nodes[0]), RestoreOptions { continue_archive: true, ..options });
    let restored =
        async || everstep_backup::restore(&storage(), options, &config).await.map_err(|error| format!("{error:#}"));
    eventually(60, "progress", restored).await;
    bring_up(site).await;
}

pub(super) async fn promote(standby: &Site, force: bool) -> Result<PromoteStandbyResponse, String> {
    let request = PromoteStandbyRequest { force, ..Default::default() };
    let answer = within(3600, admin(pick(&standby.running())).promote_standby(request)).await;
    let answer = answer.map_err(|error| error.message().to_owned());
    world::note(format!("the promotion answers {answer:?}"));
    answer.inspect(|_| world::count("promotions"))
}

/// Returns whether any node acknowledges a start.
pub(super) async fn writes(site: &Site) -> bool {
    let id = |node| format!("probe-{node}-{}", world::now().as_millis());
    let starts =
        site.nodes.iter().map(async |&node| load::start_order(client(node), &id(node), "nobody").await.is_ok());
    join_all(starts).await.contains(&true)
}

pub(super) fn slow_bucket(site: &Site) -> Vec<Fault> {
    let millis = pick(&[0, 1100, 3000]);
    site.nodes.iter().map(|&node| Fault::Bucket(node, BucketFault::Slow(millis))).collect()
}

fn can_read_bucket(node: u64) -> bool {
    ![BucketFault::Refuses, BucketFault::Hangs]
        .iter()
        .any(|fault| faults::current().contains(&Fault::Bucket(node, *fault)))
}

/// Returns the clients' time up to which the bucket has all writes.
async fn copied_until() -> Option<Duration> {
    let stored = everstep_backup::select(&storage(), None).await.expect("the bucket works for the operator");
    Some(Duration::from_nanos((stored.latest().expect("it was restored before") - START).unsigned_abs()) - CLOCK_ERROR)
}

pub async fn planned(primary: &Site, standby: &Site) -> Option<Duration> {
    faults::inject([slow_bucket(primary), slow_bucket(standby), vec![faults::crash(primary.nodes[0])]].concat()).await;
    let seal = async || within(30, admin(primary.nodes[1]).seal_cluster(SealClusterRequest::default())).await;
    eventually(60, "progress", async || seal().await.map_err(|error| error.to_string())).await;
    if status(primary.nodes[1]).await.is_ok_and(|it| it.nodes[1].fencing.iter().any(|its| its.has_standby)) {
        faults::heal();
        faults::inject(primary.nodes.iter().map(|&node| Fault::Bucket(node, BucketFault::Refuses))).await;
        let undone =
            within(60, admin(primary.nodes[1]).seal_cluster(SealClusterRequest { undo: true, force: true })).await;
        require(undone.is_err(), "safety", || "the primary is unsealed, and its standby cannot know".into());
        faults::heal();
        faults::inject([slow_bucket(primary), slow_bucket(standby)].concat()).await;
    }
    let promoted = eventually(300, "progress", async || promote(standby, false).await).await;
    require(promoted.is_complete && !writes(primary).await, "safety", || "a planned switch is not clean".into());
    None
}

/// Each request of the standby takes as long as the primary needs for three segments. The primary may split shards meanwhile.
pub async fn far_behind_a_slow_bucket(splits: bool) {
    let (primary, standby) = (Site::new(1..=3, Some(1)).with_one_shard(), Site::new(101..=101, None));
    bring_up(&primary).await;
    let _load = Load::start(&primary.nodes, 500);
    restore(&standby, true).await;
    faults::inject([Fault::Bucket(101, BucketFault::Refuses)]).await;
    for shards in [2, 4, 6] {
        if splits {
            super::growth::ask_for_shards(&primary, shards).await;
        }
        seconds(20).await;
    }
    faults::heal();
    faults::inject([Fault::Bucket(101, BucketFault::Slow(3000))]).await;
    let promoted = eventually(0, "progress", async || promote(&standby, true).await).await;
    require(promoted.is_complete, "safety", || "the promotion has left log behind".into());
}

async fn beside_a_running_primary(primary: &Site, standby: &Site) -> Option<Duration> {
    let has_lease = primary.config(primary.nodes[0]).backup.lease;
    if has_lease {
        seconds(20).await;
        faults::inject(standby.nodes.iter().map(|&node| Fault::Bucket(node, BucketFault::Refuses))).await;
        require(promote(standby, true).await.is_err(), "safety", || "promoted while the primary has its lease".into());
        faults::heal();
    }
    faults::inject([faults::of_bucket(&primary.nodes), slow_bucket(standby)].concat()).await;
    sleep(world::up_to(10_000)).await;
    if has_lease && percent(30) {
        seconds(90).await;
        let is_connected = primary.nodes.iter().any(|node| can_read_bucket(*node));
        require(writes(primary).await == is_connected, "progress", || {
            format!("the lease is wrong; {:?}", faults::current())
        });
    }
    let until = copied_until().await;
    if !has_lease && !primary.nodes.iter().any(|node| can_read_bucket(*node)) {
        world::count("promotions without a fence");
        let request = PromoteStandbyRequest { force: true, requires_fence: true, ..Default::default() };
        let answer = within(600, admin(standby.nodes[0]).promote_standby(request)).await;
        require(answer.is_err(), "safety", || "promoted, although nothing stops the primary".into());
    }
    let promoted = eventually(0, "progress", async || promote(standby, true).await).await;
    if has_lease {
        world::count("leases");
        require(promoted.has_lease_ended && !writes(primary).await, "safety", || {
            "the primary writes without its lease".into()
        });
    }
    let is_hindered = |fault: &Fault| matches!(fault, Fault::Bucket(node, how) if primary.nodes.contains(node) && !matches!(how, BucketFault::Slow(..=1100)));
    if !faults::current().iter().any(is_hindered) {
        require(promoted.is_complete && !writes(primary).await, "safety", || {
            "the promotion has not waited for the seal".into()
        });
    }
    seconds(40).await;
    if writes(primary).await {
        let is_cut_off = !primary.nodes.iter().any(|node| can_read_bucket(*node));
        require(is_cut_off, "safety", || format!("both clusters write; {:?}", faults::current()));
        let is_reported = status(primary.nodes[0]).await.is_ok_and(|status| !problems(&status).is_empty());
        require(is_reported, "truth", || "the primary cannot be fenced, and its status has no problem".into());
    }
    until
}

/// The claim does not reach the primary, as with a standby that follows a copy of the bucket.
async fn beside_a_primary_that_sees_no_claim(primary: &Site, standby: &Site) {
    let claim = format!("{}/claims/0000000001", primary_uuid().await);
    let hide_claim = async {
        loop {
            bucket::remove(&claim).await;
            sleep(Duration::from_millis(20)).await;
        }
    };
    let promoted = tokio::select! {
        promoted = promote(standby, true) => promoted,
        never = hide_claim => never,
    };
    let writers = [writes(primary).await, writes(standby).await];
    require(writers == [promoted.is_err(), promoted.is_ok()], "safety", || {
        format!("{writers:?} write after {promoted:?}")
    });
}

/// All nodes of the primary are frozen, and find calls waiting when they wake.
async fn beside_a_paused_primary(primary: &Site, standby: &Site) -> Option<Duration> {
    faults::inject(primary.nodes.iter().copied().map(Fault::Paused)).await;
    if percent(50) {
        timeout(Duration::from_secs(3), promote(standby, true)).await.ok();
        seconds(8).await;
        let is_reported = status(standby.nodes[0]).await.is_ok_and(|status| failover::standby_error(&status).is_some());
        require(is_reported, "truth", || "an interrupted promotion is not reported".into());
    }
    let until = copied_until().await;
    eventually(0, "progress", async || promote(standby, true).await).await;
    let wake = async {
        seconds(1).await;
        faults::heal();
        faults::inject(faults::of_bucket(&primary.nodes)).await;
    };
    let (has_written, ()) = tokio::join!(writes(primary), wake);
    require(!has_written && !writes(primary).await, "safety", || "the woken primary writes".into());
    until
}

/// The standby falls behind, the primary is lost, and it returns after the promotion.
pub async fn after_a_disaster(primary: &Site, standby: &Site) -> Option<Duration> {
    faults::inject(faults::of_bucket(&standby.nodes)).await;
    seconds(pick(&[3, 40])).await;
    sleep(world::up_to(1000)).await;
    let survivors = pick(&[0, 1]);
    faults::inject(primary.nodes.iter().skip(survivors).copied().map(faults::crash)).await;
    seconds(20 * survivors as u64).await;
    if standby.nodes.iter().all(|&node| faults::current().contains(&Fault::Bucket(node, BucketFault::Hangs))) {
        require(promote(standby, true).await.is_err(), "safety", || "a silent bucket was taken for an answer".into());
    }
    faults::heal();
    faults::inject(slow_bucket(standby)).await;
    if standby.nodes.len() > 1 && percent(30) {
        faults::inject([faults::crash(pick(&standby.nodes))]).await;
    }
    faults::inject(faults::of_bucket(&primary.nodes)).await;
    let until = copied_until().await;
    eventually(300, "progress", async || promote(standby, true).await).await;
    seconds(20 * survivors as u64).await;
    let image = bucket::image();
    if percent(25) {
        bucket::set_back(Default::default());
    }
    primary.start_all().await;
    let end = world::now() + Duration::from_secs(45);
    while world::now() < end {
        require(!writes(primary).await, "safety", || format!("the returning primary writes; {:?}", faults::current()));
        seconds(1).await;
    }
    bucket::set_back(image);
    until
}

async fn beside_a_restored_primary(primary: &Site, standby: &Site) {
    faults::inject(primary.nodes.iter().copied().map(faults::crash)).await;
    faults::heal();
    primary.nodes.iter().for_each(|&node| machines::remove(&machines::data_dir(node)));
    faults::inject([Fault::Bucket(OUTSIDE, BucketFault::Full)]).await;
    let untold = everstep_backup::restore(&storage(), RestoreOptions::default(), &primary.config(1)).await;
    require(untold.is_err_and(|error| error.to_string().contains("--ignore-standbys")), "safety", || {
        "the primary is restored, and its standby cannot know".into()
    });
    world::count("refused restores");
    faults::heal();
    restore(primary, false).await;
    seconds(10).await;
    let is_reported = status(standby.nodes[0]).await.is_ok_and(|status| failover::standby_error(&status).is_some());
    require(is_reported, "truth", || "the standby follows a dead backup, and reports nothing".into());
    if percent(60) {
        faults::inject(faults::of_bucket(&standby.nodes)).await;
    }
    require(promote(standby, true).await.is_err(), "safety", || {
        "the standby was promoted beside a restored primary".into()
    });
    require(writes(primary).await && !writes(standby).await, "safety", || {
        "the restored primary is not the writer".into()
    });
}

/// An operator recovers one node while the others are only cut off, and says that they are fenced.
pub async fn recovered_beside_a_majority() {
    let mut site = Site::new(1..=3, Some(1));
    bring_up(&site).await;
    backup_catches_up().await;
    faults::inject([Fault::Killed(1)]).await;
    let config = site.config(1);
    let recovery = Recovery::open(&config.data_dir, 1, &config.cluster_id).expect("it is stopped");
    let (plan, neighbours) =
        (recovery.plan(Vec::new()).expect("it has all shards"), Neighbours::new(&config, Connector::new(None)));
    let silent = async || recovery.require_lost(&plan, &neighbours).await.ok();
    require(silent().await.is_none(), "safety", || "nodes that answer are taken for lost".into());
    faults::inject([2, 3].map(|node| Fault::Link(OUTSIDE, node, LinkFault::Firewall))).await;
    require(silent().await == Some(vec![2, 3]), "safety", || "silent nodes are taken for stopped".into());
    faults::heal();
    site.nodes.remove(0);
    require(writes(&site).await, "progress", || "a refused recovery has stopped the others".into());
    let are_down = percent(50);
    faults::inject([2, 3].into_iter().filter(|_| are_down).map(faults::crash)).await;
    claim_for_recovery(bucket::LOCATION, recovery.survey(), &plan.survivors, plan.seal_number)
        .await
        .expect("the bucket works");
    if are_down {
        let second = Recovery::open(&machines::data_dir(2), 2, &config.cluster_id).expect("it is stopped");
        let plan = second.plan(Vec::new()).expect("it has all shards");
        let is_refused =
            claim_for_recovery(bucket::LOCATION, second.survey(), &plan.survivors, plan.seal_number).await.is_err();
        require(is_refused, "safety", || "two nodes are recovered, each by itself".into());
    }
    world::count("recoveries");
    seconds(3).await;
    faults::heal();
    site.start_all().await;
    for _ in 0..3 {
        require(!writes(&site).await, "safety", || "the lost nodes write beside their recovered cluster".into());
    }
    if are_down {
        drop(recovery);
        return recover_a_sealed_node(&site).await;
    }
    let unseal =
        async |force| within(60, admin(2).seal_cluster(SealClusterRequest { undo: true, force })).await.is_ok();
    require([unseal(false).await, unseal(true).await] == [false, true], "safety", || {
        "unsealing ignores --force".into()
    });
    seconds(5).await;
    require(writes(&site).await, "progress", || "a canceled recovery keeps the cluster sealed".into());
}

/// A standby is promoted while a node is down, and then recovered with that node's replica of the data shard.
pub async fn survivor_has_missed_the_promotion() {
    let (primary, mut standby) = (Site::new(1..=1, Some(1)).with_one_shard(), Site::new(101..=103, None));
    bring_up(&primary).await;
    backup_catches_up().await;
    restore(&standby, true).await;
    faults::inject([Fault::Terminated(103)]).await;
    seconds(10).await;
    faults::heal();
    within(30, admin(1).seal_cluster(SealClusterRequest::default())).await.expect("the primary works");
    eventually(60, "progress", async || promote(&standby, false).await).await;
    faults::inject([101, 102].map(Fault::Terminated)).await;
    seconds(30).await;
    faults::heal();
    let stale = open_for_recovery(&standby, 103);
    let is_standby = stale.plan(Vec::new()).and_then(|plan| stale.leaves_standby(&plan)).expect("it has all shards");
    require(is_standby, "truth", || "a standby is recovered without a word".into());
    drop(stale);
    recover_with_the_last_replica(&mut standby).await;
    let accepts = async || writes(&standby).await.then_some(()).ok_or_else(|| "the shard is read-only".to_owned());
    eventually(60, "progress", accepts).await;
}

/// The operator abandons a recovery, and recovers node 2 instead. Its former fellows must give way.
async fn recover_a_sealed_node(old: &Site) {
    faults::inject([2, 3].map(Fault::Killed)).await;
    faults::heal();
    let site = Site::new(2..=2, None);
    recover_alone(&site, 2);
    bring_up(&site).await;
    old.start(3).await;
    seconds(5).await;
    require(writes(&site).await, "progress", || "the recovered cluster has kept the seal".into());
    require(machines::exit_of(3).is_some(), "safety", || "a lost node runs beside the recovered one".into());
    faults::inject([Fault::Killed(2)]).await;
    machines::order(3, Order::Start(Box::new(old.config(3)))).await;
    seconds(5).await;
    require(machines::exit_of(3).is_some(), "safety", || "a lost node starts while the recovered one is down".into());
    let is_refused = Recovery::open(&machines::data_dir(3), 3, &old.config(3).cluster_id).is_err();
    require(is_refused, "safety", || "a node that was given up is recovered too".into());
    faults::heal();
    machines::remove(&machines::data_dir(2));
    site.start(2).await;
    seconds(5).await;
    require(!writes(&site).await, "safety", || "the emptied survivor founds another cluster".into());
    world::count("recoveries of sealed nodes");
}
