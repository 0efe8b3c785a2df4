//! Brings the primary's log into a standby's shards. It runs on the leader of the standby's system shard.
//!
//! Each round reads ahead in every shard, picks the latest moment that all of them have, and replays up to it. So a
//! storage that fails leaves all shards at one moment. A new leader continues from the shards' rows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use everstep_base::telemetry::throttle::Throttle;
use everstep_base::{boxed, periodic};
use everstep_cluster::{Consistency, FetchError, RouteError, SYSTEM_SHARD, Server, Target};
use futures::future::{join_all, try_join_all};
use proto::everstep::admin::v1::FencingStatus;
use statemachine::op::{Op, answer, op};
use statemachine::standby::{self, Advance, Kind, Primary, Stage, Standby};
use statemachine::time::MINUTE;
use tokio::time::{Instant, sleep};

use super::claims::{Claim, Claims};
use super::log_reader::LogReader;
use super::promotion;
use crate::metadata::progress_file;
use crate::objects::{PROGRESS, Progress};
use crate::{Keys, Storage, open_existing};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which `progress.json` is read while it brings nothing new.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval at which the storage is checked for another cluster that has taken the primary's place, and at which the
/// standby tells the primary that it runs.
pub(super) const RIVAL_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Short, because a promotion waits for the follower.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);
/// Opening the storage checks its folder and its keys, which may name the cause of a lasting error, but takes many requests.
const REOPEN_AFTER_FAILURES: u32 = 2;
const TIMEOUT: Duration = Duration::from_secs(30);
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// The error for entries that the primary has applied and the standby's replicas could not.
#[derive(Debug, thiserror::Error)]
#[error("shard {0} cannot apply the primary's log from entry {1} on: run the primary's version on this standby")]
struct NotApplied(u32, u64);

/// Follows the primary, and completes an interrupted promotion, whenever this node leads the system shard. Returns once
/// the cluster has nothing more to do as a standby. `keys` are those of the primary's backup.
#[boxed]
pub async fn follow(server: Arc<Server>, keys: Keys) {
    tokio::join!(follow_while_leading(server.clone(), &keys), watch_for_rivals(&server));
}

/// Runs on every node, so that each remembers a rival and a shard that is ahead for the day on which the storage is gone.
async fn watch_for_rivals(server: &Server) {
    let (mut opened, warnings) = (None, Throttle::new(WARNING_INTERVAL));
    while let Some(row) = server.standby().filter(|row| row.stage() == Stage::Following) {
        let primary = row.primary.unwrap_or_default();
        opened = opened.or_else(|| Storage::open_existing(&primary.storage).ok());
        // The leader's other loop reports a storage that cannot be read.
        match &opened {
            Some(storage) if !server.directory.leads(SYSTEM_SHARD) => {
                read_claims(server, storage, &primary).await.ok();
                if let Ok(progress) = read_progress(storage, &primary).await {
                    note_lead(server, &progress).await;
                }
            }
            Some(storage) if read_progress(storage, &primary).await.is_ok() => {
                let registered = Claims { storage, primary: &primary.uuid }.register().await;
                if let Some(error) = registered.err().filter(|_| warnings.admit("register").is_some()) {
                    tracing::warn!(error = format!("{error:#}"), "cannot tell the primary that this standby runs");
                }
            }
            _ => {}
        }
        periodic::wait(RIVAL_CHECK_INTERVAL).await;
    }
}

async fn read_claims(server: &Server, storage: &Storage, primary: &Primary) -> anyhow::Result<()> {
    let (claims, own) = (Claims { storage, primary: &primary.uuid }, promotion::own_claim(server)?);
    let had_claimed = server.fencing().has_claimed;
    let (rival, standbys) = tokio::try_join!(claims.rival(Some(&own)), claims.standbys())?;
    if !standbys.has_standby || (rival.is_none() && (had_claimed || !server.fencing().rival.is_empty())) {
        // A directory that is not mounted is empty, and shows no claim either.
        read_progress(storage, primary).await?;
    }
    let learned = |known: &mut FencingStatus| {
        known.rival = rival.map(|rival| rival.to_string()).unwrap_or_default();
        let has_just_claimed = known.has_claimed && !had_claimed;
        known.has_claimed = has_just_claimed || standbys.successor.map(Claim::Successor) == Some(own);
        known.primary_has_lease = standbys.has_lease;
    };
    server.update_fencing(learned).await;
    Ok(())
}

async fn note_lead(server: &Server, progress: &[Progress]) {
    // Whole minutes, because each change is stored.
    let lead = Progress::lead(progress).map_or(0, |lead| lead.unrestorable() / MINUTE + 1);
    if lead != server.fencing().minutes_lacking {
        server.update_fencing(|known| known.minutes_lacking = lead).await;
    }
}

/// What the leader has read ahead. It outlasts errors and splits, because reading it again can take longer than the next of them.
#[derive(Default)]
struct ReadAhead {
    storage: Option<Storage>,
    readers: BTreeMap<u32, LogReader>,
}

async fn follow_while_leading(server: Arc<Server>, keys: &Keys) {
    let (mut failures, mut logged, mut ahead) = (0, String::new(), ReadAhead::default());
    while server.standby().is_some_and(|row| row.stage() != Stage::Promoted || !row.is_fenced) {
        if !server.directory.leads(SYSTEM_SHARD) {
            server.note_standby_error(String::new());
            ahead = ReadAhead::default();
            periodic::wait(CHECK_INTERVAL).await;
            continue;
        }
        let before = server.standby().map(|row| row.reached);
        let Err(error) = work(&server, keys, &mut ahead).await else { continue };
        if is_split(&error) || server.standby().is_some_and(|row| row.stage() == Stage::Cut) {
            // A split or a promotion ends the round that it interrupts.
            server.note_standby_error(String::new());
            sleep(POLL_INTERVAL).await;
            continue;
        }
        failures = if server.standby().map(|row| row.reached) == before { failures + 1 } else { 0 };
        if failures > REOPEN_AFTER_FAILURES {
            ahead.storage = None;
        }
        let text = format!("{error:#}");
        if text != logged {
            tracing::error!(error = text, "the standby's work with the primary's backup failed");
            logged.clone_from(&text);
        }
        server.note_standby_error(text);
        if error.is::<NotApplied>() {
            // The same binary would fail again, and each failure makes the replicas agree on a refusal.
            while server.standby().is_some_and(|row| row.stage() == Stage::Following) {
                periodic::wait(CHECK_INTERVAL).await;
            }
        }
        sleep((POLL_INTERVAL * 2_u32.pow(u32::min(failures, 8))).min(RETRY_DELAY_MAX)).await;
    }
    server.note_standby_error(String::new());
}

/// Returns whether a shard has replayed its primary's split, so that the work goes on with its children.
pub(super) fn is_split(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(RouteError::Split))
        || matches!(error.downcast_ref(), Some(FetchError::Route(RouteError::Split)))
}

async fn work(server: &Arc<Server>, keys: &Keys, ahead: &mut ReadAhead) -> anyhow::Result<()> {
    let row = read_row(server, SYSTEM_SHARD).await?;
    if row.stage() != Stage::Following {
        *ahead = ReadAhead::default();
    }
    match row.stage() {
        Stage::Following => replay_while_leading(server, row, keys, ahead).await,
        Stage::Cut => promotion::open_shards(server, &row).await,
        Stage::Promoted => promotion::fence_late(server, &row).await,
    }
}

async fn replay_while_leading(
    server: &Arc<Server>,
    row: Standby,
    keys: &Keys,
    ahead: &mut ReadAhead,
) -> anyhow::Result<()> {
    let (primary, mut reached) = (row.primary.unwrap_or_default(), row.reached);
    let opened = ahead.storage.take().map_or_else(|| open_existing(&primary.storage, keys.clone()), Ok)?;
    let (storage, readers) = (&*ahead.storage.insert(opened), &mut ahead.readers);
    readers.retain(|shard, _| server.shards().any(|live| live == *shard));
    for shard in server.shards() {
        let row = read_row(server, shard).await?;
        if !readers.get_mut(&shard).is_some_and(|reader| reader.skip_to(row.next)) {
            readers.insert(shard, LogReader::new(format!("{}/{shard}", primary.uuid), &row)?);
        }
    }
    let is_following = || server.standby().is_some_and(|row| row.stage() == Stage::Following);
    let mut next_check = Instant::now();
    while server.directory.leads(SYSTEM_SHARD) && is_following() && server.shards().eq(readers.keys().copied()) {
        let (progress, format) = (read_progress(storage, &primary).await?, server.directory.format());
        if next_check <= Instant::now() {
            read_claims(server, storage, &primary).await?;
            next_check = Instant::now() + RIVAL_CHECK_INTERVAL;
        }
        note_lead(server, &progress).await;
        // Without this, a wrong key would show only once the primary has new entries.
        storage.check_keys().await?;
        let (copied, progress) = (Progress::of_all(&progress), &progress);
        let reads = readers.iter_mut().map(|(&shard, reader)| async move {
            let progress = progress.get(shard as usize).copied().unwrap_or_else(|| reader.no_progress());
            reader.read(storage, progress, reached, format).await.with_context(|| format!("shard {shard}"))
        });
        let moment = try_join_all(reads).await?.into_iter().min().unwrap_or_default();
        if moment > reached || readers.values().any(|reader| reader.replay(moment).is_some()) {
            replay_up_to(server, readers, moment).await?;
        }
        server
            .note_standby_error(Progress::lead(progress).map(|it| format!("in the primary, {it}")).unwrap_or_default());
        if moment >= copied {
            server.note_caught_up();
        }
        if moment <= reached {
            sleep(POLL_INTERVAL).await;
        }
        reached = reached.max(moment);
    }
    Ok(())
}

async fn replay_up_to(server: &Server, readers: &mut BTreeMap<u32, LogReader>, moment: i64) -> anyhow::Result<()> {
    if readers.values().any(|reader| reader.replay(moment).is_some()) {
        commit(server, SYSTEM_SHARD, Kind::Advance(Advance { aim: moment, reached: 0 })).await?;
    }
    let shards = readers.iter_mut().map(|(&shard, reader)| async move {
        while let Some(replay) = reader.replay(moment) {
            commit(server, shard, Kind::Replay(replay)).await?;
            let row = server.standby_of(shard, Consistency::Monotonic, Instant::now() + TIMEOUT).await?;
            reader.applied(row.context("the standby is promoted")?.next)?;
        }
        anyhow::Ok(())
    });
    join_all(shards).await.into_iter().collect::<anyhow::Result<()>>()?;
    commit(server, SYSTEM_SHARD, Kind::Advance(Advance { aim: moment, reached: moment })).await
}

/// Returns how far the primary has copied each shard.
pub(super) async fn read_progress(storage: &Storage, primary: &Primary) -> anyhow::Result<Vec<Progress>> {
    let path = format!("{}/{PROGRESS}", primary.uuid);
    let progress = progress_file(storage, &primary.uuid).await?.unwrap_or_default().contents.shards;
    ensure!(
        !progress.is_empty(),
        "{storage}/{path} is missing or damaged, or the primary or a `backup create` runs too old a version"
    );
    Ok(progress)
}

async fn read_row(server: &Arc<Server>, shard: u32) -> anyhow::Result<Standby> {
    let row = server.standby_of(shard, Consistency::Linearizable, Instant::now() + TIMEOUT).await?;
    row.ok_or_else(|| anyhow!("shard {shard} is no standby"))
}

/// Commits a standby's op, and waits until this node's reads show it.
pub(super) async fn commit(server: &Server, shard: u32, kind: Kind) -> anyhow::Result<()> {
    let first = if let Kind::Replay(replay) = &kind { replay.first } else { 0 };
    let op = Op { kind: Some(op::Kind::Standby(standby::Op { kind: Some(kind) })) };
    let deadline = Instant::now() + TIMEOUT;
    let committed = server.router.propose(Target::Shard(shard), op, deadline).await?;
    server.standby_of(shard, Consistency::After { shard, index: committed.index }, deadline).await?;
    match committed.answer.kind {
        _ if committed.answer.entry_refused => bail!(NotApplied(shard, first)),
        Some(answer::Kind::Reject(reject)) => bail!(reject.message),
        _ => Ok(()),
    }
}
