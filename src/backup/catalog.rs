//! The catalog of a backup storage: which clusters it holds, to which moments each can be restored, and which objects
//! are lost.
//!
//! The catalog is built from object listings and snapshot manifests. It reads no snapshot files or log segments, so it
//! finds missing objects but not corrupt contents; `verify` finds those.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use everstep_base::boxed;
use everstep_cluster::uuid_of;
use everstep_objectstore::Damaged;
use futures::{StreamExt, TryStreamExt, stream};
use statemachine::state::Split;
use statemachine::{Kv, tables};

use super::checksum::Decoded;
use super::metadata::{check_format, read_description, read_progress};
use super::objects::{
    Description, LogName, Missing, Progress, ShardObjects, SnapshotName, TIMES_DIFFER_MAX, file_path, in_cluster,
};
use super::ranges::{TimeRange, ago, missing};
use super::{Problem, Storage};

/// Maximum number of snapshot manifests that are read concurrently.
const READS_MAX: usize = 16;
/// A backup that is older has stopped, or was set back.
pub(super) const AGE_MAX: Duration = Duration::from_hours(1);

/// One cluster's objects in a backup storage.
#[derive(Debug, Clone, Default)]
pub struct StoredCluster {
    pub uuid: String,
    pub cluster_id: String,
    /// The stored objects, indexed by shard number. Empty if `cluster.json` is missing or damaged.
    pub(super) shards: Vec<ShardObjects>,
    pub(super) records_gaps: bool,
    pub(super) needs_checksum: bool,
    /// The number of data shards before any split.
    pub(super) first_shards: u32,
    pub(super) splits: Vec<Split>,
    /// `progress.json` or the storage has shards that `cluster.json` does not know.
    pub(super) lacks_splits: bool,
    /// `cluster.json` or its spare, if the other stands in for it.
    pub(super) lost_copy: Option<&'static str>,
    pub(super) description_has_checksum: bool,
    pub progress_has_checksum: bool,
}

impl StoredCluster {
    /// Lists the objects of a cluster, and reads its manifests.
    pub(super) async fn read(storage: &Storage, uuid: &str) -> anyhow::Result<Self> {
        let progress = read_progress(storage, uuid).await?;
        // This must come before `cluster.json`, which records a split before its children get folders.
        let last_shard = storage.folders_in(uuid).await?.iter().filter_map(|name| name.parse::<u32>().ok()).max();
        if let Some((Decoded { contents: description, has_checksum }, lost_copy)) =
            read_description(storage, uuid).await?
        {
            check_format(storage, uuid, &description)?;
            // The file may be outdated or lack a checksum, and a shard count that is too low would make a restore skip shards.
            // So trust the count only if no further shard has snapshots.
            let (has_more, next) = (last_shard > Some(description.data_shards), description.data_shards + 1);
            if !has_more || storage.list(&format!("{uuid}/{next}/snapshots")).await?.is_empty() {
                let listed = Self::list(storage, uuid, description, progress).await?;
                let lacks_splits = listed.lacks_splits || has_more;
                return Ok(Self { description_has_checksum: has_checksum, lacks_splits, lost_copy, ..listed });
            }
        }
        Ok(Self { uuid: uuid.into(), ..Self::default() })
    }

    /// Like `read`, but takes the cluster's description from the caller instead of `cluster.json`.
    pub(super) async fn read_as(storage: &Storage, uuid: &str, description: Description) -> anyhow::Result<Self> {
        Self::list(storage, uuid, description, read_progress(storage, uuid).await?).await
    }

    async fn list(
        storage: &Storage,
        uuid: &str,
        description: Description,
        Decoded { contents: progress, has_checksum }: Decoded<Vec<Progress>>,
    ) -> anyhow::Result<Self> {
        let first_shards = description.first_shards();
        let Description { cluster_id, data_shards, records_gaps, needs_checksum, splits, .. } = description;
        let mut shards = Vec::new();
        for shard in 0..=data_shards as usize {
            let objects = list_shard(storage, uuid, shard).await?;
            shards.push(ShardObjects { progress: progress.get(shard).copied(), ..objects });
        }
        let lacks_splits = progress.len() > shards.len();
        Ok(Self {
            uuid: uuid.into(),
            cluster_id,
            shards,
            records_gaps,
            needs_checksum,
            first_shards,
            splits,
            lacks_splits,
            lost_copy: None,
            description_has_checksum: false,
            progress_has_checksum: has_checksum,
        })
    }

    /// Returns the path of a shard's folder in the backup storage.
    pub(super) fn folder(&self, shard: usize) -> String {
        format!("{}/{shard}", self.uuid)
    }

    /// Returns the time ranges to which every shard, and thus the cluster, can be restored, oldest first.
    pub fn ranges(&self) -> Vec<TimeRange> {
        self.ranges_of(&self.shards_at(i64::MIN)).into_iter().filter_map(TimeRange::in_milliseconds).collect()
    }

    pub fn can_restore(&self, moment: i64) -> bool {
        self.ranges().iter().any(|range| range.contains(moment))
    }

    /// Returns the latest moment that can be restored.
    pub fn latest(&self) -> Option<i64> {
        self.ranges().last().map(|range| range.until)
    }

    /// Returns the time up to which all shards were copied. It is later than the latest moment if objects are lost.
    pub fn copied_until(&self) -> Option<i64> {
        let of_shard = |shard: usize| {
            let mut lineage = std::iter::successors(Some(shard), |shard| Some(self.origin_of(*shard)?.parent as usize));
            lineage.find_map(|shard| self.shards[shard].copied_until())
        };
        let until = self.live_shards().into_iter().map(of_shard).min()??;
        TimeRange { from: 0, until }.in_milliseconds().map(|range| range.until)
    }

    /// Returns whether some moment can be restored, but not the last one that was copied.
    pub(super) fn lacks_latest_moment(&self) -> bool {
        self.latest().is_some_and(|latest| Some(latest) < self.copied_until())
    }

    /// Returns the time ranges that cannot be restored, between the first restorable moment and the end of the backup.
    pub fn gaps(&self) -> Vec<TimeRange> {
        let ranges = self.ranges();
        ranges.first().map(|first| missing(&ranges, first.from, self.copied_until())).unwrap_or_default()
    }

    /// Returns whether the latest moment is at most an hour old.
    pub fn is_recent(&self) -> bool {
        self.latest() >= Some(ago(AGE_MAX))
    }

    /// Returns the losses that object names, sizes and manifests reveal, without reading files or log segments.
    pub fn problems(&self) -> Vec<Problem> {
        let mut problems = if self.shards.is_empty() { vec![Problem::NoDescription] } else { Vec::new() };
        problems.extend(self.lacks_splits.then_some(Problem::OldDescription));
        let needs_progress = self.records_gaps || self.shards.iter().any(|objects| !objects.expected.is_empty());
        match self.shards_at(i64::MIN).into_iter().find(|shard| self.shards[*shard].progress.is_none()) {
            Some(0) if needs_progress => problems.push(Problem::NoProgress),
            Some(shard @ 1..) => problems.push(Problem::TooManyShards { recorded: shard - 1 }),
            _ => {}
        }
        let live = self.live_shards();
        for (shard, objects) in self.shards.iter().enumerate() {
            // A split is recorded before anything of its children is copied.
            let needs_snapshot =
                live.contains(&shard) && (objects.progress.is_some() || self.origin_of(shard).is_none());
            if needs_snapshot && objects.snapshots.is_empty() && self.inherited(shard).is_none() {
                problems.push(Problem::NoSnapshot { shard });
            }
            for (&snapshot, manifest) in &objects.snapshots {
                problems.extend(match manifest {
                    None if objects.expected.contains(&snapshot) => Some(Problem::LostManifest { shard, snapshot }),
                    None => Some(Problem::Damaged { shard, path: snapshot.path() }),
                    Some(manifest) => {
                        let lost = manifest.files.iter().find(|file| !objects.has_file(file));
                        lost.map(|file| Problem::LostFile { shard, snapshot, path: file_path(file) })
                    }
                });
            }
            let lost = self.lost_entries(shard).into_iter().filter(|entries| !self.was_purged(objects, entries));
            problems.extend(lost.map(|entries| Problem::LostEntries { shard, entries }));
        }
        if problems.is_empty() && self.lacks_latest_moment() {
            problems.push(Problem::NoSnapshotAfterGap);
        }
        problems.extend(self.lost_copy.map(|path| Problem::NoCopyOfDescription { path }));
        problems.extend(self.shard_ahead());
        problems
    }

    pub(super) fn shard_ahead(&self) -> Option<Problem> {
        let progress = Vec::from_iter(self.shards.iter().map_while(|objects| objects.progress));
        Progress::lead(&progress).map(Problem::ShardAhead)
    }

    /// Returns how far some shards were copied beyond the latest moment, in segments that `progress.json` does not know. Without
    /// that file, as from version 0.2.0, every shard ends at a slightly different time.
    pub fn unrecorded_until(&self) -> Option<i64> {
        let latest = self.copied_until()?;
        let of_shard = |objects: &ShardObjects| {
            let is_later = |segment: &&LogName| match objects.progress {
                Some(recorded) => segment.last > recorded.last && segment.time > latest,
                None => segment.time > latest.saturating_add(TIMES_DIFFER_MAX),
            };
            objects.log.keys().filter(is_later).map(|segment| segment.time).max()
        };
        self.shards.iter().filter_map(of_shard).max()
    }

    /// Compares the name and the UUID with those in the restored `rows` of the system shard.
    pub(super) fn foreign_rows(&self, rows: &dyn Kv) -> anyhow::Result<Option<Problem>> {
        let other = tables::cluster(rows)?.filter(|row| uuid_of(row) != self.uuid || row.cluster_id != self.cluster_id);
        Ok(other.map(|row| Problem::ForeignRows { uuid: uuid_of(&row), cluster_id: row.cluster_id }))
    }

    /// Returns the UUID with the name, if that is known.
    pub fn name(&self) -> String {
        match self.cluster_id.as_str() {
            "" => self.uuid.clone(),
            name => format!("{} (`{name}`)", self.uuid),
        }
    }

    /// Returns whether these entries are missing because the cluster purged them before Everstep 0.2.0 could copy them.
    /// That version writes no gap records, but continues with a snapshot after each gap.
    pub(super) fn was_purged(&self, objects: &ShardObjects, entries: &Missing) -> bool {
        !self.records_gaps && objects.snapshots.keys().any(|snapshot| snapshot.index == entries.last)
    }

    /// Returns the total size of the cluster's stored snapshot files and log segments.
    pub fn bytes(&self) -> u64 {
        self.shards.iter().map(ShardObjects::bytes).sum()
    }
}

async fn list_shard(storage: &Storage, uuid: &str, shard: usize) -> anyhow::Result<ShardObjects> {
    // List in the reverse of the order of writing (manifests before their files), so that a backup in progress does not
    // appear to have lost objects.
    let mut objects = list_kinds(storage, uuid, shard, &["expected", "snapshots", "files", "log", "gaps"]).await?;
    let read = |name: SnapshotName| async move {
        match storage.read(&format!("{uuid}/{shard}/{}", name.path())).await {
            Err(error) if error.is::<Damaged>() => Ok(Some((name, None))),
            // A manifest that is missing here was pruned after the listing.
            object => anyhow::Ok(object?.map(|object| (name, name.manifest(&object)))),
        }
    };
    let names = stream::iter(std::mem::take(&mut objects.snapshots).into_keys());
    let manifests: Vec<_> = names.map(read).buffered(READS_MAX).try_collect().await?;
    objects.snapshots = manifests.into_iter().flatten().collect();
    if objects.expected.iter().any(|name| !objects.snapshots.contains_key(name)) {
        // The manifest may have been pruned after the listing.
        objects.expected = &objects.expected & &list_kinds(storage, uuid, shard, &["expected"]).await?.expected;
        for &name in &objects.expected {
            objects.snapshots.entry(name).or_default();
        }
    }
    Ok(objects)
}

async fn list_kinds(storage: &Storage, uuid: &str, shard: usize, kinds: &[&str]) -> anyhow::Result<ShardObjects> {
    let mut objects = ShardObjects::default();
    for kind in kinds {
        for object in storage.list(&format!("{uuid}/{}", in_cluster(shard, kind))).await? {
            objects.add(&format!("{kind}/{}", object.name), object.bytes);
        }
    }
    Ok(objects)
}

/// Returns the UUIDs of the clusters in a backup storage. Folders with other names are ignored.
pub(super) async fn uuids(storage: &Storage) -> anyhow::Result<Vec<String>> {
    let mut folders = storage.folders().await?;
    folders.retain(|folder| uuid::Uuid::try_parse(folder).is_ok());
    folders.sort();
    Ok(folders)
}

/// Returns whether a storage has the backup of a cluster with this name. Needs no key.
#[boxed]
pub async fn knows(location: &str, name: &str) -> anyhow::Result<bool> {
    let storage = Storage::open(location)?;
    for uuid in storage.raw().folders().await? {
        if read_description(&storage, &uuid).await?.is_some_and(|(file, _)| file.contents.cluster_id == name) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reads backups. A namespace's archive has a folder that is named by a UUID too, and must not pass for a damaged backup.
async fn read_backups(storage: &Storage, uuids: &[String]) -> anyhow::Result<Vec<StoredCluster>> {
    let mut clusters = Vec::new();
    for uuid in uuids {
        let cluster = StoredCluster::read(storage, uuid).await?;
        if !cluster.shards.is_empty() || !storage.folders_in(uuid).await?.iter().any(|name| name.starts_with("day=")) {
            clusters.push(cluster);
        }
    }
    let has_backup = uuids.is_empty() || !clusters.is_empty();
    ensure!(has_backup, "{storage} is an archive of closed workflows, not a backup: see `everstep archive --help`");
    Ok(clusters)
}

/// Lists the clusters in a storage, or the one with the given UUID or name.
#[boxed]
pub async fn stored_clusters(storage: &Storage, wanted: Option<&str>) -> anyhow::Result<Vec<StoredCluster>> {
    let uuids = uuids(storage).await?;
    if let Some(uuid) = wanted.filter(|wanted| uuids.iter().any(|uuid| uuid == wanted)) {
        return read_backups(storage, &[uuid.into()]).await;
    }
    let mut clusters = read_backups(storage, &uuids).await?;
    let Some(name) = wanted else { return Ok(clusters) };
    let all = names(&clusters);
    // Keep clusters whose `cluster.json` is unreadable: any of them could be the wanted cluster.
    clusters.retain(|cluster| cluster.cluster_id == name || cluster.shards.is_empty());
    ensure!(
        clusters.iter().any(|cluster| cluster.cluster_id == name),
        "{storage} has no cluster `{name}`; it has: {all}"
    );
    Ok(clusters)
}

/// Returns the only cluster in a storage, or the only one with the given UUID or name.
#[boxed]
pub async fn select(storage: &Storage, wanted: Option<&str>) -> anyhow::Result<StoredCluster> {
    only_one(storage, stored_clusters(storage, wanted).await?)
}

pub(super) fn only_one(storage: &Storage, mut clusters: Vec<StoredCluster>) -> anyhow::Result<StoredCluster> {
    if clusters.len() > 1 {
        bail!("{storage} has several clusters, choose one with --cluster UUID: {}", names(&clusters));
    }
    clusters.pop().with_context(|| format!("there is no backup in {storage}"))
}

fn names(clusters: &[StoredCluster]) -> String {
    let name = |cluster: &StoredCluster| match cluster.latest() {
        Some(latest) => format!("{} ({}, up to {})", cluster.uuid, cluster.cluster_id, super::format_time(latest)),
        None => format!("{} (cannot be restored)", cluster.uuid),
    };
    match clusters {
        [] => "none".into(),
        _ => clusters.iter().map(name).collect::<Vec<_>>().join(", "),
    }
}

#[cfg(test)]
mod tests {
    use statemachine::split::layout;
    use statemachine::time::MILLISECOND as MS;

    use super::*;

    fn in_ms(ranges: Vec<TimeRange>) -> Vec<(i64, i64)> {
        ranges.iter().map(|range| (range.from / MS, range.until / MS)).collect()
    }

    #[test]
    fn a_cluster_has_only_times_that_all_its_shards_have() {
        let shards = vec![
            ShardObjects::example(&[(1, 100 * MS)], &[(2, 9, 200 * MS), (12, 13, 300 * MS)]),
            ShardObjects::example(&[(1, 50 * MS), (20, 180 * MS)], &[(2, 9, 120 * MS), (21, 30, 400 * MS)]),
        ];
        let mut cluster = StoredCluster { shards, first_shards: 1, ..StoredCluster::default() };
        assert_eq!(in_ms(cluster.ranges()), [(100, 120), (180, 200)]);
        assert_eq!(in_ms(cluster.gaps()), [(120, 180), (200, 300)]);
        let lost = |shard, first, last| Problem::LostEntries { shard, entries: Missing { first, last } };
        assert_eq!(cluster.problems(), [lost(0, 10, 11)], "version 0.2.0 went on with a snapshot after a purge");
        cluster.records_gaps = true;
        assert_eq!(cluster.problems(), [Problem::NoProgress, lost(0, 10, 11), lost(1, 10, 20)]);
    }

    #[test]
    fn the_log_after_the_last_gap_needs_a_snapshot() {
        let mut shard = ShardObjects::example(&[(1, 50 * MS), (25, 300 * MS)], &[(2, 9, 120 * MS), (21, 30, 400 * MS)]);
        shard.gaps.push(Missing { first: 10, last: 20 });
        let mut cluster = StoredCluster { shards: vec![shard], ..StoredCluster::default() };
        assert_eq!(cluster.problems(), []);
        cluster.shards[0].snapshots.pop_last();
        assert_eq!(cluster.problems(), [Problem::NoSnapshotAfterGap]);
    }

    #[test]
    fn later_changes_of_some_shards_are_found_without_progress() {
        let unrecorded = |time: i64| {
            let shards = [1000, time].map(|time| ShardObjects::example(&[(1, MS)], &[(2, 9, time * MS)])).into();
            StoredCluster { shards, first_shards: 1, ..StoredCluster::default() }.unrecorded_until()
        };
        assert_eq!([unrecorded(1100), unrecorded(6000)], [None, Some(6000 * MS)]);
    }

    #[test]
    fn a_description_with_more_shards_than_the_progress_is_named() {
        let mut shards = vec![ShardObjects::example(&[(1, MS)], &[(2, 9, 2 * MS)]); 3];
        shards[..2].iter_mut().for_each(|shard| shard.progress = Some(Progress::default()));
        let cluster = StoredCluster { shards, first_shards: 2, ..StoredCluster::default() };
        assert_eq!(cluster.problems(), [Problem::TooManyShards { recorded: 1 }]);
    }

    #[test]
    fn a_cluster_without_a_description_has_no_times() {
        let cluster = StoredCluster::default();
        assert_eq!((cluster.ranges(), cluster.problems()), (vec![], vec![Problem::NoDescription]));
    }

    #[test]
    fn the_children_of_a_split_need_a_snapshot_only_once_they_were_copied() {
        let splits =
            layout::splits_towards(layout::ranges(1, []), 2).map(|split| Split { time: 900, ..split }).collect();
        let (copied, empty) = (ShardObjects::example(&[(10, 100)], &[(11, 20, 150)]), ShardObjects::default());
        let shards = vec![copied.clone(), copied, empty.clone(), empty];
        let mut cluster = StoredCluster { shards, splits, first_shards: 1, ..StoredCluster::default() };
        assert_eq!(cluster.problems(), []);
        cluster.shards[3].progress = Some(Progress::default());
        assert_eq!(cluster.problems(), [Problem::NoSnapshot { shard: 3 }]);
    }
}
