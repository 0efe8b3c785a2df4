//! Promotes a standby, and undoes the seal of a primary.
//!
//! A promotion has three steps: a claim in the primary's backup storage, the op `Cut` in the system shard, and the op
//! `End` in every shard. Before the cut, the command can simply be repeated. After it, the system shard's leader
//! completes the promotion by itself.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure, Context};
use everstep_cluster::{Failover, ReadOnly, RouteError, Server, Target, SYSTEM_SHARD};
use futures::future::try_join_all;
use proto::everstep::admin::v1::PromoteStandbyResponse;
use statemachine::standby::{Cut, End, Fenced, Kind, Primary, Stage, Standby};
use statemachine::tables::ShardRow;
use statemachine::Rule;
use tokio::time::{sleep, timeout, Instant};
use tonic::Status;

use super::claims::{Claim, Claims, Succeeded};
use super::follower::{commit, read_progress};
use crate::{format_time, Storage};

const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a planned promotion waits for the primary's seal.
const SEAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a forced promotion waits for the storage, which may have been lost with the primary.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a promotion waits for the shards to apply what the storage has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(4);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Serves the operators' requests for a switch between a primary and its standby.
pub struct Switch {
    server: Arc<Server>,
    /// This cluster's own continuous backup.
    backup: Option<Arc<Storage>>,
}

impl Switch {
    pub fn new(server: Arc<Server>, backup: Option<Arc<Storage>>) -> Arc<Self> {
        Arc::new(Self { server, backup })
    }

    fn row(&self) -> anyhow::Result<Standby> {
        self.server.standby().context("this cluster is no standby")
    }

    /// Returns this cluster's backup storage, and its UUID.
    fn own_backup(&self) -> anyhow::Result<(&Storage, String)> {
        let storage = self.backup.as_deref().context("this node has no `backup.storage`")?;
        Ok((storage, self.server.directory.uuid().context("the cluster has no UUID")?))
    }

    async fn run_promotion(&self, force: bool) -> anyhow::Result<PromoteStandbyResponse> {
        self.server.router.read(Target::System, Instant::now() + READ_TIMEOUT).await?;
        let row = self.row()?;
        if row.stage() == Stage::Promoted {
            bail!("this standby was promoted already, at {}", format_time(row.promoted));
        }
        if self.server.directory.read_only() == Some(ReadOnly::AwaitsNodes) {
            bail!(ReadOnly::AwaitsNodes.explain());
        }
        let mut claimed = None;
        if row.stage() == Stage::Following {
            let until;
            (claimed, until) = if force { self.claim_by_force(&row).await? } else { self.claim_seal(&row).await? };
            self.cut(until, Cut { force, is_fenced: claimed.is_some(), may_lack_entries: force }).await?;
        }
        let row = self.row()?;
        let is_resynced = row.aim != row.reached;
        let is_complete = claimed.is_some() && (!force || claimed == self.server.primary_seal());
        // A primary finds the claim in any format, but it needs a format with seals to act on it.
        let is_fenced = row.is_fenced && ShardRow::decode(&row.shard_row)?.format.has(Rule::Standby);
        open_shards(&self.server, &row).await?;
        tracing::warn!(moment = format_time(row.reached), is_complete, "the standby is promoted, and accepts writes");
        Ok(PromoteStandbyResponse { moment: row.reached, is_complete, is_fenced, is_resynced })
    }

    /// Waits until every shard has replayed the primary's seal, and claims it. Returns the seal's number, and the moment
    /// that the shards have to reach.
    async fn claim_seal(&self, row: &Standby) -> anyhow::Result<(Option<u32>, i64)> {
        let (backup, own) = (PrimaryBackup::open(row)?, own_claim(&self.server)?);
        let (claims, deadline) = (backup.claims(), Instant::now() + SEAL_TIMEOUT);
        // Without this, the second standby of a lost primary would be told to seal it.
        if let Some(rival) =
            timeout(SEAL_TIMEOUT, claims.rival(Some(&own))).await.context("the storage is silent")??
        {
            bail!(rival);
        }
        let copied = timeout(SEAL_TIMEOUT, backup.copied_until()).await.context("the storage is silent")??;
        loop {
            // A standby that is behind the storage may have a seal that the primary has undone since.
            let is_current = self.row()?.reached >= copied;
            if let Some(number) = self.server.primary_seal().filter(|_| is_current) {
                let taken = timeout(SEAL_TIMEOUT, claims.take(number, &own)).await;
                if taken.context("the storage is silent")?? {
                    return Ok((Some(number), 0));
                }
            }
            ensure!(
                Instant::now() < deadline,
                "the primary is not sealed as of {}, the moment that this standby has reached: run `everstep cluster seal` \
                 there, or use --force if the primary is lost",
                format_time(self.row()?.reached)
            );
            sleep(CHECK_INTERVAL * 5).await;
        }
    }

    /// Like `claim_seal`, but claims the primary's next seal if it has none, and does without a storage that fails.
    async fn claim_by_force(&self, row: &Standby) -> anyhow::Result<(Option<u32>, i64)> {
        let Ok(backup) = PrimaryBackup::open(row) else { return Ok((None, 0)) };
        let (claimed, copied) = tokio::join!(
            timeout(STORAGE_TIMEOUT, backup.fence(&self.server, row)),
            timeout(STORAGE_TIMEOUT, backup.copied_until())
        );
        let claimed = match claimed {
            Ok(Err(error)) if error.is::<Succeeded>() => return Err(error),
            claimed => claimed.ok().and_then(Result::ok),
        };
        Ok((claimed, copied.ok().and_then(Result::ok).unwrap_or_default()))
    }

    /// Claims this cluster's own seal in order to undo it. Returns the UUID of a standby that was promoted instead.
    async fn claim_unsealed(&self, number: u32, force: bool) -> anyhow::Result<Option<String>> {
        if let Some(known) = self.server.successor().filter(|_| !force) {
            return Ok(Some(known));
        }
        let (storage, primary) = self.own_backup()?;
        let claims = Claims { storage, primary: &primary };
        match force {
            true => claims.undo_by_force(number).await.map(|()| None),
            false => claims.undo(number).await,
        }
    }

    /// Decides the promotion as soon as all shards are at one moment from `until` on. A forced cut does not wait long.
    async fn cut(&self, until: i64, cut: Cut) -> anyhow::Result<()> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while Instant::now() < deadline {
            let row = self.row()?;
            // The op is refused if another round has begun meanwhile.
            let at_one_moment = Kind::Cut(Cut { force: false, ..cut });
            if row.aim == row.reached
                && row.reached >= until
                && commit(&self.server, SYSTEM_SHARD, at_one_moment).await.is_ok()
            {
                return Ok(());
            }
            sleep(CHECK_INTERVAL).await;
        }
        commit(&self.server, SYSTEM_SHARD, Kind::Cut(cut)).await
    }
}

pub(super) fn own_claim(server: &Server) -> anyhow::Result<Claim> {
    Ok(Claim::Successor(server.directory.uuid().context("the cluster has no UUID")?))
}

/// The backup that a standby follows.
struct PrimaryBackup {
    primary: Primary,
    storage: Storage,
}

impl PrimaryBackup {
    fn open(row: &Standby) -> anyhow::Result<Self> {
        let primary = row.primary.clone().unwrap_or_default();
        Ok(Self { storage: Storage::open_existing(&primary.storage)?, primary })
    }

    fn claims(&self) -> Claims<'_> {
        Claims { storage: &self.storage, primary: &self.primary.uuid }
    }

    /// Returns the moment up to which the storage has all of the primary's shards.
    async fn copied_until(&self) -> anyhow::Result<i64> {
        let progress = read_progress(&self.storage, &self.primary).await?;
        Ok(progress.iter().map(|shard| shard.until).min().unwrap_or_default())
    }

    /// Claims the primary's first seal that was not undone. Returns its number.
    async fn fence(&self, server: &Server, row: &Standby) -> anyhow::Result<u32> {
        self.claims().take_next(ShardRow::decode(&row.shard_row)?.access.seal_number, &own_claim(server)?).await
    }
}

/// Makes the claim that a forced promotion could not make, so that a primary that comes back seals itself.
pub(super) async fn fence_late(server: &Server, row: &Standby) -> anyhow::Result<()> {
    let fenced = async { PrimaryBackup::open(row)?.fence(server, row).await };
    fenced.await.context("the old primary cannot be told of the promotion")?;
    commit(server, SYSTEM_SHARD, Kind::Fenced(Fenced {})).await
}

/// Ends the standby in every shard. The system shard goes last, because the nodes begin to work when it has ended.
pub(super) async fn open_shards(server: &Server, row: &Standby) -> anyhow::Result<()> {
    let end = End { resync: row.aim != row.reached, may_lack_entries: row.may_lack_entries };
    let end = |shard| commit(server, shard, Kind::End(end));
    try_join_all(server.directory.data_shards().into_iter().map(end)).await?;
    end(SYSTEM_SHARD).await
}

fn status(error: &anyhow::Error) -> Status {
    match error.is::<RouteError>() {
        true => Status::unavailable(format!("{error:#}")),
        false => Status::failed_precondition(format!("{error:#}")),
    }
}

#[tonic::async_trait]
impl Failover for Switch {
    async fn promote(&self, force: bool) -> Result<PromoteStandbyResponse, Status> {
        self.run_promotion(force).await.map_err(|error| status(&error))
    }

    async fn mark_storage(&self, number: u32) {
        let Ok((storage, primary)) = self.own_backup() else { return };
        let marked = timeout(STORAGE_TIMEOUT, Claims { storage, primary: &primary }.mark(number)).await;
        if let Err(error) = marked.context("it is silent").and_then(|marked| marked) {
            let error = format!("{error:#}");
            tracing::warn!(error, "cannot record the seal in the backup storage, so undoing it will need --force");
        }
    }

    async fn withdraw_seal(&self, number: u32, force: bool) -> Result<(), Status> {
        let why = match timeout(SEAL_TIMEOUT, self.claim_unsealed(number, force)).await {
            Ok(Ok(None)) => return Ok(()),
            Ok(Ok(Some(uuid))) => format!("a standby ({uuid}) was promoted, and has the later writes"),
            Ok(Err(error)) => format!("it is unknown whether a standby was promoted: {error:#}"),
            Err(_) => "it is unknown whether a standby was promoted, because the backup storage is silent".into(),
        };
        Err(Status::failed_precondition(format!("{why}; with --force, both clusters may run the same workflows")))
    }
}
