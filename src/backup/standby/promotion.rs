//! Promotes a standby.
//!
//! A promotion has three steps: a claim in the primary's backup storage, the op `Cut` in the system shard, and the op
//! `End` in every shard. Before the cut, the command can simply be repeated. After it, the system shard's leader
//! completes the promotion by itself.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use everstep_base::simulation::{self, Safeguard};
use everstep_cluster::failover::{has_writes_until, known_claims, minutes_lacking, standby_error};
use everstep_cluster::{ReadOnly, SYSTEM_SHARD, Server, Target};
use everstep_objectstore::Inconclusive;
use futures::future::try_join_all;
use proto::everstep::admin::v1::{PromoteStandbyRequest, PromoteStandbyResponse};
use statemachine::Rule;
use statemachine::op::SealShard;
use statemachine::standby::{Cut, End, Fenced, Kind, Primary, Stage, Standby};
use statemachine::tables::ShardRow;
use tokio::time::{Instant, sleep, timeout};

use super::claims::{Claim, Claims, Succeeded};
use super::fence::LEASE;
use super::follower::{commit, read_progress};
use super::log_reader::listed_progress;
use crate::objects::{PROGRESS, Progress};
use crate::{Storage, format_time};

const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a planned promotion waits for the primary's seal.
const SEAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a promotion waits for the storage, and then for the shards, if it may ignore the storage.
const BRIEFLY: Duration = Duration::from_secs(2);
/// How long the shards may make no progress before a promotion gives up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a forced promotion looks for further log, from a primary that still runs.
const ROUNDS_MAX: usize = 5;
/// A storage that refuses all calls for this long counts as gone.
const GONE_AFTER: Duration = Duration::from_secs(10);
/// A primary whose backup stands still for this long counts as lost. One that runs has looked for the claim by then, and one
/// that was frozen looks before it writes.
const SILENCE: Duration = Duration::from_secs(14);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A seal of the primary that a promotion claims.
#[derive(Clone, Copy)]
struct Seal {
    number: u32,
    /// How far the primary's backup went when the promotion began; `i64::MAX` if that is unknown.
    stored: i64,
}

impl Seal {
    /// Returns whether the primary has shown this seal since the promotion began. An older sight proves nothing: the primary may
    /// have been unsealed on another storage, or set back.
    fn holds(self, server: &Server) -> bool {
        server.standby().is_some_and(|row| row.reached > self.stored) && server.primary_seal() == Some(self.number)
    }
}

pub(super) async fn promote(
    server: &Arc<Server>,
    request: PromoteStandbyRequest,
) -> anyhow::Result<PromoteStandbyResponse> {
    server.router.read(Target::System, Instant::now() + READ_TIMEOUT).await?;
    let (before, force) = (row(server)?, request.force);
    if request.forget_primary {
        ensure!(
            before.stage() == Stage::Promoted && !before.is_fenced,
            "this cluster is not trying to tell its primary of a promotion"
        );
        commit(server, SYSTEM_SHARD, Kind::Fenced(Fenced {})).await?;
        return Ok(PromoteStandbyResponse { moment: before.reached, ..Default::default() });
    }
    if before.stage() == Stage::Promoted {
        bail!("this standby was promoted already, at {}", format_time(before.promoted));
    }
    if server.directory.read_only() == Some(ReadOnly::AwaitsNodes) {
        bail!(ReadOnly::AwaitsNodes.explain());
    }
    let (mut has_lease_ended, mut is_complete) = (false, false);
    if before.stage() == Stage::Following {
        let is_hasty = request.ignore_storage || simulation::omits(Safeguard::FullPromotion);
        let was_promised = server.fencing().primary_has_lease;
        if force && !is_hasty && server.primary_seal().is_none() {
            refuse_lead(server.fencing().minutes_lacking)?;
        }
        let claimed = match force {
            true => take_by_force(server, &before, is_hasty).await?,
            false => Some(claim_seal(server, &before).await?),
        };
        if let Some(seal) = claimed.filter(|_| force && !is_hasty) {
            has_lease_ended = outwait_primary(server, &before, seal).await.context(
                "this standby is not promoted, but the primary will seal itself if it finds the claim, so try again",
            )?;
            ensure!(
                has_lease_ended || !was_promised || seal.holds(server),
                "this standby is not promoted, because the primary has just given up its lease: stop it, and try again"
            );
        }
        if claimed.is_some() && !is_hasty {
            confirm_claim(server, &before).await?;
        }
        is_complete = claimed.is_some_and(|seal| !force || seal.holds(server));
        if !is_complete && !is_hasty {
            refuse_lead(minutes_lacking(&server.status().await))?;
        }
        ensure!(
            has_lease_ended || is_complete || !request.requires_fence,
            "this standby is not promoted, because the primary has no lease and has not sealed itself, so it may still accept \
             writes: make sure that it is stopped, and add --fenced{}",
            claimed.map_or("", |_| ". It was told to seal itself, and will do so when it reaches the storage")
        );
        cut(server, Cut { force, is_fenced: claimed.is_some(), may_lack_entries: force }).await?;
    }
    let row = row(server)?;
    let is_resynced = needs_resync(server, &row);
    // A primary finds the claim in any format, but it needs a format with seals to act on it.
    let is_fenced = row.is_fenced && ShardRow::decode(&row.shard_row)?.format.has(Rule::Standby);
    open_shards(server, &row).await?;
    let moment = if is_complete { row.reached } else { has_writes_until(&server.status().await, &row) };
    tracing::warn!(moment = format_time(moment), is_complete, "the standby is promoted, and accepts writes");
    Ok(PromoteStandbyResponse { moment, is_complete, is_fenced, is_resynced, has_lease_ended })
}

fn refuse_lead(minutes_lacking: i64) -> anyhow::Result<()> {
    ensure!(
        minutes_lacking == 0,
        "the time of a shard of the primary is ahead of the others, as after a wrong clock, so the standby lacks that shard's \
         writes of up to {minutes_lacking} min. Keep the primary running until `everstep standby status` shows no problem, or stop \
         it and add --force --ignore-storage --fenced to lose them. If the primary is sealed, `everstep cluster unseal` lets it work \
         meanwhile; that needs --force if this command has sealed it"
    );
    Ok(())
}

fn row(server: &Server) -> anyhow::Result<Standby> {
    server.standby().context("this cluster is no standby")
}

/// Waits until every shard has replayed the primary's seal, and claims it.
async fn claim_seal(server: &Arc<Server>, before: &Standby) -> anyhow::Result<Seal> {
    let (backup, own) = (PrimaryBackup::open(before)?, own_claim(server)?);
    // Without this, the second standby of a lost primary would be told to seal it.
    backup.refuse_rival(&own, i64::MAX).await?;
    // A standby that is behind the storage may have a seal that the primary has undone since.
    let stored = Progress::of_all(&read_progress(&backup.storage, &backup.primary).await?);
    catch_up(server, stored).await?;
    ensure!(
        server.primary_seal().is_none() || catch_up(server, stored.saturating_add(1)).await.is_ok(),
        "the primary was sealed at {}, but its backup has not gone on since, so it may have accepted writes again: start it or \
         mend its backup, or use --force if it is lost",
        format_time(stored)
    );
    let deadline = Instant::now() + SEAL_TIMEOUT;
    loop {
        if let Some(seal) = server.primary_seal().map(|number| Seal { number, stored })
            && seal.holds(server)
            && backup.claims().take(seal.number, &own).await?
        {
            note_claim(server).await;
            return Ok(seal);
        }
        if Instant::now() >= deadline {
            refuse_lead(minutes_lacking(&server.status().await))?;
            bail!(
                "the primary is not sealed as of {}, the moment that this standby has reached: {}run `everstep cluster seal` \
             there, or use --force if the primary is lost",
                format_time(row(server)?.reached),
                server
                    .primary_seal()
                    .map_or("", |_| "its seal was half undone, so repeat `everstep cluster unseal`, and then ")
            );
        }
        sleep(CHECK_INTERVAL * 5).await;
    }
}

/// Claims the primary's next seal, and applies all that the storage has. Returns the seal, or `None` if the
/// storage is gone or refuses the claim. Only a hasty promotion goes on beside a storage that is merely slow or silent.
async fn take_by_force(server: &Arc<Server>, before: &Standby, is_hasty: bool) -> anyhow::Result<Option<Seal>> {
    let gives_up = Instant::now() + GONE_AFTER;
    let fenced = async {
        loop {
            match claim_by_force(server, before).await {
                Err(error) if !is_hasty && !error.is::<Succeeded>() && Instant::now() < gives_up => {
                    sleep(RETRY_DELAY).await
                }
                claimed => return claimed,
            }
        }
    };
    let fenced = match is_hasty {
        true => timeout(BRIEFLY, fenced).await.unwrap_or_else(|late| Err(late.into())),
        false => fenced.await,
    };
    let claimed = match fenced {
        Ok(seal) => Some(seal),
        Err(error) if error.is::<Succeeded>() => return Err(error),
        Err(error) if error.is::<Inconclusive>() && !is_hasty => bail!(
            "{error:#}. The storage may have later writes, or name another standby that was promoted: try again, or add \
             --ignore-storage"
        ),
        Err(error) => {
            refuse_known_rival(server).await?;
            ensure!(
                is_hasty || !known_claims(&server.status().await).any(|known| known.primary_has_lease),
                "{error:#}. Only the storage can end the primary's lease: try again, or stop the primary and add --ignore-storage --fenced"
            );
            None
        }
    };
    let taken = take_log(server, before, claimed);
    if is_hasty {
        timeout(BRIEFLY * 2, taken).await.ok();
    } else if let Err(error) = taken.await {
        let seal = claimed.map_or("", |_| " The primary was already told to seal itself.");
        bail!("{error:#}.{seal} Try again, or add --ignore-storage to lose the writes that the standby lacks");
    }
    Ok(claimed)
}

/// Waits until a primary whose seal is claimed has sealed itself, or is silent. Fails if its backup goes on without a seal.
/// Returns whether it had a lease, which has ended by then.
async fn outwait_primary(server: &Arc<Server>, before: &Standby, seal: Seal) -> anyhow::Result<bool> {
    let has_lease = PrimaryBackup::open(before)?.claims().standbys().await?.has_lease;
    tracing::info!(has_lease, "waiting until the primary has sealed itself, or is silent");
    // The margin is for writes that were under way, and for clocks that run at different speeds.
    let long = LEASE.mul_f64(1.1);
    for wait in [if has_lease { long } else { SILENCE }, long] {
        let (reached, end) = (row(server)?.reached, Instant::now() + wait);
        while Instant::now() < end && !seal.holds(server) {
            sleep(CHECK_INTERVAL * 5).await;
        }
        take_log(server, before, Some(seal)).await?;
        if seal.holds(server) || row(server)?.reached == reached {
            return Ok(has_lease);
        }
        // The seal of a shard that is ahead cannot be replayed yet.
        refuse_lead(minutes_lacking(&server.status().await))?;
    }
    bail!(
        "the primary still runs, and has not sealed itself: seal or stop it. Does it use a copy of the storage, or a data \
         format before 3?"
    )
}

/// Claims the primary's first seal that was not undone.
async fn claim_by_force(server: &Server, row: &Standby) -> anyhow::Result<Seal> {
    let (backup, own) = (PrimaryBackup::open(row)?, own_claim(server)?);
    // The error of a read tells a bucket that is gone from one that is overloaded. That of a listing does not.
    let recorded = backup.claims().progress_in_backup().await?;
    let before = if row.stage() == Stage::Promoted { row.promoted } else { i64::MAX };
    // Segments beyond `progress.json` are no sign of life either.
    let listed = listed_progress(&backup.storage, &backup.primary.uuid, &recorded);
    let (refused, listed) = tokio::join!(backup.refuse_rival(&own, before), listed);
    let listed = refused.and(listed)?;
    let stored = if listed.is_empty() { i64::MAX } else { Progress::of_all(&listed) };
    let number = backup.claims().take_next(ShardRow::decode(&row.shard_row)?.access.seal_number, &own).await?;
    note_claim(server).await;
    Ok(Seal { number, stored })
}

/// Fails if a forced unseal has erased the claim, or if a restore has ended just before it, and so could not see it.
async fn confirm_claim(server: &Server, row: &Standby) -> anyhow::Result<()> {
    let (backup, own) = (PrimaryBackup::open(row)?, own_claim(server)?);
    let claims = backup.claims();
    let (standbys, ()) = tokio::try_join!(claims.standbys(), backup.refuse_rival(&own, i64::MAX))?;
    ensure!(
        standbys.successor.map(Claim::Successor) == Some(own),
        "this standby is not promoted, because its claim is gone from the storage: was the primary unsealed by force?"
    );
    Ok(())
}

/// Makes the status show the promotion as unfinished until it is done.
async fn note_claim(server: &Server) {
    server.update_fencing(|known| known.has_claimed = true).await;
}

async fn refuse_known_rival(server: &Arc<Server>) -> anyhow::Result<()> {
    let mut known = server.status().await.nodes.into_iter().filter_map(|node| node.fencing);
    match known.find(|fencing| !fencing.rival.is_empty()) {
        Some(fencing) => bail!("the storage does not take a claim now, and has last said that {}", fencing.rival),
        None => Ok(()),
    }
}

/// Waits until the shards have all of the primary's log that can be read.
async fn take_log(server: &Arc<Server>, before: &Standby, claimed: Option<Seal>) -> anyhow::Result<()> {
    for round in 0..ROUNDS_MAX {
        let until = match async { PrimaryBackup::open(before)?.copied_until(claimed.is_some()).await }.await {
            Err(error) if round == 0 && claimed.is_none() && !error.is::<Inconclusive>() => break,
            until => until?,
        };
        if row(server)?.reached >= until || claimed.is_some_and(|seal| seal.holds(server)) {
            break;
        }
        catch_up(server, until).await?;
    }
    Ok(())
}

/// Waits until all shards have reached a moment, for as long as they advance. A round that ends with a split advances only the aim.
async fn catch_up(server: &Arc<Server>, until: i64) -> anyhow::Result<()> {
    let moments = || row(server).map(|row| (row.reached, row.aim));
    let (mut latest, mut since) = (moments()?, Instant::now());
    while latest.0 < until {
        if since.elapsed() >= CATCH_UP_TIMEOUT {
            let (status, until, reached) = (server.status().await, format_time(until), format_time(latest.0));
            let why = standby_error(&status).unwrap_or("it does not advance");
            bail!("the storage has writes up to {until}, but this standby only up to {reached}: {why}");
        }
        sleep(CHECK_INTERVAL).await;
        if std::mem::replace(&mut latest, moments()?) != latest {
            since = Instant::now();
        }
    }
    Ok(())
}

/// Decides the promotion as soon as all shards are at one moment. A forced cut does not wait long for that.
async fn cut(server: &Server, cut: Cut) -> anyhow::Result<()> {
    let deadline = Instant::now() + BRIEFLY * 2;
    while Instant::now() < deadline {
        let row = row(server)?;
        // The op is refused if another round has begun meanwhile.
        let at_one_moment = Kind::Cut(Cut { force: false, ..cut });
        if row.aim == row.reached && commit(server, SYSTEM_SHARD, at_one_moment).await.is_ok() {
            return Ok(());
        }
        sleep(CHECK_INTERVAL).await;
    }
    commit(server, SYSTEM_SHARD, Kind::Cut(cut)).await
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

    /// Fails with [`Succeeded`] if another cluster has taken the primary's place. Counts only the restores `before` a time.
    async fn refuse_rival(&self, own: &Claim, before: i64) -> anyhow::Result<()> {
        self.claims().rival_before(Some(own), before).await?.map_or(Ok(()), |rival| Err(rival.into()))
    }

    /// Returns the moment up to which the storage has all of the primary's shards. A primary may have died between its
    /// last segments and `progress.json`; if the storage can be written, this records them for the follower.
    async fn copied_until(&self, is_writable: bool) -> anyhow::Result<i64> {
        let (uuid, recorded) = (&self.primary.uuid, read_progress(&self.storage, &self.primary).await?);
        let listed = listed_progress(&self.storage, uuid, &recorded).await?;
        if !is_writable || Progress::of_all(&listed) == Progress::of_all(&recorded) {
            return Ok(Progress::of_all(&recorded));
        }
        self.storage
            .raw()
            .write(&format!("{uuid}/{PROGRESS}"), Progress::encode(uuid, &listed, Default::default())?.into())
            .await?;
        Ok(Progress::of_all(&listed))
    }
}

/// Returns whether the shards may be at different moments. Those of a recovered standby may still be behind its system shard.
fn needs_resync(server: &Server, row: &Standby) -> bool {
    row.aim != row.reached || (row.may_lack_entries && server.is_recovered())
}

/// Ends the standby in every shard. The system shard goes last, because the nodes begin to work when it has ended.
pub(super) async fn open_shards(server: &Arc<Server>, row: &Standby) -> anyhow::Result<()> {
    // A time that is ahead of the clock has gone on since the last entry, but only in the shards that have replayed one.
    let times = server.shards().filter_map(|shard| Some(server.groups.group(shard)?.earliest_time()));
    let moment = times.fold(row.reached, i64::max);
    let end = End { resync: needs_resync(server, row), may_lack_entries: row.may_lack_entries, moment };
    if end.resync {
        let note = server.switch_format_for_imports().await?;
        if !note.is_empty() {
            tracing::warn!("{note}");
        }
    }
    let end = |shard| commit(server, shard, Kind::End(end));
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    while let Err(error) = try_join_all(server.directory.data_shards().into_iter().map(end)).await {
        if !super::follower::is_split(&error) || Instant::now() >= deadline {
            return Err(error);
        }
        sleep(RETRY_DELAY).await;
    }
    end(SYSTEM_SHARD).await
}

/// Makes the claim that a forced promotion could not make, so that a primary that comes back seals itself. If another
/// cluster has the claim, this one seals itself instead.
pub(super) async fn fence_late(server: &Server, row: &Standby) -> anyhow::Result<()> {
    let fenced = claim_by_force(server, row).await;
    // An operator who has undone the seal has decided for this cluster.
    let is_undecided = server.directory.access().seal_number == 0;
    if let Some(rival) = fenced.as_ref().err().filter(|error| error.is::<Succeeded>() && is_undecided) {
        tracing::error!(%rival, "another cluster has taken the primary's place first, so this cluster seals itself");
        super::fence::seal(server, SealShard { number: 1, ..Default::default() }).await?;
    }
    fenced.context("the old primary cannot be told of the promotion")?;
    commit(server, SYSTEM_SHARD, Kind::Fenced(Fenced {})).await
}
