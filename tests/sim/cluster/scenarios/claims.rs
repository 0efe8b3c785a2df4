//! A promotion meets an outdated seal, its own earlier claim, a restore, or a backup whose latest writes it cannot apply.

use std::sync::Arc;
use std::time::Duration;

use everstep_backup::RestoreOptions;
use everstep_base::tls::Connector;
use everstep_storage::identity;
use proto::everstep::admin::v1::{PromoteStandbyRequest, PromoteStandbyResponse, SealClusterRequest};
use statemachine::testing::harness::START;
use statemachine::time::SECOND;
use tokio::time::{sleep, timeout};

use super::failover::{primary_uuid, promote, restore, slow_bucket, storage, writes};
use crate::faults::{self, BucketFault, Fault};
use crate::operator::{admin, bring_up, eventually, seconds, status, within};
use crate::site::Site;
use crate::world::{self, OUTSIDE, require};
use crate::{bucket, machines};

/// Starts a primary, node 1, and its standby, node 101.
async fn two_nodes(log_every: u64, has_lease: bool) -> (Site, Site) {
    let primary = Site::new(1..=1, Some(log_every)).with_one_shard().with_lease(has_lease);
    let standby = Site::new(101..=101, None);
    bring_up(&primary).await;
    restore(&standby, true).await;
    (primary, standby)
}

async fn seal() {
    within(30, admin(1).seal_cluster(SealClusterRequest::default())).await.expect("all works");
}

async fn promote_ignoring_the_storage() -> PromoteStandbyResponse {
    let request = PromoteStandbyRequest { force: true, ignore_storage: true, ..Default::default() };
    within(60, admin(101).promote_standby(request)).await.expect("nothing else refuses it")
}

/// The storage works, so the primary must find a claim there although `progress.json` is damaged or missing.
pub async fn progress_is_lost(is_missing: bool) {
    let (primary, standby) = two_nodes(1, false).await;
    seconds(5).await;
    let path = format!("{}/progress.json", primary_uuid().await);
    faults::inject([Fault::Killed(1)]).await;
    seconds(2).await;
    match is_missing {
        true => bucket::remove(&path).await,
        false => storage().raw().write(&path, "{".into()).await.expect("the bucket works"),
    }
    require(promote(&standby, true).await.is_err(), "truth", || "the storage may have later writes".into());
    require(promote_ignoring_the_storage().await.is_fenced, "safety", || "there is no claim".into());
    faults::heal();
    primary.start(1).await;
    seconds(10).await;
    require(!writes(&primary).await && writes(&standby).await, "safety", || "the wrong cluster writes".into());
}

/// The primary's clock is wrong between two copies of its log, and only its data shard has an entry meanwhile.
pub async fn one_shard_is_ahead() {
    let (primary, standby) = two_nodes(60, false).await;
    // The system shard records the standby, and must be idle afterwards.
    seconds(15).await;
    faults::inject([Fault::Clock(1, 7200)]).await;
    seconds(6).await;
    let written = START + everstep_base::clock::nanos(world::now());
    require(writes(&primary).await, "progress", || "a wrong clock stops the primary".into());
    faults::heal();
    seconds(130).await;
    let is_reported = status(101).await.is_ok_and(|it| it.nodes[0].standby_error.contains("is ahead"));
    require(is_reported, "truth", || "the standby looks current".into());
    let is_refused = promote(&standby, true).await.is_err_and(|error| error.contains("is ahead"));
    require(is_refused && writes(&primary).await, "safety", || "writes are given up, or the primary is sealed".into());

    faults::inject([Fault::Killed(1), Fault::Killed(101), Fault::Bucket(101, BucketFault::Refuses)]).await;
    standby.start(101).await;
    seconds(10).await;
    require(promote(&standby, true).await.is_err(), "safety", || "a restart has made the standby forget".into());
    require(promote_ignoring_the_storage().await.moment < written, "truth", || "the moment is too late".into());
}

/// The standby's moment is in the future when the primary is lost.
pub async fn all_shards_are_ahead() {
    let (primary, standby) = two_nodes(1, false).await;
    faults::inject([Fault::Clock(1, 7200)]).await;
    seconds(10).await;
    require(writes(&primary).await, "progress", || "a wrong clock stops the primary".into());
    seconds(5).await;
    require(status(101).await.is_ok_and(|it| it.nodes[0].standby_error.is_empty()), "truth", || "a false alarm".into());
    faults::inject([Fault::Killed(1)]).await;
    seconds(60).await;
    let lag = status(101).await.ok().and_then(|it| it.standby).map_or(0, |it| it.lag);
    require(lag > 45 * SECOND, "truth", || format!("the standby's lag is {lag} ns"));

    faults::inject([Fault::Killed(101)]).await;
    standby.start(101).await;
    seconds(30).await;
    let is_unknown = status(101).await.is_ok_and(|it| it.nodes[0].standby_error.contains("lag is unknown"));
    require(is_unknown, "truth", || "a restart has made the standby look current".into());
    eventually(0, "progress", async || promote(&standby, true).await).await;
    let peers = everstep_backup::Source::new(Connector::new(None), vec![standby.config(101).advertised_peer_address()]);
    let copied = async { everstep_backup::Copies::open(&Arc::new(storage()), &peers, u64::MAX).await?.create().await };
    let copied = copied.await;
    require(copied.is_ok(), "progress", || format!("the promoted cluster cannot be backed up: {copied:?}"));
}

/// A sealed primary returns from an earlier image. Its standby has seen the seal, unless `progress.json` lacks it.
pub async fn sealed_primary_set_back(is_recorded: bool) {
    let (primary, standby) = two_nodes(1, true).await;
    seconds(5).await;
    faults::inject((!is_recorded).then_some(Fault::Killed(101))).await;
    machines::take_image(1);
    let (storage, path) = (storage(), format!("{}/progress.json", primary_uuid().await));
    let progress = storage.raw().read(&path).await.expect("the bucket works").expect("there is a backup");
    seal().await;
    seconds(5).await;
    faults::inject([Fault::PoweredOff(1)]).await;
    if !is_recorded {
        storage.raw().write(&path, progress).await.expect("the bucket works");
    }
    faults::heal();
    machines::set_back(1);
    primary.start(1).await;
    standby.start(101).await;
    seconds(10).await;
    require(promote(&standby, false).await.is_err(), "safety", || "promoted under an outdated seal".into());
    let forced = promote(&standby, true).await;
    require(forced.is_ok_and(|it| !it.is_complete), "truth", || {
        "a forced promotion fails, or claims all writes".into()
    });
    require(!writes(&primary).await, "safety", || "both clusters write".into());
}

/// A planned promotion is interrupted after its claim, beside a primary that rarely copies its log.
pub async fn promotion_is_repeated() {
    let (_, standby) = two_nodes(300, true).await;
    seal().await;
    let origin = identity::recorded_cluster(&machines::data_dir(101)).expect("it is readable").unwrap_or_default();
    let own = origin.split('/').next().unwrap_or_default().to_owned();
    let claim = format!("{}/claims/0000000001", primary_uuid().await);
    storage().raw().write(&claim, own.into()).await.expect("the bucket works");
    seconds(15).await;
    let repeated = timeout(Duration::from_secs(10), promote(&standby, false)).await;
    require(matches!(&repeated, Ok(Ok(it)) if it.is_complete), "progress", || format!("it answers {repeated:?}"));
}

/// A primary that was cut off is unsealed by force while the promotion waits for its lease.
pub async fn unsealed_during_a_promotion() {
    let (primary, standby) = two_nodes(1, true).await;
    seconds(5).await;
    faults::inject([Fault::Bucket(1, BucketFault::Refuses)]).await;
    let erase = async {
        seconds(5).await;
        // This is what the unseal writes. The primary's log does not reach the bucket.
        let claim = format!("{}/claims/0000000001", primary_uuid().await);
        storage().raw().write(&claim, "unsealed\n".into()).await.expect("the bucket works");
    };
    let (promoted, ()) = tokio::join!(promote(&standby, true), erase);
    faults::heal();
    bring_up(&primary).await;
    let writers = [writes(&primary).await, writes(&standby).await];
    require(promoted.is_err() && writers == [true, false], "safety", || {
        format!("{writers:?} write after {promoted:?}")
    });
}

/// One operator restores a lost primary while another promotes its standby, up to `delay` milliseconds later.
pub async fn promoted_during_a_restore(delay: u64) {
    let (primary, standby) = two_nodes(1, false).await;
    faults::inject([Fault::PoweredOff(1)]).await;
    faults::heal();
    machines::remove(&machines::data_dir(1));
    faults::inject([vec![Fault::Bucket(OUTSIDE, BucketFault::Slow(300))], slow_bucket(&standby)].concat()).await;
    let promotion = async {
        while !machines::data_dir(1).exists() {
            sleep(Duration::from_millis(20)).await;
        }
        sleep(world::up_to(delay)).await;
        promote(&standby, true).await
    };
    let (storage, config) = (storage(), primary.config(1));
    let (restored, promoted) =
        tokio::join!(everstep_backup::restore(&storage, RestoreOptions::default(), &config), promotion);
    world::note(format!("the restore answers {:?}", restored.as_ref().err()));
    require(restored.is_err() || promoted.is_err(), "safety", || "both clusters would write".into());
    if restored.is_err() && promoted.is_err() {
        eventually(0, "progress", async || promote(&standby, true).await).await;
    }
}
