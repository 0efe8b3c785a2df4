//! The requests that only an Everstep cluster answers.

use proto::everstep::migration::v1::op::Kind;
use proto::everstep::migration::v1::{CopiedRun, Op};
use proto::everstep::migration_service::v1 as own;
use proto::temporal::api::common::v1::{Callback, WorkflowExecution};
use statemachine::state;

use super::{Failed, LIST_PAGE, Server};

impl Server {
    pub async fn signal_request_ids(&self, run: &WorkflowExecution) -> Result<Vec<String>, Failed> {
        let request =
            own::GetCopiesRequest { namespace: self.namespace.clone(), runs: vec![run.clone()], with_signals: true };
        Ok(self.call(request).await?.signal_request_ids)
    }

    pub async fn migration(&self) -> Result<own::GetMigrationResponse, Failed> {
        self.call(own::GetMigrationRequest { namespace: self.namespace.clone(), ..Default::default() }).await
    }

    /// Returns the UUID of an Everstep cluster that has answered. Version 0.3.0 does not tell.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.get()?.to_str().ok()
    }

    /// Returns when a shard last lost entries. Version 0.3.0 does not tell, so that may have been just now.
    pub async fn may_have_lost_at(&self) -> Result<i64, Failed> {
        Ok(self.migration().await?.lost_at.unwrap_or(i64::MAX))
    }

    /// Returns the nodes and the backup that may lack the namespace's row, after a short wait. Version 0.3.0 does not tell.
    pub async fn lacking(&self) -> Result<Option<Vec<String>>, Failed> {
        let namespace = self.namespace.clone();
        let answer =
            self.call(own::GetMigrationRequest { namespace, with_lacking: true, ..Default::default() }).await?;
        Ok(answer.lost_at.map(|_| answer.lacking))
    }

    /// Returns the messages between workflows that have not arrived, after a short wait.
    pub async fn waiting_messages(&self) -> Result<own::WaitingMessages, Failed> {
        let request =
            own::GetMigrationRequest { namespace: self.namespace.clone(), with_messages: true, ..Default::default() };
        Ok(self.call(request).await?.messages.unwrap_or_default())
    }

    /// Also counts a trigger that waits.
    pub async fn has_backfills(&self, schedule_id: &str) -> Result<bool, Failed> {
        let (namespace, backfills_of) = (self.namespace.clone(), schedule_id.into());
        let answer = self.find(own::GetMigrationRequest { namespace, backfills_of, ..Default::default() }).await?;
        Ok(answer.is_some_and(|answer| answer.backfills > 0))
    }

    /// Returns the task queues that have settings.
    pub async fn configured_queues(&self) -> Result<Vec<String>, Failed> {
        let namespace = self.namespace.clone();
        Ok(self.call(own::GetMigrationRequest { namespace, with_queues: true, ..Default::default() }).await?.queues)
    }

    /// Fails unless the server may deliver these callbacks.
    pub async fn check_callbacks(&self, callbacks: Vec<Callback>) -> Result<(), Failed> {
        if callbacks.is_empty() {
            return Ok(());
        }
        self.call(own::GetMigrationRequest { namespace: self.namespace.clone(), callbacks, ..Default::default() })
            .await
            .map(drop)
    }

    /// Changes the stage of the namespace's migration, and returns the namespace.
    pub async fn change_migration(&self, kind: Kind) -> Result<state::Namespace, Failed> {
        let epoch = self.migration().await?.namespace.map_or(0, |namespace| namespace.import_epoch);
        self.change_import(epoch, kind).await
    }

    /// Like [`Self::change_migration`], but only for the import with this epoch.
    pub async fn change_import(&self, epoch: i64, kind: Kind) -> Result<state::Namespace, Failed> {
        let op = Some(Op { namespace: None, epoch, kind: Some(kind) });
        Ok(self
            .call(own::ChangeMigrationRequest { namespace: self.namespace.clone(), op, ..Default::default() })
            .await?
            .namespace
            .unwrap_or_default())
    }

    /// Fails unless `claim` is still the import's.
    pub async fn import(&self, epoch: i64, claim: u64, item: own::import_request::Item) -> Result<(), Failed> {
        self.call(own::ImportRequest { namespace: self.namespace.clone(), epoch, claim: Some(claim), item: Some(item) })
            .await
            .map(drop)
    }

    /// Returns what the server has of each run.
    pub async fn copies(&self, runs: &[WorkflowExecution]) -> Result<Vec<CopiedRun>, Failed> {
        let mut copies = Vec::new();
        for runs in runs.chunks(LIST_PAGE as usize) {
            copies.extend(
                self.call(own::GetCopiesRequest {
                    namespace: self.namespace.clone(),
                    runs: runs.to_vec(),
                    with_signals: false,
                })
                .await?
                .runs,
            );
        }
        Ok(copies)
    }
}
