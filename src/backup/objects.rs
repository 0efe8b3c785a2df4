//! Names of the objects of a backup, and the times that can be restored from them.
//!
//! ```text
//! <UUID of the cluster>/cluster.json                       its name and the number of its data shards
//! <UUID of the cluster>/<shard>/files/<hash>               files of snapshots, each stored once
//! <UUID of the cluster>/<shard>/snapshots/<index>-<time>   a snapshot: last entry, and a time after it
//! <UUID of the cluster>/<shard>/log/<first>-<last>-<time>  entries; all up to that time are in this object or before
//! ```
//! Times are nanoseconds since the epoch.

use std::collections::BTreeMap;

use anyhow::{ensure, Context};
use serde::{Deserialize, Serialize};

use super::Storage;

pub(super) const CLUSTER: &str = "cluster.json";
/// Format of the objects. Programs that know only older ones refuse it.
const FORMAT: u32 = 1;

/// Description of a cluster in its backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) format: u32,
    pub(super) cluster_id: String,
    pub(super) data_shards: u32,
}

impl Description {
    pub(super) fn new(cluster_id: String, data_shards: u32) -> Self {
        Self { format: FORMAT, cluster_id, data_shards }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotName {
    pub index: u64,
    pub time: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogName {
    pub first: u64,
    pub last: u64,
    pub time: i64,
}

impl SnapshotName {
    pub fn path(&self) -> String {
        format!("snapshots/{:020}-{:020}", self.index, self.time)
    }
}

impl LogName {
    pub fn path(&self) -> String {
        format!("log/{:020}-{:020}-{:020}", self.first, self.last, self.time)
    }
}

/// Returns the path of a snapshot's file.
pub(super) fn file(hash: &[u8]) -> String {
    format!("files/{}", statemachine::text::hex(hash))
}

/// A time span, with both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimeRange {
    pub from: i64,
    pub until: i64,
}

/// Objects of one shard, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardObjects {
    pub snapshots: Vec<SnapshotName>,
    pub log: Vec<LogName>,
    /// Sizes of the files, by path.
    pub(super) files: BTreeMap<String, u64>,
}

impl ShardObjects {
    pub(super) async fn list(storage: &Storage, folder: &str) -> anyhow::Result<Self> {
        let mut objects = Self::default();
        for object in storage.list(folder).await? {
            objects.add(&object.name, object.bytes);
        }
        objects.sort();
        Ok(objects)
    }

    pub fn add(&mut self, path: &str, bytes: u64) {
        let Some((kind, name)) = path.split_once('/') else { return };
        let numbers: Vec<u64> = name.split('-').filter_map(|number| number.parse().ok()).collect();
        let time = |time: u64| i64::try_from(time).unwrap_or(i64::MAX);
        match (kind, numbers.as_slice()) {
            ("files", _) => {
                self.files.insert(path.into(), bytes);
            }
            ("snapshots", &[index, at]) => self.snapshots.push(SnapshotName { index, time: time(at) }),
            ("log", &[first, last, at]) => self.log.push(LogName { first, last, time: time(at) }),
            _ => {}
        }
    }

    pub fn sort(&mut self) {
        self.snapshots.sort_unstable();
        self.log.sort_unstable();
    }

    /// Returns the log that follows an entry without a gap.
    pub fn log_after(&self, index: u64) -> Vec<LogName> {
        let mut found: Vec<LogName> = Vec::new();
        for piece in &self.log {
            let Some(next) = found.last().map_or(index, |last| last.last).checked_add(1) else { break };
            if piece.first > next {
                break;
            }
            if piece.last >= next {
                found.push(*piece);
            }
        }
        found
    }

    /// Returns the times that can be restored from a snapshot and the log after it.
    fn range_of(&self, snapshot: &SnapshotName) -> Option<TimeRange> {
        let until = self.log_after(snapshot.index).iter().map(|piece| piece.time).max()?;
        (until >= snapshot.time).then_some(TimeRange { from: snapshot.time, until })
    }

    fn ranges(&self) -> Vec<TimeRange> {
        merge(self.snapshots.iter().filter_map(|snapshot| self.range_of(snapshot)).collect())
    }

    /// Returns the newest snapshot from which a time can be restored.
    pub fn snapshot_for(&self, time: i64) -> Option<SnapshotName> {
        let covers = |snapshot: &&SnapshotName| {
            self.range_of(snapshot).is_some_and(|range| (range.from..=range.until).contains(&time))
        };
        self.snapshots.iter().rev().find(covers).copied()
    }
}

fn merge(mut ranges: Vec<TimeRange>) -> Vec<TimeRange> {
    ranges.sort_unstable();
    let mut merged: Vec<TimeRange> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            Some(last) if range.from <= last.until => last.until = last.until.max(range.until),
            _ => merged.push(range),
        }
    }
    merged
}

fn intersect(one: &[TimeRange], other: &[TimeRange]) -> Vec<TimeRange> {
    let pairs = one.iter().flat_map(|one| other.iter().map(move |other| (one, other)));
    let common = pairs.map(|(a, b)| TimeRange { from: a.from.max(b.from), until: a.until.min(b.until) });
    merge(common.filter(|range| range.from <= range.until).collect())
}

/// A cluster in a backup.
pub struct StoredCluster {
    pub uuid: String,
    pub cluster_id: String,
    /// By shard, the system shard first.
    pub(super) shards: Vec<ShardObjects>,
}

impl StoredCluster {
    /// Returns the folder of a shard.
    pub(super) fn folder(&self, shard: usize) -> String {
        format!("{}/{shard}", self.uuid)
    }

    /// Returns the times to which the cluster can be restored.
    pub fn ranges(&self) -> Vec<TimeRange> {
        let all = vec![TimeRange { from: i64::MIN, until: i64::MAX }];
        self.shards.iter().fold(all, |common, shard| intersect(&common, &shard.ranges()))
    }

    /// Returns the size of all snapshots.
    pub fn bytes(&self) -> u64 {
        self.shards.iter().flat_map(|shard| shard.files.values()).sum()
    }
}

/// Lists the clusters in a storage.
pub async fn stored_clusters(storage: &Storage) -> anyhow::Result<Vec<StoredCluster>> {
    let mut clusters = Vec::new();
    for uuid in storage.folders().await? {
        let Ok(text) = storage.read(&format!("{uuid}/{CLUSTER}")).await else { continue };
        let description: Description = serde_json::from_slice(&text).with_context(|| format!("{uuid}/{CLUSTER}"))?;
        let Description { format, cluster_id, data_shards } = description;
        ensure!(format <= FORMAT, "the backup of `{cluster_id}` was made by a newer version of Everstep");
        let mut shards = Vec::new();
        for shard in 0..=data_shards {
            shards.push(ShardObjects::list(storage, &format!("{uuid}/{shard}")).await?);
        }
        clusters.push(StoredCluster { uuid, cluster_id, shards });
    }
    Ok(clusters)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects(snapshots: &[(u64, i64)], log: &[(u64, u64, i64)]) -> ShardObjects {
        let mut objects = ShardObjects::default();
        for &(index, time) in snapshots {
            objects.add(&SnapshotName { index, time }.path(), 0);
        }
        for &(first, last, time) in log {
            objects.add(&LogName { first, last, time }.path(), 0);
        }
        objects.sort();
        objects
    }

    fn ranges(objects: &ShardObjects) -> Vec<(i64, i64)> {
        objects.ranges().iter().map(|range| (range.from, range.until)).collect()
    }

    #[test]
    fn a_snapshot_and_its_log_restore_any_time_between() {
        let shard = objects(&[(10, 100)], &[(11, 20, 150), (21, 25, 170)]);
        assert_eq!(ranges(&shard), [(100, 170)]);
        assert_eq!(shard.snapshot_for(99), None);
        assert_eq!(shard.snapshot_for(170), Some(SnapshotName { index: 10, time: 100 }));
        assert_eq!(ranges(&objects(&[(10, 100)], &[])), []);
    }

    #[test]
    fn a_gap_in_the_log_is_a_gap_in_time() {
        let shard = objects(&[(10, 100), (40, 300)], &[(5, 20, 150), (41, 50, 350)]);
        assert_eq!(ranges(&shard), [(100, 150), (300, 350)]);
        assert_eq!(shard.snapshot_for(200), None);
    }

    #[test]
    fn pieces_of_two_writers_may_overlap() {
        let shard = objects(&[(10, 100)], &[(11, 20, 150), (15, 18, 140), (15, 30, 200), (31, 31, 210)]);
        assert_eq!(ranges(&shard), [(100, 210)]);
        assert_eq!(shard.log_after(10).iter().map(|piece| piece.last).collect::<Vec<_>>(), [20, 30, 31]);
    }

    #[test]
    fn a_cluster_has_only_times_that_all_its_shards_have() {
        let shards =
            vec![objects(&[(1, 100)], &[(2, 9, 200)]), objects(&[(1, 50), (20, 180)], &[(2, 9, 120), (21, 30, 400)])];
        let cluster = StoredCluster { uuid: "u".into(), cluster_id: "c".into(), shards };
        let ranges: Vec<_> = cluster.ranges().iter().map(|range| (range.from, range.until)).collect();
        assert_eq!(ranges, [(100, 120), (180, 200)]);
    }
}
