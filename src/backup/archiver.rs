//! Continuous backup: keeps a backup up to date while the cluster runs.
//!
//! Every node runs the archiver, but it is active only on the system shard's leader. Two loops run side by side: one
//! copies new log entries every `log_every`, the other copies snapshots every `snapshot_every` and then prunes old
//! objects. The loops fail and retry independently, so that a slow or failing snapshot upload does not delay the log
//! copy until the nodes have purged the entries. A third loop looks for lost objects.

use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use everstep_base::config::Backup;
use everstep_base::{boxed, periodic};
use everstep_cluster::{ReadOnly, SYSTEM_SHARD, Server};
use everstep_objectstore::{KeyError, patiently};
use parking_lot::Mutex;
use proto::everstep::admin::v1::BackupStatus;
use statemachine::time::SECOND;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::copies::Round;
use super::kept::Kept;
use super::log_copy::WentBack;
use super::{Copies, Gap, Source, Storage, format_time, prune};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Longest interval between the log copies of a cluster whose standby has claimed its place. A repeated promotion waits for one.
const CLAIMED_INTERVAL: Duration = Duration::from_secs(5);
/// Longest wait before a failed log copy is retried, and shortest wait before a failed snapshot copy is.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// After moves, a single node may have the log that the backup needs next. The backup waits so long for it to restart.
const REPLICA_WAIT: Duration = Duration::from_secs(300);
/// Longest wait before a failed snapshot copy is retried. The backup failure alert needs a failure every ten minutes to
/// keep firing.
const SNAPSHOT_RETRY_DELAY_MAX: Duration = Duration::from_secs(300);
/// Interval at which a persistent backup failure is logged again.
const LOG_AGAIN_AFTER: Duration = Duration::from_secs(600);
/// Number of log copy rounds between listings of the backup storage, which detect lost objects.
const ROUNDS_PER_LISTING: u32 = 5;
/// The pause between storage listings is at least this multiple of the last listing's duration.
const LISTING_PAUSE_FACTOR: u32 = 20;
const UNCHECKED_BASE: &str =
    "a version before 0.4.0 has made its newest snapshots, without checking them; new ones are being copied";

/// The archiver's loops and checks, which fail independently.
#[derive(Debug, Clone, Copy)]
enum Part {
    Logs,
    Snapshots,
    Listings,
    ShardTimes,
}

struct Failure {
    error: String,
    logged: Instant,
    /// The keys do not open an object, so a restore may fail whatever the listing shows.
    is_of_keys: bool,
}

struct Archiver {
    settings: Backup,
    storage: Arc<Storage>,
    source: Source,
    server: Arc<Server>,
    /// The latest failure of each `Part` that fails.
    failures: Mutex<[Option<Failure>; 4]>,
    needs_snapshots: Notify,
    /// When the next storage listing is due. Locked while snapshots are copied, because a concurrent listing would miss
    /// their newest files.
    next_listing: tokio::sync::Mutex<Instant>,
}

/// Runs the continuous backup whenever this node leads the system shard. Never returns.
#[boxed]
pub async fn archive(settings: Backup, storage: Arc<Storage>, source: Source, server: Arc<Server>) {
    metrics::gauge!("everstep_backup_time").set(0);
    let (failures, needs_snapshots) = Default::default();
    let next_listing = tokio::sync::Mutex::new(Instant::now());
    let archiver = Archiver { settings, storage, source, server, failures, needs_snapshots, next_listing };
    let directory = &archiver.server.directory;
    let is_in_charge =
        || directory.leads(SYSTEM_SHARD) && matches!(directory.read_only(), None | Some(ReadOnly::Sealed));
    let until = async |wanted: bool| {
        while is_in_charge() != wanted {
            periodic::wait(CHECK_INTERVAL).await;
        }
    };
    loop {
        until(true).await;
        tokio::select! {
            () = archiver.run() => {}
            () = until(false) => {}
        }
    }
}

impl Archiver {
    async fn run(&self) {
        *self.failures.lock() = Default::default();
        let copies = loop {
            match self.open().await {
                Ok(copies) => break copies,
                Err(error) => self.report(None, Part::Logs, Err(error)),
            }
            sleep(self.settings.log_every.min(RETRY_DELAY)).await;
        };
        // Resume the snapshot schedule from the newest stored snapshot, which the previous leader may just have copied.
        let snapshots =
            copies.known().stored.shards.iter().flat_map(|shard| shard.snapshots.keys()).map(|name| name.time).max();
        let age = Duration::from_nanos(
            everstep_base::clock::now().saturating_sub(snapshots.unwrap_or_default()).unsigned_abs(),
        );
        tokio::join!(
            self.keep_logs(&copies),
            self.keep_listing(&copies),
            self.keep_snapshots(&copies, self.settings.snapshot_every.saturating_sub(age))
        );
    }

    async fn open(&self) -> anyhow::Result<Copies> {
        let mut copies = Copies::open(&self.storage, &self.source, self.settings.bytes_per_second).await?;
        copies.patience = REPLICA_WAIT;
        let mut kept = Kept::read(&self.storage, &copies.source.uuid).await?;
        kept.adopt(&copies.known().stored);
        kept.store(&self.storage, &copies.source.uuid).await?;
        Ok(copies)
    }

    async fn keep_listing(&self, copies: &Copies) {
        loop {
            sleep(self.settings.log_every).await;
            if let Some(mut next) = self.next_listing.try_lock().ok().filter(|next| **next <= Instant::now()) {
                let listed = self.list_again(copies).await.map(|due| *next = due);
                self.report(Some(copies), Part::Listings, listed);
            }
        }
    }

    async fn keep_logs(&self, copies: &Copies) {
        loop {
            let (seal_number, members) = (self.server.directory.access().seal_number, self.server.directory.members());
            let (begun, copied) = (Instant::now(), self.copy_logs(copies).await);
            let (has_failed, ahead) = (copied.is_err(), copies.known().stored.shard_ahead());
            self.note_outcome(Part::ShardTimes, ahead.map_or(Ok(()), |problem| Err(anyhow!("{problem}"))));
            self.report(Some(copies), Part::Logs, copied);
            if has_failed {
                sleep(self.settings.log_every.min(RETRY_DELAY)).await;
                continue;
            }
            while let Some(left) = self.settings.log_every.checked_sub(begun.elapsed()).filter(|left| !left.is_zero()) {
                sleep(left.min(CHECK_INTERVAL)).await;
                // A planned switch waits for the seal. A shard whose clock is behind needs further rounds to reach it.
                let access = self.server.directory.access();
                let is_switching =
                    access.is_sealed() && (self.server.successor().is_none() || begun.elapsed() >= CLAIMED_INTERVAL);
                // A recovery learns from the backup who has joined or was removed.
                let has_changed = access.seal_number != seal_number || self.server.directory.members() != members;
                if self.server.has_much_log_to_copy() || is_switching || has_changed {
                    break;
                }
            }
        }
    }

    async fn copy_logs(&self, copies: &Copies) -> anyhow::Result<()> {
        if !copies.is_still_stored().await? {
            self.list_again(copies).await?;
            self.needs_snapshots.notify_one();
        }
        copies.copy_logs(Round::Changes).await?;
        if copies.lacks_a_base() || copies.has_incomplete_base() || copies.has_unchecked_base() {
            self.needs_snapshots.notify_one();
        }
        Ok(())
    }

    async fn keep_snapshots(&self, copies: &Copies, first_delay: Duration) {
        // In a new backup, the log is copied first; `copy_logs` then signals that snapshots are needed.
        let is_new = copies.lacks_a_base();
        let mut delay = if is_new { self.settings.snapshot_every } else { first_delay };
        loop {
            timeout(delay, self.needs_snapshots.notified()).await.ok();
            let copied = self.copy_snapshots(copies).await;
            delay = self.settings.snapshot_every;
            if copied.is_err() {
                delay = delay.min(self.settings.log_every.clamp(RETRY_DELAY, SNAPSHOT_RETRY_DELAY_MAX));
            }
            self.report(Some(copies), Part::Snapshots, copied);
        }
    }

    async fn copy_snapshots(&self, copies: &Copies) -> anyhow::Result<()> {
        let mut next_listing = self.next_listing.lock().await;
        *next_listing = self.list_again(copies).await?;
        // Copy the log first: that fails if the cluster's log has diverged from the backup's.
        copies.copy_logs(Round::Changes).await?;
        patiently(copies.repair_and_copy_snapshots()).await?;
        // A new snapshot is restorable only once the copied log reaches past it.
        copies.copy_logs(Round::Changes).await?;
        let stored = copies.known().stored.clone();
        let mut checks = copies.checks.lock().await;
        let pruned = prune::with_checks(&self.storage, stored, self.settings.keep, &mut checks, None).await?;
        if pruned.objects > 0 {
            tracing::info!(removed = pruned.objects, "removed old objects from the backup");
            copies.list_again().await?;
        }
        Ok(())
    }

    /// Lists the backup storage again, reports an error if the latest restorable moment has been lost, and replaces lost
    /// records of manifests. Returns when the next listing is due.
    async fn list_again(&self, copies: &Copies) -> anyhow::Result<Instant> {
        let (before, begun) = (copies.known().stored.latest(), Instant::now());
        copies.list_again().await?;
        if let Some(lost) = before.filter(|before| !copies.known().stored.can_restore(*before)) {
            metrics::counter!("everstep_backup_gaps_total").increment(1);
            tracing::error!(
                moment = format_time(lost),
                "the backup has lost objects, and cannot restore its latest moment"
            );
        }
        let shards = copies.known().stored.shards.len();
        for shard in 0..shards {
            copies.expect_manifests(shard).await?;
        }
        Ok(Instant::now() + (self.settings.log_every * ROUNDS_PER_LISTING).max(begun.elapsed() * LISTING_PAUSE_FACTOR))
    }

    /// Publishes the backup's status and metrics after an attempt to copy logs or snapshots.
    fn report(&self, copies: Option<&Copies>, part: Part, outcome: anyhow::Result<()>) {
        // Only a copy of the logs shows that the cluster has all that the backup has.
        let before = self.server.backup_status().unwrap_or_default();
        let went_back = match (&outcome, part) {
            (Ok(()), Part::Logs) => false,
            (Err(error), _) if error.is::<WentBack>() => true,
            _ => before.went_back,
        };
        let compared = before.compared() || copies.is_some_and(|copies| copies.known().is_compared);
        let error = self.note_outcome(part, outcome);
        let mut status = BackupStatus { compared: Some(compared), went_back, error, ..BackupStatus::default() };
        if let Some(copies) = copies {
            for Gap { shard, entries } in copies.take_gaps() {
                metrics::counter!("everstep_backup_gaps_total").increment(1);
                tracing::error!(
                    shard,
                    entries.first,
                    entries.last,
                    "the backup has a gap: no node has these log entries any more"
                );
            }
            if status.error.is_empty() && copies.has_unchecked_base() {
                status.error = UNCHECKED_BASE.into();
            }
            status.splits = copies.known().splits_copied as u32;
            let is_readable = !self.failures.lock().iter().flatten().any(|failure| failure.is_of_keys);
            let stored = &copies.known().stored;
            status.time = stored.latest().filter(|_| is_readable).unwrap_or_default();
            status.copied =
                stored.shards.iter().map(|shard| shard.stretches().last().map_or(0, |log| log.last)).collect();
            metrics::gauge!("everstep_backup_time").set((status.time / SECOND) as f64);
        }
        self.server.note_backup(status);
    }

    /// Counts and logs a failure of `part`, or logs its recovery. Returns the first failing part's error message, which
    /// is empty if all parts work.
    fn note_outcome(&self, part: Part, outcome: anyhow::Result<()>) -> String {
        let mut failures = self.failures.lock();
        let before = failures[part as usize].take();
        match outcome {
            Ok(()) if before.is_some() => tracing::info!(?part, "the backup works again"),
            Ok(()) => {}
            Err(error) => {
                metrics::counter!("everstep_backup_failures").increment(1);
                let (is_of_keys, error) = (error.is::<KeyError>(), format!("{error:#}"));
                let logged = before.map(|it| it.logged).filter(|logged| logged.elapsed() < LOG_AGAIN_AFTER);
                if logged.is_none() {
                    tracing::error!(?part, error, "cannot update the backup; trying again");
                }
                failures[part as usize] =
                    Some(Failure { error, logged: logged.unwrap_or_else(Instant::now), is_of_keys });
            }
        }
        failures.iter().flatten().next().map(|failure| failure.error.clone()).unwrap_or_default()
    }
}
