//! Maintains the groups once a second: flushes rows to keep crash replay short, takes snapshots so that old log can be
//! purged, advances each log's watermark, adapts compactions to the free disk space, notes commit indexes, and updates
//! gauges.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::{Group, GroupStatus, Groups, metric, purge};
use crate::periodic;
use crate::storage::{self, DiskState, StorageConfig, blocking, fatal};

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Rounds between two extra snapshots while disk space is short. A snapshot keeps table files alive that have been compacted since, so
/// replacing the groups' snapshots in turn frees space.
const ROUNDS_PER_SNAPSHOT: usize = 10;
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until `stop` is cancelled or the groups are dropped.
pub async fn run(groups: Weak<Groups>, stop: CancellationToken) {
    let mut last_disk = DiskState::Enough;
    for round in 0_usize.. {
        tokio::select! {
            () = stop.cancelled() => return,
            () = periodic::wait(ROUND_INTERVAL) => {}
        }
        let Some(groups) = groups.upgrade() else { return };
        let (all, disk) = (groups.groups(), groups.disk());
        // Repeated while space is short, because a store may have been opened since.
        if disk != DiskState::Enough || last_disk != disk {
            limit_compactions(&groups, disk).await;
            last_disk = disk;
        }
        let is_turn = disk != DiskState::Enough && round.is_multiple_of(ROUNDS_PER_SNAPSHOT);
        let in_turn = if is_turn { all.get(round / ROUNDS_PER_SNAPSHOT % all.len().max(1)) } else { None };
        let statuses: Vec<GroupStatus> = all.iter().map(|group| group.status()).collect();
        update_gauges(&statuses);
        all.iter().zip(&statuses).for_each(|(group, status)| group.recent_commits.note(status.committed));
        for group in &all {
            flush_if_due(group, &groups.resources().config).await;
            if group.snapshot_is_due() || in_turn.is_some_and(|turn| turn.shard() == group.shard()) {
                group.make_snapshot().await;
            }
            purge::purge(group, disk, groups.log_hold_options()).await;
            if group.watermark_is_behind() {
                let group = group.clone();
                // Ignore the join error: if `advance_watermark` panicked, it will panic again in the next round.
                let _noted = blocking::spawn(move || group.advance_watermark()).await;
            }
        }

        metrics::gauge!(storage::metric::DISK_FULL).set(f64::from(u8::from(disk != DiskState::Enough)));
    }
}

/// Returns a percentage that spreads work over time. It follows from the key, so that simulations repeat.
pub(super) fn jitter(key: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key) % 100
}

/// Makes a stall show while nothing is written, or only snapshots and flushes, which may take long on a good disk too. Runs until the
/// groups are dropped.
pub(super) async fn probe_disk(groups: Weak<Groups>) {
    loop {
        periodic::wait(PROBE_INTERVAL).await;
        let Some(groups) = groups.upgrade() else { return };
        // A slow disk is probed too, or it would count as quick again as soon as it is idle.
        let is_free = groups.disk() == DiskState::Enough && !groups.resources().waits.is_overdue();
        let Some(group) = groups.group(0).filter(|_| is_free) else { continue };
        // Fails only while the node stops.
        group.log.probe_disk().ok();
        let (waits, directory) = (groups.resources().waits.clone(), groups.directory(0));
        drop((group, groups));
        // The state stores may be on another device than the log. Their own writes report any error.
        let _wait = waits.begin();
        blocking::spawn(move || directory.sync()).await.ok();
    }
}

/// Limits compactions while disk space is short, because each needs space for its output before it can remove its input. A compaction
/// that fills the disk is merely retried, but the log would fail with it.
async fn limit_compactions(groups: &Arc<Groups>, disk: DiskState) {
    let groups = groups.clone();
    let limited = blocking::spawn(move || groups.limit_compactions(disk)).await;
    if let Ok(Err(error)) = limited {
        tracing::warn!(%error, "cannot limit compactions while disk space is short");
    }
}

fn update_gauges(all: &[GroupStatus]) {
    let led = all.iter().filter(|status| status.is_leader && status.leader.is_some());
    let lag = led.clone().flat_map(|status| &status.followers).map(|follower| follower.lag).max();
    let stopped = all.iter().filter(|status| status.stopped.is_some());
    metrics::gauge!(metric::LEADERS).set(led.count() as f64);
    metrics::gauge!(metric::FOLLOWER_LAG).set(lag.unwrap_or_default() as f64);
    metrics::gauge!(metric::WAITING).set(all.iter().filter(|status| status.failed_entry.is_some()).count() as f64);
    metrics::gauge!(metric::STOPPED).set(stopped.count() as f64);
}

async fn flush_if_due(group: &Arc<Group>, config: &StorageConfig) {
    let progress = group.store().progress();
    let waited = progress.unflushed_since.map_or(Duration::ZERO, |since| since.elapsed());
    let due = waited >= config.flush_every
        || progress.unflushed_bytes >= config.flush_log_bytes
        || (group.snapshot_is_due() && waited > Duration::ZERO);
    if !due {
        return;
    }
    let store = group.store().clone();
    match blocking::spawn(move || store.flush()).await {
        Ok(Ok(())) => {}
        // Without flushed rows, the log could never be purged again.
        Ok(Err(error)) => fatal::stop("flushing a state store", error),
        Err(error) => fatal::stop("flushing a state store", error),
    }
}
