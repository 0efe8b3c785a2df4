//! Checks a backup: reads every object, and restores it into a scratch folder.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use everstep_base::{blocking, boxed, clock};
use everstep_raft::Rebuild;

use super::catalog::AGE_MAX;
use super::checks::{FileChecks, read_segment};
use super::kept::Kept;
use super::objects::{ShardObjects, SnapshotName};
use super::ranges::{ago, missing};
use super::rebuild::{in_scratch, rebuild};
use super::standby::claims::Claims;
use super::{ClusterTime, Problem, Storage, StoredCluster, unchecked};

/// How far the latest moment may be ahead of the current time.
const LEAD_MAX: i64 = 5 * statemachine::time::MINUTE;

/// Result of reading a cluster's backup.
#[derive(Debug, Clone)]
pub struct Verified {
    /// The cluster's catalog, without the objects that were found damaged.
    pub cluster: StoredCluster,
    /// Number of intact objects.
    pub objects: usize,
    pub problems: Vec<Problem>,
    /// The UUID of a standby that has taken the cluster's place, or `RECOVERED`.
    pub successor: Option<String>,
    /// The backup records which moments it should have. Versions before 0.5.0 do not.
    pub has_promises: bool,
}

impl Verified {
    /// Returns whether something can be restored, and nothing is lost.
    pub fn is_intact(&self) -> bool {
        self.problems.is_empty() && self.cluster.latest().is_some()
    }

    /// Counts it as a problem if a moment of the last `keep` cannot be restored, unless it may have yet to be copied. This also
    /// reveals a storage that was set back as a whole.
    ///
    /// The backup's age counts from when the catalog was `listed`, because reading all objects can take hours. A cluster whose time
    /// was ahead leaves a backup that looks younger than it is, which only the time that it has `answered` after the listing reveals.
    pub fn require_last(&mut self, keep: Duration, listed: i64, answered: Option<&ClusterTime>) {
        let Some(latest) = self.cluster.latest() else { return };
        // Moments are in the cluster's time, so a clock that is ahead of it must not shorten the period.
        let lead = answered.map_or(0, |it| listed.saturating_sub(it.time).max(0));
        let gaps = missing(&self.cluster.ranges(), ago(keep).saturating_sub(lead), None);
        self.problems.extend(gaps.into_iter().map(Problem::MissingMoments));
        self.problems.extend(self.successor.clone().map(|successor| Problem::Replaced { successor }));
        let (now, age_at) = answered.map_or((clock::now(), listed), |it| (it.time, it.time.max(listed)));
        self.problems.extend(match answered {
            Some(ClusterTime { uuid, .. }) if *uuid != self.cluster.uuid => {
                Some(Problem::OtherClusterAnswers { uuid: uuid.clone() })
            }
            _ if latest < age_at - clock::nanos(keep.min(AGE_MAX)) => Some(Problem::Stopped { latest, now: age_at }),
            _ if latest > now.saturating_add(LEAD_MAX) => Some(Problem::InTheFuture { latest, now }),
            _ => (!self.cluster.progress_has_checksum).then_some(Problem::OldProgress),
        });
    }
}

/// Reads and checks every object in a cluster's backup. Damage is reported in the result; an error means that the
/// storage could not be read. Snapshots of versions before 0.4.0 are checked in a folder below `scratch`.
#[boxed]
pub async fn verify(storage: &Storage, mut cluster: StoredCluster, scratch: &Path) -> anyhow::Result<Verified> {
    let mut damaged = Vec::new();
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
        // The two copies are written one after the other.
        cluster.lost_copy = cluster.lost_copy.and(now.lost_copy);
    }
    for (shard, (objects, paths)) in cluster.shards.iter_mut().zip(damaged).enumerate() {
        for path in paths {
            let before = objects.count();
            objects.remove(&path);
            problems.extend((objects.count() < before).then_some(Problem::Damaged { shard, path }));
        }
    }
    problems.extend(cluster.problems());
    if !cluster.description_has_checksum {
        problems.extend(foreign_rows(storage, &cluster, scratch).await?);
    }
    let successor = Claims { storage, primary: &cluster.uuid }.successor().await?;
    let kept = Kept::read(storage, &cluster.uuid).await?;
    problems.extend(kept.broken(&cluster).into_iter().map(Problem::MissingMoments));
    let (objects, has_promises) =
        (cluster.shards.iter().map(ShardObjects::count).sum(), kept.since.is_some() || !kept.periods.is_empty());
    Ok(Verified { objects, cluster, problems, successor, has_promises })
}

async fn foreign_rows(storage: &Storage, cluster: &StoredCluster, scratch: &Path) -> anyhow::Result<Option<Problem>> {
    let Some(moment) = cluster.latest() else { return Ok(None) };
    let snapshot = *cluster.snapshots_for(0, moment).first().context("the system shard has no snapshot")?;
    let found =
        read_at(storage, cluster, (0, snapshot), moment, scratch, |replica| cluster.foreign_rows(&replica.rows()));
    found.await.with_context(|| format!("cannot restore 0/{} in {}", snapshot.path(), scratch.display()))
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
            let digest = |replica: &Rebuild| Ok((replica.last(), replica.rows().digest()?.to_vec()));
            let restored = read_at(storage, cluster, (shard, snapshot), moment, scratch, digest).await;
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

/// Restores a shard to `moment` in a folder below `scratch`, and lets `read` look at it.
async fn read_at<T>(
    storage: &Storage,
    cluster: &StoredCluster,
    (shard, snapshot): (usize, SnapshotName),
    moment: i64,
    scratch: &Path,
    read: impl FnOnce(&Rebuild) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    in_scratch(scratch, shard, async |replica| {
        if let Some((shard, path)) = rebuild(storage, cluster, (shard, snapshot), moment, replica).await? {
            bail!("{}", Problem::Damaged { shard, path });
        }
        blocking::in_place(|| read(replica))
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use statemachine::time::{MILLISECOND, MINUTE};

    use super::*;

    /// Minutes from now, in whole milliseconds.
    fn at(minutes: i64) -> i64 {
        static NOW: LazyLock<i64> = LazyLock::new(|| clock::now() / MILLISECOND * MILLISECOND);
        *NOW + minutes * MINUTE
    }

    fn copied_until(latest: i64) -> Verified {
        let shards = vec![ShardObjects::example(&[(5, at(-600))], &[(6, 50, at(latest))]); 2];
        let cluster = StoredCluster {
            uuid: "a".into(),
            first_shards: 1,
            shards,
            progress_has_checksum: true,
            ..StoredCluster::default()
        };
        Verified { cluster, objects: 0, problems: Vec::new(), successor: None, has_promises: true }
    }

    #[test]
    fn a_required_period_needs_a_latest_moment_near_the_clock() {
        let problems_at = |listed: i64, latest: i64, keep: u64| {
            let mut verified = copied_until(latest);
            verified.require_last(Duration::from_mins(keep), at(listed), None);
            verified.problems
        };
        let problems = |latest, keep| problems_at(0, latest, keep);
        assert_eq!(problems_at(-120, -130, 300), [], "the verification has taken two hours");
        assert_eq!([problems(-50, 300), problems(1, 300)], [[], []]);
        assert_eq!(problems(-70, 300), [Problem::Stopped { latest: at(-70), now: at(0) }]);
        assert_eq!(problems(-40, 30), [Problem::Stopped { latest: at(-40), now: at(0) }]);
        assert!(matches!(problems(30, 300)[..], [Problem::InTheFuture { .. }]));
    }

    #[test]
    fn the_time_of_the_cluster_shows_the_age_of_a_backup_that_was_written_by_a_wrong_clock() {
        let problems = |mut verified: Verified, uuid: &str, time: i64| {
            let answered = ClusterTime { uuid: uuid.into(), time: at(time) };
            verified.require_last(Duration::from_hours(5), at(0), Some(&answered));
            verified.problems
        };
        assert_eq!([problems(copied_until(-50), "a", 0), problems(copied_until(170), "a", 180)], [[], []]);
        assert_eq!(problems(copied_until(0), "a", 180), [Problem::Stopped { latest: at(0), now: at(180) }]);
        assert_eq!(problems(copied_until(-70), "a", -70), [Problem::Stopped { latest: at(-70), now: at(0) }]);
        assert_eq!(problems(copied_until(0), "a", -30), [Problem::InTheFuture { latest: at(0), now: at(-30) }]);
        assert_eq!(problems(copied_until(0), "b", 0), [Problem::OtherClusterAnswers { uuid: "b".into() }]);

        let mut too_short = copied_until(-50);
        too_short.require_last(Duration::from_mins(580), at(0), Some(&ClusterTime { uuid: "a".into(), time: at(-50) }));
        assert!(matches!(too_short.problems[..], [Problem::MissingMoments(_)]), "this machine's clock is ahead");

        let (mut replaced, mut old) = (copied_until(0), copied_until(0));
        (replaced.successor, old.cluster.progress_has_checksum) = (Some("b".into()), false);
        assert_eq!(problems(replaced, "a", 0), [Problem::Replaced { successor: "b".into() }]);
        assert_eq!(problems(old, "a", 0), [Problem::OldProgress]);
    }
}
