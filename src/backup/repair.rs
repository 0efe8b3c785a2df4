//! Finds lost or damaged backup objects, so that they are copied again.
//!
//! A damaged object is deleted from the storage. Commands that only list object names then see the loss too, instead of
//! counting the object as restorable.

use bytes::Bytes;
use everstep_objectstore::Damaged;

use super::StoredCluster;
use super::checks::{is_whole_segment, read_file};
use super::copies::Copies;
use super::log_copy::LogCopy;
use super::metadata::read_progress;
use super::objects::{CLUSTER, Description, LogName, file_path};

impl Copies {
    /// Refreshes the in-memory catalog from a new listing of the backup storage. Logs are copied meanwhile, because a
    /// listing can take minutes.
    pub(super) async fn list_again(&self) -> anyhow::Result<()> {
        let _listing = self.listing.lock().await;
        let generation = self.storage.raw().folder_generation().await?;
        self.storage.prepare_writes().await?;
        let (uuid, description) = (&self.source.uuid, self.source.description());
        self.known().unlisted = Some(Vec::new());
        let listed = async {
            // Another cluster's description may lack a checksum, and its shards would stay in the catalog.
            let fits = |stored: &StoredCluster| {
                stored.description_has_checksum || stored.shards.len() <= description.data_shards as usize + 1
            };
            match StoredCluster::read(&self.storage, uuid).await? {
                stored if !stored.shards.is_empty() && fits(&stored) => {
                    anyhow::Ok((stored.description_has_checksum && stored.lost_copy.is_none(), stored))
                }
                _ => Ok((false, StoredCluster::read_as(&self.storage, uuid, description).await?)),
            }
        };
        let (mut is_described, listed) = listed.await.inspect_err(|_| self.known().unlisted = None)?;
        let mut logs = self.logs.lock().await;
        let stored = {
            let mut known = self.known();
            let before = std::mem::replace(&mut known.stored, listed);
            known.generation = generation;
            // A round may have recorded a split during the listing.
            if before.splits.len() > known.stored.splits.len() {
                (known.stored.splits, is_described) = (before.splits, false);
            }
            // The progress of an old version counts until a round has replaced it.
            if !known.stored.needs_checksum && known.stored.progress_has_checksum && self.source.writes_checksums() {
                (known.stored.needs_checksum, is_described) = (true, false);
            }
            let shards = known.stored.shards.len();
            known.grow(shards, &mut logs);
            known.unlisted.take().into_iter().flatten().for_each(|change| known.note(change));
            known.stored.clone()
        };
        for (shard, objects) in stored.shards.iter().enumerate() {
            for entries in stored.lost_entries(shard).iter().filter(|entries| stored.was_purged(objects, entries)) {
                self.write(shard, &entries.path(), Bytes::new()).await?;
            }
            let last = objects.stretches().last().map_or(0, |log| log.last);
            if logs[shard].as_ref().is_none_or(|log| log.progress().last != last) {
                logs[shard] = None;
                self.known().changed[shard] = last;
            }
        }
        if !is_described {
            let source = self.source.description();
            self.describe(&Description::new(source.cluster_id.clone(), source.first_shards(), stored.splits)).await?;
            self.known().stored.records_gaps = true;
        }
        Ok(())
    }

    /// Returns whether objects may have gone to another folder than the one that was listed last.
    pub(super) async fn is_folder_replaced(&self) -> anyhow::Result<bool> {
        let generation = self.storage.raw().folder_generation().await?;
        Ok(generation != self.known().generation)
    }

    /// Fails if the latest moment needs an object with another data key. A write can leave one in a folder that is mounted only
    /// briefly, so this looks once at each folder that appears.
    pub(super) async fn require_own_data_keys(&self) -> anyhow::Result<()> {
        let generation = self.known().generation;
        if self.storage.keys().is_empty() || generation == self.known().generation_with_own_keys {
            return Ok(());
        }
        let shards = self.known().stored.shards.len();
        for shard in 0..shards {
            // The next snapshot may reuse any file.
            let mut paths = Vec::from_iter(self.known().stored.shards[shard].files.keys().cloned());
            paths.extend(self.newest_log(shard).iter().map(|segment| segment.path()));
            for path in paths {
                let name = format!("{}/{path}", self.folder(shard));
                Damaged::count_as_missing(self.storage.read_range(&name, 0..1).await)?;
            }
        }
        self.known().generation_with_own_keys = generation;
        Ok(())
    }

    /// Returns whether the storage still has the backup's oldest and newest objects, `cluster.json` and `progress.json`. If not, it may
    /// have lost everything, or have been replaced by an older copy.
    pub(super) async fn is_still_stored(&self) -> anyhow::Result<bool> {
        let written = Vec::from_iter(self.known().stored.shards.iter().map(|it| it.progress.unwrap_or_default().last));
        let stored = read_progress(&self.storage, &self.source.uuid).await?.contents;
        let has = |(shard, last): (usize, u64)| stored.get(shard).map_or(0, |progress| progress.last) >= last;
        Ok(written.into_iter().enumerate().all(has)
            && self.storage.read_plain(&format!("{}/{CLUSTER}", self.source.uuid)).await?.is_some())
    }

    /// Verifies the newest snapshot's files, most of which the next snapshot will reuse, and deletes the damaged ones.
    pub(super) async fn check_newest_snapshot(&self, shard: usize) -> anyhow::Result<()> {
        let newest = self.known().stored.shards[shard].snapshots.values().rev().flatten().next().cloned();
        let Some(manifest) = newest else { return Ok(()) };
        let (folder, mut checks) = (self.folder(shard), self.checks.lock().await);
        checks.forget_rewritten(&self.storage, &folder).await?;
        let damaged = checks.damaged(&self.storage, &folder, &manifest).await?;
        drop(checks);
        for path in damaged {
            self.delete_damaged(shard, path).await?;
        }
        Ok(())
    }

    async fn delete_damaged(&self, shard: usize, path: String) -> anyhow::Result<()> {
        tracing::error!(shard, path, "a file of the backup is lost or damaged");
        self.discard(shard, &path).await
    }

    /// Deletes an object that has failed its check, if it is there and fails once more. One that was missing may be back, as
    /// after a folder was unmounted for a moment, and a deletion would then cost a sound object.
    async fn discard(&self, shard: usize, path: &str) -> anyhow::Result<()> {
        let (storage, folder) = (&self.storage, self.folder(shard));
        if !storage.raw().has(&format!("{folder}/{path}")).await? {
            self.forget(shard, path);
            return Ok(());
        }
        let (segment, file) = {
            let objects = &self.known().stored.shards[shard];
            let mut files = objects.snapshots.values().rev().flatten().flat_map(|manifest| &manifest.files);
            let segment = objects.log.keys().find(|segment| segment.path() == path).copied();
            (segment, files.find(|file| file_path(file) == path).cloned())
        };
        let is_whole = match (segment, file) {
            (Some(segment), _) => is_whole_segment(storage, &folder, segment).await?,
            (None, Some(file)) => read_file(storage, &folder, &file, |_| {}, &self.pacer).await?,
            (None, None) => false,
        };
        if is_whole { Ok(()) } else { self.delete(shard, path).await }
    }

    /// Verifies the log segments after the newest snapshot, and copies lost entries again if a node still has them.
    pub(super) async fn repair_log(&self, shard: usize) -> anyhow::Result<()> {
        let (folder, segments) = (self.folder(shard), self.newest_log(shard));
        for segment in segments {
            if !is_whole_segment(&self.storage, &folder, segment).await? {
                self.discard(shard, &segment.path()).await?;
            }
        }
        let lost = self.known().stored.lost_entries(shard);
        for entries in lost {
            tracing::error!(
                shard,
                entries.first,
                entries.last,
                "log of the backup is lost or damaged; copying it again"
            );
            LogCopy::refill(self, shard, entries).await?;
        }
        Ok(())
    }

    fn newest_log(&self, shard: usize) -> Vec<LogName> {
        let stored = &self.known().stored;
        let (objects, snapshot) =
            (&stored.shards[shard], stored.newest_snapshot(shard).map_or(u64::MAX, |snapshot| snapshot.index));
        objects.log.keys().filter(|segment| segment.last > snapshot).copied().collect()
    }

    /// Writes the records that reveal the loss of manifests, where they are missing. An unchecked manifest gets none, because it
    /// shows that an old version is still in use, which would prune it without its record.
    pub(super) async fn expect_manifests(&self, shard: usize) -> anyhow::Result<()> {
        let unrecorded: Vec<_> = {
            let objects = &self.known().stored.shards[shard];
            let checked = objects.complete_snapshots().filter(|(_, manifest)| manifest.is_checked);
            checked.map(|(name, _)| name).filter(|name| !objects.expected.contains(name)).collect()
        };
        for name in unrecorded {
            self.write(shard, &name.expected_path(), Bytes::new()).await?;
            // The listing may have met a pruning between the record and its manifest.
            let path = format!("{}/{}", self.folder(shard), name.path());
            if matches!(self.storage.read(&path).await, Ok(None)) {
                self.delete(shard, &name.expected_path()).await?;
            }
        }
        Ok(())
    }

    /// Deletes the manifests of incomplete snapshots for which an older one can stand in. Any other shows that moments are lost, and
    /// brings them back if somebody has a copy of its files.
    pub(super) async fn delete_incomplete_snapshots(&self, shard: usize) -> anyhow::Result<()> {
        let incomplete: Vec<_> = {
            let objects = &self.known().stored.shards[shard];
            let complete: Vec<_> = objects.complete_snapshots().map(|(snapshot, _)| snapshot).collect();
            objects.snapshots.keys().filter(|snapshot| !complete.contains(snapshot)).copied().collect()
        };
        for snapshot in incomplete {
            if self.check_moment(shard, snapshot.time).await? {
                tracing::error!(
                    shard,
                    path = snapshot.path(),
                    "removing a snapshot from the backup that has lost a part"
                );
                for path in snapshot.deletions() {
                    self.delete(shard, &path).await?;
                }
            }
        }
        Ok(())
    }

    /// Reads all that a shard needs for a moment, and returns whether it is known to be whole. Deletes the damaged objects.
    async fn check_moment(&self, shard: usize, moment: i64) -> anyhow::Result<bool> {
        let stored = self.known().stored.clone();
        let Some(bases) = stored.bases_of([shard], moment) else { return Ok(false) };
        let found = self.checks.lock().await.damaged_until(&self.storage, &stored, (bases, moment), None).await?;
        let is_whole = found.as_ref().is_some_and(Vec::is_empty);
        for (shard, path) in found.unwrap_or_default() {
            self.delete_damaged(shard, path).await?;
        }
        Ok(is_whole)
    }
}
