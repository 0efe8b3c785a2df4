//! Checks the snapshots of versions before 0.4.0, whose hashes may be those of files that were damaged already. Only RocksDB can tell,
//! so such a snapshot is installed in a scratch folder.

use std::path::Path;

use anyhow::{Context, bail};

use super::objects::{ShardObjects, SnapshotName};
use super::rebuild::{in_scratch, install};
use super::{Copies, Problem, Storage, StoredCluster};

impl Copies {
    /// Fails if a node of a version before 0.4.0 has copied damage into a snapshot that this moment begins with.
    pub async fn check_old_snapshots(&self, moment: i64, scratch: &Path) -> anyhow::Result<()> {
        let cluster = self.known().stored.clone();
        for base @ (shard, _) in cluster.bases(moment).context("the moment cannot be restored")? {
            if cluster.manifest(base).is_none_or(|manifest| manifest.is_checked) {
                continue;
            }
            if let Some(path) = damage(&self.storage, &cluster, base, scratch).await? {
                let problem = Problem::Damaged { shard, path };
                bail!(
                    "{problem}: a node has copied a damaged file. Upgrade the nodes one by one, which stops that one, and try again"
                );
            }
        }
        Ok(())
    }
}

/// Returns the path of a damaged object of the snapshot, if there is one.
pub(super) async fn damage(
    storage: &Storage,
    cluster: &StoredCluster,
    (shard, snapshot): (usize, SnapshotName),
    scratch: &Path,
) -> anyhow::Result<Option<String>> {
    let found = in_scratch(scratch, shard, async |replica| install(storage, cluster, (shard, snapshot), replica).await);
    found.await.with_context(|| {
        format!(
            "cannot check {shard}/{} of a version before 0.4.0 in {}; `--scratch` chooses another folder",
            snapshot.path(),
            scratch.display()
        )
    })
}

/// Returns the damage in the unchecked snapshots among a shard's `objects`. Reads all of them only if an essential one is damaged.
pub(super) async fn damage_in_shard(
    storage: &Storage,
    cluster: &StoredCluster,
    (shard, objects): (usize, &ShardObjects),
    scratch: &Path,
) -> anyhow::Result<Vec<String>> {
    let (essential, mut damaged) = (essential(objects), Vec::new());
    let unchecked = objects.complete_snapshots().filter(|(_, manifest)| !manifest.is_checked).map(|(name, _)| name);
    let (first, others): (Vec<_>, Vec<_>) = unchecked.partition(|name| essential.contains(name));
    for group in [first, others] {
        for name in group {
            damaged.extend(damage(storage, cluster, (shard, name), scratch).await?);
        }
        if damaged.is_empty() {
            break;
        }
    }
    Ok(damaged)
}

/// Returns the newest snapshot, and those that no earlier one leads to. A restore can pass over any other.
fn essential(objects: &ShardObjects) -> Vec<SnapshotName> {
    let (mut essential, mut reached) = (Vec::new(), None);
    for (name, _) in objects.complete_snapshots() {
        if reached < Some(name.index) {
            reached = Some(objects.log_after(name.index).last().map_or(name.index, |log| log.last));
            essential.push(name);
        }
    }
    essential.extend(objects.complete_snapshots().next_back().map(|(newest, _)| newest));
    essential
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_snapshot_after_each_gap_and_the_newest_are_essential() {
        let snapshots = [10, 20, 30, 40, 50, 60].map(|index| (index, index as i64));
        let objects = ShardObjects::example(&snapshots, &[(11, 15, 15), (16, 30, 30), (35, 70, 70)]);
        assert_eq!(Vec::from_iter(essential(&objects).iter().map(|name| name.index)), [10, 40, 60]);
    }
}
