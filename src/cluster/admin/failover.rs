//! The cluster's part in a switch to a standby: sealing the primary, and the status of a standby. The steps that need
//! the backup storage are in `src/backup`, behind [`Failover`].

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::{boxed, clock};
use everstep_storage::StoreError;
use everstep_storage::identity::Note;
use futures::future::{join_all, try_join_all};
use proto::everstep::admin::v1::{
    ClusterStatusResponse, FencingStatus, PromoteStandbyRequest, PromoteStandbyResponse, StandbyStatus,
};
use proto::everstep::read::v1::GetShard;
use statemachine::access::RECOVERED;
use statemachine::op::SealShard;
use statemachine::op::op::Kind;
use statemachine::outbox::CLOCKS_DIFFER_MAX;
use statemachine::settings::policy_op;
use statemachine::standby::{Stage, Standby};
use statemachine::tables::{self, ShardRow};
use statemachine::time::MINUTE;
use statemachine::{Fault, Kv, Rule};
use tokio::time::Instant;
use tonic::Status;

use crate::{Consistency, Directory, FetchError, SYSTEM_SHARD, Server, Target};

/// How long a standby may take to apply what the storage has, before that is an error.
const CATCH_UP_MAX: Duration = Duration::from_secs(15);
const UNKNOWN_LAG: &str = "its lag is unknown until it advances, because the primary's time is ahead of the clock";
pub(crate) const UNFINISHED_PROMOTION: &str = "the promotion of this standby is unfinished, and tells the primary to seal itself: \
                                               run `everstep standby promote` again, unless that command is still waiting";

/// What this node has learned from the backup storage.
#[derive(Default)]
pub(crate) struct FailoverState {
    fencing: FencingStatus,
    /// The notes of `fencing` whose latest write has failed.
    unwritten: Vec<Note>,
    /// Whether the data directory has [`Note::Lease`].
    has_promised_lease: bool,
    /// Why this node cannot follow the primary of its standby cluster. Empty if it can, or if that is not its job.
    standby_error: String,
    /// When this node, as a standby's leader, last had applied all that it found in the storage.
    caught_up: Option<Instant>,
    /// The moment that this standby has reached, and when this node has first seen it.
    reached: Option<(i64, Instant)>,
    /// Whether that moment has changed since this node has started, or as the leader has first caught up.
    has_advanced: bool,
}

impl FailoverState {
    pub(crate) fn load(directory: &Path) -> Result<Self, StoreError> {
        let (has_standby, rival) = (remembers_standby(directory)?, Note::Rival.read(directory)?.unwrap_or_default());
        let has_claimed = Note::Claimed.read(directory)?.is_some_and(|text| text == "true");
        let primary_has_lease = Note::PrimaryHasLease.read(directory)?.is_some_and(|text| text == "true");
        let minutes_lacking = Note::MinutesLacking.read(directory)?.and_then(|text| text.parse().ok()).unwrap_or(0);
        Ok(Self {
            fencing: FencingStatus {
                minutes_lacking,
                primary_has_lease,
                has_standby,
                has_claimed,
                rival,
                ..Default::default()
            },
            has_promised_lease: has_standby && Note::Lease.read(directory)?.is_some(),
            ..Self::default()
        })
    }

    /// Returns the age of a standby's moment. The clock cannot tell that if the primary's time is ahead.
    fn age_of(&mut self, moment: i64) -> i64 {
        self.has_advanced |= self.reached.take_if(|(known, _)| *known != moment).is_some();
        let (_, seen) = self.reached.get_or_insert_with(|| (moment, Instant::now()));
        crate::now().saturating_sub(moment).max(clock::nanos(seen.elapsed()))
    }

    pub(crate) fn needs_lease(&self, wants_lease: bool) -> bool {
        self.has_promised_lease || (wants_lease && self.fencing.has_standby)
    }
}

/// Returns whether the settings in force ask for a lease while the cluster has a standby.
pub(crate) fn wants_lease(directory: &Directory) -> bool {
    let backup = &directory.live.cluster().backup;
    backup.lease && backup.storage.is_some()
}

/// Returns false during a recovery, which leaves the standbys behind unless it is canceled.
pub(crate) fn remembers_standby(directory: &Path) -> Result<bool, StoreError> {
    let has_standby =
        Note::Standby.read(directory)?.is_some_and(|text| text == "true") || Note::Lease.read(directory)?.is_some();
    Ok(has_standby && Note::Recovery.read(directory)?.is_none_or(|plan| plan.is_empty()))
}

#[tonic::async_trait]
pub trait Failover: Send + Sync + 'static {
    /// Makes this standby cluster accept writes.
    async fn promote(&self, request: PromoteStandbyRequest) -> Result<PromoteStandbyResponse, Status>;

    /// Seals this cluster if the storage names a promoted standby.
    async fn look_for_successor(&self);

    /// Marks the backup storage in which the claims on this seal will be.
    async fn mark_storage(&self, number: u32);

    /// Tells the storage that this cluster has no standby and no lease any more. Fails with `FailedPrecondition` if a standby
    /// still runs or was promoted, and with `Unavailable` if the storage cannot be told.
    async fn release_standbys(&self) -> Result<(), Status>;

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
        if !seal.successor.is_empty() {
            // A shard without a quorum must not keep the others writing beside a promoted standby.
            return join_all(self.shards().map(set)).await.into_iter().try_for_each(|sealed| sealed.map(drop));
        }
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
        let number = |shard| match self.directory.local(shard) {
            Some(rows) => primary_seal_number(&rows).ok()?,
            None => {
                self.links
                    .latest(self.directory.leader_of(shard)?)?
                    .replicas
                    .iter()
                    .find(|its| its.shard == shard)?
                    .primary_seal
            }
        };
        let of_system = number(SYSTEM_SHARD).filter(|number| number % 2 == 1)?;
        self.shards().all(|shard| number(shard) == Some(of_system)).then_some(of_system)
    }

    /// Returns the system shard's standby row as this node has it.
    pub fn standby(&self) -> Option<Standby> {
        tables::standby(&self.directory.local(SYSTEM_SHARD)?).ok()?
    }

    /// Reads the standby row of any shard.
    #[boxed]
    pub async fn standby_of(
        &self,
        shard: u32,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Option<Standby>, FetchError> {
        Ok(self.router.fetch(Target::Shard(shard), GetShard {}, consistency, deadline).await?.standby)
    }

    pub(crate) fn standby_status(&self) -> Option<StandbyStatus> {
        let row = self.standby()?;
        let lag = if row.stage() == Stage::Promoted { 0 } else { self.failover.lock().age_of(row.reached) };
        Some(StandbyStatus { row: Some(row), is_primary_sealed: self.primary_seal().is_some(), lag })
    }

    /// Publishes why this node cannot follow the primary. An empty text clears the error.
    pub fn note_standby_error(&self, error: String) {
        self.failover.lock().standby_error = error;
    }

    /// Notes that this standby has applied all that it found in the storage.
    pub fn note_caught_up(&self) {
        let mut state = self.failover.lock();
        if state.caught_up.replace(Instant::now()).is_none() {
            (state.reached, state.has_advanced) = (None, false);
        }
    }

    pub(crate) fn standby_error(&self) -> String {
        let follows = self.directory.access().is_standby && self.directory.leads(SYSTEM_SHARD);
        let is_ahead = self.directory.access().is_standby
            && self.standby().is_some_and(|row| row.reached > crate::now() + CLOCKS_DIFFER_MAX);
        let state = self.failover.lock();
        match state.caught_up.map(|at| at.elapsed()) {
            _ if is_ahead
                && !state.has_advanced
                && state.standby_error.is_empty()
                && state.fencing.rival.is_empty() =>
            {
                UNKNOWN_LAG.into()
            }
            _ if !follows || !state.standby_error.is_empty() => state.standby_error.clone(),
            _ if !state.fencing.rival.is_empty() => state.fencing.rival.clone(),
            _ if state.fencing.has_claimed => UNFINISHED_PROMOTION.into(),
            None => "it has not caught up with the primary's backup yet".into(),
            Some(age) if age > CATCH_UP_MAX => {
                format!("it has not caught up with the primary's backup for {} s", age.as_secs())
            }
            Some(_) => String::new(),
        }
    }

    pub fn fencing(&self) -> FencingStatus {
        let is_serving = self.backup_status().is_some() && !self.directory.is_unchecked();
        let lease_left = self
            .directory
            .lease_left()
            .map(|left| if self.directory.read_only().is_some() { 0 } else { left.as_nanos() as u64 });
        FencingStatus {
            is_serving,
            lease_left,
            wants_lease: wants_lease(&self.directory),
            ..self.failover.lock().fencing.clone()
        }
    }

    /// Returns what the other nodes have last said about fencing.
    pub fn fencing_of_others(&self) -> Vec<(u64, FencingStatus)> {
        self.latest_statuses().iter().filter_map(|node| Some((node.node_id, node.fencing.clone()?))).collect()
    }

    /// Returns whether all nodes have `backup.lease`, or `None` if that depends on a node that does not answer, knows of
    /// no standby yet, or may be rolled back.
    pub fn do_all_need_the_lease(&self) -> Option<bool> {
        let (directory, others) = (&self.directory, self.fencing_of_others());
        let all_have_it = directory.format().has(Rule::LeaseIsAnnounced)
            && directory.lease_left().is_some()
            && others.iter().all(|(_, other)| other.lease_left.is_some());
        match wants_lease(directory) && others.iter().all(|(_, other)| other.wants_lease) {
            true => (all_have_it && others.len() + 1 == directory.peers.nodes().len()).then_some(true),
            false => Some(false),
        }
    }

    /// Publishes what this node has learned. A standby, a claim, a lease, a rival and lacking writes are remembered across restarts.
    pub async fn update_fencing(&self, change: impl FnOnce(&mut FencingStatus)) {
        let before = self.fencing();
        change(&mut self.failover.lock().fencing);
        let after = self.fencing();
        let notes = |known: &FencingStatus| {
            [
                (Note::Standby, known.has_standby.to_string()),
                (Note::Claimed, known.has_claimed.to_string()),
                (Note::PrimaryHasLease, known.primary_has_lease.to_string()),
                (Note::Rival, known.rival.clone()),
                (Note::MinutesLacking, known.minutes_lacking.to_string()),
            ]
        };
        let (before, unwritten) = (notes(&before), std::mem::take(&mut self.failover.lock().unwritten));
        let is_due = |note: &(Note, String)| !before.contains(note) || unwritten.contains(&note.0);
        for (note, text) in Vec::from_iter(notes(&after).into_iter().filter(is_due)) {
            if let Err(error) = self.write_note(note, text).await {
                self.failover.lock().unwritten.push(note);
                tracing::warn!(%error, ?note, "cannot store what the backup storage has said");
            }
        }
        if after.has_standby && after.wants_lease {
            // The next update tries again.
            self.promise_lease().await.ok();
        }
    }

    /// Standbys rely on the lease, so it begins only once it outlasts a restart.
    async fn promise_lease(&self) -> Result<(), StoreError> {
        if !self.failover.lock().has_promised_lease {
            self.write_note(Note::Lease, String::new()).await?;
            self.failover.lock().has_promised_lease = true;
            self.directory.require_lease(true);
        }
        Ok(())
    }

    /// Returns whether standbys may rely on a lease that this node's configuration does not keep. A new node has to learn
    /// that from the others.
    pub async fn neglects_lease(self: &Arc<Self>, is_new: bool) -> Result<bool, StoreError> {
        if wants_lease(&self.directory) || self.directory.policy().is_some_and(|policy| !policy.has_standby) {
            return Ok(false);
        }
        let mut others = Vec::from_iter(self.fencing_of_others().into_iter().map(|(_, other)| other));
        if is_new {
            others.extend(self.status().await.nodes.into_iter().filter_map(|node| node.fencing));
        }
        if others.iter().any(|other| other.lease_left.is_some()) {
            self.promise_lease().await?;
        }
        Ok(self.failover.lock().has_promised_lease)
    }

    /// Returns whether a standby follows this cluster's backup. Before the cluster has a policy, a standby counts for ever.
    pub fn has_standby(&self) -> bool {
        self.directory.policy().map_or_else(|| self.has_heard_of_standby(), |policy| policy.has_standby)
    }

    pub fn has_heard_of_standby(&self) -> bool {
        self.fencing().has_standby || self.fencing_of_others().iter().any(|(_, other)| other.has_standby)
    }

    /// Ends this node's lease, because the policy has no standby.
    pub async fn forget_standby(&self) {
        self.update_fencing(|own| own.has_standby = false).await;
        if let Err(error) = self.forget_lease() {
            tracing::warn!(%error, "cannot record the end of the lease");
        }
    }

    /// Records in the policy whether a standby follows this cluster's backup.
    #[boxed]
    pub async fn set_has_standby(&self, has_standby: bool) -> Result<(), Status> {
        super::policy::commit(self, policy_op::Kind::HasStandby(has_standby)).await
    }

    /// Records that no standby relies on this node's lease any more.
    pub fn forget_lease(&self) -> Result<(), StoreError> {
        if self.failover.lock().has_promised_lease {
            everstep_base::blocking::in_place(|| Note::Lease.remove(self.data_dir()))?;
            self.failover.lock().has_promised_lease = false;
        }
        self.directory.require_lease(false);
        Ok(())
    }
}

pub(crate) fn primary_seal_number(rows: &dyn Kv) -> Result<Option<u32>, Fault> {
    tables::standby(rows)?.map(|row| Ok(ShardRow::decode(&row.shard_row)?.access.seal_number)).transpose()
}

/// Returns the standby's status, unless the cluster is no standby or has been promoted.
pub fn following(status: &ClusterStatusResponse) -> Option<&StandbyStatus> {
    status.standby.as_ref().filter(|standby| standby.row.as_ref().is_some_and(|row| row.stage() != Stage::Promoted))
}

/// Returns for how long before the standby's moment it may lack the writes of a shard whose time is ahead.
pub fn minutes_lacking(status: &ClusterStatusResponse) -> i64 {
    status.nodes.iter().flat_map(|node| &node.fencing).map(|known| known.minutes_lacking).max().unwrap_or_default()
}

/// Returns the moment up to which a standby has all of its primary's writes.
pub fn has_writes_until(status: &ClusterStatusResponse, row: &Standby) -> i64 {
    let has_switched_as_planned = row.stage() != Stage::Following && !row.may_lack_entries;
    let minutes = if has_switched_as_planned { 0 } else { minutes_lacking(status) };
    row.reached.saturating_sub(minutes.saturating_mul(MINUTE))
}

/// Returns what the nodes of a standby have last read about the claims on their primary.
pub fn known_claims(status: &ClusterStatusResponse) -> impl Iterator<Item = &FencingStatus> {
    status.nodes.iter().filter_map(|node| following(status).and(node.fencing.as_ref()))
}

/// Returns why the system shard's leader cannot work with the primary's backup.
pub fn standby_error(status: &ClusterStatusResponse) -> Option<&str> {
    let is_leaderless = following(status).is_some() && status.shards.iter().any(|shard| shard.leader == 0);
    let reported = status.nodes.iter().map(|node| node.standby_error.as_str()).find(|error| !error.is_empty());
    reported.or(is_leaderless.then_some("one of its shards has no leader"))
}

/// Says in a sentence why the cluster answers only reads, if it is a standby or sealed.
pub fn role(status: &ClusterStatusResponse) -> Option<String> {
    if let Some(standby) = following(status) {
        let primary = standby.row.as_ref()?.primary.as_ref()?;
        let error = standby_error(status).map(|error| format!(" It FAILS: {error}")).unwrap_or_default();
        let (name, lag) = (&primary.cluster_id, standby.lag as f64 / 1e9);
        return Some(format!(
            "The cluster is a standby of `{name}`, {lag:.1} s behind, and answers only reads.{error}"
        ));
    }
    status.sealed.then(|| match status.successor.as_str() {
        "" => "The cluster is sealed, and answers only reads until `everstep cluster unseal`.".into(),
        RECOVERED => "These nodes are sealed and answer only reads, because their cluster was recovered without them.".into(),
        uuid => format!("The cluster is sealed and answers only reads, because its standby {uuid} was promoted, or is being promoted."),
    })
}
