//! Follows a cluster's splits through its backup.
//!
//! A parent restores the moments before its split, and its children the later ones. A child needs no snapshot of its own
//! while the backup has its parent's last rows.

use proto::everstep::peer::v1::SnapshotManifest;
use statemachine::split::{FIRST_INDEX, layout};
use statemachine::state::Split;

use super::StoredCluster;
use super::objects::{Missing, SnapshotName};
use super::ranges::{TimeRange, intersect, merge};

impl StoredCluster {
    pub(super) fn splits_until(&self, moment: i64) -> impl Iterator<Item = &Split> {
        self.splits.iter().filter(move |split| split.time <= moment)
    }

    /// Returns the shards that the cluster had at a moment, the system shard first.
    pub(super) fn shards_at(&self, moment: i64) -> Vec<usize> {
        let mut shards = Vec::from_iter(
            layout::ranges(self.first_shards, self.splits_until(moment))
                .iter()
                .map(|range| range.shard as usize)
                .chain([0]),
        );
        shards.retain(|shard| *shard < self.shards.len());
        shards.sort_unstable();
        shards
    }

    pub(super) fn live_shards(&self) -> Vec<usize> {
        self.shards_at(i64::MAX)
    }

    pub(super) fn end_of(&self, shard: usize) -> Option<&Split> {
        layout::end_of(&self.splits, shard as u32)
    }

    pub(super) fn origin_of(&self, shard: usize) -> Option<&Split> {
        layout::origin_of(&self.splits, shard as u32)
    }

    /// Returns the parent of a shard, with the snapshot from which its last rows can be restored.
    pub(super) fn parent_snapshot(&self, shard: usize) -> Option<(usize, SnapshotName)> {
        let Split { parent, time, .. } = *self.origin_of(shard)?;
        Some((parent as usize, *self.snapshots_for(parent as usize, time).first()?))
    }

    /// Returns a name for the shard's first rows, if they can be restored from its parent. No object has this name.
    pub(super) fn inherited(&self, shard: usize) -> Option<SnapshotName> {
        self.parent_snapshot(shard).and(Some(SnapshotName { index: FIRST_INDEX, time: self.origin_of(shard)?.time }))
    }

    /// Returns the snapshots from which a shard can be restored to a time, the newest first.
    pub(super) fn snapshots_for(&self, shard: usize, time: i64) -> Vec<SnapshotName> {
        self.shards[shard].snapshots_for(time, self.inherited(shard))
    }

    /// Returns the snapshots that a restore of the moment begins with, by shard. Those of parents follow the inherited ones.
    pub(super) fn bases(&self, moment: i64) -> Option<Vec<(usize, SnapshotName)>> {
        self.bases_of(self.shards_at(moment), moment)
    }

    /// Likewise for some of the shards.
    pub(super) fn bases_of(
        &self,
        shards: impl IntoIterator<Item = usize>,
        moment: i64,
    ) -> Option<Vec<(usize, SnapshotName)>> {
        let mut bases = Vec::new();
        for shard in shards {
            let mut base = (shard, *self.snapshots_for(shard, moment).first()?);
            while !bases.contains(&base) {
                bases.push(base);
                if Some(base.1) == self.inherited(base.0) {
                    base = self.parent_snapshot(base.0)?;
                }
            }
        }
        Some(bases)
    }

    /// Returns `None` for an inherited snapshot.
    pub(super) fn manifest(&self, (shard, snapshot): (usize, SnapshotName)) -> Option<&SnapshotManifest> {
        self.shards[shard].snapshots.get(&snapshot)?.as_ref()
    }

    pub(super) fn newest_snapshot(&self, shard: usize) -> Option<SnapshotName> {
        self.shards[shard]
            .complete_snapshots()
            .next_back()
            .map(|(snapshot, _)| snapshot)
            .or_else(|| self.inherited(shard))
    }

    pub(super) fn lost_entries(&self, shard: usize) -> Vec<Missing> {
        self.shards[shard].lost_entries(self.inherited(shard))
    }

    /// Returns the times to which all slots of these shards can be restored, by themselves or by their descendants.
    pub(super) fn ranges_of(&self, shards: &[usize]) -> Vec<TimeRange> {
        let of_one = |&shard: &usize| {
            let own = self.shards[shard].ranges(self.inherited(shard));
            let Some(split) = self.end_of(shard) else { return own };
            let children = self.ranges_of(&Vec::from_iter(split.children.iter().map(|child| child.shard as usize)));
            merge([intersect(&own, &[TimeRange { until: split.time - 1, ..TimeRange::ALL }]), children].concat())
        };
        shards.iter().map(of_one).reduce(|common, next| intersect(&common, &next)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use statemachine::time::MILLISECOND as MS;

    use super::super::objects::ShardObjects;
    use super::*;

    /// Shard 1 is split at 200 ms, and its children have snapshots at 300 ms.
    fn ranges_if_parent_is_copied_until(time: i64) -> Vec<(i64, i64)> {
        let example =
            |(index, at), first, until| ShardObjects::example(&[(index, at * MS)], &[(first, 50, until * MS)]);
        let child = example((9, 300), 2, 400);
        let cluster = StoredCluster {
            first_shards: 1,
            splits: layout::splits_towards(layout::ranges(1, []), 2)
                .map(|split| Split { time: 200 * MS, ..split })
                .collect(),
            shards: vec![example((5, 100), 6, 400), example((5, 100), 6, time), child.clone(), child],
            ..StoredCluster::default()
        };
        assert_eq!([cluster.shards_at(200 * MS - 1), cluster.shards_at(200 * MS)], [vec![0, 1], vec![0, 2, 3]]);
        cluster.ranges().iter().map(|range| (range.from / MS, range.until / MS)).collect()
    }

    #[test]
    fn a_split_leaves_a_gap_only_if_the_end_of_the_parent_is_missing() {
        assert_eq!(ranges_if_parent_is_copied_until(200), [(100, 400)]);
        assert_eq!(ranges_if_parent_is_copied_until(199), [(100, 199), (300, 400)]);
    }
}
