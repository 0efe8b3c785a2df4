//! Applies a namespace change to all its runs: a new retention or archival, its deletion, or the end of its import (statemachine::system::sweep). Runs
//! on the leader of the system shard. It proposes the change to each data shard page by page, then marks the shard as
//! done in the namespace's row. A new leader repeats the pages of an unfinished shard, which is harmless.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use everstep_cluster::{Router, SYSTEM_SHARD, Target, now};
use proto::everstep::migration::v1::{self as migration, Wake};
use statemachine::archive::settings::for_shards;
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

/// Carries out all unfinished sweeps. Runs while this node leads the system shard.
pub(super) async fn sweep(router: Arc<Router>, changed: Arc<Notify>) {
    loop {
        let lost_at = router.directory.lost_at();
        // After a loss an imported namespace is closed until its repeat, which must not wait for a long sweep.
        tokio::select! {
            biased;
            () = router.directory.until_loss_after(lost_at) => {}
            () = sweep_once(&router, &changed, lost_at) => {}
        }
    }
}

/// Begins the repeats that a loss calls for, or else works on the sweeps. Then waits until the rows are worth checking again.
async fn sweep_once(router: &Arc<Router>, changed: &Notify, lost_at: i64) {
    let mut wait = CHECK_INTERVAL;
    match pending(router, lost_at) {
        Ok(rows) if rows.iter().any(|row| needs_repeat(row, lost_at)) => {
            for row in rows.iter().filter(|row| needs_repeat(row, lost_at)) {
                repeat(router, row).await;
            }
            wait = RETRY_DELAY;
        }
        Ok(rows) => {
            for row in rows {
                if !sweep_namespace(router, &row).await {
                    wait = RETRY_DELAY;
                }
            }
        }
        Err(fault) => {
            tracing::error!(%fault, "cannot read the namespaces");
            wait = RETRY_DELAY;
        }
    }
    let _ = timeout(wait, changed.notified()).await;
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
async fn repeat(router: &Arc<Router>, row: &Namespace) {
    if !is_imported(row) || end_import(router, row, &router.directory.data_shards()).await {
        propose(router, Target::System, op::Kind::Resync(Resync { namespace_id: row.id.clone() })).await;
    }
}

/// Tells shards that the namespace's import is finished. Returns whether they all know it, and have no older executions.
pub(super) async fn end_import(router: &Arc<Router>, row: &Namespace, shards: &[u32]) -> bool {
    for &shard in shards {
        if propose_pages(router, shard, |from| wake(row, Wake { from, ..Default::default() })).await.is_none() {
            return false;
        }
    }
    true
}

/// Sweeps all shards. Returns whether the sweep is complete.
async fn sweep_namespace(router: &Arc<Router>, row: &Namespace) -> bool {
    let Some(sweep) = &row.sweep else { return true };
    let Some(left) = router.directory.cluster().map(|cluster| shards_left(&cluster, sweep)) else { return false };
    // Runs that wake send messages to other shards, which refuse them until they know that the import is finished.
    if sweep.wake.is_some() && !end_import(router, row, &left).await {
        return false;
    }
    // Retention goes on in the shards whose turn comes later, and must spare the runs that are not archived.
    let archival = for_shards(row).and_then(|op| op.kind).filter(|_| sweep.wake.is_none());
    for (&shard, kind) in left.iter().zip(archival.iter().cycle()) {
        if propose(router, Target::Shard(shard), kind.clone()).await.is_none() {
            return false;
        }
    }
    for (at, &shard) in left.iter().enumerate() {
        if !sweep_shard(router, row, sweep, shard).await {
            return false;
        }
        // Marking the last shard as done deletes the namespace itself. Its runs are deleted already.
        if sweep.drop && at + 1 == left.len() && now() < sweep.keep_until {
            return false;
        }
        let end = EndSweep { namespace_id: row.id.clone(), number: sweep.number, shard };
        if propose(router, Target::System, op::Kind::EndSweep(end)).await.is_none() {
            return false;
        }
    }
    // A shard may have been split meanwhile.
    router.directory.cluster().is_some_and(|cluster| shards_left(&cluster, sweep) == left)
}

/// Applies the namespace change to one shard, page by page. Returns whether the shard is done.
pub(super) async fn sweep_shard(router: &Arc<Router>, row: &Namespace, sweep: &Sweep, shard: u32) -> bool {
    let page = |from| {
        let namespace_id = row.id.clone();
        if sweep.drop {
            op::Kind::DropNamespace(DropNamespace { namespace_id, max: DROP_PAGE, import_epoch: row.import_epoch })
        } else if let Some(closed_since) = sweep.wake {
            wake(row, Wake { from, max: WAKE_PAGE, closed_since })
        } else {
            let (retention, max) = (sweep.retention, RETENTION_PAGE);
            op::Kind::ChangeRetention(ChangeRetention { namespace_id, retention, from, max })
        }
    };
    let Some(changed) = propose_pages(router, shard, page).await else { return false };
    tracing::info!(namespace = row.id, shard, changed, drop = sweep.drop, "namespace change applied to its runs");
    true
}

/// Proposes the op for each cursor. Returns the number of changed executions, or `None` if a page has failed.
async fn propose_pages(router: &Arc<Router>, shard: u32, page: impl Fn(Bytes) -> op::Kind) -> Option<u64> {
    let (mut from, mut changed) = (Bytes::new(), 0);
    loop {
        let answer::Kind::Sweep(swept) = propose(router, Target::Shard(shard), page(from)).await? else { return None };
        changed += u64::from(swept.changed);
        if swept.next.is_empty() {
            return Some(changed);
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

pub(super) async fn propose(router: &Arc<Router>, target: Target<'_>, kind: op::Kind) -> Option<answer::Kind> {
    let op = Op { kind: Some(kind) };
    match router.propose(target, op, Instant::now() + PROPOSE_TIMEOUT).await {
        Ok(committed) => {
            router.directory.catch_up_with(SYSTEM_SHARD, committed.time).await;
            committed.answer.kind
        }
        Err(error) => {
            tracing::debug!(%error, "a step of a namespace sweep was not committed; retrying");
            None
        }
    }
}
