//! Serves the operators' requests that need the backup storage: a promotion, a seal and its undoing, and the removal of
//! standbys.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use everstep_cluster::{Failover, RouteError, Server};
use parking_lot::Mutex;
use proto::everstep::admin::v1::{PromoteStandbyRequest, PromoteStandbyResponse};
use statemachine::access::RECOVERED;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::claims::Claims;
use super::follower::RIVAL_CHECK_INTERVAL;
use super::{Fence, promotion};
use crate::{Storage, describe_successor};

/// How long a seal, or its undoing, waits for the storage. Neither takes silence for an answer.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(15);
/// A standby that runs renews its registration within this time.
const RENEWED_WITHIN: Duration = RIVAL_CHECK_INTERVAL.saturating_mul(2);

/// Serves the operators' requests for a switch between a primary and its standby.
pub struct Switch {
    server: Arc<Server>,
    /// This cluster's own continuous backup.
    backup: Mutex<Option<Arc<Storage>>>,
}

impl Switch {
    pub fn new(server: Arc<Server>) -> Arc<Self> {
        Arc::new(Self { server, backup: Mutex::default() })
    }

    pub fn set_storage(&self, storage: Option<Arc<Storage>>) {
        *self.backup.lock() = storage;
    }

    /// Returns this cluster's backup storage, and its UUID.
    fn own_backup(&self) -> anyhow::Result<(Arc<Storage>, String)> {
        let storage = self.backup.lock().clone().context("this node has no `backup.storage`, or is starting")?;
        Ok((storage, self.server.directory.uuid().context("the cluster has no UUID")?))
    }

    /// Deletes all that the storage says of standbys. Returns the reason if they cannot be removed.
    async fn release(&self) -> anyhow::Result<Option<String>> {
        let (storage, primary) = self.own_backup()?;
        let claims = Claims { storage: &storage, primary: &primary };
        // A directory that is not mounted is empty, and shows no standby either.
        claims.progress_in_backup().await?;
        let (mut successor, before) = tokio::try_join!(claims.successor(), claims.registration())?;
        if successor.is_none() && before.is_some() {
            sleep(RENEWED_WITHIN).await;
            if claims.registration().await?.is_some_and(|now| Some(now) != before) {
                return Ok(Some("a standby still runs: stop all its nodes first".into()));
            }
        }
        if successor.is_none() {
            successor = claims.release().await?;
        }
        if successor.is_none() {
            storage.raw().delete(&claims.probe()).await?;
        }
        Ok(successor.map(|successor| describe_successor(&successor)))
    }

    /// Claims this cluster's own seal in order to undo it. Returns the UUID of a standby that was promoted instead.
    async fn claim_unsealed(&self, number: u32, force: bool) -> anyhow::Result<Option<String>> {
        if let Some(known) = self.server.successor().filter(|_| !force) {
            return Ok(Some(known));
        }
        let (storage, primary) = self.own_backup()?;
        let claims = Claims { storage: &storage, primary: &primary };
        if force && self.server.has_standby() && self.server.successor().is_none() {
            ensure!(claims.standbys().await?.has_standby, "{storage} is not the storage that the standbys follow");
        }
        match force {
            true => claims.undo_by_force(number).await.map(|()| None),
            false => claims.undo(number).await,
        }
    }
}

fn status(error: &anyhow::Error) -> Status {
    match error.is::<RouteError>() {
        true => Status::unavailable(format!("{error:#}")),
        false => Status::failed_precondition(format!("{error:#}")),
    }
}

#[tonic::async_trait]
impl Failover for Switch {
    async fn promote(&self, request: PromoteStandbyRequest) -> Result<PromoteStandbyResponse, Status> {
        promotion::promote(&self.server, request).await.map_err(|error| status(&error))
    }

    async fn look_for_successor(&self) {
        let Ok((storage, _)) = self.own_backup() else { return };
        // The cluster's status reports a check that fails.
        timeout(STORAGE_TIMEOUT, Fence::new(storage, self.server.clone()).check()).await.ok();
    }

    async fn mark_storage(&self, number: u32) {
        let Ok((storage, primary)) = self.own_backup() else { return };
        let marked = timeout(STORAGE_TIMEOUT, Claims { storage: &storage, primary: &primary }.mark(number)).await;
        if let Err(error) = marked.context("it is silent").and_then(|marked| marked) {
            let error = format!("{error:#}");
            tracing::warn!(error, "cannot record the seal in the backup storage, so undoing it will need --force");
        }
    }

    async fn release_standbys(&self) -> Result<(), Status> {
        match timeout(RENEWED_WITHIN + STORAGE_TIMEOUT, self.release()).await.context("it is silent").flatten() {
            Ok(None) => Ok(()),
            Ok(Some(why)) => Err(Status::failed_precondition(why)),
            Err(error) => Err(Status::unavailable(format!("{error:#}"))),
        }
    }

    async fn withdraw_seal(&self, number: u32, force: bool) -> Result<(), Status> {
        let why = match timeout(STORAGE_TIMEOUT, self.claim_unsealed(number, force)).await {
            Ok(Ok(None)) => return Ok(()),
            Ok(Ok(Some(uuid))) if uuid == RECOVERED => "the cluster was recovered without these nodes".into(),
            Ok(Ok(Some(uuid))) => {
                format!("a standby ({uuid}) was promoted, or is about to be, and gets the later writes")
            }
            Ok(Err(error)) => format!("it is unknown whether a standby was promoted: {error:#}"),
            Err(_) => "it is unknown whether a standby was promoted, because the backup storage is silent".into(),
        };
        Err(Status::failed_precondition(format!(
            "{why}; after a forced unseal, both clusters could run the same workflows"
        )))
    }
}
