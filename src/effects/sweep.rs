//! Applies a namespace change to all its runs: a new retention or archival, its deletion, or the end of its import (statemachine::system::sweep). Runs
//! on the leader of the system shard. It proposes the change to each data shard page by page, then marks the shard as
//! done in the namespace's row. A new leader repeats the pages of an unfinished shard, which is harmless.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use everstep_cluster::{Consistency, Router, SYSTEM_SHARD, Target, now};
use everstep_reads::requests::CountWaiting;
use proto::everstep::migration::v1::{self as migration, Wake};
use statemachine::archive::settings::for_shards;
use statemachine::archive::{self, Backlog, Flush};
use statemachine::op::{ChangeRetention, DropNamespace, EndSweep, NamespaceMetadata, Op, Resync, answer, op};
use statemachine::state::{Namespace, Sweep};
use statemachine::system::sweep::{is_imported, needs_repeat, shards_left};
use statemachine::tables;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// Number of runs changed by one op. Deletions have smaller pages, as a run may have a long history.
const RETENTION_PAGE: u32 = 256;
const DROP_PAGE: u32 = 16;
const WAKE_PAGE: u32 = 256;
/// Number of namespaces read at a time.
const NAMESPACES_PAGE: usize = 100;
/// Timeout of one proposal.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between pages, so that client requests are not held up.
const PAGE_DELAY: Duration = Duration::from_millis(5);
/// Delay before a sweep is retried: after a failure, or while a deleted namespace's row must still be kept.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Interval between checks for unfinished sweeps, in case a namespace change's Effect was lost.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const LOG_AGAIN_AFTER: Duration = Duration::from_secs(600);
/// A deletion waits this long for uploads, before other namespaces have their turn.
const UPLOAD_TIME: Duration = Duration::from_secs(3);

/// Why a sweep is not complete yet.
pub(super) enum Unfinished {
    /// An election, a split or the delay of a deletion, all of which pass by themselves.
    NotYet,
    /// A shard has refused an op, or the archive lags. That may last, so it is logged.
    Stuck(String),
}

/// The namespaces whose sweeps are stuck: since when, and when that was last logged.
type Stuck = BTreeMap<String, (Instant, Instant)>;

/// Carries out all unfinished sweeps. Runs while this node leads the system shard.
pub(super) async fn sweep(router: Arc<Router>, changed: Arc<Notify>) {
    let mut stuck = Stuck::new();
    loop {
        let lost_at = router.directory.lost_at();
        // After a loss an imported namespace is closed until its repeat, which must not wait for a long sweep.
        tokio::select! {
            biased;
            () = router.directory.until_loss_after(lost_at) => {}
            () = sweep_once(&router, &changed, lost_at, &mut stuck) => {}
        }
    }
}

/// Begins the repeats that a loss calls for, or else works on the sweeps. Then waits until the rows are worth checking again.
async fn sweep_once(router: &Arc<Router>, changed: &Notify, lost_at: i64, stuck: &mut Stuck) {
    let mut wait = CHECK_INTERVAL;
    match pending(router, lost_at) {
        Ok(rows) if rows.iter().any(|row| needs_repeat(row, lost_at)) => {
            for row in rows.iter().filter(|row| needs_repeat(row, lost_at)) {
                note(stuck, row, repeat(router, row).await);
            }
            wait = RETRY_DELAY;
        }
        Ok(rows) => {
            stuck.retain(|id, _| rows.iter().any(|row| row.id == *id));
            for row in rows {
                wait = wait.min(note(stuck, &row, sweep_namespace(router, &row).await));
            }
        }
        Err(fault) => {
            tracing::error!(%fault, "cannot read the namespaces");
            wait = RETRY_DELAY;
        }
    }
    let _ = timeout(wait, changed.notified()).await;
}

/// Logs an attempt that is stuck, and returns the time until the next one. That grows, because each attempt adds to the shards' logs.
fn note(stuck: &mut Stuck, row: &Namespace, attempt: Result<(), Unfinished>) -> Duration {
    let why = match attempt {
        Ok(()) => return CHECK_INTERVAL,
        Err(Unfinished::NotYet) => return RETRY_DELAY,
        Err(Unfinished::Stuck(why)) => why,
    };
    let (now, is_new) = (Instant::now(), !stuck.contains_key(&row.id));
    let (since, logged) = stuck.entry(row.id.clone()).or_insert((now, now));
    if is_new || now - *logged >= LOG_AGAIN_AFTER {
        *logged = now;
        tracing::warn!(namespace = name_of(row), why, "a namespace change cannot be applied to its runs; trying again");
    }
    ((now - *since) / 4).clamp(RETRY_DELAY, CHECK_INTERVAL)
}

fn name_of(row: &Namespace) -> &str {
    row.info.as_ref().map_or(&row.id, |info| &info.name)
}

/// Returns the namespaces whose sweeps are unfinished or must be repeated.
fn pending(router: &Router, lost_at: i64) -> Result<Vec<Namespace>, statemachine::Fault> {
    let Some(rows) = router.directory.local(SYSTEM_SHARD) else { return Ok(Vec::new()) };
    let (mut found, mut after) = (Vec::new(), None::<String>);
    loop {
        let page = tables::namespaces(&rows, after.as_deref(), NAMESPACES_PAGE)?;
        after = page.last().and_then(|row| row.info.as_ref()).map(|info| info.name.clone());
        let last = page.len() < NAMESPACES_PAGE;
        found.extend(page.into_iter().filter(|row| row.sweep.is_some() || needs_repeat(row, lost_at)));
        if last {
            return Ok(found);
        }
    }
}

/// Has a namespace's sweeps begun again. That opens an imported namespace, so all shards must know of its import first.
async fn repeat(router: &Arc<Router>, row: &Namespace) -> Result<(), Unfinished> {
    if is_imported(row) {
        end_import(router, row, &router.directory.data_shards()).await?;
    }
    propose(router, Target::System, op::Kind::Resync(Resync { namespace_id: row.id.clone() })).await.map(drop)
}

/// Tells shards that the namespace's import is finished. After that, they have no older executions.
pub(super) async fn end_import(router: &Arc<Router>, row: &Namespace, shards: &[u32]) -> Result<(), Unfinished> {
    for &shard in shards {
        propose_pages(router, shard, |from| wake(row, Wake { from, ..Default::default() })).await?;
    }
    Ok(())
}

/// Sweeps all shards.
async fn sweep_namespace(router: &Arc<Router>, row: &Namespace) -> Result<(), Unfinished> {
    let Some(sweep) = &row.sweep else { return Ok(()) };
    let shards_left = || router.directory.cluster().map(|cluster| shards_left(&cluster, sweep));
    let left = shards_left().ok_or(Unfinished::NotYet)?;
    if sweep.wake.is_some() {
        // Runs that wake send messages to other shards, which refuse them until they know that the import is finished.
        end_import(router, row, &left).await?;
    } else if let Some(configure) = for_shards(row).and_then(|op| op.kind) {
        for &shard in left.iter().filter(|_| sweep.drop && sweep.retention != 0) {
            sweep_shard(router, row, &Sweep { retention: sweep.retention, ..Default::default() }, shard).await?;
        }
        // Retention goes on in the shards whose turn comes later, and must spare the runs that are not archived.
        for &shard in &left {
            propose(router, Target::Shard(shard), configure.clone()).await?;
        }
        if sweep.drop {
            await_archive(router, row, &left).await?;
        }
    }
    for (at, &shard) in left.iter().enumerate() {
        sweep_shard(router, row, sweep, shard).await?;
        // Marking the last shard as done deletes the namespace itself. Its runs are deleted already.
        if sweep.drop && at + 1 == left.len() && now() < sweep.keep_until {
            return Err(Unfinished::NotYet);
        }
        let end = EndSweep { namespace_id: row.id.clone(), number: sweep.number, shard };
        propose(router, Target::System, op::Kind::EndSweep(end)).await?;
    }
    // A shard may have been split meanwhile.
    if shards_left() == Some(left) { Ok(()) } else { Err(Unfinished::NotYet) }
}

/// Has the runs of a deleted namespace uploaded that wait for the archive, which the deletion would otherwise lose.
async fn await_archive(router: &Arc<Router>, row: &Namespace, shards: &[u32]) -> Result<(), Unfinished> {
    let (before, end) = (count_waiting(router, row).await?, Instant::now() + UPLOAD_TIME);
    let flush = archive::Op { namespace_id: row.id.clone(), kind: Some(archive::op::Kind::Flush(Flush {})) };
    for &shard in shards.iter().filter(|_| before.runs > 0) {
        propose(router, Target::Shard(shard), op::Kind::Archive(flush.clone())).await?;
    }
    let mut left = before;
    while left.runs > 0 && Instant::now() < end {
        sleep(UPLOAD_TIME / 20).await;
        left = count_waiting(router, row).await?;
    }
    match left.runs {
        0 => Ok(()),
        _ if left != before => Err(Unfinished::NotYet),
        runs => Err(Unfinished::Stuck(format!(
            "{runs} closed runs wait for the archive. If its storage is gone for good, run `everstep archive give-up --namespace {}`",
            name_of(row)
        ))),
    }
}

async fn count_waiting(router: &Arc<Router>, row: &Namespace) -> Result<Backlog, Unfinished> {
    let count = CountWaiting { namespace_id: row.id.clone(), closed_until: i64::MAX };
    router.search(count, Consistency::Linearizable, Instant::now() + PROPOSE_TIMEOUT).await.or(Err(Unfinished::NotYet))
}

/// Applies the namespace change to one shard, page by page.
pub(super) async fn sweep_shard(
    router: &Arc<Router>,
    row: &Namespace,
    sweep: &Sweep,
    shard: u32,
) -> Result<(), Unfinished> {
    let page = |from| {
        let namespace_id = row.id.clone();
        if sweep.drop {
            op::Kind::DropNamespace(DropNamespace { namespace_id, max: DROP_PAGE, import_epoch: row.import_epoch })
        } else if let Some(closed_since) = sweep.wake {
            wake(row, Wake { from, max: WAKE_PAGE, closed_since })
        } else {
            let (retention, max, past) = (sweep.retention, RETENTION_PAGE, row.past_retention.clone());
            op::Kind::ChangeRetention(ChangeRetention { namespace_id, retention, from, max, past })
        }
    };
    let changed = propose_pages(router, shard, page).await?;
    tracing::info!(namespace = row.id, shard, changed, drop = sweep.drop, "namespace change applied to its runs");
    Ok(())
}

/// Proposes the op for each cursor. Returns the number of changed executions.
async fn propose_pages(router: &Arc<Router>, shard: u32, page: impl Fn(Bytes) -> op::Kind) -> Result<u64, Unfinished> {
    let (mut from, mut changed) = (Bytes::new(), 0);
    loop {
        let Some(answer::Kind::Sweep(swept)) = propose(router, Target::Shard(shard), page(from)).await? else {
            return Err(Unfinished::Stuck(format!("shard {shard} has not answered with a page")));
        };
        changed += u64::from(swept.changed);
        if swept.next.is_empty() {
            return Ok(changed);
        }
        from = swept.next;
        sleep(PAGE_DELAY).await;
    }
}

fn wake(row: &Namespace, page: Wake) -> op::Kind {
    let namespace = Some(NamespaceMetadata { id: row.id.clone(), ..Default::default() });
    op::Kind::Migration(migration::Op {
        namespace,
        epoch: row.import_epoch,
        kind: Some(migration::op::Kind::Wake(page)),
    })
}

pub(super) async fn propose(
    router: &Arc<Router>,
    target: Target<'_>,
    kind: op::Kind,
) -> Result<Option<answer::Kind>, Unfinished> {
    let op = Op { kind: Some(kind) };
    let committed = router.propose(target, op, Instant::now() + PROPOSE_TIMEOUT).await.map_err(|error| {
        tracing::debug!(%error, "a step of a namespace sweep was not committed; retrying");
        Unfinished::NotYet
    })?;
    router.directory.catch_up_with(SYSTEM_SHARD, committed.time).await;
    match committed.answer.kind {
        Some(answer::Kind::Reject(reject)) => {
            Err(Unfinished::Stuck(format!("shard {} refuses it: {}", committed.shard, reject.message)))
        }
        answer => Ok(answer),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stuck_sweep_is_logged_now_and_then_and_tried_less_often() {
        let (mut stuck, row, mut waits, mut logged) = (Stuck::new(), Namespace::default(), Vec::new(), Vec::new());
        let begun = Instant::now();
        while begun.elapsed() < LOG_AGAIN_AFTER + 2 * CHECK_INTERVAL {
            let wait = note(&mut stuck, &row, Err(Unfinished::Stuck("refused".into())));
            logged.extend(stuck.values().map(|(_, logged)| *logged));
            waits.push(wait);
            sleep(wait).await;
        }
        logged.dedup();
        assert_eq!((logged.len(), waits.first(), waits.last()), (2, Some(&RETRY_DELAY), Some(&CHECK_INTERVAL)));
    }
}
