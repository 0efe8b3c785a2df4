//! What a backup has promised to keep: its one-off backups, and the beginning of its retention period. The promises are names of
//! empty objects in the folder `kept`, so that pruning spares them, and a verification notices when they are broken.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::ranges::missing;
use super::{Storage, StoredCluster, TimeRange};

const SINCE: &str = "since";

#[derive(Debug, Clone, Default)]
pub(super) struct Kept {
    /// The continuous backup reaches back to this moment.
    pub(super) since: Option<i64>,
    /// The moments of one-off backups. Only `everstep backup prune` removes them.
    pub(super) periods: BTreeSet<TimeRange>,
    /// The objects that were there when this was read.
    listed: BTreeSet<String>,
}

impl Kept {
    pub(super) async fn read(storage: &Storage, uuid: &str) -> anyhow::Result<Self> {
        let mut kept = Self::default();
        for object in storage.raw().list(&format!("{uuid}/kept")).await? {
            let Some((from, Ok(until))) = object.name.split_once('-').map(|(from, until)| (from, until.parse())) else {
                continue;
            };
            match from.parse() {
                Ok(from) => drop(kept.periods.insert(TimeRange { from, until })),
                Err(_) if from == SINCE => kept.since = kept.since.max(Some(until)),
                Err(_) => continue,
            }
            kept.listed.insert(object.name);
        }
        Ok(kept)
    }

    /// Writes what was added since the reading, and then deletes what was removed.
    pub(super) async fn store(&self, storage: &Storage, uuid: &str) -> anyhow::Result<()> {
        let periods = self.periods.iter().map(|TimeRange { from, until }| format!("{from:020}-{until:020}"));
        let wanted = BTreeSet::from_iter(periods.chain(self.since.map(|time| format!("{SINCE}-{time:020}"))));
        for name in wanted.difference(&self.listed) {
            storage.raw().write(&format!("{uuid}/kept/{name}"), Bytes::new()).await?;
        }
        for name in self.listed.difference(&wanted) {
            storage.raw().delete(&format!("{uuid}/kept/{name}")).await?;
        }
        Ok(())
    }

    /// Before a continuous backup begins: keeps the one-off backups of versions before 0.5.0, which have left no record. A recent
    /// last range may be that of such a version's continuous backup.
    pub(super) fn adopt(&mut self, cluster: &StoredCluster) {
        if self.since.is_none() {
            let ranges = cluster.ranges();
            self.periods.extend(ranges.iter().rev().skip(usize::from(cluster.is_recent())));
        }
    }

    /// Gives up the one-off backups before a time.
    pub(super) fn give_up_before(&mut self, oldest: i64) {
        let left = self.periods.iter().filter(|period| period.until >= oldest);
        self.periods = left.map(|period| TimeRange { from: period.from.max(oldest), ..*period }).collect();
    }

    /// Moves the beginning of the retention period on to `oldest`, or to the `first` restorable moment after it. Moments that are
    /// lost stay promised until they are too old.
    pub(super) fn advance(&mut self, cluster: &StoredCluster, oldest: i64, first: i64) {
        let is_whole = self.since.is_none_or(|since| cluster.can_restore(since));
        self.since = self.since.max(Some(if is_whole { first } else { oldest }));
    }

    /// Returns the promised moments that cannot be restored. Those after the end of `cluster` were promised after it was listed.
    pub(super) fn broken(&self, cluster: &StoredCluster) -> Vec<TimeRange> {
        let (ranges, end) = (cluster.ranges(), cluster.copied_until());
        let is_whole = |it: &TimeRange| ranges.iter().any(|range| range.contains(it.from) && range.contains(it.until));
        let periods = self.periods.iter().copied().filter(|period| Some(period.until) <= end && !is_whole(period));
        let since = self.since.filter(|since| !cluster.can_restore(*since));
        periods.chain(since.and_then(|since| missing(&ranges, since, None).first().copied())).collect()
    }
}

#[cfg(test)]
mod tests {
    use statemachine::time::MILLISECOND as MS;

    use super::*;
    use crate::objects::ShardObjects;

    fn backup_from(first: i64) -> StoredCluster {
        let shard = ShardObjects::example(&[(10, first * MS)], &[(11, 20, 900 * MS)]);
        StoredCluster { shards: vec![shard], ..StoredCluster::default() }
    }

    #[test]
    fn a_loss_at_the_beginning_shows_until_it_is_too_old() {
        let (mut kept, lost) = (Kept::default(), backup_from(500));
        kept.advance(&backup_from(100), 0, 100 * MS);
        assert_eq!(kept.broken(&backup_from(100)), []);
        for (oldest, from) in [(50, Some(100)), (300, Some(300)), (600, None)] {
            kept.advance(&lost, oldest * MS, oldest.max(500) * MS);
            assert_eq!(kept.broken(&lost).first().map(|it| it.from / MS), from);
        }
    }

    #[tokio::test]
    async fn promises_are_stored_and_given_up() -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        let storage = Storage::open(&folder.path().to_string_lossy())?;
        let mut kept = Kept { since: Some(7), ..Kept::default() };
        kept.periods.extend([(1, 1), (2, 9)].map(|(from, until)| TimeRange { from, until }));
        kept.store(&storage, "u").await?;
        let mut kept = Kept::read(&storage, "u").await?;
        kept.give_up_before(5);
        kept.store(&storage, "u").await?;
        let kept = Kept::read(&storage, "u").await?;
        assert_eq!((kept.since, kept.periods), (Some(7), [TimeRange { from: 5, until: 9 }].into()));
        Ok(())
    }
}
