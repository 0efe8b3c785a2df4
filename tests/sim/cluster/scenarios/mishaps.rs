//! A cluster of three to seven nodes lives through faults that lose no data, several at a time.

use std::time::Duration;

use everstep_base::clock;
use everstep_base::simulation::DiskAccess;
use proto::everstep::admin::v1::{DrainNodeRequest, SetSurvivalRequest, TransferLeaderRequest};
use statemachine::state::{Loss, Survival};
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::checks::{self, GRACE};
use crate::faults::{self, BucketFault, DiskFault, Fault, LinkFault};
use crate::load::{Load, SHARED_QUEUE};
use crate::operator::{self, admin, bring_up, eventually, seconds, within};
use crate::site::Site;
use crate::world::{self, percent, pick, require};
use crate::{bucket, workers};

const CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// Runs episodes whose faults last for one of these numbers of seconds.
pub async fn run(lengths: &[u64], hides_replicas: bool) {
    let has_backup = percent(30);
    let mut site = Site::new(1..=pick(&[3, 3, 3, 4, 4, 5, 5, 6, 7]), has_backup.then_some(20))
        .with_hidden_replicas(hides_replicas);
    bring_up(&site).await;
    let load = Load::start(&site.nodes, 1000);
    for _ in 0..pick(&[1, 2, 3]) {
        load.pause.set(pick(&[200, 1000]));
        let image = bucket::image();
        operate(&mut site).await;
        load.use_nodes(&site.nodes);
        sleep(world::up_to(5000)).await;
        if has_backup && percent(50) {
            faults::inject(faults::of_bucket(&site.nodes)).await;
        }
        episode(&site, &load, pick(lengths)).await;
        if has_backup && percent(20) {
            // Encrypted objects that outlive their key object and its writer need an operator.
            bucket::set_back(if percent(50) || !bucket::key_files().is_empty() { image } else { Default::default() });
        }
        faults::heal();
        bring_up(&site).await;
    }
    bring_up(&site).await;
    checks::safety(&site, &load).await;
    if has_backup {
        backup_catches_up().await;
    }
}

/// For an hour, the only majority needs the vote of a node that cannot store it.
pub async fn election_on_a_hung_disk() {
    let site = Site::new(1..=3, None);
    bring_up(&site).await;
    let load = Load::start(&site.nodes, 1000);
    let leader = checks::shards(&site).await[0].leader;
    faults::inject(vec![
        Fault::Disk(leader % 3 + 1, DiskFault::Hangs(Some(DiskAccess::LogSync))),
        Fault::PoweredOff(leader),
    ])
    .await;
    seconds(3600).await;
    faults::heal();
    bring_up(&site).await;
    checks::safety(&site, &load).await;
}

/// A leader has nothing to apply, its log can be synced, and elections take as long as they can.
pub async fn idle_state_stores_hang() {
    let site = Site::new(1..=3, None).with_round_trip(Duration::from_millis(500));
    bring_up(&site).await;
    sleep(Duration::from_secs(30) + world::up_to(2000)).await;
    let hung = checks::shards(&site).await[1].leader;
    faults::inject([Fault::Disk(hung, DiskFault::Hangs(Some(DiskAccess::Other)))]).await;
    seconds(10).await;
    let status = operator::status(hung % 3 + 1).await.expect("that node works");
    let said = everstep_cluster::problems(&status);
    require(said.contains(&format!("the disk of node {hung} is stalled")), "truth", || format!("{said:?}"));
    let has_moved = status.shards.iter().all(|shard| ![0, hung].contains(&shard.leader));
    require(has_moved, "progress", || format!("n{hung} has no successor 10 s after its disk has hung"));
    faults::heal();
    bring_up(&site).await;
}

/// The two voters that are left answer each other too late for heartbeats, unless a fourth node relays.
pub async fn slow_link_in_the_only_majority() {
    let site = Site::new(1..=4, None);
    bring_up(&site).await;
    let load = Load::start(&site.nodes, 1000);
    seconds(5).await;
    let voters = checks::shards(&site).await.swap_remove(0).voters;
    let slow = LinkFault::Slow(pick(&[200, 300, 600]));
    faults::inject([faults::crash(voters[0]), Fault::Link(voters[1], voters[2], slow)]).await;
    seconds(GRACE).await;
    checks::workflows_finish(&site, &load, "progress").await;
    faults::heal();
    bring_up(&site).await;
    checks::safety(&site, &load).await;
}

/// A leader loses one follower. Its link to the other is too slow for calls, but just quick enough for Raft.
pub async fn slow_link_of_a_leader(millis: u64) {
    let site = Site::new(1..=3, None).with_one_shard().with_round_trip(Duration::from_millis(500));
    bring_up(&site).await;
    let load = Load::start(&site.nodes, 1000);
    seconds(5).await;
    let leader = checks::shards(&site).await.pop().expect("there are shards").leader;
    let (slow, lost) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let lose = |from, to| Fault::Link(from, to, LinkFault::LosesPackets);
    faults::inject([Fault::Link(leader, slow, LinkFault::Slow(millis)), lose(leader, lost), lose(lost, leader)]).await;
    seconds(GRACE).await;
    checks::workflows_finish(&site, &load, "progress").await;
}

/// Faults meet workers that are so busy that nodes prefetch their tasks, and start them ahead.
pub async fn busy_workers() {
    let site = Site::new(1..=3, None);
    bring_up(&site).await;
    let load = Load::start(&site.nodes, 4);
    for node in site.nodes.repeat(2) {
        spawn_local(workers::work(node, SHARED_QUEUE.into(), load.handed.clone()));
    }
    seconds(1).await;
    faults::inject(faults::random(&site.nodes)).await;
    sleep(world::up_to(1000)).await;
    load.pause.set(1000);
    seconds(GRACE).await;
    checks::progress(&site, &load).await;
    faults::heal();
    bring_up(&site).await;
    checks::safety(&site, &load).await;
}

/// Sometimes begins a change, which the faults then meet.
async fn operate(site: &mut Site) {
    let (node_id, mut admin) = (pick(&site.nodes), admin(pick(&site.nodes)));
    let survival = Some(Survival { goal: pick(&[Loss::Node, Loss::TwoNodes]).into(), ..Default::default() });
    let answer = match world::random(|random| random.below(10)) {
        0 => return operator::replace(site, node_id).await,
        1 => within(20, admin.drain_node(DrainNodeRequest { node_id, undo: false })).await,
        2 | 3 => within(20, admin.set_survival(SetSurvivalRequest { survival, ..Default::default() })).await,
        _ => return,
    };
    world::note(format!("the operator is told {:?}", answer.map_err(|error| error.message().to_owned())));
}

pub async fn episode(site: &Site, load: &Load, length: u64) {
    for _ in 0..pick(&[1, 1, 2, 3]) {
        sleep(world::up_to(pick(&[0, 2000, 12_000]))).await;
        faults::inject(faults::random(&site.nodes)).await;
    }
    let end = world::now() + Duration::from_secs(length);
    if length < GRACE {
        return sleep(world::up_to(length * 1000)).await;
    }
    seconds(10).await;
    let hung = if let [Fault::Disk(node, DiskFault::Hangs(None))] = faults::current()[..] { Some(node) } else { None };
    let leads = checks::shards(site).await.iter().any(|shard| Some(shard.leader) == hung);
    require(!leads, "progress", || format!("{hung:?} leads 10 s after its disk has hung"));
    seconds(GRACE - 10).await;
    load.pause.set(length * 20);
    while world::now() < end {
        checks::progress(site, load).await;
        sleep(end.saturating_sub(world::now()).min(CHECK_INTERVAL)).await;
    }
    if Duration::from_secs(length - GRACE) > site.replace_after() {
        a_spare_has_the_votes(site).await;
    }
    checks::truth(site, load).await;
}

/// Requires that the only broken node, whose disk hangs or is full, votes in no shard that has a spare.
async fn a_spare_has_the_votes(site: &Site) {
    let [Fault::Disk(node, DiskFault::Hangs(None) | DiskFault::Full { .. })] = faults::current()[..] else { return };
    for shard in checks::shards(site).await.iter().filter(|shard| shard.voters.len() < site.nodes.len()) {
        require(!shard.voters.contains(&node), "progress", || format!("n{node} still votes in shard {}", shard.shard));
    }
}

pub async fn backup_catches_up() {
    let (storage, now) = (super::failover::storage(), clock::wall());
    eventually(300, "progress", async || {
        let stored = everstep_backup::select(&storage, None).await.map_err(|error| error.to_string())?;
        stored.latest().filter(|latest| *latest >= now).ok_or_else(|| "the backup has not caught up".to_owned())
    })
    .await;
}

/// The backup fails, and then the system shard gets a new leader, whose calls to the bucket hang.
pub async fn failing_backup_changes_hands() {
    let site = Site::new(1..=3, Some(1)).with_one_shard();
    let of_leader = async || {
        let status = operator::status(1).await?;
        let leader = status.nodes.into_iter().find(|node| node.node_id == status.shards[0].leader);
        let failing = leader.filter(|node| node.backup.as_ref().is_some_and(|backup| !backup.error.is_empty()));
        failing.map(|node| node.node_id).ok_or_else(|| "the backup seems to work".to_owned())
    };
    bring_up(&site).await;
    faults::inject(site.nodes.iter().map(|&node| Fault::Bucket(node, BucketFault::Refuses))).await;
    let next = eventually(60, "progress", of_leader).await % 3 + 1;
    seconds(5).await;
    faults::heal();
    faults::inject(site.nodes.iter().map(|&node| Fault::Bucket(node, BucketFault::Hangs))).await;
    let request = TransferLeaderRequest { shard: 0, node_id: next };
    within(20, admin(next).transfer_leader(request)).await.expect("all nodes work");
    let found = of_leader().await;
    require(found == Ok(next), "safety", || format!("after the election of n{next}: {found:?}"));
    faults::heal();
    backup_catches_up().await;
    eventually(60, "progress", async || of_leader().await.err().ok_or_else(|| "the error stays".to_owned())).await;
}

/// All disks are slow. No node may end, stop serving or give up a shard for that.
pub async fn slow_disks_everywhere() {
    let site = Site::new(1..=pick(&[3, 4, 5]), None);
    bring_up(&site).await;
    let load = Load::start(&site.nodes, 3000);
    seconds(15).await;
    let terms = async || Vec::from_iter(checks::shards(&site).await.iter().map(|shard| shard.term));
    let (before, slow) = (terms().await, DiskFault::Slow(pick(&[300, 1500, 4000, 9000])));
    faults::inject(site.nodes.iter().map(|&node| Fault::Disk(node, slow))).await;
    for _ in 0..20 {
        seconds(3).await;
        let (after, serving) = (terms().await, operator::serving(&site.nodes).await);
        let is_calm = after == before && serving == site.nodes;
        require(is_calm, "progress", || {
            format!("with {slow:?}, terms {before:?} became {after:?}, and {serving:?} serve")
        });
    }
    faults::heal();
    bring_up(&site).await;
    checks::safety(&site, &load).await;
}
