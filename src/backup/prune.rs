//! Applies the retention period to a cluster's backup, or deletes the backup entirely.
//!
//! Each shard keeps its last snapshot before the retention period, or an older one if that is incomplete, and everything after it.
//! All that this first moment needs is read before anything older is deleted, because the older objects could be the only intact ones.
//! The continuous backup also spares what one-off backups need.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use chrono::{DateTime, Utc};
use everstep_base::boxed;

use super::checks::FileChecks;
use super::kept::Kept;
use super::objects::{CLUSTER, LogName, Missing, ShardObjects, SnapshotName, file_path, in_cluster};
use super::ranges::ago;
use super::{Problem, Storage, StoredCluster, TimeRange};

/// Minimum age at which a file that no manifest refers to is deleted. A younger file may belong to a snapshot that is
/// still being copied, because the manifest is stored last.
const UNUSED_FILES_KEPT: chrono::TimeDelta = chrono::TimeDelta::days(1);

/// What is kept of a shard that began within the retention period, and of a parent that no child needs.
const BEFORE_ALL: SnapshotName = SnapshotName { index: 0, time: 0 };
const AFTER_ALL: SnapshotName = SnapshotName { index: u64::MAX, time: i64::MAX };

/// What pruning removed, or would remove in a dry run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruned {
    pub objects: usize,
    pub bytes: u64,
    /// The moments that can be restored afterwards.
    pub left: Vec<TimeRange>,
    /// The one-off backups that are given up.
    pub one_offs: Vec<TimeRange>,
    /// The damage that was met. Only a verification looks for all of it.
    pub damaged: Vec<Problem>,
}

/// Removes what is not needed to restore the moments within the last `keep`. The latest moment stays, however old it is.
/// Snapshots of versions before 0.4.0 are checked in a folder below `scratch`.
#[boxed]
pub async fn prune(
    storage: &Storage,
    cluster: StoredCluster,
    keep: Duration,
    is_dry: bool,
    scratch: &Path,
) -> anyhow::Result<Pruned> {
    ensure!(cluster.latest().is_some(), "nothing of {} can be restored, so nothing is removed", cluster.uuid);
    with_checks(storage, cluster, keep, &mut FileChecks::new(u64::MAX), Some(Command { is_dry, scratch })).await
}

/// The flags of `everstep backup prune`.
#[derive(Clone, Copy)]
pub(super) struct Command<'c> {
    is_dry: bool,
    scratch: &'c Path,
}

/// Without a `command`, one-off backups stay, and nothing is removed while the retention period begins with an unchecked snapshot.
pub(super) async fn with_checks(
    storage: &Storage,
    mut cluster: StoredCluster,
    keep: Duration,
    checks: &mut FileChecks,
    command: Option<Command<'_>>,
) -> anyhow::Result<Pruned> {
    let (oldest, is_dry, scratch) = (ago(keep), command.is_some_and(|it| it.is_dry), command.map(|it| it.scratch));
    let mut damaged = Vec::from_iter(cluster.problems().into_iter().next().filter(|_| cluster.lacks_latest_moment()));
    let mut promised = Kept::read(storage, &cluster.uuid).await?;
    let mut one_offs = Vec::new();
    if command.is_some() {
        one_offs.extend(promised.periods.iter().filter(|period| period.until < oldest));
        promised.give_up_before(oldest);
    }
    let retention = (oldest, &promised.periods);
    let Some(kept) =
        intact_snapshots_to_keep(storage, &mut cluster, retention, (checks, scratch), &mut damaged).await?
    else {
        return Ok(Pruned { damaged, ..Pruned::default() });
    };
    if let Some(first) = first_moment(&cluster, oldest).filter(|_| command.is_none() || promised.since.is_some()) {
        promised.advance(&cluster, oldest, first);
    }
    let plans = plan(&cluster, &kept, &promised.periods);
    if !is_dry {
        promised.store(storage, &cluster.uuid).await?;
    }
    // The latest changes may depend on a missing manifest, which can name any file.
    let oldest = if cluster.lacks_latest_moment() { BEFORE_ALL.time } else { oldest };
    let (bytes, mut objects) = (cluster.bytes(), 0);
    for (shard, (kept, Plan { unused, gaps })) in kept.into_iter().zip(plans).enumerate() {
        let (folder, stored) = (cluster.folder(shard), &mut cluster.shards[shard]);
        for gap in gaps.iter().filter(|_| !is_dry) {
            storage.write(&format!("{folder}/{}", gap.path()), Bytes::new()).await?;
        }
        let (named, before) = (named_files(stored), stored.count());
        unused.iter().for_each(|path| stored.remove(path));
        let files = unused_files(storage, &folder, stored, &named, oldest.min(kept.time)).await?;
        objects += before - stored.count() + files.len();
        files.iter().for_each(|path| stored.remove(path));
        for path in unused.iter().chain(&files).filter(|_| !is_dry) {
            storage.delete(&format!("{}/{}", cluster.uuid, in_cluster(shard, path))).await?;
        }
        for kind in ["files", "log"].into_iter().filter(|_| !is_dry) {
            storage.raw().delete_unfinished(&format!("{folder}/{kind}"), UNUSED_FILES_KEPT)?;
        }
    }
    one_offs.retain(|period: &TimeRange| !cluster.can_restore(period.until));
    Ok(Pruned { objects, bytes: bytes - cluster.bytes(), left: cluster.ranges(), one_offs, damaged })
}

/// Returns each shard's oldest snapshot to keep. If that removes anything, first reads all that the first moment needs. Damaged objects
/// move from `cluster` to `damaged`, which may keep older ones.
async fn intact_snapshots_to_keep(
    storage: &Storage,
    cluster: &mut StoredCluster,
    (oldest, periods): (i64, &BTreeSet<TimeRange>),
    (checks, scratch): (&mut FileChecks, Option<&Path>),
    damaged: &mut Vec<Problem>,
) -> anyhow::Result<Option<Vec<SnapshotName>>> {
    loop {
        let Some(moment) = first_moment(cluster, oldest) else { return Ok(None) };
        let Some((bases, kept)) = cluster.bases(moment).zip(snapshots_to_keep(cluster, moment, oldest)) else {
            return Ok(None);
        };
        if plan(cluster, &kept, periods).iter().all(|plan| plan.unused.is_empty()) {
            return Ok(Some(kept));
        }
        let Some(found) = checks.damaged_until(storage, cluster, (bases, moment), scratch).await? else {
            return Ok(None);
        };
        if found.is_empty() {
            return Ok(Some(kept));
        }
        for (shard, path) in found {
            cluster.shards[shard].remove(&path);
            if path.starts_with("snapshots/") {
                // It stays as a damaged manifest, so that its files do.
                cluster.shards[shard].add(&path, 0);
            }
            damaged.push(Problem::Damaged { shard, path });
        }
    }
}

/// Returns the first restorable moment at or after `oldest`, or the latest restorable moment if all are older.
fn first_moment(cluster: &StoredCluster, oldest: i64) -> Option<i64> {
    let first = cluster.ranges().iter().find(|range| range.until >= oldest).map(|range| range.from.max(oldest));
    first.or(cluster.latest())
}

/// Returns each shard's oldest snapshot that the moments from this one on need, or those from `oldest` on.
fn snapshots_to_keep(cluster: &StoredCluster, moment: i64, oldest: i64) -> Option<Vec<SnapshotName>> {
    let mut kept = vec![BEFORE_ALL; cluster.shards.len()];
    cluster.splits_until(moment).for_each(|split| kept[split.parent as usize] = AFTER_ALL);
    cluster.bases(moment)?.into_iter().for_each(|(shard, snapshot)| kept[shard] = snapshot);
    kept.iter_mut().zip(needed_despite_losses(cluster, oldest)).for_each(|(kept, needed)| *kept = needed.min(*kept));
    // While a parent stays, a missing beginning of a child's log would look like a loss.
    for split in &cluster.splits {
        if kept[split.parent as usize] != AFTER_ALL {
            split.children.iter().for_each(|child| kept[child.shard as usize] = BEFORE_ALL);
        }
    }
    Some(kept)
}

/// Returns each shard's last snapshot before the retention period, whether or not it leads there. A gap may be a loss, and somebody
/// may put the lost object back, so neither its shard nor any other gives up those moments.
fn needed_despite_losses(cluster: &StoredCluster, oldest: i64) -> Vec<SnapshotName> {
    let mut needed = vec![BEFORE_ALL; cluster.shards.len()];
    cluster.splits_until(oldest).for_each(|split| needed[split.parent as usize] = AFTER_ALL);
    let mut shards = cluster.shards_at(oldest);
    while let Some(shard) = shards.pop() {
        let last = cluster.shards[shard].snapshots.keys().rfind(|snapshot| snapshot.time <= oldest);
        needed[shard] = last.copied().unwrap_or(BEFORE_ALL);
        shards.extend(cluster.origin_of(shard).filter(|_| last.is_none()).map(|split| split.parent as usize));
    }
    needed
}

/// What pruning does to one shard.
struct Plan {
    unused: Vec<String>,
    /// The entries that will be missing after those of one-off backups. Their records are written first, or they would look lost.
    gaps: Vec<Missing>,
}

/// Plans to remove the objects that precede each shard's `kept` snapshot, except those that the `periods` need.
fn plan(cluster: &StoredCluster, kept: &[SnapshotName], periods: &BTreeSet<TimeRange>) -> Vec<Plan> {
    let mut spared = vec![BTreeSet::new(); kept.len()];
    for &TimeRange { from, until } in periods {
        let first = snapshots_to_keep(cluster, from, from).unwrap_or_else(|| needed_despite_losses(cluster, from));
        for (shard, first) in first.into_iter().enumerate() {
            spared[shard].extend(needed_until(&cluster.shards[shard], first, until));
        }
    }
    let mut left = cluster.clone();
    let mut all = Vec::from_iter(left.shards.iter_mut().zip(kept).zip(spared).map(|((objects, kept), spared)| {
        let unused = Vec::from_iter(unused(objects, *kept).into_iter().filter(|path| !spared.contains(path)));
        unused.iter().for_each(|path| objects.remove(path));
        Plan { unused, gaps: Vec::new() }
    }));
    for (shard, plan) in all.iter_mut().enumerate().filter(|_| !periods.is_empty()) {
        plan.gaps = Vec::from_iter(left.lost_entries(shard).into_iter().filter(|gap| gap.last <= kept[shard].index));
        plan.unused.retain(|path| plan.gaps.iter().all(|gap| gap.path() != *path));
        plan.gaps.retain(|gap| !cluster.shards[shard].gaps.contains(gap));
    }
    all
}

/// Returns the paths of the snapshots and segments that lead from the snapshot `first` to a time.
fn needed_until(objects: &ShardObjects, first: SnapshotName, until: i64) -> Vec<String> {
    let names = objects.snapshots.keys().chain(&objects.expected).filter(|name| **name >= first && name.time <= until);
    let log = objects.log.keys().filter(|segment| segment.last >= first.index);
    let end = log.clone().find(|segment| segment.time >= until).map_or(u64::MAX, |segment| segment.last);
    names
        .flat_map(SnapshotName::deletions)
        .chain(log.filter(|segment| segment.first <= end).map(LogName::path))
        .collect()
}

/// Returns the paths of the objects that precede the snapshot `kept`. In this order, an interrupted deletion leaves nothing that
/// looks lost, and at most one manifest without its record.
fn unused(objects: &ShardObjects, kept: SnapshotName) -> Vec<String> {
    let names = BTreeSet::from_iter(objects.snapshots.keys().chain(&objects.expected).filter(|name| **name < kept));
    let snapshots = names.into_iter().flat_map(SnapshotName::deletions);
    let log = objects.log.keys().filter(|segment| segment.last < kept.index).map(|segment| segment.path());
    let gaps = objects.gaps.iter().filter(|gap| gap.last <= kept.index).map(|gap| gap.path());
    snapshots.chain(log).chain(gaps).collect()
}

/// Returns the files that belong to no snapshot. Those written after `oldest` stay, because their manifest may come back. Any file
/// may belong to a damaged or missing one. A manifest without a checksum hides its damage, so beside one, a file goes only if it was `named` before
/// this pruning.
async fn unused_files(
    storage: &Storage,
    folder: &str,
    objects: &ShardObjects,
    named: &BTreeSet<String>,
    oldest: i64,
) -> anyhow::Result<Vec<String>> {
    if objects.snapshots.values().any(Option::is_none) {
        return Ok(Vec::new());
    }
    let before = DateTime::from_timestamp_nanos(oldest).min(Utc::now() - UNUSED_FILES_KEPT);
    let (used, are_checked) = (named_files(objects), objects.snapshots.values().flatten().all(|it| it.is_checked));
    let is_unused = |path: &String| !used.contains(path) && (are_checked || named.contains(path));
    let files = storage.list(&format!("{folder}/files")).await?;
    let old = files.iter().filter(|file| file.modified < before);
    Ok(old.map(|file| format!("files/{}", file.name)).filter(is_unused).collect())
}

fn named_files(objects: &ShardObjects) -> BTreeSet<String> {
    objects.snapshots.values().flatten().flat_map(|manifest| &manifest.files).map(file_path).collect()
}

/// Removes a cluster's whole backup. Returns the number of its objects.
#[boxed]
pub async fn delete(storage: &Storage, cluster: &StoredCluster) -> anyhow::Result<usize> {
    let mut objects = storage.list(&cluster.uuid).await?;
    // Delete manifests first and `cluster.json` last: after an interruption, the cluster is still listed by name, with
    // nothing to restore.
    objects.sort_by_key(|object| (object.name == CLUSTER, !object.name.contains("snapshots/")));
    for object in &objects {
        storage.delete(&format!("{}/{}", cluster.uuid, object.name)).await?;
    }
    storage.raw().delete_folder(&cluster.uuid)?;
    Ok(objects.len())
}

#[cfg(test)]
mod tests {
    use statemachine::time::MILLISECOND as MS;

    use super::*;

    /// Prunes the shards and returns the time ranges that remain restorable, in milliseconds.
    fn pruned(shards: &[ShardObjects], oldest: i64) -> Vec<(i64, i64)> {
        let mut cluster = StoredCluster {
            shards: shards.to_vec(),
            first_shards: shards.len() as u32 - 1,
            ..StoredCluster::default()
        };
        let moment = first_moment(&cluster, oldest * MS).expect("something can be restored");
        let kept = snapshots_to_keep(&cluster, moment, oldest * MS).expect("it can be restored");
        for (objects, kept) in cluster.shards.iter_mut().zip(kept) {
            unused(objects, kept).iter().for_each(|path| objects.remove(path));
        }
        assert_eq!(cluster.problems(), []);
        cluster.ranges().iter().map(|range| (range.from / MS, range.until / MS)).collect()
    }

    #[test]
    fn every_kept_time_can_still_be_restored() {
        let snapshots = [(10, 100 * MS), (20, 200 * MS), (30, 300 * MS)];
        let shards = [ShardObjects::example(&snapshots, &[(11, 19, 190 * MS), (20, 25, 250 * MS), (26, 40, 400 * MS)])];
        assert_eq!([99, 250, 900].map(|oldest| pruned(&shards, oldest)), [[(100, 400)], [(200, 400)], [(300, 400)]]);
    }

    #[test]
    fn a_one_off_backup_stays_and_what_follows_it_is_no_loss() {
        let snapshots = [(10, 100 * MS), (20, 200 * MS), (30, 300 * MS), (40, 400 * MS)];
        let log = [(11, 19, 190 * MS), (20, 22, 220 * MS), (23, 29, 290 * MS), (30, 39, 390 * MS), (40, 50, 500 * MS)];
        let mut cluster = StoredCluster { shards: vec![ShardObjects::example(&snapshots, &log)], ..Default::default() };
        let periods = BTreeSet::from([TimeRange { from: 210 * MS, until: 210 * MS }]);
        for (oldest, changes) in [(310, true), (410, true), (420, false)] {
            let kept = snapshots_to_keep(&cluster, oldest * MS, oldest * MS).expect("it can be restored");
            let Plan { unused, gaps } = plan(&cluster, &kept, &periods).remove(0);
            assert_eq!([!unused.is_empty(), !gaps.is_empty()], [changes; 2]);
            unused.iter().for_each(|path| cluster.shards[0].remove(path));
            cluster.shards[0].gaps.extend(gaps);
            assert_eq!((cluster.problems(), cluster.shards[0].gaps.len()), (vec![], 1));
        }
        let ranges = Vec::from_iter(cluster.ranges().iter().map(|range| (range.from / MS, range.until / MS)));
        assert_eq!(ranges, [(200, 220), (400, 500)]);
    }

    #[test]
    fn a_lost_or_damaged_manifest_costs_no_other_snapshot_within_the_retention_period() {
        let whole = ShardObjects::example(&[(10, 100 * MS), (20, 200 * MS)], &[(11, 19, 190 * MS), (20, 25, 250 * MS)]);
        let (mut lost, mut damaged, first) = (whole.clone(), whole.clone(), SnapshotName { index: 10, time: 100 * MS });
        lost.snapshots.remove(&first);
        damaged.snapshots.insert(first, None);
        let cluster = StoredCluster { shards: vec![whole, damaged, lost], first_shards: 2, ..StoredCluster::default() };
        let kept = |oldest: i64| {
            let kept = snapshots_to_keep(&cluster, oldest.max(200) * MS, oldest * MS).expect("it can be restored");
            Vec::from_iter(kept.iter().map(|snapshot| snapshot.index))
        };
        assert_eq!([50, 150, 210].map(kept), [[0, 0, 0], [10, 10, 0], [20, 20, 20]]);
    }

    #[test]
    fn the_snapshot_before_missing_log_stays_until_the_next_one_is_old_enough() {
        let shard = ShardObjects::example(&[(10, 100 * MS), (20, 200 * MS)], &[(11, 12, 120 * MS), (20, 25, 250 * MS)]);
        let cluster = StoredCluster { shards: vec![shard], ..StoredCluster::default() };
        let kept = |oldest: i64| snapshots_to_keep(&cluster, 210 * MS, oldest * MS).expect("it is whole")[0].index;
        assert_eq!([150, 210].map(kept), [10, 20]);
    }

    #[tokio::test]
    async fn without_a_scratch_folder_an_unchecked_snapshot_replaces_nothing() {
        let folder = tempfile::tempdir().expect("a directory");
        let storage = Storage::open(&folder.path().to_string_lossy()).expect("it exists");
        let shard = ShardObjects::example(&[(10, 100 * MS), (20, 200 * MS)], &[(11, 19, 190 * MS), (20, 25, 250 * MS)]);
        let cluster = StoredCluster { shards: vec![shard], ..StoredCluster::default() };
        let pruned = with_checks(&storage, cluster, Duration::ZERO, &mut FileChecks::new(u64::MAX), None).await;
        assert_eq!(pruned.expect("it is read"), Pruned::default());
    }

    #[tokio::test]
    async fn a_file_stays_while_its_manifest_may_come_back() {
        let folder = tempfile::tempdir().expect("a directory");
        let storage = Storage::open(&folder.path().to_string_lossy()).expect("it exists");
        storage.write("1/files/aa", "rows".into()).await.expect("written");
        let ago = |days| Utc::now() - chrono::TimeDelta::days(days);
        let file = fs_err::File::open(folder.path().join("1/files/aa")).expect("it exists");
        file.file().set_modified(ago(2).into()).expect("it is ours");
        let [whole, mut damaged, mut unchecked] = <[ShardObjects; 3]>::default();
        damaged.snapshots.insert(BEFORE_ALL, None);
        unchecked.snapshots.insert(BEFORE_ALL, Some(Default::default()));
        let (none, pruned) = (&BTreeSet::new(), &BTreeSet::from(["files/aa".into()]));
        for (objects, named, days, count) in [
            (&whole, none, 0, 1),
            (&whole, none, 7, 0),
            (&damaged, pruned, 0, 0),
            (&unchecked, none, 0, 0),
            (&unchecked, pruned, 0, 1),
        ] {
            let oldest = ago(days).timestamp_nanos_opt().expect("it is recent");
            assert_eq!(unused_files(&storage, "1", objects, named, oldest).await.expect("listed").len(), count);
        }
    }

    #[tokio::test]
    async fn no_file_goes_while_the_snapshot_after_the_last_gap_is_missing() {
        let folder = tempfile::tempdir().expect("a directory");
        let storage = Storage::open(&folder.path().to_string_lossy()).expect("it exists");
        storage.write("uuid/0/files/aa", "rows".into()).await.expect("written");
        let file = fs_err::File::open(folder.path().join("uuid/0/files/aa")).expect("it exists");
        file.file().set_modified(DateTime::from_timestamp_nanos(MS).into()).expect("it is ours");
        let log = [(11, 19, 190 * MS), (30, 35, 350 * MS)];
        for (log, count) in [(&log[..1], 1), (&log[..], 0)] {
            let mut shard = ShardObjects::example(&[(10, 100 * MS)], log);
            shard.snapshots.values_mut().flatten().for_each(|manifest| manifest.is_checked = true);
            let cluster = StoredCluster { uuid: "uuid".into(), shards: vec![shard], ..StoredCluster::default() };
            let pruned = with_checks(&storage, cluster, Duration::ZERO, &mut FileChecks::new(u64::MAX), None).await;
            let Pruned { objects, damaged, .. } = pruned.expect("it is read");
            assert_eq!((objects, damaged.len()), (count, 1 - count));
        }
    }

    #[test]
    fn a_copy_that_only_some_shards_have_finished_replaces_nothing() {
        let finished =
            ShardObjects::example(&[(10, 100 * MS), (30, 300 * MS)], &[(11, 20, 150 * MS), (21, 40, 400 * MS)]);
        let interrupted = ShardObjects::example(&[(10, 100 * MS)], &[(11, 20, 150 * MS)]);
        assert_eq!(pruned(&[finished, interrupted], 900), [(100, 150)]);
    }
}
