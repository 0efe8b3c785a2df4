//! The seal of an export holds at nodes that have missed it, and outlasts a disaster that follows at once.

use everstep_backup::RestoreOptions;
use proto::everstep::migration::v1::{Op, Seal, op};
use proto::everstep::migration_service::v1::migration_service_client::MigrationServiceClient;
use proto::everstep::migration_service::v1::{ChangeMigrationRequest, GetMigrationRequest};
use proto::temporal::api::enums::v1::TaskQueueType;
use proto::temporal::api::workflowservice::v1::UpdateTaskQueueConfigRequest;
use proto::temporal::api::workflowservice::v1::update_task_queue_config_request::RateLimitUpdate;

use super::failover;
use super::mishaps::backup_catches_up;
use super::recoveries::recover_alone;
use crate::faults::{self, BucketFault, Fault};
use crate::load;
use crate::operator::{bring_up, channel, eventually, seconds, within};
use crate::site::{API_PORT, Site};
use crate::workers::{NAMESPACE, client};
use crate::world::require;

async fn lacking() -> Result<Vec<String>, String> {
    let request = GetMigrationRequest { namespace: NAMESPACE.into(), with_lacking: true, ..Default::default() };
    let answer = within(30, MigrationServiceClient::new(channel(2, API_PORT)).get_migration(request)).await;
    answer.map(|answer| answer.lacking).map_err(|error| error.to_string())
}

async fn seal_without(missing: &str) {
    let op = Some(Op { kind: Some(op::Kind::Seal(Seal { successor: 1, cut: false })), ..Default::default() });
    let seal = ChangeMigrationRequest { namespace: NAMESPACE.into(), op, ..Default::default() };
    within(30, MigrationServiceClient::new(channel(2, API_PORT)).change_migration(seal))
        .await
        .expect("a majority works");
    let named = lacking().await.expect("a majority works");
    require(named == [missing], "safety", || format!("{missing} lacks the seal, but the answer names {named:?}"));
}

/// Seals the namespace during faults that keep the seal from `missing`, and cuts the power as soon as it has arrived there.
async fn seal_and_power_off(faults: Vec<Fault>, missing: &str) {
    faults::inject(faults).await;
    seconds(5).await;
    seal_without(missing).await;
    faults::heal();
    eventually(30, "progress", async || {
        let named = lacking().await?;
        named.is_empty().then_some(()).ok_or_else(|| format!("the seal does not reach {named:?}"))
    })
    .await;
    faults::inject([1, 2, 3].map(Fault::PoweredOff)).await;
    seconds(10).await;
}

async fn require_sealed(node: u64) {
    let refusal = eventually(60, "progress", async || match load::start_order(client(node), "late", "nobody").await {
        Err(error) if !format!("{error:?}").contains("sealed for an export") => Err(format!("{error:?}")),
        other => Ok(other),
    });
    require(refusal.await.is_err(), "safety", || "an exported namespace accepts writes again".into());
}

/// Clients call a paused node, which admits their calls before it learns of the seal.
pub async fn seal_holds_at_a_node_that_wakes() {
    bring_up(&Site::new(1..=3, None)).await;
    let late = client(3);
    load::start_order(late.clone(), "early", "nobody").await.expect("the cluster works");
    faults::inject([Fault::Paused(3)]).await;
    seconds(5).await;
    seal_without("node 3").await;
    let ids = Vec::from_iter((0..20).map(|number| format!("late-{number}")));
    let starts = futures::future::join_all(ids.iter().map(|id| load::start_order(late.clone(), id, "nobody")));
    let pause = UpdateTaskQueueConfigRequest {
        namespace: NAMESPACE.into(),
        task_queue: "nobody".into(),
        task_queue_type: TaskQueueType::Activity.into(),
        update_queue_rate_limit: Some(RateLimitUpdate { rate_limit: Some(Default::default()), ..Default::default() }),
        ..Default::default()
    };
    let paused = async { within(30, late.clone().update_task_queue_config(pause)).await.is_ok() };
    let wake = async {
        seconds(1).await;
        faults::heal();
    };
    let (starts, is_paused, ()) = tokio::join!(starts, paused, wake);
    let acknowledged = starts.into_iter().flatten().count() + usize::from(is_paused);
    require(acknowledged == 0, "safety", || format!("a sealed namespace has acknowledged {acknowledged} calls"));
    require_sealed(3).await;
}

pub async fn seal_outlasts_a_recovery() {
    let mut site = Site::new(1..=3, None);
    bring_up(&site).await;
    seal_and_power_off(vec![Fault::Paused(3)], "node 3").await;
    faults::heal();
    site.nodes = vec![3];
    site.forget_founders();
    recover_alone(&site, 3);
    site.start_all().await;
    require_sealed(3).await;
}

/// The log is copied too rarely for the wait, unless the seal brings that forward.
pub async fn seal_outlasts_a_restore(to_an_earlier_moment: bool) {
    let site = Site::new(1..=3, Some(100));
    bring_up(&site).await;
    backup_catches_up().await;
    let stored = everstep_backup::select(&failover::storage(), None).await.expect("the bucket works");
    let moment = stored.latest().filter(|_| to_an_earlier_moment);
    seal_and_power_off([1, 2, 3].map(|node| Fault::Bucket(node, BucketFault::Refuses)).into(), "the backup").await;
    failover::restore_with(&Site::new(101..=101, None), RestoreOptions { moment, ..Default::default() }).await;
    require_sealed(101).await;
}
