//! Finds out whether versions that are no longer current or ramping still have pinned workflows. Also deletes the
//! deployments of deleted namespaces.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::config::Deployments;
use everstep_cluster::{Consistency, FetchError, Router, SYSTEM_SHARD, now};
use everstep_reads::requests::CountShardsWithPinned;
use proto::everstep::deployment::v1::op::Kind;
use proto::everstep::deployment::v1::{Deployment, Purge, SetDrainage, Version as VersionRow};
use proto::temporal::api::enums::v1::WorkerDeploymentVersionStatus as Status;
use statemachine::deployment::{Version, version};
use statemachine::tables;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{CALL_TIMEOUT, Interrupted, propose, repeat};

/// Runs while this node leads the system shard.
pub async fn check_drainage(router: Arc<Router>, settings: Deployments, changed: Arc<Notify>) {
    // Each task queue that registers causes a pass, so unused versions are checked only once in an interval.
    let unused_due = parking_lot::Mutex::new(Instant::now());
    let pass = || async {
        let is_due = *unused_due.lock() <= Instant::now();
        let wait = check_all(&router, &settings, is_due).await?;
        let mut due = unused_due.lock();
        if is_due {
            *due = Instant::now() + settings.drainage_interval;
        }
        Ok(wait.min(due.saturating_duration_since(Instant::now())))
    };
    repeat(SYSTEM_SHARD, changed, pass).await;
}

/// Checks the versions that are due, and returns the time until the next one is.
async fn check_all(router: &Arc<Router>, settings: &Deployments, with_unused: bool) -> Result<Duration, Interrupted> {
    let (mut wait, mut last) = (settings.drainage_interval, None::<Deployment>);
    loop {
        let Some(rows) = router.directory.local(SYSTEM_SHARD) else { return Ok(CALL_TIMEOUT) };
        let after = last.as_ref().map(|last| (&*last.namespace_id, &*last.name));
        let Some(deployment) = tables::next_deployment(&rows, after)? else { return Ok(wait) };
        let is_orphan = tables::namespace(&rows, &deployment.namespace_id)?.is_none();
        drop(rows);
        if is_orphan {
            propose(router, SYSTEM_SHARD, (&deployment.namespace_id, &deployment.name), Kind::Purge(Purge {})).await?;
        }
        for row in
            deployment.versions.iter().filter(|row| !is_orphan && (with_unused || row.status() == Status::Draining))
        {
            match time_until_check(row, settings) {
                Some(Duration::ZERO) => check(router, &deployment, row).await?,
                Some(time) => wait = wait.min(time),
                None => {}
            }
        }
        last = Some(deployment);
    }
}

/// Drained and inactive versions are checked too, because an override or a reset can pin a workflow to them.
fn time_until_check(row: &VersionRow, settings: &Deployments) -> Option<Duration> {
    let interval = match row.status() {
        Status::Draining if row.drainage_checked == row.routing_changed => settings.drainage_grace_period,
        Status::Draining => settings.drainage_interval,
        Status::Drained | Status::Inactive => Duration::ZERO,
        _ => return None,
    };
    Some(interval.saturating_sub(Duration::from_nanos((now() - row.drainage_checked).max(0) as u64)))
}

async fn check(router: &Arc<Router>, deployment: &Deployment, row: &VersionRow) -> Result<(), Interrupted> {
    let Deployment { namespace_id, name, .. } = deployment;
    let version = version::new(name, &row.build_id);
    let has_pinned =
        |consistency| has_pinned_workflows(router, namespace_id, &version, consistency, Instant::now() + CALL_TIMEOUT);
    // Local replicas suffice to confirm an unused version, which saves a round trip to every shard's leader.
    if row.status() != Status::Draining && !has_pinned(Consistency::Monotonic).await? {
        return Ok(());
    }
    let is_drained = !has_pinned(Consistency::Linearizable).await?;
    let set = SetDrainage { build_id: row.build_id.clone(), routing_changed: row.routing_changed, is_drained };
    Ok(propose(router, SYSTEM_SHARD, (namespace_id, name), Kind::SetDrainage(set)).await?)
}

/// Returns whether any open workflow is pinned to the version.
pub async fn has_pinned_workflows(
    router: &Arc<Router>,
    namespace_id: &str,
    version: &Version,
    consistency: Consistency,
    deadline: Instant,
) -> Result<bool, FetchError> {
    let read = CountShardsWithPinned { namespace_id: namespace_id.into(), version: Some(version.clone()) };
    Ok(router.search(read, consistency, deadline).await?.value > 0)
}
