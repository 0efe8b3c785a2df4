//! The cluster's part in a switch to a standby: sealing the primary, and the status of a standby. The steps that need
//! the backup storage are in `src/backup`, behind [`Failover`].

use everstep_base::boxed;
use futures::future::try_join_all;
use proto::everstep::admin::v1::{ClusterStatusResponse, PromoteStandbyResponse, StandbyStatus};
use statemachine::op::op::Kind;
use statemachine::op::SealShard;
use statemachine::standby::{Stage, Standby};
use statemachine::tables::{self, ShardRow};
use statemachine::{Fault, Kv};
use tokio::time::Instant;
use tonic::Status;

use crate::{Server, SYSTEM_SHARD};

#[tonic::async_trait]
pub trait Failover: Send + Sync + 'static {
    /// Makes this standby cluster accept writes.
    async fn promote(&self, force: bool) -> Result<PromoteStandbyResponse, Status>;

    /// Marks the backup storage in which the claims on this seal will be.
    async fn mark_storage(&self, number: u32);

    /// Makes sure that no standby has been promoted under this seal, and that none will be without force. With `force`,
    /// disowns the standbys that were promoted.
    async fn withdraw_seal(&self, number: u32, force: bool) -> Result<(), Status>;
}

impl Server {
    /// Returns all shards, the system shard first.
    pub fn shards(&self) -> impl Iterator<Item = u32> {
        std::iter::once(SYSTEM_SHARD).chain(self.directory.data_shards())
    }

    /// Raises the seal number of every shard, which seals the cluster if the number is odd. The system shard goes first,
    /// so that the others follow even if this node crashes.
    #[boxed]
    pub async fn set_seal(&self, seal: SealShard, deadline: Instant) -> Result<(), Status> {
        let set = |shard| self.router.commit(shard, Kind::SealShard(seal.clone()), deadline);
        set(SYSTEM_SHARD).await?;
        try_join_all(self.directory.data_shards().into_iter().map(set)).await.map(drop)
    }

    /// Returns the UUID of the promoted standby, if this cluster is sealed and knows of one.
    pub fn successor(&self) -> Option<String> {
        let successor = self.directory.cluster()?.successor.clone();
        (self.directory.access().is_sealed() && !successor.is_empty()).then_some(successor)
    }

    /// Returns the seal number of the primary if all of this standby's shards have replayed that seal.
    pub fn primary_seal(&self) -> Option<u32> {
        let number = |shard| primary_seal_number(&self.directory.local(shard)?).ok()?;
        let of_system = number(SYSTEM_SHARD).filter(|number| number % 2 == 1)?;
        self.shards().all(|shard| number(shard) == Some(of_system)).then_some(of_system)
    }

    /// Returns the system shard's standby row as this node has it.
    pub fn standby(&self) -> Option<Standby> {
        tables::standby(&self.directory.local(SYSTEM_SHARD)?).ok()?
    }

    pub(crate) fn standby_status(&self) -> Option<StandbyStatus> {
        let row = self.standby()?;
        let lag = if row.stage() == Stage::Promoted { 0 } else { crate::now().saturating_sub(row.reached).max(0) };
        Some(StandbyStatus { row: Some(row), is_primary_sealed: self.primary_seal().is_some(), lag })
    }

    /// Publishes why this node cannot follow the primary. An empty text clears the error.
    pub fn note_standby_error(&self, error: String) {
        *self.standby_error.lock() = error;
    }
}

fn primary_seal_number(rows: &dyn Kv) -> Result<Option<u32>, Fault> {
    tables::standby(rows)?.map(|row| Ok(ShardRow::decode(&row.shard_row)?.access.seal_number)).transpose()
}

/// Returns the standby's status, unless the cluster is no standby or has been promoted.
pub fn following(status: &ClusterStatusResponse) -> Option<&StandbyStatus> {
    status.standby.as_ref().filter(|standby| standby.row.as_ref().is_some_and(|row| row.stage() != Stage::Promoted))
}

/// Returns why the system shard's leader cannot work with the primary's backup.
pub fn standby_error(status: &ClusterStatusResponse) -> Option<&str> {
    status.nodes.iter().map(|node| node.standby_error.as_str()).find(|error| !error.is_empty())
}

/// Says in a sentence why the cluster answers only reads, if it is a standby or sealed.
pub fn role(status: &ClusterStatusResponse) -> Option<String> {
    if let Some(standby) = following(status) {
        let primary = standby.row.as_ref()?.primary.as_ref()?;
        let error = standby_error(status).map(|error| format!(" It FAILS to follow: {error}")).unwrap_or_default();
        let (name, lag) = (&primary.cluster_id, standby.lag as f64 / 1e9);
        return Some(format!(
            "The cluster is a standby of `{name}`, {lag:.1} s behind, and answers only reads.{error}"
        ));
    }
    status.sealed.then(|| match status.successor.as_str() {
        "" => "The cluster is sealed, and answers only reads until `everstep cluster unseal`.".into(),
        uuid => format!("The cluster is sealed and answers only reads, because its standby {uuid} was promoted."),
    })
}
