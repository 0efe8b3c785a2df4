//! Copies all shards of a cluster to a backup storage, for one-off and continuous backups.
//!
//! Logs are copied in rounds: fetch every shard's new entries, store them as segments, and then write `progress.json`.
//! Snapshots are copied independently of these rounds, so that a slow snapshot upload does not delay the logs.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use everstep_base::clock;
use everstep_base::rate_limit::Pacer;
use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use statemachine::time::{MILLISECOND, SECOND};
use tokio::time::Instant;

use super::checks::FileChecks;
use super::kept::Kept;
use super::log_copy::LogCopy;
use super::objects::{
    CLUSTER, Description, ENCRYPTED_FORMAT, Missing, PROGRESS, Progress, SPARE, ShardObjects, in_cluster,
};
use super::source::SourceCluster;
use super::{Source, Storage, StoredCluster, TimeRange, checksum};

/// While `create` copies snapshots, it copies the logs this often.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum attempts of `create`, which starts over if logs are purged or objects are lost while it runs.
const ATTEMPTS_MAX: usize = 3;
/// A copy that a split interrupts is repeated for so long after the split's latest step, at this interval.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(5);
const SPLIT_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Longest wait for a shard's time to catch up with the other shards.
const CATCH_UP_MAX: i64 = 10 * SECOND;

/// Log entries that a backup will never get, because every node purged them before they were copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    pub shard: usize,
    pub entries: Missing,
}

/// Copies one cluster to a backup storage, and tracks which objects the storage has.
pub struct Copies {
    pub(super) storage: Arc<Storage>,
    pub(super) source: SourceCluster,
    pub(super) pacer: Pacer,
    known: Mutex<Known>,
    /// Each shard's log copier; `None` before the first round and after a failed round. Locked during a round.
    pub(super) logs: tokio::sync::Mutex<Vec<Option<LogCopy>>>,
    /// Locked during a storage listing.
    pub(super) listing: tokio::sync::Mutex<()>,
    pub(super) checks: tokio::sync::Mutex<FileChecks>,
    /// How long a gap is put off while a replica that may have its entries does not answer.
    pub(super) patience: Duration,
}

pub(super) struct Known {
    pub(super) stored: StoredCluster,
    /// For each shard, the index up to which the copied log is known to change rows. A snapshot older than this is
    /// outdated.
    pub(super) changed: Vec<u64>,
    /// The backup needs nothing more from the parents of so many splits.
    pub(super) splits_copied: usize,
    /// True once the log of every shard has been found to continue the stored one.
    pub(super) is_compared: bool,
    /// That of the storage's folder when the latest listing began.
    pub(super) generation: u64,
    /// Likewise for the latest look that has found no object with another data key.
    pub(super) generation_with_own_keys: u64,
    /// Log gaps that `take_gaps` has not returned yet.
    gaps: Vec<Gap>,
    /// The shards whose next entries no reachable replica has, and since when.
    pub(super) awaited: BTreeMap<usize, Instant>,
    /// During a storage listing: the objects that were written or deleted since it began, which it may miss.
    pub(super) unlisted: Option<Vec<Change>>,
}

/// A written object with its size, or a deleted one.
pub(super) struct Change {
    shard: usize,
    path: String,
    bytes: Option<u64>,
}

impl Known {
    /// Makes room for at least so many shards.
    pub(super) fn grow(&mut self, shards: usize, logs: &mut Vec<Option<LogCopy>>) {
        let shards = shards.max(logs.len());
        self.stored.shards.resize_with(shards, ShardObjects::default);
        self.changed.resize(shards, 0);
        logs.resize_with(shards, || None);
    }

    pub(super) fn note(&mut self, change: Change) {
        match change.bytes {
            Some(bytes) => self.stored.shards[change.shard].add(&change.path, bytes),
            None => self.stored.shards[change.shard].remove(&change.path),
        }
        if let Some(unlisted) = &mut self.unlisted {
            unlisted.push(change);
        }
    }
}

/// How much a round of copying the logs stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Round {
    /// Skips the entries of idle shards, and only advances their time in `progress.json`.
    Changes,
    /// Stores every entry, and waits until all shards have reached the same moment.
    Complete,
}

impl Copies {
    /// Connects to the cluster and lists its objects in the backup storage. Snapshot copying is limited to
    /// `bytes_per_second`.
    pub async fn open(storage: &Arc<Storage>, source: &Source, bytes_per_second: u64) -> anyhow::Result<Self> {
        let source = source.cluster().await?;
        let shards = source.description().data_shards as usize + 1;
        let stored = StoredCluster { shards: vec![ShardObjects::default(); shards], ..StoredCluster::default() };
        let copies = Self {
            storage: storage.clone(),
            source,
            pacer: Pacer::per_second(bytes_per_second.max(1) as f64),
            known: Mutex::new(Known {
                stored,
                changed: vec![0; shards],
                gaps: Vec::new(),
                awaited: BTreeMap::new(),
                splits_copied: 0,
                is_compared: false,
                generation: 0,
                generation_with_own_keys: 0,
                unlisted: None,
            }),
            listing: tokio::sync::Mutex::default(),
            logs: tokio::sync::Mutex::new((0..shards).map(|_| None).collect()),
            checks: tokio::sync::Mutex::new(FileChecks::new(bytes_per_second)),
            patience: Duration::ZERO,
        };
        copies.list_again().await?;
        Ok(copies)
    }

    /// Makes a one-off backup: copies new data, and anything that the storage has lost. Returns a restorable moment
    /// that includes every write acknowledged before this call, in nanoseconds since the epoch.
    pub async fn create(&self) -> anyhow::Result<i64> {
        *self.checks.lock().await = FileChecks::new(u64::MAX);
        for _ in 0..ATTEMPTS_MAX {
            self.across_splits(|| self.copy_snapshots_and_logs()).await?;
            let moment = self.copy_logs(Round::Complete).await?;
            self.list_again().await?;
            if self.known().stored.can_restore(moment) {
                let mut kept = Kept::default();
                kept.periods.insert(TimeRange { from: moment, until: moment });
                kept.store(&self.storage, &self.source.uuid).await?;
                return Ok(moment);
            }
        }
        bail!("logs are purged, or the storage loses objects, faster than snapshots can be copied: use a higher --rate")
    }

    async fn copy_snapshots_and_logs(&self) -> anyhow::Result<()> {
        self.copy_logs(Round::Changes).await?;
        let logs = async {
            loop {
                tokio::time::sleep(LOG_INTERVAL).await;
                self.copy_logs(Round::Changes).await?;
            }
        };
        tokio::select! {
            copied = self.repair_and_copy_snapshots() => copied,
            failed = logs => failed,
        }
    }

    /// Returns the gaps that have appeared since the last call.
    pub fn take_gaps(&self) -> Vec<Gap> {
        std::mem::take(&mut self.known().gaps)
    }

    /// Begins the wait for a shard's silent replicas, or returns whether it goes on.
    pub(super) fn waits_for_replicas(&self, shard: usize) -> bool {
        self.known().awaited.entry(shard).or_insert_with(Instant::now).elapsed() < self.patience
    }

    pub(super) fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    /// Copies everything that was committed before the call. Returns the latest time that a shard has reached.
    pub(super) async fn copy_logs(&self, round: Round) -> anyhow::Result<i64> {
        let moment = self.across_splits(|| self.copy_round(round)).await?;
        if self.is_folder_replaced().await? {
            self.list_again().await?;
        }
        self.require_own_data_keys().await?;
        Ok(moment)
    }

    /// Repeats a copy that fails while the cluster splits a shard, because that removes the shard's replicas.
    async fn across_splits<T, F: Future<Output = anyhow::Result<T>>>(&self, copy: impl Fn() -> F) -> anyhow::Result<T> {
        let (mut known, mut until) = (self.source.progress_of_splits(), None);
        loop {
            let error = match copy().await {
                Err(error) => error,
                copied => return copied,
            };
            if self.source.refresh().await.is_err() {
                return Err(error);
            }
            let progress @ (splits, _) = self.source.progress_of_splits();
            let is_unsettled = self.source.is_splitting() || splits > self.known().stored.splits.len();
            if progress > known {
                (known, until) = (progress, None);
            } else if !is_unsettled || Instant::now() >= *until.get_or_insert(Instant::now() + SPLIT_TIMEOUT) {
                return Err(error);
            }
            tokio::time::sleep(SPLIT_RETRY_DELAY).await;
        }
    }

    /// Records the cluster's new splits, before any object of their children is stored.
    async fn follow_splits(&self, logs: &mut Vec<Option<LogCopy>>) -> anyhow::Result<()> {
        self.source.refresh_if_old().await?;
        let (description, stored) = (self.source.description(), self.known().stored.splits.clone());
        ensure!(
            description.splits.starts_with(&stored),
            super::log_copy::WentBack("the backup has splits that the cluster does not know".into())
        );
        if description.splits != stored {
            self.describe(&description).await?;
            let mut known = self.known();
            known.grow(description.data_shards as usize + 1, logs);
            // Version 0.3.0 describes a cluster that has split shards as one that has begun with more.
            (known.stored.first_shards, known.stored.splits) = (description.first_shards(), description.splits);
        }
        Ok(())
    }

    /// Returns whether a split shard has entries that the backup needs, and can still get.
    fn lacks_end(&self, stored: &StoredCluster, shard: usize) -> bool {
        let copied = stored.shards[shard].copied_until().or(stored.origin_of(shard).map(|_| 0));
        self.source.has_retired(shard)
            && copied.zip(stored.end_of(shard)).is_some_and(|(until, split)| until < split.time)
    }

    async fn copy_round(&self, round: Round) -> anyhow::Result<i64> {
        let mut slots = self.logs.lock().await;
        self.follow_splits(&mut slots).await?;
        let live = &self.known().stored.live_shards();
        // Take the log copiers out of their slots, so that a failed or cancelled round discards their partial state.
        let taken = slots.iter_mut().map(Option::take).enumerate();
        let open = taken.filter(|(shard, _)| live.contains(shard) || self.lacks_end(&self.known().stored, *shard));
        let mut logs = Vec::from_iter(open.map(|(shard, log)| log.unwrap_or_else(|| LogCopy::new(self, shard))));
        let shards = Vec::from_iter(logs.iter().map(|log| log.shard));
        let began = Instant::now();
        let fetched = join_all(logs.iter_mut().map(|log| log.fetch(self))).await;
        self.known().is_compared |= fetched.iter().all(Result::is_ok);
        let latest = logs.iter().map(|log| log.progress().until).max().unwrap_or_default();
        let moment = (latest / MILLISECOND + 1) * MILLISECOND;
        // Let every shard finish even if one fails. Otherwise the healthy shards' logs could be purged uncopied.
        let finished = logs.iter_mut().zip(fetched).map(|(log, fetched)| async move {
            fetched?;
            if round == Round::Complete && live.contains(&log.shard) {
                self.reach(log, moment).await?;
            }
            log.store(self, round).await
        });
        all_shards(shards, join_all(finished).await)?;
        ensure!(
            logs.iter().all(|log| self
                .known()
                .stored
                .end_of(log.shard)
                .is_none_or(|split| log.progress().until >= split.time)),
            "a replica lacks the end of a split shard"
        );
        let mut progress = Vec::from_iter(self.known().stored.shards.iter().map(|objects| Progress {
            last: objects.stretches().last().map_or(0, |log| log.last).max(objects.progress.unwrap_or_default().last),
            until: objects.copied_until().unwrap_or_default(),
            has_ended: true,
            is_ahead: false,
        }));
        logs.iter()
            .for_each(|log| progress[log.shard] = Progress { has_ended: !live.contains(&log.shard), ..log.progress() });
        Progress::mark_ahead(&mut progress, clock::nanos(began.elapsed()), self.source.splitting_shard());
        let object = Progress::encode(&self.source.uuid, &progress, self.source.members())?;
        self.storage.write_plain(&format!("{}/{PROGRESS}", self.source.uuid), object.into()).await?;
        for (objects, progress) in self.known().stored.shards.iter_mut().zip(progress) {
            objects.progress = Some(progress);
        }
        for log in logs {
            let shard = log.shard;
            slots[shard] = Some(log);
        }
        let mut known = self.known();
        known.splits_copied = known.stored.splits.len();
        Ok(moment)
    }

    /// Keeps fetching a shard's log until the shard's time has reached `moment`. Shard times differ because each
    /// follows its own leader's clock.
    async fn reach(&self, log: &mut LogCopy, moment: i64) -> anyhow::Result<()> {
        while let behind @ 1.. = moment.saturating_sub(log.progress().until) {
            let seconds = behind / SECOND;
            ensure!(behind <= CATCH_UP_MAX, "its time is {seconds} s behind another shard's: check the nodes' clocks");
            tokio::time::sleep(Duration::from_nanos(behind.unsigned_abs())).await;
            let before = log.progress().until;
            log.fetch(self).await?;
            ensure!(log.progress().until > before, "its time stands still, because it is being split");
        }
        Ok(())
    }

    /// Replaces lost or damaged objects, and copies a new snapshot of each shard that has changed since its last
    /// snapshot.
    pub(super) async fn repair_and_copy_snapshots(&self) -> anyhow::Result<()> {
        let (shards, live) = &{
            let stored = &self.known().stored;
            (0..stored.shards.len(), stored.live_shards())
        };
        let copied = shards.clone().map(|shard| async move {
            let files = self.check_newest_snapshot(shard).await;
            let log = self.repair_log(shard).await;
            let snapshot = if live.contains(&shard) { self.copy_snapshot(shard).await } else { Ok(()) };
            let records = self.expect_manifests(shard).await;
            files.and(snapshot).and(log).and(records)?;
            self.delete_incomplete_snapshots(shard).await
        });
        // Not `try_join_all`: an upload that is dropped leaves its parts in the bucket.
        all_shards(shards.clone(), join_all(copied).await)
    }

    pub(super) async fn describe(&self, description: &Description) -> anyhow::Result<()> {
        let mut description = description.clone();
        description.needs_checksum = self.known().stored.needs_checksum;
        if !self.storage.keys().is_empty() {
            description.format = ENCRYPTED_FORMAT;
        }
        let text = Bytes::from(checksum::encode(&self.source.uuid, &description)?);
        if description.needs_spare() {
            self.storage.write_plain(&format!("{}/{SPARE}", self.source.uuid), text.clone()).await?;
        }
        self.storage.write_plain(&format!("{}/{CLUSTER}", self.source.uuid), text).await
    }

    pub(super) fn folder(&self, shard: usize) -> String {
        format!("{}/{shard}", self.source.uuid)
    }

    /// Stores a log segment or an empty record, and adds it to the in-memory catalog.
    pub(super) async fn write(&self, shard: usize, path: &str, data: Bytes) -> anyhow::Result<()> {
        let bytes = data.len() as u64;
        self.storage.write(&format!("{}/{}", self.source.uuid, in_cluster(shard, path)), data).await?;
        self.known().note(Change { shard, path: path.into(), bytes: Some(bytes) });
        Ok(())
    }

    pub(super) async fn delete(&self, shard: usize, path: &str) -> anyhow::Result<()> {
        self.forget(shard, path);
        self.storage.delete(&format!("{}/{}", self.source.uuid, in_cluster(shard, path))).await?;
        // A listing that has begun meanwhile may have found the object.
        self.forget(shard, path);
        Ok(())
    }

    pub(super) fn forget(&self, shard: usize, path: &str) {
        self.known().note(Change { shard, path: path.into(), bytes: None });
    }

    /// Stores a gap record, which says that every node purged these entries before they were copied.
    pub(super) async fn record_gap(&self, shard: usize, entries: Missing) -> anyhow::Result<()> {
        self.write(shard, &entries.path(), Bytes::new()).await?;
        self.known().gaps.push(Gap { shard, entries });
        Ok(())
    }
}

/// Returns the first error in the results of all shards.
fn all_shards(shards: impl IntoIterator<Item = usize>, results: Vec<anyhow::Result<()>>) -> anyhow::Result<()> {
    shards.into_iter().zip(results).try_for_each(|(shard, result)| result.with_context(|| format!("shard {shard}")))
}
