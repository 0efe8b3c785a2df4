//! Checks a backup: reads every object, and restores it into a scratch folder.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use everstep_base::{blocking, boxed, clock};

use super::catalog::AGE_MAX;
use super::checks::{FileChecks, read_segment};
use super::objects::{PROGRESS, ShardObjects, SnapshotName, written_at};
use super::ranges::{ago, missing};
use super::rebuild::{in_scratch, rebuild};
use super::{Problem, Storage, StoredCluster, unchecked};

/// How far the cluster's time may be ahead of this machine's clock.
const LEAD_MAX: i64 = 5 * statemachine::time::MINUTE;

/// Result of reading a cluster's backup.
#[derive(Debug, Clone)]
pub struct Verified {
    /// The cluster's catalog, without the objects that were found damaged.
    pub cluster: StoredCluster,
    /// Number of intact objects.
    pub objects: usize,
    pub problems: Vec<Problem>,
    /// When the backup last wrote its progress, if that is known.
    written: Option<i64>,
}

impl Verified {
    /// Returns whether something can be restored, and nothing is lost.
    pub fn is_intact(&self) -> bool {
        self.problems.is_empty() && self.cluster.latest().is_some()
    }

    /// Counts it as a problem if a moment of the last `keep` cannot be restored, unless it may have yet to be copied. Only this
    /// reveals a loss that leaves no trace in the storage. The backup's age counts from when the catalog was `listed`, because
    /// reading all objects can take hours.
    pub fn require_last(&mut self, keep: Duration, listed: i64) {
        let Some(latest) = self.cluster.latest() else { return };
        let gaps = missing(&self.cluster.ranges(), ago(keep), None);
        self.problems.extend(gaps.into_iter().map(Problem::MissingMoments));
        self.problems.extend(match self.written {
            _ if latest < listed - clock::nanos(keep.min(AGE_MAX)) => Some(Problem::Stopped { latest }),
            Some(since) if since < listed - clock::nanos(AGE_MAX) => Some(Problem::NotWritten { since }),
            _ if latest > clock::now() + LEAD_MAX => Some(Problem::InTheFuture { latest }),
            Some(_) => None,
            None => Some(Problem::NoTimeOfWriting),
        });
    }
}

/// Reads and checks every object in a cluster's backup. Damage is reported in the result; an error means that the
/// storage could not be read. Snapshots of versions before 0.4.0 are checked in a folder below `scratch`.
#[boxed]
pub async fn verify(storage: &Storage, mut cluster: StoredCluster, scratch: &Path) -> anyhow::Result<Verified> {
    let (written, mut damaged) = (last_written(storage, &cluster.uuid).await?, Vec::new());
    for (shard, objects) in cluster.shards.iter().enumerate() {
        let (mut paths, mut left) = (damaged_objects(storage, &cluster.folder(shard), objects).await?, objects.clone());
        paths.iter().for_each(|path| left.remove(path));
        paths.extend(unchecked::damage_in_shard(storage, &cluster, (shard, &left), scratch).await?);
        damaged.push(paths);
    }
    let mut problems = Vec::new();
    if damaged.iter().any(|paths| !paths.is_empty()) || !cluster.problems().is_empty() {
        let now = StoredCluster::read(storage, &cluster.uuid).await?;
        forget_pruned(&mut cluster, &now);
    }
    for (shard, (objects, paths)) in cluster.shards.iter_mut().zip(damaged).enumerate() {
        for path in paths {
            let before = objects.count();
            objects.remove(&path);
            problems.extend((objects.count() < before).then_some(Problem::Damaged { shard, path }));
        }
    }
    problems.extend(cluster.problems());
    Ok(Verified { objects: cluster.shards.iter().map(ShardObjects::count).sum(), cluster, problems, written })
}

/// Takes the earlier of two clocks: the writer's may have been ahead like the cluster's time, and the storage's shows when a
/// copy of the backup was made.
async fn last_written(storage: &Storage, uuid: &str) -> anyhow::Result<Option<i64>> {
    let path = format!("{uuid}/{PROGRESS}");
    let object = storage.read_plain(&path).await?.unwrap_or_default();
    let Some(of_writer) = written_at(uuid, &object) else { return Ok(None) };
    Ok(storage.raw().modified(&path).await?.timestamp_nanos_opt().map(|of_storage| of_storage.min(of_writer)))
}

async fn damaged_objects(storage: &Storage, folder: &str, objects: &ShardObjects) -> anyhow::Result<BTreeSet<String>> {
    let (mut checks, mut damaged) = (FileChecks::new(u64::MAX), BTreeSet::new());
    for (name, manifest) in objects.snapshots.iter().filter_map(|(name, manifest)| Some((name, manifest.as_ref()?))) {
        let files = checks.damaged(storage, folder, manifest).await?;
        if files.is_empty() && !manifest.is_checked && !manifest.files.iter().all(|file| objects.has_file(file)) {
            // Its files are whole, but have other sizes than it says.
            damaged.insert(name.path());
        }
        damaged.extend(files);
    }
    for &segment in objects.log.keys() {
        if read_segment(storage, folder, segment).await?.is_none() {
            damaged.insert(segment.path());
        }
    }
    Ok(damaged)
}

/// Forgets objects that were pruned during the verification, so that they are not reported as damaged. If a removed
/// object was still needed, it is reported as lost.
fn forget_pruned(cluster: &mut StoredCluster, now: &StoredCluster) {
    for (objects, now) in cluster.shards.iter_mut().zip(&now.shards) {
        objects.snapshots.retain(|name, _| now.snapshots.contains_key(name));
        objects.log.retain(|name, _| now.log.contains_key(name));
        objects.files.retain(|path, _| now.files.contains_key(path));
    }
}

/// Result of restoring one shard into a scratch folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rehearsal {
    pub shard: usize,

    /// The last entry that was applied.
    pub index: u64,
    /// SHA-256 of all rows, as `everstep cluster scrub` compares it.
    pub digest: Vec<u8>,
    /// True if replaying the log on the previous snapshot gave the same rows. False if no such comparison was possible.
    pub is_compared: bool,
}

/// Test-restores each shard to the latest moment in a folder below `scratch`, once from each of its two newest
/// snapshots, and compares the resulting rows.
#[boxed]
pub async fn rehearse(storage: &Storage, cluster: &StoredCluster, scratch: &Path) -> anyhow::Result<Vec<Rehearsal>> {
    let moment = cluster.latest().context("nothing can be restored")?;
    let mut rehearsals = Vec::new();
    for shard in cluster.shards_at(moment) {
        let mut results = Vec::new();
        for snapshot in cluster.snapshots_for(shard, moment).into_iter().take(2) {
            let restored = digest_at(storage, cluster, (shard, snapshot), moment, scratch).await;
            results.push(restored.with_context(|| format!("cannot restore {shard}/{}", snapshot.path()))?);
        }
        let mut results = results.into_iter();
        let (index, digest) = results.next().context("nothing can be restored")?;
        // The log of an idle shard may end before its newest snapshot.
        let other = results.next().filter(|(other, _)| *other == index);
        ensure!(
            other.as_ref().is_none_or(|(_, other)| *other == digest),
            "shard {shard}: its two newest snapshots give different rows at entry {index}; run `everstep cluster scrub`"
        );
        rehearsals.push(Rehearsal { shard, index, digest, is_compared: other.is_some() });
    }
    Ok(rehearsals)
}

async fn digest_at(
    storage: &Storage,
    cluster: &StoredCluster,
    (shard, snapshot): (usize, SnapshotName),
    moment: i64,
    scratch: &Path,
) -> anyhow::Result<(u64, Vec<u8>)> {
    in_scratch(scratch, shard, async |replica| {
        if let Some((shard, path)) = rebuild(storage, cluster, (shard, snapshot), moment, replica).await? {
            bail!("{}", Problem::Damaged { shard, path });
        }
        Ok((replica.last(), blocking::in_place(|| replica.rows().digest())?.to_vec()))
    })
    .await
}

#[cfg(test)]
mod tests {
    use statemachine::time::{MILLISECOND, MINUTE};

    use super::*;

    #[test]
    fn a_required_period_needs_a_latest_moment_near_the_clock() {
        let now = clock::now() / MILLISECOND * MILLISECOND;
        let at = |minutes: i64| now + minutes * MINUTE;
        let problems_at = |listed: i64, latest: i64, keep: u64| {
            let shards = vec![ShardObjects::example(&[(5, at(-600))], &[(6, 50, at(latest))]); 2];
            let cluster = StoredCluster { first_shards: 1, shards, ..StoredCluster::default() };
            let mut verified = Verified { cluster, objects: 0, problems: Vec::new(), written: Some(at(listed)) };
            verified.require_last(Duration::from_mins(keep), at(listed));
            verified.problems
        };
        let problems = |latest, keep| problems_at(0, latest, keep);
        assert_eq!(problems_at(-120, -130, 300), [], "the verification has taken two hours");
        assert_eq!([problems(-50, 300), problems(1, 300)], [[], []]);
        assert_eq!(problems(-70, 300), [Problem::Stopped { latest: at(-70) }]);
        assert_eq!(problems(-40, 30), [Problem::Stopped { latest: at(-40) }]);
        assert_eq!(problems(30, 300), [Problem::InTheFuture { latest: at(30) }]);
    }
}
